"""The three kinds of server, and how they start, report and stop."""

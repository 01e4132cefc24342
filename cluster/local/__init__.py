"""Start and manage clusters on the local machine."""

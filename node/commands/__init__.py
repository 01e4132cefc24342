"""Command handlers, grouped as in Redis's documentation. Every module here is imported and registered at startup.

A handler's docstring supplies COMMAND DOCS and HELP: the first line is the syntax and the reply, the next paragraph is
the summary, and `Complexity:` introduces the time complexity.
"""

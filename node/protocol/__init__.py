"""RESP requests and replies, command arguments and errors."""

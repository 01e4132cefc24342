"""HyperLogLogs, which are stored as strings."""

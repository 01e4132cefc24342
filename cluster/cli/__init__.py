"""The `pyredis-cluster` command line."""

"""The subcommands of `pyredis-cluster`."""

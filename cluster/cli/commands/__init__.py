"""`pyredis-cluster` and its subcommands."""

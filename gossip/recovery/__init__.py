"""The choice of the copy of a shard that survives a failure. docs/guides/recovery.md explains the rule."""

"""The ordered stream of writes, and the replication backlog."""

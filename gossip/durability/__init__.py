"""Agreement on each shard's leader and, in sync mode, on its in-sync set and on when a write is committed.

The design follows PacificA and Kafka's in-sync replicas. docs/internals/protocol.md explains why it is safe.
"""

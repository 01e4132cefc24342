"""The data of a node: its keyspace, its value types and the journal of its changes."""

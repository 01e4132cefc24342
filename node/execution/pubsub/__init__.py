"""Messages pushed to clients: pub/sub, keyspace notifications and client tracking."""

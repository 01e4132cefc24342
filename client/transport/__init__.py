"""Sockets, TLS and connection pooling."""

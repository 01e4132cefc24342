"""Asynchronous replication over Redis's PSYNC protocol."""

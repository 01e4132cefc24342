"""Replication over Redis's PSYNC protocol."""

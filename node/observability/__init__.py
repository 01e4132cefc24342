"""Introspection: INFO, command logs, latency monitoring, MONITOR and per-key and per-slot statistics."""

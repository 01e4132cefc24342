"""Command logs, MONITOR, and per-key and per-slot statistics."""

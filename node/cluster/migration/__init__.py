"""Atomic slot migration: a snapshot, the journal tail, and then a handoff."""

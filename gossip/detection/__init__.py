"""Failure detection and the resulting cluster state."""

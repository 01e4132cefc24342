"""Connection management commands."""

"""The stream value type."""

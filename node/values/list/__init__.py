"""The list value type."""

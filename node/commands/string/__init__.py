"""String commands."""

"""Signal handling and shutdown."""

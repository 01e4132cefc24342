"""Loading at start-up, signal handling and shutdown."""

"""Small helpers for files, signals and the terminal."""

"""One server process. ARCHITECTURE.md has a map of its packages."""

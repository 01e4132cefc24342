"""A simulated operating system, which knows nothing about what runs on it."""

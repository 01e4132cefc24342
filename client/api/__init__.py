"""The redis-py-style interface shared by all clients."""

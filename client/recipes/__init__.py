"""Caches and rate limiters. `pyredis_cluster.recipes` exports the public part of this package."""

"""Whole nodes, Sentinels, clients and tools on simulated machines. See docs/internals/simulation.md."""

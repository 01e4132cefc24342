"""Whole nodes, Sentinels, clients and tools on simulated machines. See docs/internals/simulation.md."""

ENVIRONMENT = {"PYTHONHASHSEED": "0", "PYREDIS_NO_SPEEDUPS": "1", "PYREDIS_INTERNAL_ERRORS_FILE": ""}
"""What the interpreter must have been started with."""

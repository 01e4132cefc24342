"""Whole nodes, Sentinels, clients and tools on simulated machines. See docs/internals/simulation.md."""

import os
import sys

ENVIRONMENT = {"PYTHONHASHSEED": "0", "PYREDIS_NO_SPEEDUPS": "1", "PYREDIS_INTERNAL_ERRORS_FILE": ""}
"""What the interpreter must have been started with."""


def ensure_environment() -> None:
    """Start this program again, unless it has `ENVIRONMENT`."""
    if not ENVIRONMENT.items() <= os.environ.items():
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | ENVIRONMENT)

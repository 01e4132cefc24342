"""The faults and the operator's actions. Importing a module registers its faults."""

from . import (
    failovers,
    machines,
    majorities,
    membership,
    neighbor,
    operations,
    planner,
    progress,
    sentinel,
    state_files,
)
from .injection import FAULTS, Fault, Injection

__all__ = [
    "FAULTS",
    "Fault",
    "Injection",
    "failovers",
    "machines",
    "majorities",
    "membership",
    "neighbor",
    "operations",
    "planner",
    "progress",
    "sentinel",
    "state_files",
]

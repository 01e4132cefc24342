"""The faults and the operator's actions. Importing a module registers its faults."""

from . import (
    bus,
    drills,
    failovers,
    machines,
    majorities,
    membership,
    neighbor,
    operations,
    planner,
    sentinel,
    slips,
    state_files,
)
from .injection import FAULTS, Fault, Injection

__all__ = [
    "FAULTS",
    "Fault",
    "Injection",
    "bus",
    "drills",
    "failovers",
    "machines",
    "majorities",
    "membership",
    "neighbor",
    "operations",
    "planner",
    "sentinel",
    "slips",
    "state_files",
]

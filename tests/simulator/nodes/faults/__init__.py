"""The faults and the operator's actions. Importing a module registers its faults."""

from . import failovers, machines, operations, planner, progress, sentinel
from .injection import FAULTS, Fault, Injection

__all__ = ["FAULTS", "Fault", "Injection", "failovers", "machines", "operations", "planner", "progress", "sentinel"]

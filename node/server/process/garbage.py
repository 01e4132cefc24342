"""Disable the cyclic garbage collector, whose pauses grow with the dataset.

A full collection of a million values takes 200 ms, and even a young collection visits every entry of a young table. So
no repeated operation may leave a reference cycle behind; `tests/node/server/process/test_garbage.py` checks this. DEBUG
COLLECT-GARBAGE runs a collection on demand. The collector stays on while a user's module is loaded.
"""

import gc
from time import perf_counter_ns
from typing import Literal

Fields = dict[str, object]


class GarbageCollector:
    """Controls the garbage collector and keeps its statistics for INFO."""

    def __init__(self) -> None:
        self._started_ns = 0
        self.collections = [0, 0, 0]
        """The number of collections of each generation."""
        self.pause_max_ns = 0
        self.found = 0
        """The number of objects that collections have freed."""

    def disable(self) -> None:
        """Disable automatic collection and freeze the existing objects."""
        gc.disable()
        gc.freeze()
        gc.callbacks.append(self._on_gc_event)

    def collect(self) -> int:
        """Run a full collection and return the number of unreachable objects. Blocks for O(objects)."""
        gc.unfreeze()
        try:
            return gc.collect()
        finally:
            gc.freeze()

    def _on_gc_event(self, phase: Literal["start", "stop"], details: dict[str, int]) -> None:
        if phase == "start":
            self._started_ns = perf_counter_ns()
            return
        self.pause_max_ns = max(self.pause_max_ns, perf_counter_ns() - self._started_ns)
        self.collections[details["generation"]] += 1
        self.found += details["collected"]

    def info(self) -> Fields:
        """Return the `gc_*` fields of INFO memory."""
        young, middle, old = self.collections
        return {
            "gc_enabled": int(gc.isenabled()),
            "gc_collections": f"gen0={young},gen1={middle},gen2={old}",
            "gc_pause_max_usec": self.pause_max_ns // 1000,
            "gc_garbage_found": self.found,
            "gc_new_objects": gc.get_count()[0],
        }

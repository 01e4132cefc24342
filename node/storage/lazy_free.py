"""Lazy freeing: large deleted values and flushed databases are dismantled in time-limited steps.

Objects are emptied destructively, so nothing else may refer to them.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from ..host.clock import start_time_slice
from .table import CompactDict

FREED_AT_ONCE_MAX_ELEMENTS = 64
"""Values up to this size are freed immediately (Redis: LAZYFREE_THRESHOLD)."""

POPPED_PER_CHECK = 256
"""The number of elements freed between two clock readings."""

_SCALAR_TYPES = frozenset((bytes, bytearray, str, int, float, type(None)))


class LazyFree:
    """The queue of objects to free. `pending` and `freed` are the object counts in INFO."""

    def __init__(self) -> None:
        self._parts: list[Any] = []
        self.pending = 0
        self.freed = 0

    def add(self, value: Any, objects: int = 1) -> None:
        """Queue an unreferenced value or container if it is large, and count it as `objects` objects. O(1)."""
        if _is_large(value):
            self._parts.append(value)
            self.pending += objects

    @property
    def is_busy(self) -> bool:
        return bool(self._parts)

    def free_now(self, duration_ns: int = 4_000_000) -> bool:
        """Do some of the pending work just before memory use is measured, and return whether there was any."""
        if was_busy := self.is_busy:
            self.step(start_time_slice(duration_ns))
        return was_busy

    def step(self, has_time: Callable[[], bool]) -> bool:
        """Free objects until `has_time()` returns False. Return whether any remain."""
        parts = self._parts
        while parts:
            taken = _dismantle(parts.pop(), parts)
            if not _SCALAR_TYPES.issuperset(map(type, taken)):
                parts.extend(filter(_is_large, taken))
            del taken  # free it before reading the clock
            if not has_time():
                break
        if not parts:
            self.freed += self.pending
            self.pending = 0
        return bool(parts)


def _is_large(value: Any) -> bool:
    """Return whether to free lazily. Built-in containers always qualify, because they may hold large values."""
    kind = type(value)
    if kind in _SCALAR_TYPES:
        return False
    if kind is dict or kind is CompactDict or kind is list or kind is deque or kind is set:
        return bool(value)
    return hasattr(kind, "__slots__") and hasattr(kind, "__len__") and len(value) > FREED_AT_ONCE_MAX_ELEMENTS


def _dismantle(part: Any, parts: list[Any]) -> list[Any]:
    """Remove and return some elements of a container, and put the rest back on `parts`.

    For any other object, return the attributes in its `__slots__`.
    """
    popped: list[Any] = []
    kind = type(part)
    if (kind is dict or kind is CompactDict) and len(part) <= POPPED_PER_CHECK:
        popped = [*part.values()]
        part.clear()
    elif kind is dict or kind is CompactDict:
        popped = [part.popitem()[1] for _ in range(min(POPPED_PER_CHECK, len(part)))]
    elif kind is list:
        popped = part[-POPPED_PER_CHECK:]
        del part[-POPPED_PER_CHECK:]
    elif kind is deque or kind is set:
        popped = [part.pop() for _ in range(min(POPPED_PER_CHECK, len(part)))]
    else:
        return [getattr(part, slot) for each in kind.__mro__ for slot in vars(each).get("__slots__", ())]
    if part:
        parts.append(part)
    return popped

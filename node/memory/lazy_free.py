"""Lazy freeing: large values out of the keyspace, and databases that were flushed, are taken apart in small steps.

Law: a step's work is bounded by time; whatever is handed over belongs to nobody else, it is emptied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from ..values.table import CompactDict

FREED_AT_ONCE_MAX_ELEMENTS = 64
"""A value of no more elements is freed on the spot (Redis: LAZYFREE_THRESHOLD)."""

POPPED_PER_CHECK = 256
"""So many elements go between two looks at the clock."""

_FLAT = frozenset((bytes, bytearray, str, int, float, type(None)))


class LazyFree:
    """`add` what is to be freed; `step` takes it apart. `pending` and `freed` count objects."""

    def __init__(self) -> None:
        self._parts: list[Any] = []
        self.pending = 0
        self.freed = 0

    def add(self, value: Any, objects: int = 1) -> None:
        """add(value): a value, or a container, that nothing refers to any more; it counts as `objects` values. O(1).

        What Redis would free at once counts as none: INFO tells of what UNLINK and ASYNC leave only.
        """
        if _is_large(value):
            self._parts.append(value)
            self.pending += objects

    @property
    def is_busy(self) -> bool:
        """Whether there is anything to take apart."""
        return bool(self._parts)

    def step(self, has_time: Callable[[], bool]) -> bool:
        """step(has_time) -> whether there is more to free. Stops soon after `has_time()` says no."""
        parts = self._parts
        while parts:
            taken = _take_apart(parts.pop(), parts)
            if not _FLAT.issuperset(map(type, taken)):
                parts.extend(filter(_is_large, taken))
            del taken  # it is freed before the clock is read
            if not has_time():
                break
        if not parts:
            self.freed += self.pending
            self.pending = 0
        return bool(parts)


def _is_large(value: Any) -> bool:
    """Whether to take it apart: structure always (it may hold large values), a value of the keyspace by size."""
    kind = type(value)
    if kind in _FLAT:
        return False
    if kind is dict or kind is CompactDict or kind is list or kind is deque or kind is set:
        return bool(value)
    return hasattr(kind, "__slots__") and hasattr(kind, "__len__") and len(value) > FREED_AT_ONCE_MAX_ELEMENTS


def _take_apart(part: Any, parts: list[Any]) -> list[Any]:
    """Empty a container by some elements -> those elements; the rest of it goes back on the pile.

    An object of another kind (a Hash, a Table, an index) is as good as what its slots hold.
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

"""What producers added to a stream lately, by their idempotent IDs: so that what they send again is not added again
(Redis 8.6: IDMP in t_stream.c).

Laws: an ID is remembered for `duration_seconds`, and the last `entries_max` of each producer; a producer who has none
is forgotten. Times are Unix milliseconds.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator
from typing import Final
from weakref import ref

from .block import SEQUENCE_BITS

DURATION_DEFAULT_SECONDS: Final = 100
DURATION_MAX_SECONDS: Final = 86_400
ENTRIES_DEFAULT: Final = 100
ENTRIES_MAX: Final = 10_000
"""Redis's limits, and what it assumes."""

Recorded = tuple[int, int]
"""(the entry's ID, when it was added)."""

_all: Final[deque[ref[Producers]]] = deque()
"""Wherever their streams are kept."""


class Producers:
    """Producers(100, 100): `find` what was recorded, `record` what was added. A stream that needs none has none."""

    __slots__ = ("__weakref__", "_by_name", "added", "duplicates", "duration_seconds", "entries_max")

    def __init__(self, duration_seconds: int, entries_max: int) -> None:
        self.duration_seconds = duration_seconds
        self.entries_max = entries_max
        self.added = 0
        self.duplicates = 0
        """How often something came again."""
        self._by_name: OrderedDict[bytes, OrderedDict[bytes, Recorded]] = OrderedDict()
        """The producer who added something last stands last, and so does what it added."""
        _all.append(ref(self))

    def __len__(self) -> int:
        return len(self._by_name)

    def count(self) -> int:
        """count() -> how many idempotent IDs are remembered. O(producers)."""
        return sum(map(len, self._by_name.values()))

    def find(self, name: bytes, idempotent_id: bytes, now_ms: int) -> int | None:
        """find(b"producer", b"message 5", now_ms) -> the ID of its entry; None: it is new. O(1), amortized."""
        self.expire(now_ms)
        entries = self._by_name.get(name)
        found = None if entries is None else entries.get(idempotent_id)
        return None if found is None or self._is_over(found, now_ms) else found[0]

    def record(self, name: bytes, idempotent_id: bytes, entry_id: int, now_ms: int) -> None:
        """record(b"producer", b"message 5", id, now_ms): that entry was added just now, or when its ID says. O(1)."""
        self.added += 1
        recorded = entry_id, min(now_ms, entry_id >> SEQUENCE_BITS)
        if self._is_over(recorded, now_ms):
            return
        entries = self._by_name.setdefault(name, OrderedDict())
        self._by_name.move_to_end(name)
        entries[idempotent_id] = recorded
        entries.move_to_end(idempotent_id)
        while len(entries) > self.entries_max or self._is_over(next(iter(entries.values())), now_ms):
            entries.popitem(last=False)

    def _is_over(self, recorded: Recorded, now_ms: int) -> bool:
        return recorded[1] <= now_ms - self.duration_seconds * 1000

    def expire(self, now_ms: int) -> None:
        """expire(now_ms): forget the producers whose last ID is too old. O(1), amortized."""
        by_name = self._by_name
        while by_name and self._is_over(next(reversed(next(iter(by_name.values())).values())), now_ms):
            by_name.popitem(last=False)

    def configure(self, duration_seconds: int, entries_max: int) -> bool:
        """configure(100, 100) -> whether that is new; then everything is forgotten. O(n)."""
        if (duration_seconds, entries_max) == (self.duration_seconds, self.entries_max):
            return False
        self.duration_seconds, self.entries_max = duration_seconds, entries_max
        self._by_name.clear()
        return True

    def items(self) -> Iterator[tuple[bytes, list[tuple[bytes, int]]]]:
        """items() -> (producer, [(idempotent ID, the entry's ID), ...]) of each, the oldest first. O(n)."""
        for name, entries in self._by_name.items():
            yield name, [(idempotent_id, entry_id) for idempotent_id, (entry_id, _) in entries.items()]

    def copy(self) -> Producers:
        """copy() -> an independent object of the same state. O(n)."""
        made = Producers(self.duration_seconds, self.entries_max)
        made.added, made.duplicates = self.added, self.duplicates
        made._by_name.update((name, entries.copy()) for name, entries in self._by_name.items())
        return made


def expire_some(now_ms: int, count: int) -> None:
    """expire_some(now_ms, 64): so many of all `Producers` forget what is too old, in turn. O(count)."""
    for _ in range(min(count, len(_all))):
        reference = _all.popleft()
        producers = reference()
        if producers is not None:
            producers.expire(now_ms)
            _all.append(reference)

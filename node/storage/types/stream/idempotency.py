"""Idempotent XADD: the message IDs that each producer has recently added (Redis 8.6: IDMP in t_stream.c).

The last `entries_max` IDs of each producer are remembered for `duration_seconds`. Times are Unix milliseconds.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator
from typing import Final
from weakref import ref

from .block import SEQUENCE_BITS

DURATION_DEFAULT_SECONDS: Final = 100
DURATION_MAX_SECONDS: Final = 86_400
ENTRIES_DEFAULT: Final = 100
ENTRIES_MAX: Final = 10_000
"""Redis's defaults and limits."""

Recorded = tuple[int, int]
"""The entry's ID and the time at which it was added."""

_instances: Final[deque[ref[Producers]]] = deque()
"""Every live `Producers` object, for background expiry."""


class Producers:
    """The deduplication state of one stream."""

    __slots__ = ("__weakref__", "_by_name", "added", "duplicates", "duration_seconds", "entries_max")

    def __init__(self, duration_seconds: int, entries_max: int) -> None:
        self.duration_seconds = duration_seconds
        self.entries_max = entries_max
        self.added = 0
        self.duplicates = 0
        """The number of duplicates that were rejected."""
        self._by_name: OrderedDict[bytes, OrderedDict[bytes, Recorded]] = OrderedDict()
        """Both levels are ordered by the time of the last addition."""
        _instances.append(ref(self))

    def __len__(self) -> int:
        return len(self._by_name)

    def count(self) -> int:
        """Return the number of remembered IDs. O(producers)."""
        return sum(map(len, self._by_name.values()))

    def find(self, name: bytes, idempotent_id: bytes, now_ms: int) -> int | None:
        """Return the stream ID under which a message was added, or None if it is new."""
        self.expire(now_ms)
        entries = self._by_name.get(name)
        found = None if entries is None else entries.get(idempotent_id)
        return None if found is None or self._has_expired(found, now_ms) else found[0]

    def record(self, name: bytes, idempotent_id: bytes, entry_id: int, now_ms: int) -> None:
        """Remember a message as added at `now_ms`, or at the time in its stream ID if that is earlier."""
        self.added += 1
        recorded = entry_id, min(now_ms, entry_id >> SEQUENCE_BITS)
        if self._has_expired(recorded, now_ms):
            return
        entries = self._by_name.setdefault(name, OrderedDict())
        self._by_name.move_to_end(name)
        entries[idempotent_id] = recorded
        entries.move_to_end(idempotent_id)
        while len(entries) > self.entries_max or self._has_expired(next(iter(entries.values())), now_ms):
            entries.popitem(last=False)

    def _has_expired(self, recorded: Recorded, now_ms: int) -> bool:
        return recorded[1] <= now_ms - self.duration_seconds * 1000

    def expire(self, now_ms: int) -> None:
        """Forget the producers whose latest ID has expired. Amortized O(1)."""
        by_name = self._by_name
        while by_name and self._has_expired(next(reversed(next(iter(by_name.values())).values())), now_ms):
            by_name.popitem(last=False)

    def configure(self, duration_seconds: int, entries_max: int) -> bool:
        """Change the limits and return whether they differ. If so, all IDs are forgotten."""
        if (duration_seconds, entries_max) == (self.duration_seconds, self.entries_max):
            return False
        self.duration_seconds, self.entries_max = duration_seconds, entries_max
        self._by_name.clear()
        return True

    def items(self) -> Iterator[tuple[bytes, list[tuple[bytes, int]]]]:
        """Yield each producer with its (idempotent ID, stream ID) pairs, oldest first."""
        for name, entries in self._by_name.items():
            yield name, [(idempotent_id, entry_id) for idempotent_id, (entry_id, _) in entries.items()]

    def copy(self) -> Producers:
        result = Producers(self.duration_seconds, self.entries_max)
        result.added, result.duplicates = self.added, self.duplicates
        result._by_name.update((name, entries.copy()) for name, entries in self._by_name.items())
        return result


def expire_idempotent_ids(now_ms: int, count: int) -> None:
    """Expire old IDs in the next `count` streams, in round-robin order."""
    for _ in range(min(count, len(_instances))):
        reference = _instances.popleft()
        producers = reference()
        if producers is not None:
            producers.expire(now_ms)
            _instances.append(reference)

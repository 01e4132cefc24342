"""Consumer groups: which entries were delivered to which consumer and not yet acknowledged (Redis: streamCG).

Every pending entry belongs to one consumer. Entries that were given back with XNACK belong to the pseudo-consumer
`Group.released`. Times are Unix milliseconds.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from ...int_dict import KEY_BYTES, IntDict
from .block import ID_MAX

READ_UNKNOWN: Final = -1
"""The value of `Group.entries_read` when it cannot be determined (Redis: SCG_INVALID_ENTRIES_READ)."""

NEVER: Final = -1
"""The `active_ms` of a consumer that has never received an entry."""

DELIVERIES_MAX: Final = (1 << 63) - 1
"""The highest delivery count, which XNACK FATAL sets."""

_ID_BITS: Final = ID_MAX.bit_length()
_BATCH_MAX: Final = 256

SORTED_AT_ONCE_MAX: Final = 64
UNORDERED_MAX_ENTRIES: Final = 2048
"""Pending entries are indexed by ID once a query would sort more than the former, or there are more than the latter."""


def _ascending(numbers: SortedList[int], first: int) -> Iterator[int]:
    """Yield the numbers from `first` on. The caller may remove those that it has already received."""
    size = 1
    while batch := [*islice(numbers.irange(first), size)]:
        yield from batch
        first, size = batch[-1] + 1, min(size * 16, _BATCH_MAX)


def saturate(count: int) -> int:
    """Limit a counter to what a reply or an argument can hold. XSETID and RESTORE can start one at that limit."""
    return min(count, DELIVERIES_MAX)


class Consumer:
    """A member of a group. Its `len` is the number of its pending entries."""

    __slots__ = ("active_ms", "name", "pending_count", "seen_ms")

    def __init__(self, name: bytes, now_ms: int) -> None:
        self.name = name
        self.seen_ms = now_ms
        """When it last asked for entries."""
        self.active_ms = NEVER
        """When it last received any."""
        self.pending_count = 0

    def __len__(self) -> int:
        return self.pending_count


Delivery = tuple[Consumer, int, int]
"""The owner, the time of the last delivery and the delivery count. Released entries have a serial number as time."""


class Group:
    """A consumer group. Its `len` is the number of its pending entries."""

    __slots__ = ("_by_id", "_by_time", "_releases", "consumers", "entries_read", "last_id", "pending", "released")

    def __init__(self, last_id: int, entries_read: int = READ_UNKNOWN) -> None:
        self.last_id = last_id
        """The highest delivered ID."""
        self.entries_read = entries_read
        self.pending: IntDict[Delivery] = IntDict()
        """Callers may read this, but modify it only through methods."""
        self.consumers: dict[bytes, Consumer] = {}
        self.released: Consumer | None = None
        self._releases = 0
        self._by_id: defaultdict[Consumer | None, SortedList[int]] | None = None
        """The pending IDs of each consumer, and all of them under None. A group that keeps up needs no index."""
        self._by_time: SortedList[int] | None = None
        """`delivery time << _ID_BITS | ID` of the pending entries. Built by the first `idle_since`."""

    def __len__(self) -> int:
        return len(self.pending.encoded)

    def add_consumer(self, name: bytes, now_ms: int) -> Consumer:
        """Create and return a consumer whose name is not in use."""
        consumer = self.consumers[name] = Consumer(name, now_ms)
        return consumer

    def remove_consumer(self, name: bytes) -> int:
        """Delete an existing consumer with its pending entries, and return their number."""
        consumer = self.consumers.pop(name)
        count = sum(map(self.acknowledge, self.pending_from(0, consumer)))
        if self._by_id is not None:
            del self._by_id[consumer]
        return count

    def deliver(self, entry_id: int, consumer: Consumer, when_ms: int, count: int = 1) -> None:
        """Make an entry pending for `consumer`, taking it from any previous owner. O(log n)."""
        pending, key = self.pending.encoded, entry_id.to_bytes(KEY_BYTES)
        previous = pending.get(key)
        pending[key] = consumer, when_ms, count
        consumer.pending_count += 1
        if previous is not None:
            previous[0].pending_count -= 1
        if self._by_id is not None:
            if previous is None:
                self._by_id[None].add(entry_id)
            else:
                self._by_id[previous[0]].remove(entry_id)
            self._by_id[consumer].add(entry_id)
        elif len(pending) > UNORDERED_MAX_ENTRIES:
            self._build_index()
        if self._by_time is not None:
            if previous is not None:
                self._by_time.discard(previous[1] << _ID_BITS | entry_id)
            self._by_time.add(when_ms << _ID_BITS | entry_id)

    def _build_index(self) -> None:
        self._by_id = defaultdict(SortedList, {None: SortedList(self.pending)})
        for entry_id, (consumer, _, _) in self.pending.items():
            self._by_id[consumer].add(entry_id)

    def release(self, entry_id: int, count: int) -> None:
        """Make an entry pending without an owner, so that it can be claimed at once (XNACK)."""
        if self.released is None:
            self.released = Consumer(b"", 0)
        self._releases += 1
        self.deliver(entry_id, self.released, self._releases, count)

    def released_ids(self) -> list[int]:
        """Return the released entries in the order of their release."""
        ids = () if self.released is None else self.pending_from(0, self.released)
        return sorted(ids, key=lambda entry_id: self.pending[entry_id][1])

    def acknowledge(self, entry_id: int) -> bool:
        """Remove an entry from the pending ones and return whether it was there. O(log n)."""
        delivery = self.pending.encoded.pop(entry_id.to_bytes(KEY_BYTES), None)
        if delivery is None:
            return False
        delivery[0].pending_count -= 1
        if self._by_id is not None:
            self._by_id[None].remove(entry_id)
            self._by_id[delivery[0]].remove(entry_id)
            if not self.pending.encoded:
                self._by_id = None
        if self._by_time is not None:
            self._by_time.discard(delivery[1] << _ID_BITS | entry_id)
        return True

    def delivery(self, entry_id: int) -> Delivery:
        """Return a pending entry as replies show it, with a delivery time of 0 if it was released."""
        consumer, when_ms, count = self.pending[entry_id]
        return consumer, 0 if consumer is self.released else when_ms, count

    def idle_since(self, when_ms: int) -> Iterator[int]:
        """Yield the released entries, then those last delivered at or before `when_ms`, oldest first.

        Nothing may be delivered during the iteration. The first call is O(n log n).
        """
        if self._by_time is None:
            self._by_time = SortedList(delivery[1] << _ID_BITS | each for each, delivery in self.pending.items())
        return (each & ID_MAX for each in self._by_time.irange(maximum=when_ms << _ID_BITS | ID_MAX))

    def exclude_from_idle(self, ids: list[int]) -> None:
        """Omit pending entries from `idle_since` until they are delivered again."""
        if self._by_time is not None:
            for entry_id in ids:
                self._by_time.discard(self.pending[entry_id][1] << _ID_BITS | entry_id)

    def pending_from(self, first: int, consumer: Consumer | None = None) -> Iterator[int]:
        """Yield the pending IDs of a consumer or of the whole group, in order, starting at `first`.

        The caller may acknowledge or reassign the IDs that it has received.
        """
        if self._by_id is None and len(self.pending) > SORTED_AT_ONCE_MAX:
            self._build_index()
        if self._by_id is not None:
            return _ascending(self._by_id[consumer], first)
        ids = sorted(self.pending)
        del ids[: bisect_left(ids, first)]
        return iter(ids if consumer is None else [each for each in ids if self.pending[each][0] is consumer])

    def last_pending_id(self) -> int:
        """Return the highest pending ID. There must be one."""
        return max(self.pending) if self._by_id is None else int(self._by_id[None][-1])

    def sorted_consumers(self) -> list[Consumer]:
        return [self.consumers[name] for name in sorted(self.consumers)]

    def copy(self) -> Group:
        group = Group(self.last_id, self.entries_read)
        copies = {}
        for consumer in self.consumers.values():
            copies[consumer] = group.add_consumer(consumer.name, consumer.seen_ms)
            copies[consumer].active_ms = consumer.active_ms
        if self.released is not None:
            copies[self.released] = group.released = Consumer(b"", 0)
            group._releases = self._releases
        for entry_id, (consumer, when_ms, count) in self.pending.items():
            group.deliver(entry_id, copies[consumer], when_ms, count)
        return group

    def _check(self) -> None:
        ids = sorted(self.pending)
        assert [*self.pending_from(0)] == ids
        assert all(self.pending[each & ID_MAX][1] == each >> _ID_BITS for each in self._by_time or ())
        owners = [*self.consumers.values(), *([] if self.released is None else [self.released])]
        for consumer in owners:
            assert [*self.pending_from(0, consumer)] == [each for each in ids if self.pending[each][0] is consumer]
        assert sum(map(len, owners)) == len(self.pending)

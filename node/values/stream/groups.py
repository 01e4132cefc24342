"""Consumer groups of a stream: what was delivered to whom and isn't acknowledged yet (Redis: streamCG in stream.h).

Laws: each pending entry belongs to one consumer, and is in the order of the group and of that consumer; what a consumer
released (XNACK) belongs to `Group.released`. IDs are the integers of `stream_block`; times are Unix milliseconds. The
order of deliveries is kept only once somebody has asked for it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from .block import ID_MAX

READ_UNKNOWN: Final = -1
"""`Group.entries_read` where it can't be told (Redis: SCG_INVALID_ENTRIES_READ)."""

NEVER: Final = -1
"""`Consumer.active_ms` of one that never got an entry."""

DELIVERIES_MAX: Final = (1 << 63) - 1
"""Deliveries are counted up to here; XNACK FATAL says so many at once."""

_GONE_SPARE: Final = 64
"""So many IDs that are gone may stay in an order, besides as many as are there."""

_ID_BITS: Final = ID_MAX.bit_length()


Has = Callable[[int], bool]


class _Order:
    """IDs in ascending order. What is taken out stays until it is met, or until half of them are gone.

    So both ends, where nearly all comes and goes, cost what a list's end costs. `has(id)` says which IDs are there: it
    is an argument, for an object that knew would refer to itself, and stay until the garbage collector comes.
    """

    __slots__ = ("_gone", "_start", "ids")

    def __init__(self) -> None:
        self.ids: list[int] = []
        self._start = 0
        """All before this place are gone."""
        self._gone = 0

    def __len__(self) -> int:
        return len(self.ids)

    def add(self, entry_id: int) -> None:
        """add(id) that isn't there. O(1) for the highest; else O(n), but that is a move of memory."""
        ids = self.ids
        if not ids or entry_id > ids[-1]:
            ids.append(entry_id)
            return
        place = bisect_left(ids, entry_id)
        if ids[place] == entry_id:
            self._gone -= 1
        else:
            ids.insert(place, entry_id)
        self._start = min(self._start, place)

    def removed(self) -> bool:
        """removed(): one that was there isn't any more -> whether it is time for `purge`. O(1)."""
        self._gone += 1
        return self._gone * 2 > len(self.ids) + _GONE_SPARE

    def drop(self, ids: Iterable[int]) -> None:
        """drop([id, ...]): these are to be met no more, though they may be there. O(n)."""
        dropped = {*ids}
        self.purge(lambda entry_id: entry_id not in dropped)

    def purge(self, has: Has) -> None:
        """purge(has) forgets those that are gone. O(n), which is O(1) for each of them."""
        self.ids = [*filter(has, self.ids)]
        self._gone = self._start = 0

    def since(self, first: int, has: Has) -> Iterator[int]:
        """since(id, has) -> the IDs from that one on. Some may go meanwhile, none may come. O(log n), then O(1)."""
        ids = self.ids
        place = bisect_left(ids, first)
        if place <= self._start:
            place = self._start
            while place < len(ids) and not has(ids[place]):
                place += 1
            self._start = place
        while place < len(ids):
            entry_id = ids[place]
            if has(entry_id):
                yield entry_id
                if ids is not self.ids:  # many were taken out meanwhile
                    yield from self.since(entry_id + 1, has)
                    return
            place += 1

    def last(self, has: Has) -> int:
        """last(has) -> the highest; there is one. O(1), amortized."""
        while not has(self.ids[-1]):
            self.ids.pop()
            self._gone -= 1
        return self.ids[-1]


class Consumer:
    """Consumer(b"alice", now_ms): one who reads for a group; `len` is how many entries it has to acknowledge."""

    __slots__ = ("active_ms", "count", "name", "order", "seen_ms")

    def __init__(self, name: bytes, now_ms: int) -> None:
        self.name = name
        self.seen_ms = now_ms
        """When it last asked for entries."""
        self.active_ms = NEVER
        """When it last got some."""
        self.count = 0
        self.order = _Order()
        """Its group's to use."""

    def __len__(self) -> int:
        return self.count


Delivery = tuple[Consumer, int, int]
"""(to whom, when last, how many times). For what was released the time is its place among the releases: 1, 2, ..."""


class Group:
    """Group(last_id, entries_read): a reader of the stream that consists of several consumers."""

    __slots__ = ("_ages", "_order", "_releases", "consumers", "entries_read", "last_id", "pending", "released")

    def __init__(self, last_id: int, entries_read: int = READ_UNKNOWN) -> None:
        self.last_id = last_id
        """The highest ID that was delivered."""
        self.entries_read = entries_read
        self.pending: dict[int, Delivery] = {}
        """Read it freely; change it through `deliver` and `acknowledge`."""
        self.consumers: dict[bytes, Consumer] = {}
        self.released: Consumer | None = None
        """Stands for nobody: it has what consumers gave back; None if none ever did."""
        self._releases = 0
        self._order = _Order()
        self._ages: _Order | None = None
        """Time of delivery << _ID_BITS | ID of all that is pending; None until `idle_since` needs it."""

    def __len__(self) -> int:
        return len(self.pending)

    def add_consumer(self, name: bytes, now_ms: int) -> Consumer:
        """add_consumer(b"alice", now_ms) -> the new consumer; there is none of that name. O(1)."""
        made = self.consumers[name] = Consumer(name, now_ms)
        return made

    def remove_consumer(self, name: bytes) -> int:
        """remove_consumer(b"alice") -> how many pending entries went with it; there is one of that name. O(n)."""
        consumer = self.consumers[name]
        count = len(consumer)
        for entry_id in [*self.since(0, consumer)]:
            self.acknowledge(entry_id)
        del self.consumers[name]
        return count

    def deliver(self, entry_id: int, consumer: Consumer, when_ms: int, count: int = 1) -> None:
        """deliver(id, consumer, when_ms, 2): the entry is the consumer's now, whoever had it before. O(1)."""
        pending = self.pending
        before = pending.get(entry_id)
        pending[entry_id] = consumer, when_ms, count
        if self._ages is not None and (before is None or before[1] != when_ms):
            if before is not None:
                self._aged(self._ages)
            self._ages.add(when_ms << _ID_BITS | entry_id)
        if before is None:
            self._order.add(entry_id)
        elif before[0] is consumer:
            return
        else:
            before[0].count -= 1
            if before[0].order.removed():
                before[0].order.purge(self._is_of(before[0]))
        consumer.count += 1
        consumer.order.add(entry_id)

    def deliver_all(self, ids: list[int], consumer: Consumer, when_ms: int) -> None:
        """deliver_all([id, ...], consumer, when_ms): for the first time, as far as the group knows. O(n)."""
        first = ids[0]
        all_ids, own_ids = self._order.ids, consumer.order.ids
        if (all_ids and all_ids[-1] >= first) or (own_ids and own_ids[-1] >= first):
            for entry_id in ids:
                self.deliver(entry_id, consumer, when_ms)
            return
        self.pending.update(dict.fromkeys(ids, (consumer, when_ms, 1)))
        all_ids += ids
        own_ids += ids
        consumer.count += len(ids)
        if self._ages is not None:
            for entry_id in ids:
                self._ages.add(when_ms << _ID_BITS | entry_id)

    def release(self, entry_id: int, count: int) -> None:
        """release(id, 2): the entry is nobody's, delivered twice so far, and the next one to be claimed. O(1)."""
        if self.released is None:
            self.released = Consumer(b"", 0)
        self._releases += 1
        self.deliver(entry_id, self.released, self._releases, count)

    def released_ids(self) -> list[int]:
        """released_ids() -> the entries that are nobody's, in the order in which they were released. O(n log n)."""
        ids = () if self.released is None else self.since(0, self.released)
        return sorted(ids, key=lambda entry_id: self.pending[entry_id][1])

    def acknowledge(self, entry_id: int) -> bool:
        """acknowledge(id) -> whether it was pending; it isn't any more. O(1), amortized."""
        delivery = self.pending.pop(entry_id, None)
        if delivery is None:
            return False
        if self._order.removed():
            self._order.purge(self.pending.__contains__)
        if self._ages is not None:
            self._aged(self._ages)
        consumer = delivery[0]
        consumer.count -= 1
        if consumer.order.removed():
            consumer.order.purge(self._is_of(consumer))
        return True

    def _is_of(self, consumer: Consumer) -> Has:
        pending = self.pending
        return lambda entry_id: entry_id in pending and pending[entry_id][0] is consumer

    def _has_age(self, age: int) -> bool:
        delivery = self.pending.get(age & ID_MAX)
        return delivery is not None and delivery[1] == age >> _ID_BITS

    def _aged(self, ages: _Order) -> None:
        """One of the ages is gone."""
        if ages.removed():
            ages.purge(self._has_age)

    def delivery(self, entry_id: int) -> Delivery:
        """delivery(id) -> `pending[id]` as others are told it: what was released was delivered to b"" at 0."""
        consumer, when_ms, count = self.pending[entry_id]
        return consumer, 0 if consumer is self.released else when_ms, count

    def idle_since(self, when_ms: int) -> Iterator[int]:
        """idle_since(when_ms) -> what was released, then what was last delivered up to that time, the oldest first.

        Nothing may be delivered meanwhile. The first call is O(n log n), others O(log n), then O(1) for each.
        """
        if self._ages is None:
            self._ages = _Order()
            self._ages.ids = sorted(delivery[1] << _ID_BITS | each for each, delivery in self.pending.items())
        for age in self._ages.since(0, self._has_age):
            if age >> _ID_BITS > when_ms:
                return
            yield age & ID_MAX

    def overlook(self, ids: list[int]) -> None:
        """overlook([id, ...]): `idle_since` leaves them out until they are delivered anew. O(n)."""
        if self._ages is not None:
            self._ages.drop([self.pending[entry_id][1] << _ID_BITS | entry_id for entry_id in ids])

    def since(self, first: int, consumer: Consumer | None = None) -> Iterator[int]:
        """since(id, consumer) -> the pending IDs from that one on, in order: the consumer's, or all."""
        if consumer is None:
            return self._order.since(first, self.pending.__contains__)
        return consumer.order.since(first, self._is_of(consumer))

    def last_pending_id(self) -> int:
        """last_pending_id() -> the highest pending ID; there is one."""
        return self._order.last(self.pending.__contains__)

    def by_name(self) -> list[Consumer]:
        """by_name() -> the consumers in the order in which Redis lists them. O(n log n)."""
        return [self.consumers[name] for name in sorted(self.consumers)]

    def copy(self) -> Group:
        """copy() -> an independent group of the same state. O(n log n)."""
        made = Group(self.last_id, self.entries_read)
        twins = {}
        for consumer in self.consumers.values():
            twin = twins[consumer] = made.add_consumer(consumer.name, consumer.seen_ms)
            twin.active_ms = consumer.active_ms
        if self.released is not None:
            twins[self.released] = made.released = Consumer(b"", 0)
            made._releases = self._releases
        for entry_id in self.since(0):
            consumer, when_ms, count = self.pending[entry_id]
            made.deliver(entry_id, twins[consumer], when_ms, count)
        return made

    def _check(self) -> None:
        """Assert the laws; tests call this after each operation."""
        assert [*self.since(0)] == sorted(self.pending)
        if self._ages is not None:
            ages = [*self._ages.since(0, self._has_age)]
            assert ages == sorted({*ages})
        everybody = [*self.consumers.values(), *([] if self.released is None else [self.released])]
        for consumer in everybody:
            assert consumer is self.released or self.consumers[consumer.name] is consumer
            own = sorted(entry_id for entry_id, delivery in self.pending.items() if delivery[0] is consumer)
            assert [*self.since(0, consumer)] == own
            assert len(consumer) == len(own)
        assert sum(map(len, everybody)) == len(self.pending)

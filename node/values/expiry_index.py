"""Names and their times: which of them are due, without a scan. For a database's keys, and for a hash's fields.

Laws of `ExpiryIndex`: `_when` is the truth; each key in it stands in exactly one bucket, that of its time or an
earlier one. For a time that is put off, as caches do with each write and sessions with each visit, changes only
`_when`; the key moves on when its bucket comes. No operation grows with the index: times are spread over shards and
full buckets become `Table`s, so nothing big is ever rehashed at once.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import chain, islice
from random import Random

from ..native.binding import overridden_in_c
from ..values.table import CompactDict, Mapping, Table, grown, scan_step

BUCKET_SHIFT = 8
"""Keys that die within the same 256 ms share a bucket."""

SHARDS = 256
"""The times are held in so many dicts, by the hash of the key."""

LAG_BITS = 18
"""An entry of `_when` is the time, and below it in so many bits how many buckets earlier the key stands: until 2039 no
larger an int than the time alone."""

LAG_MAX = (1 << LAG_BITS) - 1

FEW_MAX = 512
"""So many times are looked through; more are an `ExpiryIndex`, which takes 18 KB when it is empty."""

STALE_BUCKETS_MAX = 64
"""So many numbers of empty buckets, at least, may stay in the heap before it is rebuilt."""


def _bucket_of(entry: int) -> int:
    """The bucket that the key stands in."""
    return (entry >> LAG_BITS + BUCKET_SHIFT) - (entry & LAG_MAX)


class ExpiryIndex:
    """key -> Unix time in milliseconds. `get`, `set` and `discard` are O(1); `due` is O(keys returned).

    `count` is the number of keys that have a time.
    """

    __slots__ = ("_buckets", "_heap", "_when", "count")

    def __init__(self) -> None:
        self.count = 0
        self._when: list[CompactDict[bytes, int]] = [CompactDict() for _ in range(SHARDS)]
        self._buckets: dict[int, Mapping[None]] = {}
        self._heap: list[int] = []

    def __len__(self) -> int:
        return self.count

    def __contains__(self, key: object) -> bool:
        return key in self._when[hash(key) & (SHARDS - 1)]

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._when)

    @overridden_in_c("expiry_get")
    def get(self, key: bytes) -> int | None:
        """get(key) -> its expiry time in Unix milliseconds, or None."""
        entry = self._when[hash(key) & (SHARDS - 1)].get(key)
        return None if entry is None else entry >> LAG_BITS

    @overridden_in_c("expiry_set")
    def set(self, key: bytes, when_ms: int) -> None:
        """set(key, when_ms) stores or moves the key's time."""
        times = self._when[hash(key) & (SHARDS - 1)]
        entry = times.get(key)
        bucket = when_ms >> BUCKET_SHIFT
        if entry is None:
            self.count += 1
        else:
            before = _bucket_of(entry)
            lag = bucket - before
            if 0 <= lag <= LAG_MAX:
                times[key] = when_ms << LAG_BITS | lag
                return
            self._leave(key, before)
        times[key] = when_ms << LAG_BITS
        self._enter(key, bucket)

    @overridden_in_c("expiry_discard")
    def discard(self, key: bytes) -> bool:
        """discard(key) -> whether the key had a time; now it has none."""
        entry = self._when[hash(key) & (SHARDS - 1)].pop(key, None)
        if entry is None:
            return False
        self.count -= 1
        self._leave(key, _bucket_of(entry))
        return True

    def _enter(self, key: bytes, bucket: int) -> None:
        keys = self._buckets.get(bucket)
        if keys is None:
            self._buckets[bucket] = CompactDict([(key, None)])
            heapq.heappush(self._heap, bucket)
            return
        keys[key] = None
        self._buckets[bucket] = grown(keys)

    def _leave(self, key: bytes, bucket: int) -> None:
        keys = self._buckets[bucket]
        del keys[key]
        if not keys:
            # The heap keeps the number until it is popped; a number without a bucket is skipped there.
            del self._buckets[bucket]
            if len(self._heap) > STALE_BUCKETS_MAX and len(self._heap) > 4 * len(self._buckets):
                self._heap = sorted(self._buckets)

    def due(self, now_ms: int, limit: int) -> list[bytes] | None:
        """due(now_ms, limit) -> up to `limit` keys whose time has come, of the earliest bucket; None: no more are due.

        They stay in the index; the caller deletes the keys, which discards them here, and asks again. So it does
        after an empty list: that many keys had only to move on to their time's bucket.
        """
        heap = self._heap
        while heap and heap[0] not in self._buckets:
            heapq.heappop(heap)
        if not heap or heap[0] > now_ms >> BUCKET_SHIFT:
            return None
        bucket = heap[0]
        keys = self._buckets[bucket]
        if bucket == now_ms >> BUCKET_SHIFT:
            return self._due_now(keys, now_ms, limit) or None
        found = (key for key, _ in scan_step(keys, 0, limit)[1][:limit]) if type(keys) is Table else islice(keys, limit)
        return [key for key in [*found] if not self._moves_on(key, bucket)]

    def first_ms(self) -> int:
        """first_ms() -> a time that none of them is earlier than. The index isn't empty."""
        heap = self._heap
        while heap[0] not in self._buckets:
            heapq.heappop(heap)
        return heap[0] << BUCKET_SHIFT

    def _moves_on(self, key: bytes, bucket: int) -> bool:
        """Whether the time of a key in `bucket` was put off; it stands in that time's bucket now."""
        times = self._when[hash(key) & (SHARDS - 1)]
        entry = times[key]
        if not entry & LAG_MAX:
            return False
        self._leave(key, bucket)
        times[key] = entry & ~LAG_MAX
        self._enter(key, entry >> LAG_BITS + BUCKET_SHIFT)
        return True

    def _due_now(self, keys: Mapping[None], now_ms: int, limit: int) -> list[bytes]:
        """Of the bucket that is passing: a full one waits until it has passed, the others are looked through."""
        if type(keys) is Table:
            return []
        entry_max = now_ms << LAG_BITS | LAG_MAX
        return [*islice((key for key in keys if self._when[hash(key) & (SHARDS - 1)][key] <= entry_max), limit)]

    def some(self, count: int, rng: Random) -> list[bytes]:
        """some(40, rng) -> about so many random keys; none only if the index is empty. O(count + n / SHARDS).

        Each shard gives the same share of its keys. With the same number, those of a small one would go sooner.
        """
        found: list[bytes] = []
        first, step = rng.randrange(SHARDS), 1 + self.count // (SHARDS * count)
        for shard in filter(None, self._when[first:] + self._when[:first]):
            found += islice(shard, rng.randrange(step), None, step)
            if len(found) >= count * 3 // 4:
                break
        return found

    def mean_ttl_ms(self, now_ms: int, sample: int = 64) -> int:
        """mean_ttl_ms(now_ms) -> the mean time to live of the first `sample` keys, for INFO's avg_ttl."""
        times = [*islice(chain.from_iterable(times.values() for times in self._when), sample)]
        return max(0, (sum(times) // len(times) >> LAG_BITS) - now_ms) if times else 0

    def _check(self) -> None:
        """Assert the laws; tests call this after each operation."""
        entries = {key: entry for shard in self._when for key, entry in shard.items()}
        assert len(entries) == self.count == sum(map(len, self._buckets.values()))
        assert all(key in self._buckets[_bucket_of(entry)] for key, entry in entries.items())
        assert all(hash(key) & (SHARDS - 1) == at for at, shard in enumerate(self._when) for key in shard)
        assert set(self._buckets) <= set(self._heap)
        assert all(self._buckets.values())


class FewTimes(dict[bytes, int]):
    """FewTimes() -> an index of at most FEW_MAX names: what `ExpiryIndex` does, by looking through all of them."""

    __slots__ = ()

    def set(self, key: bytes, when_ms: int) -> None:
        """set(key, when_ms) stores or moves the key's time."""
        self[key] = when_ms

    def discard(self, key: bytes) -> bool:
        """discard(key) -> whether the key had a time; now it has none."""
        return self.pop(key, None) is not None

    def due(self, now_ms: int, limit: int) -> list[bytes] | None:
        """due(now_ms, limit) -> up to `limit` keys whose time has come, or None; they stay in the index."""
        return [*islice((key for key, when_ms in self.items() if when_ms <= now_ms), limit)] or None

    def first_ms(self) -> int:
        """first_ms() -> the earliest time. The index isn't empty."""
        return min(self.values())


Times = FewTimes | ExpiryIndex


def timed(times: Times, key: bytes, when_ms: int) -> Times:
    """timed(times, key, when_ms) sets the key's time -> the index, or a large one in its place; callers store it."""
    times.set(key, when_ms)
    if type(times) is not FewTimes or len(times) <= FEW_MAX:
        return times
    index = ExpiryIndex()
    for each, its_ms in times.items():
        index.set(each, its_ms)
    return index

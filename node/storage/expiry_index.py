"""Indexes of expiry times, for the fields of a hash and, without the C extension, the keys of a database.

`ExpiryIndex` groups keys into time buckets. Each key is in exactly one: the bucket of its expiry time, or an earlier
one. Extending a TTL, which caches and session stores do all the time, only updates `_when`; the key is moved when its
old bucket comes due. `_when` is sharded and large buckets become `Table`s, so no operation rehashes a large dict.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from random import Random

from sortedcontainers import SortedList

from .table import CompactDict, Mapping, Table, scan_keys, table_if_large

BUCKET_SHIFT = 8
"""Keys that expire within the same 256 ms share a bucket."""

SHARDS = 256
"""The number of dicts over which the expiry times are spread."""

LAG_BITS = 18
"""The low bits of a `_when` entry, which say by how many buckets the key lags behind its expiry time."""

LAG_MAX = (1 << LAG_BITS) - 1

SMALL_INDEX_MAX = 512
"""The size limit of a `SmallExpiryIndex`. An empty `ExpiryIndex` takes 18 KB."""


def _bucket_of(entry: int) -> int:
    return (entry >> LAG_BITS + BUCKET_SHIFT) - (entry & LAG_MAX)


class ExpiryIndex:
    """A mapping from key to expiry time in Unix milliseconds.

    `get`, `set` and `discard` are O(1), and `due` is linear in the number of keys returned.
    """

    __slots__ = ("_buckets", "_order", "_when", "count")

    def __init__(self) -> None:
        self.count = 0
        self._when: list[CompactDict[bytes, int]] = [CompactDict() for _ in range(SHARDS)]
        self._buckets: dict[int, Mapping[None]] = {}
        self._order: SortedList[int] = SortedList()

    def __len__(self) -> int:
        return self.count

    def __contains__(self, key: object) -> bool:
        return key in self._when[hash(key) & (SHARDS - 1)]

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._when)

    def get(self, key: bytes) -> int | None:
        entry = self._when[hash(key) & (SHARDS - 1)].get(key)
        return None if entry is None else entry >> LAG_BITS

    def set(self, key: bytes, when_ms: int) -> None:
        shard = self._when[hash(key) & (SHARDS - 1)]
        entry = shard.get(key)
        bucket = when_ms >> BUCKET_SHIFT
        if entry is None:
            self.count += 1
        else:
            before = _bucket_of(entry)
            lag = bucket - before
            if 0 <= lag <= LAG_MAX:
                shard[key] = when_ms << LAG_BITS | lag
                return
            self._leave(key, before)
        shard[key] = when_ms << LAG_BITS
        self._enter(key, bucket)

    def discard(self, key: bytes) -> bool:
        """Remove the key's expiry time and return whether it had one."""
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
            self._order.add(bucket)
            return
        keys[key] = None
        self._buckets[bucket] = table_if_large(keys)

    def _leave(self, key: bytes, bucket: int) -> None:
        keys = self._buckets[bucket]
        del keys[key]
        if not keys:
            del self._buckets[bucket]
            self._order.remove(bucket)

    def due(self, now_ms: int, limit: int) -> list[bytes] | None:
        """Return up to `limit` expired keys from the earliest bucket, or None if no key has expired.

        The keys stay in the index until the caller deletes them. An empty list means that the keys examined had
        extended TTLs and were moved to later buckets, so the caller should ask again.
        """
        if not self._order or (bucket := self._order[0]) > now_ms >> BUCKET_SHIFT:
            return None
        keys = self._buckets[bucket]
        if bucket == now_ms >> BUCKET_SHIFT:
            return self._due_now(keys, now_ms, limit) or None
        found = scan_keys(keys, 0, limit)[1][:limit] if type(keys) is Table else islice(keys, limit)
        return [key for key in [*found] if not self._move_if_extended(key, bucket)]

    def first_ms(self) -> int:
        """Return a lower bound of all expiry times. The index must not be empty."""
        return int(self._order[0]) << BUCKET_SHIFT

    def _move_if_extended(self, key: bytes, bucket: int) -> bool:
        """Move a key whose TTL was extended to its proper bucket. Return whether it was moved."""
        shard = self._when[hash(key) & (SHARDS - 1)]
        entry = shard[key]
        if not entry & LAG_MAX:
            return False
        self._leave(key, bucket)
        shard[key] = entry & ~LAG_MAX
        self._enter(key, entry >> LAG_BITS + BUCKET_SHIFT)
        return True

    def _due_now(self, keys: Mapping[None], now_ms: int, limit: int) -> list[bytes]:
        """Return the expired keys of the current bucket. A large bucket is skipped until its time has passed."""
        if type(keys) is Table:
            return []
        entry_max = now_ms << LAG_BITS | LAG_MAX
        return [*islice((key for key in keys if self._when[hash(key) & (SHARDS - 1)][key] <= entry_max), limit)]

    def sample(self, count: int, rng: Random) -> list[bytes]:
        """Return about `count` random keys, and at least one unless the index is empty. O(count + n / SHARDS).

        Each shard contributes the same fraction of its keys, so that small shards are not favored.
        """
        found: list[bytes] = []
        first, step = rng.randrange(SHARDS), 1 + self.count // (SHARDS * count)
        for shard in filter(None, self._when[first:] + self._when[:first]):
            found += islice(shard, rng.randrange(step), None, step)
            if len(found) >= count * 3 // 4:
                break
        return found

    def mean_ttl_ms(self, now_ms: int, sample: int = 64) -> int:
        """Return the mean TTL of the first `sample` keys, for INFO's `avg_ttl`."""
        entries = [*islice(chain.from_iterable(shard.values() for shard in self._when), sample)]
        return max(0, (sum(entries) // len(entries) >> LAG_BITS) - now_ms) if entries else 0

    def _check(self) -> None:
        entries = {key: entry for shard in self._when for key, entry in shard.items()}
        assert len(entries) == self.count == sum(map(len, self._buckets.values()))
        assert all(key in self._buckets[_bucket_of(entry)] for key, entry in entries.items())
        assert all(hash(key) & (SHARDS - 1) == at for at, shard in enumerate(self._when) for key in shard)
        assert sorted(self._buckets) == [*self._order]
        assert all(self._buckets.values())


class SmallExpiryIndex(dict[bytes, int]):
    """An `ExpiryIndex` for at most `SMALL_INDEX_MAX` keys, which searches linearly."""

    __slots__ = ()

    def set(self, key: bytes, when_ms: int) -> None:
        self[key] = when_ms

    def discard(self, key: bytes) -> bool:
        return self.pop(key, None) is not None

    def due(self, now_ms: int, limit: int) -> list[bytes] | None:
        return [*islice((key for key, when_ms in self.items() if when_ms <= now_ms), limit)] or None

    def first_ms(self) -> int:
        return min(self.values())


AnyExpiryIndex = SmallExpiryIndex | ExpiryIndex


def set_expiry_time(expiries: AnyExpiryIndex, key: bytes, when_ms: int) -> AnyExpiryIndex:
    """Set a key's expiry time and return the index, or its replacement if it has outgrown a small one."""
    expiries.set(key, when_ms)
    return (
        build_expiry_index(expiries)
        if type(expiries) is SmallExpiryIndex and len(expiries) > SMALL_INDEX_MAX
        else expiries
    )


def build_expiry_index(expiries: dict[bytes, int]) -> AnyExpiryIndex:
    """Return a new index of the right size with the given expiry times."""
    if len(expiries) <= SMALL_INDEX_MAX:
        return SmallExpiryIndex(expiries)
    index = ExpiryIndex()
    for key, when_ms in expiries.items():
        index.set(key, when_ms)
    return index

"""Indexes of expiry times, for the fields of a hash and, without the C extension, the keys of a database.

`ExpiryIndex` groups keys into time buckets. It keeps the times and large buckets in `Table`s, so no operation
rehashes a large dict.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from random import Random

from sortedcontainers import SortedList

from .table import CompactDict, Table, fit_mapping, random_keys, scan_keys, table_if_large

BUCKET_SHIFT = 8
"""Keys that expire within the same 256 ms share a bucket."""

SMALL_INDEX_MAX = 512
"""The size limit of a `SmallExpiryIndex`."""

_TIME_OFFSET_MS = 1 << 63


def _bucket_of(when_ms: int) -> bytes:
    """Return a key that sorts by time. It is not an integer, because clients could make those collide."""
    return (when_ms + _TIME_OFFSET_MS >> BUCKET_SHIFT).to_bytes(8)


class ExpiryIndex:
    """A mapping from key to expiry time in Unix milliseconds.

    `get`, `set` and `discard` are O(1), and `due` is linear in the number of keys returned.
    """

    __slots__ = ("_buckets", "_order", "_when")

    def __init__(self, expiries: dict[bytes, int] | None = None) -> None:
        buckets: defaultdict[bytes, dict[bytes, None]] = defaultdict(dict)
        for key, when_ms in (expiries or {}).items():
            buckets[_bucket_of(when_ms)][key] = None
        self._when: Table[int] = Table(expiries)
        self._buckets = {bucket: fit_mapping(keys, False) for bucket, keys in buckets.items()}
        self._order: SortedList[bytes] = SortedList(buckets)

    @property
    def count(self) -> int:
        return len(self._when)

    def __len__(self) -> int:
        return len(self._when)

    def __contains__(self, key: object) -> bool:
        return key in self._when

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._when)

    def items(self) -> Iterator[tuple[bytes, int]]:
        return self._when.items()

    def get(self, key: bytes) -> int | None:
        return self._when.get(key)

    def set(self, key: bytes, when_ms: int) -> None:
        self.discard(key)
        self._when[key] = when_ms
        bucket = _bucket_of(when_ms)
        keys = self._buckets.get(bucket)
        if keys is None:
            keys = CompactDict()
            self._order.add(bucket)
        keys[key] = None
        self._buckets[bucket] = table_if_large(keys)

    def discard(self, key: bytes) -> bool:
        """Remove the key's expiry time and return whether it had one."""
        when_ms = self._when.pop(key)
        if when_ms is None:
            return False
        bucket = _bucket_of(when_ms)
        del self._buckets[bucket][key]
        if not self._buckets[bucket]:
            del self._buckets[bucket]
            self._order.remove(bucket)
        return True

    def due(self, now_ms: int, limit: int) -> list[bytes] | None:
        """Return up to `limit` expired keys from the earliest bucket, or None if no key has expired.

        The keys stay in the index until the caller deletes them. A large bucket is skipped until its time has passed.
        After an empty list, the caller should ask again.
        """
        if not self._order or (bucket := self._order[0]) > _bucket_of(now_ms):
            return None
        keys = self._buckets[bucket]
        if type(keys) is Table:
            return scan_keys(keys, 0, limit)[1][:limit] if bucket < _bucket_of(now_ms) else None
        return [*islice((key for key in keys if self._when[key] <= now_ms), limit)] or None

    def first_ms(self) -> int:
        """Return a lower bound of all expiry times. The index must not be empty."""
        return (int.from_bytes(self._order[0]) << BUCKET_SHIFT) - _TIME_OFFSET_MS

    def sample(self, count: int, rng: Random) -> list[bytes]:
        """Return up to `count` random keys, and at least one unless the index is empty. O(count)."""
        return random_keys(self._when, count, rng)

    def mean_ttl_ms(self, now_ms: int, sample: int = 64) -> int:
        """Return the mean TTL of the first `sample` keys, for INFO's `avg_ttl`."""
        times_ms = [*islice(self._when.values(), sample)]
        return max(0, sum(times_ms) // len(times_ms) - now_ms) if times_ms else 0

    def _check(self) -> None:
        assert len(self._when) == sum(map(len, self._buckets.values()))
        assert all(key in self._buckets[_bucket_of(when_ms)] for key, when_ms in self._when.items())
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
        ExpiryIndex(dict(expiries))
        if type(expiries) is SmallExpiryIndex and len(expiries) > SMALL_INDEX_MAX
        else expiries
    )


def build_expiry_index(expiries: dict[bytes, int]) -> AnyExpiryIndex:
    """Return a new index of the right size with the given expiry times."""
    return SmallExpiryIndex(expiries) if len(expiries) <= SMALL_INDEX_MAX else ExpiryIndex(expiries)

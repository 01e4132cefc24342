"""A hash table that supports SCAN cursors and random sampling: extendible hashing over small dicts.

Small collections use a dict and become a `Table` beyond `DICT_MAX_ENTRIES`. `scan_keys` and `random_key` accept both.

The low bits of a key's hash select its partition. A cursor is a position in the space of bit-reversed hashes. Each
partition covers a contiguous range of that space, so a scan returns every entry that is present from its start to its
end, whatever is inserted, removed or split in between.

Three high bits of the hash divide a partition into eight parts. A cursor that stops between two of them has the next
part and the partition's depth in its low byte. If the partition is merged meanwhile, it is scanned from its start.

A dict is scanned in the order of its keys' hashes. If it becomes a table meanwhile, the scan starts again.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from random import Random
from sys import hash_info, maxsize
from typing import TYPE_CHECKING, Any

from ..native.binding import native, overridden_in_c

if TYPE_CHECKING or native is None:
    CompactDict = dict
else:
    CompactDict = native.CompactDict
"""The C extension's dict with bytes keys, which takes a third of the memory per entry. Otherwise `dict`."""

DICT_MAX_ENTRIES = 512
"""A larger dict is replaced by a `Table`."""

PARTITION_MAX_ENTRIES = 128
FILLED_MAX_ENTRIES = 80
"""The maximum mean partition size of a new table, chosen so that few partitions have to be split."""
DEPTH_MAX = 24
"""Beyond 2**24 partitions (about 2**31 entries), partitions grow instead of splitting."""

MERGE_BELOW_ENTRIES = 16
MERGED_MAX_ENTRIES = 64
"""A partition below `MERGE_BELOW_ENTRIES` is merged with its buddy if together they have at most this many."""

SAMPLE_BOUND_FACTOR = 4
"""`Table.random_key` assumes that no partition is more than this many times as large as the mean."""

SAMPLE_ALL_FACTOR = 3
"""A sample of more than a third of a table's keys is drawn from a list of them all."""

SCAN_EMPTY_FACTOR = 10
"""A scan step visits at most `count` times this many partitions, as in Redis."""

_HASH_BITS = 32
_HASH_MASK = (1 << _HASH_BITS) - 1
CURSOR_UNIT = 1 << (_HASH_BITS - DEPTH_MAX)
"""A cursor between two partitions is a multiple of this."""
_PARTS = 8
_PART_SHIFT = 45
"""The position of the hash bits that select a part. A `CompactDict` is sorted by them."""
_DICT_CURSOR_MARK = CURSOR_UNIT - 1
"""The low byte of a dict's cursor. In a table's cursor, it would mean a depth beyond `DEPTH_MAX`."""
_REVERSED_BYTE = tuple(int(f"{byte:08b}"[::-1], 2) for byte in range(256))


def _reverse(bits: int) -> int:
    table = _REVERSED_BYTE
    return (
        table[bits & 255] << 24 | table[bits >> 8 & 255] << 16 | table[bits >> 16 & 255] << 8 | table[bits >> 24 & 255]
    )


@overridden_in_c("distribute_entries")
def _distribute[V](entries: Mapping[V], targets: list[CompactDict[bytes, V]], shift: int) -> None:
    """Copy each entry to the one of 2**n targets that its hash selects, without the lowest `shift` bits.

    The C version also copies the expiry time and the LRU/LFU metadata that are stored in an entry.
    """
    mask = len(targets) - 1
    for key, value in entries.items():
        targets[hash(key) >> shift & mask][key] = value


@overridden_in_c("collect_entries")
def _collect[V](entries: CompactDict[bytes, V], part: int, wanted: int, width: int, found: list[Any]) -> int:
    """Append the entries of whole parts to `found` until it has `wanted` items. Return the next part, or `_PARTS`."""
    parts: list[list[Any]] = [[] for _ in range(_PARTS)]
    for entry in entries.items():
        parts[(hash(entry[0]) >> _PART_SHIFT) % _PARTS] += entry[:width]
    while part < _PARTS and (len(found) < wanted or not parts[part]):
        found += parts[part]
        part += 1
    return part


class Table[V]:
    """A dict-like mapping with bytes keys. It must not be modified during iteration, except between `scan` calls.

    Lookup, insertion and removal are O(1), `scan` is O(count), and `random_key` is O(1) on average.
    """

    __slots__ = ("_depths", "_mask", "_partitions", "_size")

    def __init__(self, entries: Mapping[V] | None = None) -> None:
        entries = entries or {}
        depth = min(DEPTH_MAX, (len(entries) // FILLED_MAX_ENTRIES).bit_length())
        self._partitions: list[CompactDict[bytes, V]] = [CompactDict() for _ in range(1 << depth)]
        self._depths: list[int] = [depth] * len(self._partitions)
        self._mask = len(self._partitions) - 1
        self._size = len(entries)
        _distribute(entries, self._partitions, 0)
        for index in range(len(self._partitions)):
            if len(self._partitions[index]) > PARTITION_MAX_ENTRIES:
                self._split(index)

    def __len__(self) -> int:
        return self._size

    @overridden_in_c("table___contains__")
    def __contains__(self, key: object) -> bool:
        return key in self._partitions[hash(key) & self._mask]

    def __getitem__(self, key: bytes) -> V:
        return self._partitions[hash(key) & self._mask][key]

    @overridden_in_c("table_get")
    def get(self, key: bytes, default: V | None = None) -> V | None:
        return self._partitions[hash(key) & self._mask].get(key, default)

    def __setitem__(self, key: bytes, value: V) -> None:
        index = hash(key) & self._mask
        partition = self._partitions[index]
        before = len(partition)
        partition[key] = value
        after = len(partition)
        if after != before:
            self._size += 1
            if after > PARTITION_MAX_ENTRIES:
                self._split(index)

    @overridden_in_c("table___delitem__")
    def __delitem__(self, key: bytes) -> None:
        index = hash(key) & self._mask
        partition = self._partitions[index]
        del partition[key]
        self._size -= 1
        if len(partition) < MERGE_BELOW_ENTRIES:
            self._merge(index)

    def pop(self, key: bytes, default: V | None = None) -> V | None:
        if key not in self:
            return default
        value = self[key]
        del self[key]
        return value

    def clear(self) -> None:
        self._partitions = [CompactDict()]
        self._depths = [0]
        self._mask = 0
        self._size = 0

    def _split(self, index: int) -> None:
        depth = self._depths[index]
        if depth >= DEPTH_MAX:
            return
        if 1 << depth > self._mask:
            self._partitions += self._partitions
            self._depths += self._depths
            self._mask = len(self._partitions) - 1
        old = self._partitions[index]
        bit = 1 << depth
        low: CompactDict[bytes, V] = CompactDict()
        high: CompactDict[bytes, V] = CompactDict()
        _distribute(old, [low, high], depth)
        first = index & (bit - 1)
        for position in range(first, len(self._partitions), bit):
            self._partitions[position] = high if position & bit else low
            self._depths[position] = depth + 1

    def _merge(self, index: int) -> None:
        depth = self._depths[index]
        if depth == 0:
            return
        bit = 1 << (depth - 1)
        buddy = index ^ bit
        if self._depths[buddy] != depth:
            return
        if len(self._partitions[index]) + len(self._partitions[buddy]) > MERGED_MAX_ENTRIES:
            return
        merged: CompactDict[bytes, V] = CompactDict()
        for half in (index, buddy):
            _distribute(self._partitions[half], [merged], 0)
        for position in range(index & (bit - 1), len(self._partitions), bit):
            self._partitions[position] = merged
            self._depths[position] = depth - 1

    def _distinct_partitions(self) -> Iterator[CompactDict[bytes, V]]:
        depths = self._depths
        for index, partition in enumerate(self._partitions):
            if index < 1 << depths[index]:
                yield partition

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._distinct_partitions())

    def keys(self) -> Iterator[bytes]:
        return iter(self)

    def values(self) -> Iterator[V]:
        return chain.from_iterable(partition.values() for partition in self._distinct_partitions())

    def items(self) -> Iterator[tuple[bytes, V]]:
        return chain.from_iterable(partition.items() for partition in self._distinct_partitions())

    def scan(self, cursor: int, count: int, width: int, whole: bool = False) -> tuple[int, list[Any]]:
        """Return the next cursor (0 at the end) and about `count` keys (`width` 1), each followed by its value (2).

        A call visits at most `count * SCAN_EMPTY_FACTOR` partitions, and with `whole` does not stop inside one. An
        entry may be returned twice if the table was resized between calls.
        """
        found: list[Any] = []
        count = max(1, count)
        wanted, position = count * width, cursor & _HASH_MASK
        for _ in range(count * SCAN_EMPTY_FACTOR):
            index = _reverse(position) & self._mask
            depth = self._depths[index]
            part = position % _PARTS if depth >= position % CURSOR_UNIT // _PARTS else 0
            part = _collect(self._partitions[index], part, maxsize if whole else wanted, width, found)
            span = 1 << (_HASH_BITS - depth)
            position &= -span
            if part < _PARTS:
                return position + depth * _PARTS + part, found
            position += span
            if position > _HASH_MASK or len(found) >= wanted:
                break
        return position & _HASH_MASK, found

    @overridden_in_c("table_random_key")
    def random_key(self, rng: Random) -> bytes:
        """Return a uniformly random key. Raise `KeyError` if the table is empty.

        This is rejection sampling. A random hash selects a partition with probability 2**-depth, and the partition is
        accepted in proportion to its size, which is assumed to be at most `SAMPLE_BOUND_FACTOR` times the mean.
        """
        if not self._size:
            raise KeyError("random_key of an empty table")
        bound = SAMPLE_BOUND_FACTOR * self._size
        partitions, depths, mask = self._partitions, self._depths, self._mask
        random = rng.random
        while True:
            index = rng.getrandbits(_HASH_BITS) & mask
            partition = partitions[index]
            if random() * bound < len(partition) << depths[index]:
                return next(islice(partition, int(random() * len(partition)), None))

    def _check(self) -> None:
        assert len(self._partitions) == len(self._depths) == self._mask + 1
        total = 0
        for index, partition in enumerate(self._partitions):
            depth = self._depths[index]
            first = index & ((1 << depth) - 1)
            assert self._partitions[first] is partition
            assert all(hash(key) & ((1 << depth) - 1) == first for key in partition)
            if index == first:
                total += len(partition)
        assert total == self._size


type Mapping[V] = CompactDict[bytes, V] | Table[V]


def table_if_large[V](mapping: Mapping[V]) -> Mapping[V]:
    """Return `mapping`, or a `Table` to use in its place if it is a dict with more than `DICT_MAX_ENTRIES`."""
    if isinstance(mapping, Table) or len(mapping) <= DICT_MAX_ENTRIES:
        return mapping
    return Table(mapping)


def fit_mapping[V](mapping: Mapping[V], keeps_order: bool) -> Mapping[V]:
    """Like `table_if_large`, but replace a small dict with a `CompactDict` unless it must keep its insertion order."""
    mapping = table_if_large(mapping)
    if keeps_order or isinstance(mapping, Table) or type(mapping) is CompactDict:
        return mapping
    compact: CompactDict[bytes, V] = CompactDict()
    _distribute(mapping, [compact], 0)
    return compact


def copy_mapping[V](mapping: Mapping[V], keeps_order: bool) -> Mapping[V]:
    """Like `fit_mapping`, but always return a new mapping."""
    return Table(mapping) if len(mapping) > DICT_MAX_ENTRIES else fit_mapping(dict(mapping.items()), keeps_order)


def scan_keys[V](mapping: Mapping[V], cursor: int, count: int) -> tuple[int, list[bytes]]:
    """Like `scan_entries`, for the keys of a whole dict or whole partitions. Cursors are multiples of `CURSOR_UNIT`."""
    return mapping.scan(cursor, count, 1, True) if isinstance(mapping, Table) else (0, [*mapping])


def scan_entries[V](mapping: Mapping[V], cursor: int, count: int, width: int) -> tuple[int, list[Any]]:
    """Like `Table.scan`, also for a dict."""
    is_dict_cursor = cursor % CURSOR_UNIT == _DICT_CURSOR_MARK
    if isinstance(mapping, Table):
        return mapping.scan(0 if is_dict_cursor else cursor, count, width)
    if not is_dict_cursor and len(mapping) <= count:
        return 0, [*mapping] if width == 1 else flatten(mapping)
    keys = sorted(mapping, key=hash)
    start = bisect_left(keys, cursor, key=_dict_cursor_of) if is_dict_cursor else 0
    if start + count < len(keys):  # Keys with the same cursor must be on the same page.
        stop = bisect_right(keys, _dict_cursor_of(keys[start + count - 1]), key=_dict_cursor_of)
    else:
        stop = len(keys)
    found = keys[start:stop] if width == 1 else [item for key in keys[start:stop] for item in (key, mapping[key])]
    return _dict_cursor_of(keys[stop]) if stop < len(keys) else 0, found


def _dict_cursor_of(key: bytes) -> int:
    """Return the cursor at which a dict's scan reaches a key: the high bits of its hash, made unsigned."""
    return (hash(key) + maxsize + 1) >> (hash_info.width - _HASH_BITS) | _DICT_CURSOR_MARK


def flatten[V](mapping: Mapping[V]) -> list[Any]:
    """Return alternating keys and values."""
    found: list[Any] = []
    if native is not None and type(mapping) is CompactDict:
        _collect(mapping, 0, maxsize, 2, found)
    else:
        for entry in mapping.items():
            found += entry
    return found


@overridden_in_c("keys_at")
def _keys_at[V](mapping: Mapping[V], positions: Sequence[int]) -> list[bytes]:
    """Return the keys at some positions in iteration order. The C version reads only those of a `CompactDict`."""
    return [*map([*mapping].__getitem__, positions)]


def random_key[V](mapping: Mapping[V], rng: Random) -> bytes:
    """Return a uniformly random key. Raise `KeyError` if the mapping is empty."""
    if isinstance(mapping, Table):
        return mapping.random_key(rng)
    if not mapping:
        raise KeyError("random_key of an empty mapping")
    return _keys_at(mapping, [int(rng.random() * len(mapping))])[0]


def random_positions(size: int, count: int, rng: Random) -> Sequence[int]:
    """Pick numbers below `size`: up to `count` distinct ones, or if it is negative, `-count` with repetition."""
    if count >= size or not size:
        return range(size)
    if count == 1:
        return [int(rng.random() * size)]
    return rng.sample(range(size), count) if count >= 0 else rng.choices(range(size), k=-count)


def random_keys[V](mapping: Mapping[V], count: int, rng: Random) -> list[bytes]:
    """Pick keys as `random_positions` picks numbers. O(count)."""
    if not isinstance(mapping, Table) or abs(count) * SAMPLE_ALL_FACTOR > len(mapping):
        return _keys_at(mapping, random_positions(len(mapping), count, rng))
    if count < 2:
        return [mapping.random_key(rng) for _ in range(abs(count))]
    chosen: dict[bytes, None] = {}
    while len(chosen) < count:
        chosen[mapping.random_key(rng)] = None
    return [*chosen]


def sample_keys[V](keys: Mapping[V], count: int, rng: Random) -> list[bytes]:
    """Return up to `count` keys from all over the mapping."""
    if isinstance(keys, Table):
        return [keys.random_key(rng) for _ in range(count)]
    step = -(-len(keys) // count)
    return [*islice(keys, int(rng.random() * step), None, step)]

"""Top-K sketches (Gong et al., "HeavyKeeper", 2018) and the TOPK.* commands."""

import struct
from array import array
from functools import partial
from math import ceil
from typing import Annotated, Any, Final, Self

from pyredis_cluster.node.modules.api import OK, Context, Key, Status, Value, WritableKey
from xxhash import xxh3_64_intdigest

from .base import (
    DEPTH_MAX,
    INT64_MAX,
    OVERHEAD_BYTES,
    SIZE_MAX_BYTES,
    check_size,
    error,
    float_parser,
    info_reply,
    integer_parser,
    module,
    next_random,
    pack_arrays,
    require,
    unpack_arrays,
    validate,
)

K_MAX: Final = 100_000
INCREMENT_MAX: Final = 100_000
COUNT_MAX: Final = (1 << 32) - 1
ITEMS_MAX_BYTES: Final = 100 << 20
"""The space for the top items, of which each gets an equal share."""

_BUCKET_BYTES: Final = 8
_ENTRY_BYTES: Final = 12
_ITEM_OVERHEAD_BYTES: Final = 100
_DECAY_ROUNDS_MAX: Final = 16
_HEADER: Final = struct.Struct("<IIBdQ")
_MISSING: Final = "TopK: key does not exist"


class Heap:
    """A min-heap of the k items with the highest counts. An unused entry has the count 0."""

    __slots__ = ("counts", "indexes", "items")

    def __init__(self, counts: array[int], items: list[bytes]) -> None:
        self.counts = counts
        self.items = items
        self.indexes = {item: index for index, item in enumerate(items) if counts[index]}

    def offer(self, item: bytes, count: int) -> bytes | None:
        """Record an item's count if it is high enough, and return the item that this expels."""
        index = self.indexes.get(item, 0)
        if count == 0 or count < self.counts[index]:
            return None
        expelled = None
        if item not in self.indexes and self.counts[0]:
            expelled = self.items[0]
            del self.indexes[expelled]
        counts = self.counts
        while (child := 2 * index + 1) < len(counts):
            if child + 1 < len(counts) and counts[child + 1] < counts[child]:
                child += 1
            if counts[child] > count:
                break
            self._put(index, self.items[child], counts[child])
            index = child
        self._put(index, item, count)
        return expelled

    def _put(self, index: int, item: bytes, count: int) -> None:
        self.items[index], self.counts[index] = item, count
        if count:
            self.indexes[item] = index

    def ranking(self) -> list[tuple[bytes, int]]:
        """Return the items and their counts, highest first."""
        entries = [entry for entry in zip(self.items, self.counts, strict=True) if entry[1]]
        return sorted(entries, key=lambda entry: -entry[1])


@module.value_type("PyTopK")
class TopK(Value):
    """`depth` rows of `width` buckets. A bucket counts one fingerprint, and other items wear that count down."""

    __slots__ = ("counts", "decay", "depth", "fingerprints", "heap", "random", "width")

    def __init__(self, k: int, width: int, depth: int, decay: float) -> None:
        self.width = width
        self.depth = depth
        self.decay = decay
        self.random = 0
        self.fingerprints = array("I", [0]) * (width * depth)
        self.counts = array("I", [0]) * (width * depth)
        self.heap = Heap(array("I", [0]) * k, [b""] * k)

    @property
    def k(self) -> int:
        return len(self.heap.items)

    def _locate(self, item: bytes) -> tuple[int, list[int]]:
        """Return an item's fingerprint and its bucket in each row."""
        buckets = [row * self.width + xxh3_64_intdigest(item, row) % self.width for row in range(self.depth)]
        return xxh3_64_intdigest(item, DEPTH_MAX) >> 32, buckets

    def _estimate(self, fingerprint: int, buckets: list[int]) -> int:
        return max([self.counts[bucket] for bucket in buckets if self.fingerprints[bucket] == fingerprint], default=0)

    def estimate(self, item: bytes) -> int:
        return self._estimate(*self._locate(item))

    def add(self, item: bytes, increment: int) -> bytes | None:
        """Count an item, and return the item that it expels from the top k."""
        fingerprint, buckets = self._locate(item)
        for bucket in buckets:
            if self.fingerprints[bucket] == fingerprint or not self.counts[bucket]:
                self.fingerprints[bucket] = fingerprint
                self.counts[bucket] = min(self.counts[bucket] + increment, COUNT_MAX)
            else:
                self._contest(bucket, fingerprint, increment)
        return self.heap.offer(item, self._estimate(fingerprint, buckets))

    def _contest(self, bucket: int, fingerprint: int, increment: int) -> None:
        """Let each unit of `increment` decrease another item's count with the probability `decay ** count`.

        The unit that empties the bucket takes it over. A large increment is applied in batches, to bound the work.
        """
        batch = -(-increment // _DECAY_ROUNDS_MAX)
        while increment:
            units, count = min(batch, increment), self.counts[bucket]
            probability = self.decay**count
            self.random = next_random(self.random)
            decrease = int(units * probability + (self.random >> 32) / (1 << 32))
            if decrease >= count:
                self.fingerprints[bucket] = fingerprint
                self.counts[bucket] = increment - min(units, ceil(count / probability)) + 1
                return
            self.counts[bucket] = count - decrease
            increment -= units

    def to_bytes(self) -> bytes:
        header = _HEADER.pack(self.k, self.width, self.depth, self.decay, self.random)
        lengths = array("I", map(len, self.heap.items))
        arrays = pack_arrays(self.fingerprints, self.counts, self.heap.counts, lengths)
        return b"".join([header, arrays, *self.heap.items])

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        k, width, depth, decay, random = _HEADER.unpack_from(data)
        validate(0 < k <= K_MAX and width > 0 and 0 < depth <= DEPTH_MAX and 0 < decay <= 1, "parameters")
        validate(_largest_size_bytes(width, depth) <= SIZE_MAX_BYTES, "size")
        buckets, entries = ("I", width * depth), ("I", k)
        arrays, rest = unpack_arrays(data, _HEADER.size, buckets, buckets, entries, entries)
        sketch = cls(k, width, depth, decay)
        sketch.random = random
        sketch.fingerprints, sketch.counts, counts, lengths = arrays
        validate(sum(lengths) == len(rest) and max(lengths) <= ITEMS_MAX_BYTES // k, "lengths")
        items, start = [], 0
        for length in lengths:
            items.append(rest[start : start + length])
            start += length
        sketch.heap = Heap(counts, items)
        validate(all(counts[(index - 1) // 2] <= counts[index] for index in range(1, k)), "heap order")
        validate(len(sketch.heap.indexes) == k - counts.count(0), "items")
        return sketch

    def size_bytes(self) -> int:
        items = self.heap.indexes
        item_bytes = len(items) * _ITEM_OVERHEAD_BYTES + sum(map(len, items))
        return OVERHEAD_BYTES + len(self.counts) * _BUCKET_BYTES + self.k * _ENTRY_BYTES + item_bytes


def _largest_size_bytes(width: int, depth: int) -> int:
    return width * depth * _BUCKET_BYTES + ITEMS_MAX_BYTES


K = Annotated[int, integer_parser(1, K_MAX, "TopK: invalid k", f"TopK: invalid k, expected 1 to {K_MAX}")]
Width = Annotated[int, integer_parser(1, INT64_MAX, "TopK: invalid width")]
Depth = Annotated[
    int, integer_parser(1, DEPTH_MAX, "TopK: invalid depth", f"TopK: invalid depth, expected 1 to {DEPTH_MAX}")
]
Decay = Annotated[
    float, float_parser(lambda value: 0 < value <= 1, "TopK: invalid decay value. must be '<= 1' & '> 0'")
]
Increment = Annotated[
    int, integer_parser(1, INCREMENT_MAX, f"TopK: increment must be an integer between 1 and {INCREMENT_MAX}")
]

command = partial(module.command, category="topk", in_place=True)


@command("topk.reserve", fast=True)
def reserve(
    context: Context, key: WritableKey[TopK], topk: K, params: tuple[Width, Depth, Decay] = (8, 7, 0.9)
) -> Status:
    """Creates an empty Top-K sketch. Its optional parameters are the width, the depth and the decay."""
    if key.get() is not None:
        raise error("TopK: key already exists")
    width, depth, decay = params
    check_size(_largest_size_bytes(width, depth))
    context.check_memory(width * depth * _BUCKET_BYTES + topk * _ENTRY_BYTES)
    key.set(TopK(topk, width, depth, decay))
    return OK


@command("topk.add")
def add(key: WritableKey[TopK], item: list[bytes]) -> list[bytes | None]:
    """Counts items in a Top-K sketch, and returns the item that each expelled."""
    return increase(key, [(each, 1) for each in item])


@command("topk.incrby")
def increase(key: WritableKey[TopK], items: list[tuple[bytes, Increment]]) -> list[bytes | None]:
    """Increases the counts of items in a Top-K sketch, and returns the item that each expelled."""
    sketch = require(key, _MISSING)
    limit_bytes = ITEMS_MAX_BYTES // sketch.k
    if any(len(item) > limit_bytes for item, _ in items):
        raise error(f"TopK: an item is longer than {limit_bytes} bytes, the limit for k = {sketch.k}")
    expelled = [sketch.add(item, increment) for item, increment in items]
    key.set(sketch)
    return expelled


@command("topk.query")
def query(key: Key[TopK], item: list[bytes]) -> list[bool]:
    """Determines for each item whether it is among the top items of a Top-K sketch."""
    top = require(key, _MISSING).heap.indexes
    return [each in top for each in item]


@command("topk.count")
def count(key: Key[TopK], item: list[bytes]) -> list[int]:
    """Returns the estimated count of each item in a Top-K sketch."""
    return [*map(require(key, _MISSING).estimate, item)]


@command("topk.list")
def list_items(key: Key[TopK], *, withcount: bool = False) -> list[bytes | int]:
    """Returns the top items of a Top-K sketch, most frequent first."""
    return [part for entry in require(key, _MISSING).heap.ranking() for part in (entry if withcount else entry[:1])]


@command("topk.info", fast=True)
def info(key: Key[TopK]) -> dict[Status, Any]:
    """Returns the parameters of a Top-K sketch."""
    sketch = require(key, _MISSING)
    return info_reply({"k": sketch.k, "width": sketch.width, "depth": sketch.depth, "decay": sketch.decay})

"""Count-min sketches (Cormode and Muthukrishnan, 2005) and the CMS.* commands."""

import struct
import sys
from array import array
from functools import partial
from math import ceil
from typing import Annotated, Any, Final, Self

from pyredis_cluster.node.modules.api import OK, Context, Counted, Key, Status, Value, WritableKey
from xxhash import xxh3_64_intdigest

from .base import (
    DEPTH_MAX,
    INT64_MAX,
    OVERHEAD_BYTES,
    SIZE_MAX_BYTES,
    check_size,
    count_halvings,
    error,
    float_parser,
    info_reply,
    integer_parser,
    module,
    pack_arrays,
    require,
    unpack_arrays,
    validate,
)

MERGE_MAX_BYTES: Final = 2 * SIZE_MAX_BYTES

_COUNTER_BYTES: Final = 8
_HEADER: Final = struct.Struct("<IB")
_MISSING: Final = "CMS: key does not exist"


@module.value_type("PyCMS")
class CountMinSketch(Value):
    """`depth` rows of `width` counters. Each row adds up to `count`, so no counter can overflow before that does."""

    __slots__ = ("count", "counters", "depth", "width")

    def __init__(self, width: int, depth: int, counters: array[int], count: int) -> None:
        self.width = width
        self.depth = depth
        self.counters = counters
        self.count = count

    def _locate(self, item: bytes) -> list[int]:
        width = self.width
        return [row * width + xxh3_64_intdigest(item, row) % width for row in range(self.depth)]

    def estimate(self, item: bytes) -> int:
        return min(map(self.counters.__getitem__, self._locate(item)))

    def add(self, item: bytes, increment: int) -> int:
        """Count an item, and return its new estimate."""
        cells = self._locate(item)
        for cell in cells:
            self.counters[cell] += increment
        self.count += increment
        return min(map(self.counters.__getitem__, cells))

    def to_bytes(self) -> bytes:
        return _HEADER.pack(self.width, self.depth) + pack_arrays(self.counters)

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        width, depth = _HEADER.unpack_from(data)
        validate(0 < depth <= DEPTH_MAX and 0 < width * depth * _COUNTER_BYTES <= SIZE_MAX_BYTES, "dimensions")
        (counters,), rest = unpack_arrays(data, _HEADER.size, ("Q", width * depth))
        sums = {sum(counters[row * width : (row + 1) * width]) for row in range(depth)}
        validate(not rest and len(sums) == 1 and max(sums) <= INT64_MAX, "counters")
        return cls(width, depth, counters, sums.pop())

    def size_bytes(self) -> int:
        return OVERHEAD_BYTES + len(self.counters) * _COUNTER_BYTES


Width = Annotated[int, integer_parser(1, INT64_MAX, "CMS: invalid width")]
Depth = Annotated[int, integer_parser(1, INT64_MAX, "CMS: invalid depth")]
Overestimate = Annotated[float, float_parser(lambda value: 0 < value < 1, "CMS: invalid overestimation value")]
Probability = Annotated[float, float_parser(lambda value: 0 < value < 1, "CMS: invalid prob value")]
Increment = Annotated[int, integer_parser(0, INT64_MAX, "CMS: Cannot parse number", "CMS: Number cannot be negative")]
Weight = Annotated[int, integer_parser(-INT64_MAX, INT64_MAX, "CMS: invalid weight value")]

_parse_key_count = integer_parser(1, INT64_MAX, "CMS: invalid numkeys", "CMS: Number of keys must be positive")

command = partial(module.command, category="cms", in_place=True)


@command("cms.initbydim", fast=True)
def create(context: Context, key: WritableKey[CountMinSketch], width: Width, depth: Depth) -> Status:
    """Creates a count-min sketch with the given dimensions."""
    if key.get() is not None:
        raise error("CMS: key already exists")
    if depth > DEPTH_MAX:
        raise error(f"CMS: invalid depth {depth}, the maximum is {DEPTH_MAX}")
    check_size(width * depth * _COUNTER_BYTES)
    context.check_memory(width * depth * _COUNTER_BYTES)
    key.set(CountMinSketch(width, depth, array("Q", [0]) * (width * depth), 0))
    return OK


@command("cms.initbyprob", fast=True)
def create_for_error(
    context: Context, key: WritableKey[CountMinSketch], error: Overestimate, probability: Probability
) -> Status:
    """Creates a count-min sketch that exceeds the given error with at most the given probability."""
    check_size(2 / error)  # It may be infinite.
    return create(context, key, ceil(2 / error), count_halvings(probability))


@command("cms.incrby")
def increase(key: WritableKey[CountMinSketch], items: list[tuple[bytes, Increment]]) -> list[int]:
    """Increases the counts of items in a count-min sketch."""
    sketch = require(key, _MISSING)
    if sketch.count + sum(increment for _, increment in items) > INT64_MAX:
        raise error("CMS: INCRBY overflow")
    estimates = [sketch.add(item, increment) for item, increment in items]
    key.set(sketch)
    return estimates


@command("cms.query")
def query(key: Key[CountMinSketch], item: list[bytes]) -> list[int]:
    """Returns an upper bound on the count of each item in a count-min sketch."""
    return [*map(require(key, _MISSING).estimate, item)]


def _check_merge_counts(args: list[bytes]) -> None:
    count = _parse_key_count(args[2])
    if len(args) - 3 not in (count, 2 * count + 1):
        raise error("CMS: wrong number of keys/weights")


@command("cms.merge", precheck=_check_merge_counts)
def merge(
    context: Context,
    destination: WritableKey[CountMinSketch],
    source: Counted[Key[CountMinSketch]],
    *,
    weights: list[Weight] | None = None,
) -> Status:
    """Replaces a count-min sketch with the weighted sum of sketches that have the same dimensions."""
    target = require(destination, _MISSING)
    terms = [*zip([require(key, _MISSING) for key in source], weights or [1] * len(source), strict=True)]
    size_bytes = len(target.counters) * _COUNTER_BYTES
    if any((sketch.width, sketch.depth) != (target.width, target.depth) for sketch, _ in terms):
        raise error("CMS: width/depth is not equal")
    if size_bytes * len(terms) > MERGE_MAX_BYTES:
        raise error(f"CMS: the sources exceed {MERGE_MAX_BYTES >> 20} MB, merge fewer at a time")
    if sum(sketch.count * abs(weight) for sketch, weight in terms) > INT64_MAX:
        raise error("CMS: MERGE overflow")
    context.check_memory(size_bytes)
    # Each sketch is added as one large integer. No counter carries into the next, and a negative one looks huge.
    total = sum(int.from_bytes(sketch.counters, sys.byteorder) * weight for sketch, weight in terms)
    counters = array("Q", total.to_bytes(size_bytes, sys.byteorder, signed=True))
    if weights and min(weights) < 0 and max(counters) > INT64_MAX:
        raise error("CMS: MERGE overflow")
    target.counters, target.count = counters, sum(sketch.count * weight for sketch, weight in terms)
    destination.set(target)
    return OK


@command("cms.info", fast=True)
def info(key: Key[CountMinSketch]) -> dict[Status, Any]:
    """Returns the dimensions and the total count of a count-min sketch."""
    sketch = require(key, _MISSING)
    return info_reply({"width": sketch.width, "depth": sketch.depth, "count": sketch.count})

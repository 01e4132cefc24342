"""Cuckoo filters (Fan et al., 2014) and the CF.* commands."""

import struct
from functools import partial
from typing import Annotated, Any, Final, Self

from pyredis_cluster.node.modules.api import OK, CommandError, Context, Key, Status, WritableKey
from xxhash import xxh3_64_intdigest

from .base import (
    INT64_MAX,
    SIZE_MAX_BYTES,
    check_size,
    error,
    info_reply,
    integer_parser,
    module,
    next_random,
    require,
    validate,
)
from .filter import EXISTS, EXPANSION_MAX, NOT_FOUND, Filter, Iterator, find_filter, load_chunk

DEFAULT_CAPACITY: Final = 1024
DEFAULT_BUCKET_SIZE: Final = 2
DEFAULT_ITERATIONS: Final = 20
DEFAULT_EXPANSION: Final = 1
LAYERS_MAX: Final = 32
COMMAND_ITERATIONS_MAX: Final = 1 << 19
"""The items of one command share this many relocations, although each may always use the default number."""

_EMPTY: Final = 0
_FULL: Final = -1


@module.value_type("PyCuckoo")
class CuckooFilter(Filter):
    """A filter that stores an item's one-byte fingerprint in either of two buckets of some layer.

    Attributes:
        layers: The offset in `data` and the number of buckets of each layer, newest first. That number is a power of
            two, so items that collide in one layer also collide in all older ones.
    """

    __slots__ = ("bucket_size", "count", "deletions", "expansion", "iterations", "layers")

    HEADER = struct.Struct("<IBHHBIQ")

    def __init__(self, bucket_count: int, bucket_size: int, iterations: int, expansion: int) -> None:
        self.bucket_size = bucket_size
        self.iterations = iterations
        self.expansion = expansion
        self.count = 0
        self.deletions = 0
        self.layers = [(0, bucket_count)]
        self.data = bytearray()

    def _append_layer(self) -> bool:
        """Add a layer without allocating it, and return whether the limits allowed that."""
        start, bucket_count = self.required_bytes(), self.layers[0][1] * self.expansion
        if len(self.layers) == LAYERS_MAX or not 0 < bucket_count * self.bucket_size <= SIZE_MAX_BYTES - start:
            return False
        self.layers.insert(0, (start, bucket_count))
        return True

    def _locate(self, hashed: int) -> tuple[int, list[int]]:
        """Return an item's fingerprint and the offsets of its buckets, newest first."""
        fingerprint, size = (hashed >> 32) % 255 + 1, self.bucket_size
        indexes = hashed, _other_index(hashed, fingerprint)
        return fingerprint, [start + index % count * size for start, count in self.layers for index in indexes]

    def _find(self, fingerprint: int, buckets: list[int]) -> int | None:
        for bucket in buckets:
            if (slot := self.data.find(fingerprint, bucket, bucket + self.bucket_size)) >= 0:
                return slot
        return None

    def has(self, item: bytes) -> bool:
        return self._find(*self._locate(xxh3_64_intdigest(item))) is not None

    def count_copies(self, item: bytes) -> int:
        fingerprint, buckets = self._locate(xxh3_64_intdigest(item))
        return sum(self.data.count(fingerprint, bucket, bucket + self.bucket_size) for bucket in buckets)

    def delete(self, item: bytes) -> bool:
        """Remove one copy of an item, and return whether there was one."""
        # If the newest match belongs to another item, this item's own copy is no newer, and so stands in for it.
        slot = self._find(*self._locate(xxh3_64_intdigest(item)))
        if slot is None:
            return False
        self.data[slot] = _EMPTY
        self.count = max(self.count - 1, 0)  # A client may have loaded a header with any count.
        self.deletions = min(self.deletions + 1, INT64_MAX)
        return True

    def add_all(self, context: Context, items: list[bytes], *, only_new: bool) -> list[int]:
        """Return for each item True if it was added, False if it was skipped, and -1 if the filter is full.

        Raises:
            CommandError: If `maxmemory` does not allow a new layer. The filter is then unchanged.
        """
        iterations = min(self.iterations, max(DEFAULT_ITERATIONS, COMMAND_ITERATIONS_MAX // len(items)))
        layers = self.layers[:]
        originals: dict[int, int] = {}
        try:
            results = [
                False if only_new and self.has(item) else self._add(context, item, iterations, originals) or _FULL
                for item in items
            ]
        except CommandError:
            for slot, fingerprint in originals.items():
                self.data[slot] = fingerprint
            self.layers = layers
            del self.data[self.required_bytes() :]
            raise
        self.count = min(self.count + results.count(True), len(self.data))
        return results

    def _add(self, context: Context, item: bytes, iterations: int, originals: dict[int, int]) -> bool:
        """Store an item if it fits, and record in `originals` what each changed slot held at first."""
        hashed = xxh3_64_intdigest(item)
        fingerprint, buckets = self._locate(hashed)
        if (slot := self._find(_EMPTY, buckets)) is not None:
            changes = {slot: fingerprint}
        elif not (changes := self._plan_relocation(hashed, fingerprint, iterations)):
            if not self._append_layer():
                return False
            self.allocate(context)
            return self._add(context, item, iterations, originals)
        for slot, fingerprint in changes.items():
            originals.setdefault(slot, self.data[slot])
            self.data[slot] = fingerprint
        return True

    def _plan_relocation(self, hashed: int, fingerprint: int, iterations: int) -> dict[int, int]:
        """Return the new contents of the slots that make room in the newest layer, or nothing if that fails."""
        (start, count), size = self.layers[0], self.bucket_size
        changes: dict[int, int] = {}
        index, random = hashed % count, hashed
        for _ in range(iterations):
            random = next_random(random)
            slot = start + index * size + (random >> 32) % size
            fingerprint, changes[slot] = changes.get(slot, self.data[slot]), fingerprint
            index = _other_index(index, fingerprint) % count
            if (free := self._find(_EMPTY, [start + index * size])) is not None:
                changes[free] = fingerprint
                return changes
        return {}

    def header(self) -> bytes:
        parameters = self.layers[-1][1], self.bucket_size, self.iterations, self.expansion
        return self.HEADER.pack(*parameters, len(self.layers), self.count, self.deletions)

    @classmethod
    def from_header(cls, header: bytes) -> Self:
        bucket_count, bucket_size, iterations, expansion, layer_count, count, deletions = cls.HEADER.unpack(header)
        validate(bucket_count > 1 and bucket_count.bit_count() == 1 and expansion.bit_count() <= 1, "dimensions")
        validate(min(bucket_size, iterations, layer_count) > 0, "parameters")
        cuckoo = cls(bucket_count, bucket_size, iterations, expansion)
        for _ in range(layer_count - 1):
            validate(cuckoo._append_layer(), "number of layers")
        validate(count <= cuckoo.required_bytes() <= SIZE_MAX_BYTES and deletions <= INT64_MAX, "size")
        cuckoo.count, cuckoo.deletions = count, deletions
        return cuckoo

    def required_bytes(self) -> int:
        start, bucket_count = self.layers[0]
        return start + bucket_count * self.bucket_size


def _other_index(index: int, fingerprint: int) -> int:
    """Map each of a fingerprint's buckets to the other. The operand is odd, so that they always differ."""
    return index ^ (fingerprint * 0x9E3779B97F4A7C15 >> 32 | 1)


def _round_up_to_power_of_two(number: int) -> int:
    return number and 1 << (number - 1).bit_length()


Capacity = Annotated[int, integer_parser(1, INT64_MAX, "ERR Bad capacity")]
BucketSize = Annotated[int, integer_parser(1, 255, "ERR BUCKETSIZE: value must be an integer between 1 and 255")]
Iterations = Annotated[int, integer_parser(1, 65535, "ERR MAXITERATIONS: value must be an integer between 1 and 65535")]
Expansion = Annotated[
    int, integer_parser(0, EXPANSION_MAX, f"ERR EXPANSION: value must be an integer between 0 and {EXPANSION_MAX}")
]

command = partial(module.command, category="cuckoo", in_place=True)


def _create(context: Context, capacity: int, bucket_size: int, iterations: int, expansion: int) -> CuckooFilter:
    if capacity < 2 * bucket_size:
        raise CommandError("Capacity must be at least (BucketSize * 2)")
    bucket_count = _round_up_to_power_of_two(-(-capacity // bucket_size))
    cuckoo = CuckooFilter(bucket_count, bucket_size, iterations, _round_up_to_power_of_two(expansion))
    check_size(cuckoo.required_bytes())
    cuckoo.allocate(context)
    return cuckoo


def _insert(
    context: Context, key: WritableKey[CuckooFilter], items: list[bytes], capacity: int | None, *, only_new: bool
) -> list[int]:
    """Add items to a filter, which must exist if `capacity` is None."""
    if capacity is None:
        cuckoo = require(key, NOT_FOUND)
    else:
        cuckoo = key.get() or _create(context, capacity, DEFAULT_BUCKET_SIZE, DEFAULT_ITERATIONS, DEFAULT_EXPANSION)
    results = cuckoo.add_all(context, items, only_new=only_new)
    if True in results:
        key.set(cuckoo)
    return results


def _insert_one(context: Context, key: WritableKey[CuckooFilter], item: bytes, *, only_new: bool) -> bool:
    (result,) = _insert(context, key, [item], DEFAULT_CAPACITY, only_new=only_new)
    if result == _FULL:
        raise CommandError("Filter is full")
    return bool(result)


@command("cf.reserve", fast=True)
def reserve(
    context: Context,
    key: WritableKey[CuckooFilter],
    capacity: Capacity,
    *,
    bucketsize: BucketSize = DEFAULT_BUCKET_SIZE,
    maxiterations: Iterations = DEFAULT_ITERATIONS,
    expansion: Expansion = DEFAULT_EXPANSION,
) -> Status:
    """Creates an empty cuckoo filter."""
    if key.get() is not None:
        raise error(EXISTS)
    key.set(_create(context, capacity, bucketsize, maxiterations, expansion))
    return OK


@command("cf.add")
def add(context: Context, key: WritableKey[CuckooFilter], item: bytes) -> bool:
    """Adds an item to a cuckoo filter. Creates the filter if it doesn't exist."""
    return _insert_one(context, key, item, only_new=False)


@command("cf.addnx")
def add_new(context: Context, key: WritableKey[CuckooFilter], item: bytes) -> bool:
    """Adds an item to a cuckoo filter unless it may be there already. Creates the filter if it doesn't exist."""
    return _insert_one(context, key, item, only_new=True)


@command("cf.insert")
def insert(
    context: Context,
    key: WritableKey[CuckooFilter],
    *,
    capacity: Capacity = DEFAULT_CAPACITY,
    nocreate: bool = False,
    items: list[bytes],
) -> list[int]:
    """Adds items to a cuckoo filter. Creates the filter with the given capacity if it doesn't exist."""
    return _insert(context, key, items, None if nocreate else capacity, only_new=False)


@command("cf.insertnx")
def insert_new(
    context: Context,
    key: WritableKey[CuckooFilter],
    *,
    capacity: Capacity = DEFAULT_CAPACITY,
    nocreate: bool = False,
    items: list[bytes],
) -> list[int]:
    """Adds those items to a cuckoo filter that are not there yet. Creates the filter if it doesn't exist."""
    return [*map(int, _insert(context, key, items, None if nocreate else capacity, only_new=True))]


@command("cf.exists")
def exists(key: Key[CuckooFilter], item: bytes) -> bool:
    """Determines whether an item may be in a cuckoo filter."""
    cuckoo = find_filter(key)
    return cuckoo is not None and cuckoo.has(item)


@command("cf.mexists")
def exists_many(key: Key[CuckooFilter], item: list[bytes]) -> list[bool]:
    """Determines for each item whether it may be in a cuckoo filter."""
    cuckoo = find_filter(key)
    return [cuckoo is not None and cuckoo.has(each) for each in item]


@command("cf.count")
def count(key: Key[CuckooFilter], item: bytes) -> int:
    """Returns an upper bound on the number of copies of an item in a cuckoo filter."""
    cuckoo = key.get()
    return 0 if cuckoo is None else cuckoo.count_copies(item)


@command("cf.del", allow_oom=True)
def delete(key: WritableKey[CuckooFilter], item: bytes) -> bool:
    """Deletes one copy of an item from a cuckoo filter."""
    cuckoo = require(key, "ERR Not found")
    if is_deleted := cuckoo.delete(item):
        key.set(cuckoo)
    return is_deleted


@command("cf.info", fast=True)
def info(key: Key[CuckooFilter]) -> dict[Status, Any]:
    """Returns information about a cuckoo filter."""
    cuckoo = require(key, NOT_FOUND)
    return info_reply(
        {
            "Size": cuckoo.size_bytes(),
            "Number of buckets": cuckoo.layers[-1][1],
            "Number of filters": len(cuckoo.layers),
            "Number of items inserted": cuckoo.count,
            "Number of items deleted": cuckoo.deletions,
            "Bucket size": cuckoo.bucket_size,
            "Expansion rate": cuckoo.expansion,
            "Max iterations": cuckoo.iterations,
        }
    )


@command("cf.scandump")
def scandump(key: Key[CuckooFilter], iterator: Iterator) -> tuple[int, bytes | None]:
    """Returns the next chunk of a cuckoo filter, for CF.LOADCHUNK. An empty filter has no chunks."""
    cuckoo = require(key, NOT_FOUND)
    chunk = cuckoo.dump_chunk(iterator) if cuckoo.count else None
    return chunk or (0, None)


@command("cf.loadchunk")
def loadchunk(context: Context, key: WritableKey[CuckooFilter], iterator: Iterator, data: bytes) -> Status:
    """Restores a chunk of a cuckoo filter that CF.SCANDUMP returned."""
    load_chunk(context, key, CuckooFilter, iterator, data)
    return OK

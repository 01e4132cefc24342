"""Scalable Bloom filters (Almeida et al., 2007) and the BF.* commands."""

import struct
from functools import lru_cache, partial
from math import gcd
from typing import Annotated, Any, Final, Literal, Self

from pyredis_cluster.node.modules.api import OK, CommandError, Context, Key, Status, WritableKey
from xxhash import xxh3_128_intdigest

from .base import (
    SIZE_MAX_BYTES,
    check_size,
    count_halvings,
    error,
    float_parser,
    info_reply,
    integer_parser,
    module,
    require,
    validate,
)
from .filter import EXISTS, EXPANSION_MAX, NOT_FOUND, Filter, Iterator, find_filter, load_chunk

DEFAULT_ERROR_RATE: Final = 0.01
DEFAULT_CAPACITY: Final = 100
DEFAULT_EXPANSION: Final = 2
ERROR_RATE_MIN: Final = 1e-18
CAPACITY_MAX: Final = 1 << 30
LAYERS_MAX: Final = 256

_BIT_MASKS: Final = tuple(1 << bit for bit in range(8))
_PARTITIONS_MIN: Final = 4
"""False positives do not count as items, so a layer with fewer partitions would overfill and exceed its error rate."""


class Layer:
    """One sub-filter, in which an item sets one bit in each partition.

    That bit is the item's hash modulo the partition's size. The sizes are coprime, so one hash gives independent bits
    (Lu et al., "One-hashing Bloom filter"). At capacity, less than half of each partition is set, so each partition at
    least halves the error rate.

    Attributes:
        partitions: The first bit and the number of bits of each partition.
    """

    __slots__ = ("capacity", "partitions", "stop_byte")

    def __init__(self, start_byte: int, capacity: int, partition_count: int) -> None:
        self.capacity = capacity
        self.partitions: list[tuple[int, int]] = []
        start, size, product = start_byte * 8, capacity * 3 // 2 + 1, 1
        while len(self.partitions) < partition_count:
            if gcd(size, product) == 1:
                self.partitions.append((start, size))
                start += size
                product *= size
            size += 1
        self.stop_byte = (start + 7) // 8


_shared_layer = lru_cache(maxsize=256)(Layer)
"""Filters with equal parameters share their layers, which take more memory than the bits of a small filter."""


@module.value_type("PyBloom")
class BloomFilter(Filter):
    """A filter that gains a layer when an item is added beyond its capacity, unless `expansion` is 0."""

    __slots__ = ("capacity", "count", "error_rate", "expansion", "layers")

    HEADER = struct.Struct("<dIHQ")

    def __init__(self, error_rate: float, capacity: int, expansion: int) -> None:
        self.error_rate = error_rate
        self.expansion = expansion
        self.capacity = capacity
        self.count = 0
        self.layers = [self._plan_layer(0, 0, capacity)]
        self.data = bytearray()

    def _plan_layer(self, index: int, start_byte: int, capacity: int) -> Layer:
        # The shares 1/2, 1/6, 1/12 and so on add up to less than 1.
        error_rate = self.error_rate / ((index + 1) * (index + 2)) if self.expansion else self.error_rate
        return _shared_layer(start_byte, capacity, max(_PARTITIONS_MIN, count_halvings(error_rate)))

    def plan_growth(self, count: int) -> list[Layer]:
        """Return the further layers that are needed to hold `count` items, as far as the limits allow them."""
        layers: list[Layer] = []
        last, capacity = self.layers[-1], self.capacity
        for index in range(len(self.layers), LAYERS_MAX if self.expansion else 0):
            if capacity >= count:
                break
            last = self._plan_layer(index, last.stop_byte, last.capacity * self.expansion)
            if last.stop_byte > SIZE_MAX_BYTES:
                break
            layers.append(last)
            capacity += last.capacity
        return layers

    def append_layer(self, layer: Layer) -> None:
        self.layers.append(layer)
        self.capacity += layer.capacity

    def has(self, item: bytes) -> bool:
        return self._has_hash(xxh3_128_intdigest(item))

    def _has_hash(self, hashed: int) -> bool:
        data = self.data
        for layer in self.layers[::-1]:  # Later layers hold most of the items.
            for start, size in layer.partitions:
                bit = start + hashed % size
                if not data[bit >> 3] & _BIT_MASKS[bit & 7]:
                    break
            else:
                return True
        return False

    def add(self, item: bytes) -> bool:
        """Add an item to a filter that is below its capacity, and return whether it is new."""
        hashed, data = xxh3_128_intdigest(item), self.data
        if self._has_hash(hashed):
            return False
        for start, size in self.layers[-1].partitions:
            bit = start + hashed % size
            data[bit >> 3] |= _BIT_MASKS[bit & 7]
        self.count += 1
        return True

    def header(self) -> bytes:
        return self.HEADER.pack(self.error_rate, self.layers[0].capacity, self.expansion, self.count)

    @classmethod
    def from_header(cls, header: bytes) -> Self:
        error_rate, capacity, expansion, count = cls.HEADER.unpack(header)
        validate(ERROR_RATE_MIN <= error_rate < 1 and capacity > 0 and expansion <= EXPANSION_MAX, "parameters")
        bloom = cls(error_rate, capacity, expansion)
        for layer in bloom.plan_growth(count):
            bloom.append_layer(layer)
        validate(count <= bloom.capacity and bloom.required_bytes() <= SIZE_MAX_BYTES, "size")
        bloom.count = count
        return bloom

    def required_bytes(self) -> int:
        return self.layers[-1].stop_byte


ErrorRate = Annotated[
    float,
    float_parser(
        lambda rate: ERROR_RATE_MIN <= rate < 1,
        "ERR bad error rate",
        f"ERR error rate must be in the range [{ERROR_RATE_MIN}, 1)",
    ),
]
Capacity = Annotated[
    int, integer_parser(1, CAPACITY_MAX, "ERR bad capacity", f"ERR capacity must be in the range [1, {CAPACITY_MAX}]")
]
Expansion = Annotated[
    int,
    integer_parser(0, EXPANSION_MAX, "ERR bad expansion", f"ERR expansion must be in the range [0, {EXPANSION_MAX}]"),
]

_INFO_NAMES: Final = {
    "capacity": "Capacity",
    "size": "Size",
    "filters": "Number of filters",
    "items": "Number of items inserted",
    "expansion": "Expansion rate",
}

command = partial(module.command, category="bloom", in_place=True)


def _create(context: Context, error_rate: float, capacity: int, expansion: int) -> BloomFilter:
    bloom = BloomFilter(error_rate, capacity, expansion)
    check_size(bloom.required_bytes())
    bloom.allocate(context)
    return bloom


def _add_all(
    context: Context, key: WritableKey[BloomFilter], bloom: BloomFilter, items: list[bytes]
) -> list[bool | CommandError]:
    """Return whether each item is new, or an error if it does not fit."""
    growth = bloom.plan_growth(bloom.count + len(items))
    if growth:
        context.check_memory(growth[-1].stop_byte - len(bloom.data))
    replies: list[bool | CommandError] = []
    for item in items:
        if bloom.count < bloom.capacity:
            replies.append(bloom.add(item))
        elif bloom.has(item):
            replies.append(False)
        elif growth:
            bloom.append_layer(growth.pop(0))
            bloom.data += bytes(bloom.required_bytes() - len(bloom.data))
            replies.append(bloom.add(item))
        else:
            replies.append(
                CommandError("Maximum expansions reached" if bloom.expansion else "non scaling filter is full")
            )
    if True in replies:
        key.set(bloom)
    return replies


@command("bf.reserve", fast=True)
def reserve(
    context: Context,
    key: WritableKey[BloomFilter],
    error_rate: ErrorRate,
    capacity: Capacity,
    *,
    expansion: Expansion | None = None,
    nonscaling: bool = False,
) -> Status:
    """Creates an empty Bloom filter."""
    if nonscaling and expansion:
        raise error("Nonscaling filters cannot expand")
    if key.get() is not None:
        raise error(EXISTS)
    if expansion is None:
        expansion = 0 if nonscaling else DEFAULT_EXPANSION
    key.set(_create(context, error_rate, capacity, expansion))
    return OK


@command("bf.add")
def add(context: Context, key: WritableKey[BloomFilter], item: bytes) -> bool:
    """Adds an item to a Bloom filter. Creates the filter if it doesn't exist."""
    bloom = key.get()
    if bloom is None or bloom.count == bloom.capacity:
        (reply,) = insert(context, key, items=[item])
        if isinstance(reply, CommandError):
            raise CommandError(reply.message)  # Raising `reply` itself would put this frame in a reference cycle.
        return reply
    if is_new := bloom.add(item):
        key.set(bloom)
    return is_new


@command("bf.madd")
def add_many(context: Context, key: WritableKey[BloomFilter], item: list[bytes]) -> list[bool | CommandError]:
    """Adds items to a Bloom filter. Creates the filter if it doesn't exist."""
    return insert(context, key, items=item)


@command("bf.insert")
def insert(
    context: Context,
    key: WritableKey[BloomFilter],
    *,
    capacity: Capacity = DEFAULT_CAPACITY,
    error: ErrorRate = DEFAULT_ERROR_RATE,
    expansion: Expansion = DEFAULT_EXPANSION,
    nocreate: bool = False,
    nonscaling: bool = False,
    items: list[bytes],
) -> list[bool | CommandError]:
    """Adds items to a Bloom filter. Creates the filter with the given parameters if it doesn't exist."""
    bloom = require(key, NOT_FOUND) if nocreate else key.get()
    return _add_all(context, key, bloom or _create(context, error, capacity, 0 if nonscaling else expansion), items)


@command("bf.exists")
def exists(key: Key[BloomFilter], item: bytes) -> bool:
    """Determines whether an item may have been added to a Bloom filter."""
    bloom = find_filter(key)
    return bloom is not None and bloom.has(item)


@command("bf.mexists")
def exists_many(key: Key[BloomFilter], item: list[bytes]) -> list[bool]:
    """Determines for each item whether it may have been added to a Bloom filter."""
    bloom = find_filter(key)
    return [bloom is not None and bloom.has(each) for each in item]


@command("bf.card", fast=True)
def cardinality(key: Key[BloomFilter]) -> int:
    """Returns the number of items that a Bloom filter has detected as new."""
    bloom = key.get()
    return 0 if bloom is None else bloom.count


@command("bf.info", fast=True)
def info(
    context: Context,
    key: Key[BloomFilter],
    field: Literal["capacity", "size", "filters", "items", "expansion"] | None = None,
) -> Any:
    """Returns information about a Bloom filter."""
    bloom = require(key, NOT_FOUND)
    values = bloom.capacity, bloom.size_bytes(), len(bloom.layers), bloom.count, bloom.expansion or None
    fields = dict(zip(_INFO_NAMES.values(), values, strict=True))
    if field is None:
        return info_reply(fields)
    name = _INFO_NAMES[field]
    return info_reply({name: fields[name]}) if context.protocol == 3 else [fields[name]]


@command("bf.debug")
def debug(key: Key[BloomFilter]) -> list[str]:
    """Describes the sub-filters of a Bloom filter."""
    bloom = require(key, NOT_FOUND)
    return [f"size:{bloom.count}"] + [
        f"bits:{sum(size for _, size in layer.partitions)} hashes:{len(layer.partitions)} capacity:{layer.capacity}"
        for layer in bloom.layers
    ]


@command("bf.scandump")
def scandump(key: Key[BloomFilter], iterator: Iterator) -> tuple[int, bytes]:
    """Returns the next chunk of a Bloom filter, for BF.LOADCHUNK."""
    return require(key, NOT_FOUND).dump_chunk(iterator) or (0, b"")


@command("bf.loadchunk")
def loadchunk(context: Context, key: WritableKey[BloomFilter], iterator: Iterator, data: bytes) -> Status:
    """Restores a chunk of a Bloom filter that BF.SCANDUMP returned."""
    load_chunk(context, key, BloomFilter, iterator, data)
    return OK

"""Building blocks for estimating the memory of values. Sizes are in bytes, rounded as the allocator rounds them."""

from collections.abc import Iterable
from itertools import islice
from sys import getsizeof
from typing import Any

from ...native.binding import overridden_in_c

DICT_ENTRY_BYTES = 42
"""A dict's overhead per entry at a typical load: index, hash and two references."""

ALIGNMENT_BYTES = 16


def object_bytes(thing: object) -> int:
    return -(-getsizeof(thing) // ALIGNMENT_BYTES) * ALIGNMENT_BYTES


def _dict_entry_bytes(key: bytes, value: object) -> int:
    return object_bytes(key) + (object_bytes(value) if value is not None else 0) + DICT_ENTRY_BYTES


@overridden_in_c("entry_bytes")
def entry_bytes(key: bytes, value: object) -> int:
    """Return the size of a `CompactDict` entry, including its value but not the value's elements."""
    return _dict_entry_bytes(key, value)


def ttl_bytes(key: bytes) -> int:
    """Return the size of a key's two entries in an `ExpiryIndex`."""
    return entry_bytes(key, 1 << 40) + entry_bytes(key, None)


def mapping_bytes(entries: Any, samples: int) -> int:
    """Estimate the size of a dict, `CompactDict` or `Table` with its keys and values."""
    measure = _dict_entry_bytes if type(entries) is dict else entry_bytes
    spare_bytes = object_bytes(entries) - DICT_ENTRY_BYTES * len(entries) if type(entries) is dict else 0
    return spare_bytes + extrapolate((measure(*entry) for entry in entries.items()), len(entries), samples)


def extrapolate(sizes: Iterable[int], count: int, samples: int) -> int:
    """Estimate the sum of `count` sizes from the first `samples` of them (all if 0)."""
    sampled = [*(islice(sizes, samples) if samples else sizes)]
    return sum(sampled) * count // len(sampled) if sampled else 0

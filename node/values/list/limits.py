"""Listpack sizes, and Redis 7.2's rules for when a list is too large for one (quicklist.c, t_list.c).

`fill` is list-max-listpack-size; see `List`.
"""

from __future__ import annotations

from collections.abc import Collection

HEADER_BYTES = 7
LONG_MIN_BYTES = 64
"""From this length on, an entry's header and back-length take two more bytes."""
SAFETY_BYTES = 8192
"""The size limit that applies when `fill` is a number of entries."""
_SIZES_BYTES = (4096, 8192, 16384, 32768, 65536)
ANY_FITS_BYTES = _SIZES_BYTES[0]
"""A listpack of this size fits every size class."""
SHRINK_MAX_BYTES = _SIZES_BYTES[-1] // 2
"""A quicklist larger than this exceeds half of every size class."""


def entry_bytes(element: bytes) -> int:
    """Return the size of a string in a listpack, including its header and back-length."""
    length = len(element)
    return length + 2 if length < LONG_MIN_BYTES else length + 4


def entries_bytes(elements: Collection[bytes]) -> int:
    """Return the sum of `entry_bytes`, without a Python-level loop."""
    lengths = [*map(len, elements)]
    return sum(lengths) + 2 * len(lengths) + 2 * sum(map(LONG_MIN_BYTES.__le__, lengths))


def size_class_bytes(fill: int) -> int:
    """Return the size limit of a negative `fill`."""
    return _SIZES_BYTES[min(-fill, len(_SIZES_BYTES)) - 1]


def exceeds(fill: int, size_bytes: int, entries: int) -> bool:
    """Return whether a listpack of this size and length is over the limit."""
    if fill < 0:
        return size_bytes > size_class_bytes(fill)
    return size_bytes > SAFETY_BYTES or entries > max(1, fill)

"""The intset encoding (Redis: intset.c).

A little-endian u32 width (2, 4 or 8) and u32 count are followed by distinct integers in ascending order.
"""

import struct
from collections.abc import Iterable
from itertools import pairwise

from .errors import RdbFormatError

_HEADER = struct.Struct("<II")
_FORMATS = {2: "h", 4: "i", 8: "q"}


def encode(members: Iterable[int]) -> bytes:
    """Encode distinct 64-bit integers, given in any order. O(n log n)."""
    ordered = sorted(members)
    low, high = (ordered[0], ordered[-1]) if ordered else (0, 0)
    if low >= -(1 << 15) and high < 1 << 15:
        width = 2
    elif low >= -(1 << 31) and high < 1 << 31:
        width = 4
    else:
        width = 8
    return _HEADER.pack(width, len(ordered)) + struct.pack(f"<{len(ordered)}{_FORMATS[width]}", *ordered)


def encode_members(members: Iterable[int]) -> bytes:
    """Like `encode`, without the header."""
    return encode(members)[_HEADER.size :]


def decode_members(data: bytes, count: int) -> tuple[int, ...]:
    """Reverse `encode_members`, without validation."""
    return struct.unpack(f"<{count}{_FORMATS[len(data) // count]}", data) if count else ()


def decode(blob: bytes) -> list[int]:
    """Return the integers in ascending order. Raise `RdbFormatError` if the intset is invalid."""
    if len(blob) < _HEADER.size:
        raise RdbFormatError("intset has no header")
    width, count = _HEADER.unpack_from(blob)
    if width not in _FORMATS or count == 0 or len(blob) != _HEADER.size + width * count:
        raise RdbFormatError("intset has an invalid size")
    members = decode_members(blob[_HEADER.size :], count)
    if any(left >= right for left, right in pairwise(members)):
        raise RdbFormatError("intset is not sorted")
    return list(members)

"""Decoding of zipmaps, the compact hash encoding before Redis 2.6 (zipmap.c).

A u8 count (254 if unknown) is followed by the pairs and 0xff. A pair is a length, the field, a length, a u8 padding
size, the value and the padding. A length is one byte below 254, or 254 followed by a u32.
"""

import struct
from typing import Final

from .errors import RdbFormatError

COUNT_UNKNOWN: Final = 254
_LONG: Final = 254
_END: Final = 255
_U32 = struct.Struct("<I")


def decode(blob: bytes) -> list[bytes]:
    """Return the fields and values as a flat list. Raise `RdbFormatError` if the zipmap is invalid."""
    if len(blob) < 2 or blob[-1] != _END:
        raise RdbFormatError("zipmap has no header or end marker")
    items: list[bytes] = []
    position = 1
    last = len(blob) - 1
    while blob[position] != _END:
        length, position = _length(blob, position, last)
        items.append(blob[position : position + length])
        length, position = _length(blob, position + length, last)
        free = blob[position]
        position += 1
        if position + length + free > last:
            raise RdbFormatError("zipmap value is truncated", position)
        items.append(blob[position : position + length])
        position += length + free
    if blob[0] != COUNT_UNKNOWN and blob[0] != len(items) // 2:
        raise RdbFormatError("zipmap has an invalid count")
    return items


def _length(blob: bytes, position: int, last: int) -> tuple[int, int]:
    """Return the length at `position`, and the position after it."""
    length = blob[position]
    position += 1
    if length == _LONG:
        if position + 4 > last:
            raise RdbFormatError("zipmap length is truncated", position)
        length = _U32.unpack_from(blob, position)[0]
        position += 4
    elif length == _END:
        raise RdbFormatError("zipmap ends within a pair", position)
    if position + length >= last:
        raise RdbFormatError("zipmap string is truncated", position)
    return length, position

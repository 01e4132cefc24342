"""The listpack encoding of small hashes, sets, sorted sets and lists (Redis: listpack.c).

A u32 total size and a u16 count (65535 if unknown) are followed by the entries and 0xff. Each entry ends with its
back-length, which can be read backwards. `decode` validates every entry as Redis does.
"""

import struct
from collections.abc import Iterable
from typing import Final

from ...native.binding import native
from ...protocol.arguments.numbers import integer_or_none
from .errors import RdbFormatError

HEADER_BYTES: Final = 6
COUNT_UNKNOWN: Final = 65535
_END: Final = 0xFF
_HEADER = struct.Struct("<IH")
_U32 = struct.Struct("<I")

_INTEGER_BYTES: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}

_PADDED_LENGTHS: Final = ((1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1)
PADDED_BACK_LENGTH: Final = b"\x00\xff\xff"
"""How the back-length of an entry of those sizes starts in Redis 7.0, which uses one byte more than it needs."""


def _back_length(length: int) -> bytes:
    """Encode seven bits per byte, most significant first, with the high bit set on all bytes but the first."""
    groups = [length & 127]
    while length := length >> 7:
        groups[-1] |= 128
        groups.append(length & 127)
    return bytes(reversed(groups))


_INTEGER_STARTS: Final = b"-123456789"
_BACK_LENGTHS: Final = [_back_length(length) for length in range(512)]


def _integer_entry(value: int) -> bytes:
    if 0 <= value <= 127:
        body = bytes((value,))
    elif -4096 <= value <= 4095:
        body = ((value & 0x1FFF) | 0xC000).to_bytes(2, "big")
    else:
        bits = (value if value >= 0 else ~value).bit_length()
        marker = 0xF1 if bits < 16 else 0xF2 if bits < 24 else 0xF3 if bits < 32 else 0xF4
        body = (value << 8 | marker).to_bytes(1 + _INTEGER_BYTES[marker], "little", signed=True)
    return body + _BACK_LENGTHS[len(body)]


_SHORT_STRING_BYTES: Final = 64
_SHORT_PREFIXES: Final = [bytes((0x80 | length,)) for length in range(_SHORT_STRING_BYTES)]
_SMALL_INTEGERS: Final = {b"%d" % value: _integer_entry(value) for value in range(-256, 1024)}


def _long_string_entry(string: bytes) -> bytes:
    length = len(string)
    if length < 4096:
        head = (0xE000 | length).to_bytes(2, "big")
    else:
        head = b"\xf0" + _U32.pack(length)
    total = length + len(head)
    return b"%b%b%b" % (head, string, _BACK_LENGTHS[total] if total < 512 else _back_length(total))


def encode(items: Iterable[bytes]) -> bytes:
    """Encode strings as a listpack, storing integers as such. O(n)."""
    encoded: bytes | None = None if native is None else native.listpack_encoded(items)
    if encoded is not None:
        return encoded
    parts: list[bytes] = []
    append = parts.append
    small = _SMALL_INTEGERS
    prefixes = _SHORT_PREFIXES
    back_lengths = _BACK_LENGTHS
    for string in items:
        entry = small.get(string)
        if entry is not None:
            append(entry)
        elif string and string[0] in _INTEGER_STARTS and (value := integer_or_none(string)) is not None:
            append(_integer_entry(value))
        elif (length := len(string)) < _SHORT_STRING_BYTES:
            append(prefixes[length] + string + back_lengths[length + 1])
        else:
            append(_long_string_entry(string))
    entries = b"".join(parts)
    return b"".join((_HEADER.pack(HEADER_BYTES + len(entries) + 1, min(len(parts), COUNT_UNKNOWN)), entries, b"\xff"))


def first_integer(blob: bytes) -> int:
    """Return the first entry of a valid listpack, which must be an integer. O(1)."""
    return int(_decode_entry(blob, HEADER_BYTES)[0])


def decode(blob: bytes) -> list[bytes]:
    """Return the entries, with integers in decimal. Raise `RdbFormatError` if the listpack is invalid."""
    found: list[bytes] | None = None if native is None else native.listpack_decoded(blob)
    if found is not None:
        return found
    size = len(blob)
    if size < HEADER_BYTES + 1 or blob[-1] != _END:
        raise RdbFormatError("listpack has no header or end marker")
    total, count = _HEADER.unpack_from(blob)
    if total != size:
        raise RdbFormatError("listpack has an invalid size")
    items: list[bytes] = []
    position = HEADER_BYTES
    last = size - 1
    while position < last:
        item, end = _decode_entry(blob, position)
        back_length = _back_length(end - position)
        if end - position in _PADDED_LENGTHS and blob.startswith(PADDED_BACK_LENGTH, end):
            back_length = b"\x00" + b"\xff" * len(back_length)
        if not blob.startswith(back_length, end, last):
            raise RdbFormatError("listpack entry has an invalid back length", end)
        items.append(item)
        position = end + len(back_length)
    if count not in (len(items), COUNT_UNKNOWN):
        raise RdbFormatError("listpack has an invalid count")
    return items


def _decode_entry(blob: bytes, position: int) -> tuple[bytes, int]:
    """Return an entry and the position of its back-length."""
    first = blob[position]
    if first < 0x80:
        return b"%d" % first, position + 1
    if first < 0xC0:
        end = position + 1 + (first & 63)
        item = blob[position + 1 : end]
    elif first < 0xE0:
        end = position + 2
        value = (first & 31) << 8 | blob[position + 1]
        item = b"%d" % (value - 8192 if value & 4096 else value)
    elif first < 0xF0:
        end = position + 2 + ((first & 15) << 8 | blob[position + 1])
        item = blob[position + 2 : end]
    elif first == 0xF0:
        end = position + 5 + int.from_bytes(blob[position + 1 : position + 5], "little")
        item = blob[position + 5 : end]
    elif first in _INTEGER_BYTES:
        end = position + 1 + _INTEGER_BYTES[first]
        item = b"%d" % int.from_bytes(blob[position + 1 : end], "little", signed=True)
    else:
        raise RdbFormatError("listpack entry has an unknown encoding", position)
    if end >= len(blob):
        raise RdbFormatError("listpack entry is truncated", position)
    return item, end

"""Sets of slots as integers in which bit `n` stands for slot `n`, and their wire encoding."""

from collections.abc import Iterable, Iterator

from .errors import Dropped
from .slots import SLOT_COUNT

ALL_SLOTS = (1 << SLOT_COUNT) - 1
_BITMAP_BYTES = SLOT_COUNT // 8
_RANGES, _BITMAP = 0, 1


def mask_of(slots: Iterable[int]) -> int:
    """Return the set of the given slots."""
    bits = bytearray(_BITMAP_BYTES)
    for slot in slots:
        bits[slot >> 3] |= 1 << (slot & 7)
    return int.from_bytes(bits, "little")


def range_mask(first: int, last: int) -> int:
    """Return the set of the slots from `first` to `last`, inclusive."""
    return ((1 << (last - first + 1)) - 1) << first


def ranges(mask: int) -> Iterator[tuple[int, int]]:
    """Yield the inclusive (first, last) ranges of a set in ascending order."""
    base = 0
    while mask:
        zeros = (mask & -mask).bit_length() - 1
        mask >>= zeros
        base += zeros
        inverted = ~mask
        ones = (inverted & -inverted).bit_length() - 1
        yield base, base + ones - 1
        mask >>= ones
        base += ones


def slots_of(mask: int) -> Iterator[int]:
    """Yield the slots of a set in ascending order."""
    for first, last in ranges(mask):
        yield from range(first, last + 1)


def encode(mask: int) -> bytes:
    """Encode a set as varint gaps and lengths, or as a raw bitmap if that is shorter."""
    if not mask:
        return b""
    out = bytearray([_RANGES])
    end = 0
    for first, last in ranges(mask):
        _put_varint(out, first - end)
        _put_varint(out, last - first)
        end = last + 1
        if len(out) > _BITMAP_BYTES:
            return bytes([_BITMAP]) + mask.to_bytes(_BITMAP_BYTES, "little")
    return bytes(out)


def decode(data: bytes) -> int:
    """Decode the result of `encode`, or raise Dropped if it is malformed."""
    if not data:
        return 0
    if data[0] == _BITMAP and len(data) == _BITMAP_BYTES + 1:
        return int.from_bytes(data[1:], "little")
    if data[0] != _RANGES:
        raise Dropped("malformed")
    mask, end, at = 0, 0, 1
    while at < len(data):
        gap, at = _get_varint(data, at)
        length, at = _get_varint(data, at)
        first = end + gap
        end = first + length + 1
        if end > SLOT_COUNT:
            raise Dropped("malformed")
        mask |= range_mask(first, end - 1)
    return mask


def _put_varint(out: bytearray, value: int) -> None:
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def _get_varint(data: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while at < len(data) and shift < 21:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
    raise Dropped("malformed")

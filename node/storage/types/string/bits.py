"""Bit counting, searching and bitwise operations on strings. Bit 0 is the highest bit of the first byte."""

from pyredis_cluster.node.native.binding import overridden_in_c

_STRIDE_BYTES = 4096
_STRIDES = {skipped: skipped * _STRIDE_BYTES for skipped in (b"\0", b"\xff")}

OPERATIONS = (b"and", b"or", b"xor", b"not", b"diff", b"diff1", b"andor", b"one")
"""The operations of BITOP. The C extension relies on this order."""


@overridden_in_c("combine_bits")
def combine_bits(operation: int, values: list[bytes | bytearray], size: int) -> bytearray:
    """Apply `OPERATIONS[operation]` to `values` and return a result of `size` bytes. O(n)."""
    name = OPERATIONS[operation]
    # Little-endian, so that shorter strings are padded with zeros at the end.
    others = (int.from_bytes(value, "little") for value in values)  # One at a time, because keys can repeat.
    found = first = next(others)
    if name in (b"and", b"xor"):
        for number in others:
            found = found & number if name == b"and" else found ^ number
    elif name == b"not":
        found = first ^ (1 << size * 8) - 1
    else:
        union, twice = first if name in (b"or", b"one") else 0, 0
        for number in others:
            twice |= union & number
            union |= number
        found = {
            b"or": union,
            b"one": union ^ twice,
            b"diff": first & ~union,
            b"diff1": union & ~first,
            b"andor": first & union,
        }[name]
    return bytearray(found.to_bytes(size, "little"))


@overridden_in_c("count_ones")
def count_ones(data: bytes | bytearray | memoryview) -> int:
    """Return the number of set bits. O(n)."""
    return int.from_bytes(data, "little").bit_count()


@overridden_in_c("read_field")
def read_field(data: bytes | bytearray, offset: int, bits: int, is_signed: bool) -> int:
    """Return the integer of up to 64 bits at a bit offset, treating the string as padded with zeros."""
    start, stop = offset >> 3, (offset + bits + 7) >> 3
    window = int.from_bytes(data[start:stop].ljust(stop - start, b"\0"), "big")
    found = window >> stop * 8 - offset - bits & (1 << bits) - 1
    return found - (1 << bits) if is_signed and found >> bits - 1 else found


@overridden_in_c("write_field")
def write_field(data: bytearray, offset: int, bits: int, number: int) -> None:
    """Write the lowest `bits` bits of a number at a bit offset. The string must be long enough."""
    start, stop = offset >> 3, (offset + bits + 7) >> 3
    shift = stop * 8 - offset - bits
    mask = (1 << bits) - 1
    window = int.from_bytes(data[start:stop], "big") & ~(mask << shift)
    data[start:stop] = (window | (number & mask) << shift).to_bytes(stop - start, "big")


def find_bit(data: bytes | bytearray, bit: int, start: int, stop: int) -> int:
    """Return the position of the first `bit` in the range [start, stop), or -1. O(n)."""
    flip = 0 if bit else 255
    at = start >> 3
    wanted = (data[at] ^ flip) & 255 >> (start & 7)
    if not wanted:
        at = _skip_run(data, b"\0" if bit else b"\xff", at + 1)
        if at == len(data):
            return -1
        wanted = data[at] ^ flip
    found = at * 8 + 8 - wanted.bit_length()
    return found if found < stop else -1


def _skip_run(data: bytes | bytearray, skipped: bytes, at: int) -> int:
    """Return the first offset from `at` whose byte is not `skipped`, or the length of `data`."""
    stride = _STRIDES[skipped]
    while data.startswith(stride, at):
        at += _STRIDE_BYTES
    size = len(data)
    while at < size:
        part = data[at : at + _STRIDE_BYTES]
        left = len(part.lstrip(skipped))
        if left:
            return at + len(part) - left
        at += len(part)
    return size

"""Strings as arrays of bits: counting, finding and combining those of whole strings.

Law: bit 0 is the highest bit of the first byte. Nothing here changes a string.
"""

from __future__ import annotations

from ..native.binding import overridden_in_c

_STRIDE_BYTES = 4096
_STRIDES = {skipped: skipped * _STRIDE_BYTES for skipped in (b"\0", b"\xff")}

OPERATIONS = (b"and", b"or", b"xor", b"not", b"diff", b"diff1", b"andor", b"one")
"""What BITOP can do, in the order that the compiled data plane knows."""


@overridden_in_c("combined_bits")
def combined_bits(operation: int, values: list[bytes | bytearray], size: int) -> bytearray:
    """combined_bits(0, [b"\\x03", b"\\x05"], 1) -> bytearray(b"\\x01"): what that operation makes of them. O(n)."""
    name = OPERATIONS[operation]
    # The lowest byte of each number is the string's first.
    numbers = [int.from_bytes(value, "little") for value in values]
    first, *others = numbers
    found = first
    if name in (b"and", b"xor"):
        for number in others:
            found = found & number if name == b"and" else found ^ number
    elif name == b"not":
        found = first ^ (1 << size * 8) - 1
    else:
        union = twice = 0
        for number in numbers if name in (b"or", b"one") else others:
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
    """count_ones(b"\\x07") -> 3. O(n)."""
    return int.from_bytes(data, "little").bit_count()


def find_bit(data: bytes | bytearray, bit: int, start: int, stop: int) -> int:
    """find_bit(b"\\x0f", 1, 0, 8) -> 4: the first such bit of the bits start to stop-1, or -1. O(n)."""
    flip = 0 if bit else 255
    at = start >> 3
    wanted = (data[at] ^ flip) & 255 >> (start & 7)
    if not wanted:
        at = _after_run(data, b"\0" if bit else b"\xff", at + 1)
        if at == len(data):
            return -1
        wanted = data[at] ^ flip
    found = at * 8 + 8 - wanted.bit_length()
    return found if found < stop else -1


def _after_run(data: bytes | bytearray, skipped: bytes, at: int) -> int:
    """The first place from `at` on where another byte stands, or the length."""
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

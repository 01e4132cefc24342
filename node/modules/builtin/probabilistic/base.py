"""The module object, and the limits, parsers and codecs that its types share."""

import sys
from array import array
from collections.abc import Callable
from math import frexp
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError, Key, Module, Status, Value, parse_float, parse_integer

module = Module("bf", version=80800)

INT64_MAX: Final = (1 << 63) - 1
SIZE_MAX_BYTES: Final = 500 << 20
"""The size of the largest value. Its DUMP payload still fits in one argument of RESTORE."""

DEPTH_MAX: Final = 64
"""The number of rows in the deepest count-min or Top-K sketch."""

OVERHEAD_BYTES: Final = 256
"""An estimate of a value's memory apart from its arrays."""


def error(line: str) -> CommandError:
    """Return the error with this text. Many of Redis's errors for these types do not start with ERR."""
    code, _, message = line.partition(" ")
    return CommandError(message, code)


def require[V: Value](key: Key[V], message: str) -> V:
    """Return a key's value, or raise the error `message` if it does not exist."""
    value = key.get()
    if value is None:
        raise error(message)
    return value


def check_size(size_bytes: float) -> None:
    """Raise CommandError if a value of this size is not allowed."""
    if size_bytes > SIZE_MAX_BYTES:
        raise CommandError(f"the value would exceed {SIZE_MAX_BYTES >> 20} MB: choose smaller parameters")


def integer_parser(low: int, high: int, invalid: str, out_of_range: str = "") -> Callable[[bytes], int]:
    """Return a parser for integers in an inclusive range. The other arguments are its errors."""
    return _parser(parse_integer, lambda value: low <= value <= high, invalid, out_of_range or invalid)


def float_parser(is_valid: Callable[[float], bool], invalid: str, out_of_range: str = "") -> Callable[[bytes], float]:
    """Return a parser for the doubles that satisfy `is_valid`. The other arguments are its errors."""
    return _parser(parse_float, is_valid, invalid, out_of_range or invalid)


def _parser(
    convert: Callable[[bytes], Any], is_valid: Callable[[Any], bool], invalid: str, out_of_range: str
) -> Callable[[bytes], Any]:
    def parse(arg: bytes) -> Any:
        try:
            value = convert(arg)
        except CommandError:
            raise error(invalid) from None
        if not is_valid(value):
            raise error(out_of_range)
        return value

    return parse


def info_reply(fields: dict[str, Any]) -> dict[Status, Any]:
    """Return the reply of an INFO command, whose names are simple strings."""
    return {Status(name): value for name, value in fields.items()}


def count_halvings(probability: float) -> int:
    """Return the smallest n with `2 ** -n <= probability`. Unlike `log2`, this is exact on every platform."""
    return 1 - frexp(probability)[1]


def next_random(state: int) -> int:
    """Advance a 64-bit linear congruential generator (Knuth's MMIX). Only its high bits are of good quality."""
    return (state * 6364136223846793005 + 1442695040888963407) & 0xFFFF_FFFF_FFFF_FFFF


def validate(is_valid: bool, subject: str) -> None:
    """Reject serialized data, by raising ValueError, unless `is_valid`."""
    if not is_valid:
        raise ValueError(f"invalid {subject}")


def pack_arrays(*arrays: array[Any]) -> bytes:
    """Concatenate arrays in little-endian order."""
    if sys.byteorder == "big":
        arrays = tuple(each[:] for each in arrays)
        for each in arrays:
            each.byteswap()
    return b"".join(arrays)


def unpack_arrays(data: bytes, start: int, *layout: tuple[str, int]) -> tuple[list[array[Any]], bytes]:
    """Reverse `pack_arrays`, given each array's type code and length. Also return the data that follows them."""
    arrays = []
    for type_code, length in layout:
        values = array(type_code)
        values.frombytes(memoryview(data)[start : start + length * values.itemsize])
        validate(len(values) == length, "length")
        if sys.byteorder == "big":
            values.byteswap()
        arrays.append(values)
        start += length * values.itemsize
    return arrays, data[start:]

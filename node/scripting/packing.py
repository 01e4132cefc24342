"""The Python half of Lua's `struct` and `cmsgpack` libraries.

These functions return errors as (None, message) instead of raising. The format strings are described at
http://www.inf.puc-rio.br/~roberto/struct/.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from io import BytesIO

from ..protocol.arguments.numbers import INT_MAX

FORMAT_MAX_BYTES = 1 << 16
CACHED_FORMAT_MAX_BYTES = 64
RESULTS_MAX = 7000
"""Lua's stack holds 8,000 values."""

NUMBER_MAX_BYTES = 1000
INTEGER_MAX_BYTES = 32
NATIVE_ALIGNMENT = 8
SIZES = {"b": 1, "h": 2, "l": 8, "t": 8, "f": 4, "d": 8, "x": 1}
WORD_BITS = 64
DIGITS = {digit: value for value, digit in enumerate("0123456789")}

Value = int | float | bytes
_Field = tuple[str, int, int, str]
"""The option, size, alignment and byte order of a value."""


class _Malformed(Exception):
    """A format string or an argument is invalid. The message is Redis's."""


def pack_int64(value: float) -> bytes:
    """Encode a 64-bit big-endian integer."""
    return (int(value) & (1 << WORD_BITS) - 1).to_bytes(8)


def unpack_int64(data: bytes) -> float:
    """Decode a signed big-endian integer."""
    return float(int.from_bytes(data, signed=True))


def pack_float(value: float) -> bytes:
    """Encode a MessagePack float, in single precision if that is exact."""
    try:
        short = struct.pack(">f", value)
        if struct.unpack(">f", short)[0] == value:
            return b"\xca" + short
    except OverflowError:
        pass
    return b"\xcb" + struct.pack(">d", value)


def unpack_float(data: bytes) -> float:
    """Decode a big-endian float of four or eight bytes."""
    value: float = struct.unpack(">f" if len(data) == 4 else ">d", data)[0]
    return value


class _Format:
    """A parser of `struct` format strings that tracks byte order and alignment."""

    def __init__(self, format_string: bytes) -> None:
        if len(format_string) > FORMAT_MAX_BYTES:
            raise _Malformed("format too long")
        self._text = format_string.partition(b"\0")[0].decode("latin-1")
        self._at = 0
        self._alignment = 1
        self._order = "<"

    def _number(self, default: int) -> int:
        start = self._at
        number = 0
        while self._text[self._at : self._at + 1] in DIGITS:
            number = 10 * number + DIGITS[self._text[self._at]]
            self._at += 1
            if number > INT_MAX:
                raise _Malformed("integral size overflow")
        return number if self._at > start else default

    def __iter__(self) -> Iterator[_Field]:
        while self._at < len(self._text):
            option = self._text[self._at]
            self._at += 1
            if option in "bBhHlLTfdx":
                size = SIZES[option.lower()]
            elif option in "iI":
                size = self._number(4)
                if size > INTEGER_MAX_BYTES:
                    raise _Malformed(f"integral size {size} is larger than limit of {INTEGER_MAX_BYTES}")
            elif option == "c":
                size = self._number(1)
            elif option == "s":
                size = 0
            else:
                self._control(option)
                continue
            yield option, size, min(size, self._alignment) if option not in "cs" else 1, self._order

    def _control(self, option: str) -> None:
        if option in "<>":
            self._order = option
        elif option == "!":
            alignment = self._number(NATIVE_ALIGNMENT)
            if alignment < 1 or alignment & (alignment - 1):
                raise _Malformed(f"alignment {alignment} is not a power of 2")
            self._alignment = alignment
        elif option != " ":
            raise _Malformed(f"bad argument #1 to '{{name}}' (invalid format option '{option}')")


@lru_cache
def _list_fields(format_string: bytes) -> tuple[_Field, ...]:
    return (*_Format(format_string),)


def _parse(format_string: bytes) -> Iterable[_Field]:
    if len(format_string) > CACHED_FORMAT_MAX_BYTES:
        return _Format(format_string)
    try:
        return _list_fields(format_string)
    except _Malformed:  # An error in an earlier value takes precedence.
        return _Format(format_string)


def _padding(position: int, alignment: int) -> int:
    """Return the distance from `position` to the next multiple of `alignment`, if that is a power of 2."""
    mask = alignment and alignment - 1
    return (alignment - (position & mask)) & mask


def _to_float(value: Value) -> float:
    """Convert an argument, or raise ValueError. Python would quote all of a long string in that error."""
    if isinstance(value, bytes) and len(value) > NUMBER_MAX_BYTES:
        raise ValueError
    return float(value)


def _number(values: list[Value], position: int) -> float:
    if not values:
        raise _Malformed(f"bad argument #{position} to 'pack' (number expected, got nil)")
    value = values.pop(0)
    try:
        return _to_float(value) if type(value) is bytes else value  # type: ignore[return-value]
    except ValueError:
        raise _Malformed(f"bad argument #{position} to 'pack' (number expected, got string)") from None


def _to_int(value: Value) -> int:
    """Convert a position or size to an int. Return -1, which callers reject, if it is not a finite number."""
    try:
        return int(_to_float(value))
    except ValueError, OverflowError:
        return -1


def _as_bytes(value: Value) -> bytes:
    return value if isinstance(value, bytes) else b"%.14g" % value


def _pack(format_string: bytes, *arguments: Value) -> bytes:
    data, values = BytesIO(), [*arguments]  # Unlike a bytearray, it becomes bytes without another copy.
    for option, size, alignment, order in _parse(format_string):
        if alignment > 1:
            data.write(bytes(_padding(data.tell(), alignment)))
        position = len(arguments) - len(values) + 2
        if option == "x":
            data.write(b"\0")
        elif option in "fd":
            number = _number(values, position)
            try:
                data.write(struct.pack(order + option, number))
            except OverflowError:
                data.write(struct.pack(order + option, float("inf") if number > 0 else float("-inf")))
        elif option in "cs":
            if not values:
                raise _Malformed(f"bad argument #{position} to 'pack' (string expected, got no value)")
            value = _as_bytes(values.pop(0))
            if len(value) < size:
                raise _Malformed(f"bad argument #{position + 1} to 'pack' (string too short)")
            data.write(memoryview(value)[: size or len(value)])
            if option == "s":
                data.write(b"\0")
        else:
            number = _number(values, position)
            bits = int(number) & (1 << WORD_BITS) - 1 if number == number and abs(number) < 1 << WORD_BITS else 0
            data.write(bits.to_bytes(INTEGER_MAX_BYTES, "little")[:size][:: 1 if order == "<" else -1])
    return data.getvalue()


def _integer(data: bytes, order: str, signed: bool) -> float:
    value = int.from_bytes(data, "little" if order == "<" else "big") & (1 << WORD_BITS) - 1
    bits = min(WORD_BITS, 8 * len(data))
    return value - (1 << bits) if signed and bits and value >> (bits - 1) else value


def _unpack(format_string: bytes, data: Value = b"", start: Value = 1) -> tuple[Value, ...]:
    data = _as_bytes(data)
    at = _to_int(start) - 1
    if at < 0:
        raise _Malformed("bad argument #3 to 'unpack' (offset must be 1 or greater)")
    found: list[Value] = []
    for option, size, alignment, order in _parse(format_string):
        if len(found) > RESULTS_MAX:
            raise _Malformed("too many results")
        at += _padding(at, alignment)
        if option == "c" and size == 0:
            if not found or type(found[-1]) is bytes:
                raise _Malformed("format 'c0' needs a previous size")
            size = _to_int(found.pop())
        if size < 0 or at + size > len(data):
            raise _Malformed("bad argument #2 to 'unpack' (data string too short)")
        field = data[at : at + size]
        if option == "c":
            found.append(field)
        elif option == "s":
            end = data.find(b"\0", at)
            if end < 0:
                raise _Malformed("unfinished string in data")
            found.append(data[at:end])
            size = end - at + 1
        elif option in "fd":
            found.append(struct.unpack(order + option, field)[0])
        elif option != "x":
            found.append(float(_integer(field, order, option.islower())))
        at += size
    return (*found, at + 1)


def _size(format_string: bytes, *_: Value) -> int:
    total = 0
    for option, size, alignment, _order in _parse(format_string):
        if option == "s" or (option == "c" and size == 0):
            name = "s" if option == "s" else "c0"
            raise _Malformed(f"bad argument #1 to 'size' (option '{name}' has no fixed size)")
        total += _padding(total, alignment) + size
    return total


def _return_errors(function: Callable[..., object]) -> Callable[..., object]:
    """Wrap a function to return (None, message) instead of raising. `{name}` in a message becomes its Lua name."""
    name = function.__name__[1:]

    def call(*arguments: Value) -> object:
        if not arguments:
            return None, b"bad argument #1 to '%b' (string expected, got no value)" % name.encode()
        try:
            return function(_as_bytes(arguments[0]), *arguments[1:])
        except _Malformed as error:
            return None, str(error).replace("{name}", name).encode("latin-1")

    return call


struct_pack, struct_unpack, struct_size = _return_errors(_pack), _return_errors(_unpack), _return_errors(_size)
"""The functions of Lua's `struct` library."""

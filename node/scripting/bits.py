"""The 32-bit arithmetic of Lua's `bit` library (LuaBitOp, https://bitop.luajit.org/semantics.html).

Arguments are rounded to the nearest integer, ties to even, and taken modulo 2**32. Results are signed.
"""

from collections.abc import Callable
from functools import reduce
from operator import and_, or_, xor
from struct import pack

BITS = 32
MASK = (1 << BITS) - 1
HEX_DIGITS = 8
ROUNDING_BIAS = 2.0**52 + 2.0**51
"""Adding this rounds a number into the low bits of a double. Beyond 2**51 other bits end up there, as in Redis."""

Number = int | float


def _unsigned(value: Number) -> int:
    return int.from_bytes(pack(">d", value + ROUNDING_BIAS)) & MASK


def _signed(value: int) -> int:
    value &= MASK
    return value - (1 << BITS) if value >> (BITS - 1) else value


def _fold(operator: Callable[[int, int], int]) -> Callable[..., int]:
    return lambda *values: _signed(reduce(operator, map(_unsigned, values)))


def _shift(shift: Callable[[int, int], int]) -> Callable[..., int]:
    return lambda value, count: _signed(shift(_unsigned(value), _unsigned(count) % BITS))


def _to_hex(value: Number, digits: Number = HEX_DIGITS) -> bytes:
    count = _signed(_unsigned(digits))
    hex_digits = b"%08x" % _unsigned(value)
    hex_digits = hex_digits[max(0, HEX_DIGITS - abs(count)) :]
    return hex_digits.upper() if count < 0 else hex_digits


FUNCTIONS: dict[str, Callable[..., int | bytes]] = {
    "tobit": lambda value: _signed(_unsigned(value)),
    "bnot": lambda value: _signed(~_unsigned(value)),
    "band": _fold(and_),
    "bor": _fold(or_),
    "bxor": _fold(xor),
    "lshift": _shift(lambda value, count: value << count),
    "rshift": _shift(lambda value, count: value >> count),
    "arshift": _shift(lambda value, count: _signed(value) >> count),
    "rol": _shift(lambda value, count: value << count | value >> (BITS - count)),
    "ror": _shift(lambda value, count: value >> count | value << (BITS - count)),
    "bswap": lambda value: _signed(int.from_bytes(_unsigned(value).to_bytes(4, "little"))),
    "tohex": _to_hex,
}
"""The library's functions by name. Their arguments are already numbers."""

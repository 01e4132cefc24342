"""Emulation of x86 long double arithmetic for INCRBYFLOAT and HINCRBYFLOAT.

Values have a 64-bit mantissa and are rounded once, half to even. Doubles would print differently from Redis.
"""

import re
from decimal import Decimal
from math import inf

from ...native.binding import overridden_in_c
from ..errors import NotFloatError
from .numbers import DECIMAL_FLOAT, DOUBLE_MAX_CHARS, HEXADECIMAL_FLOAT, float_or_none

MANTISSA_BITS = 64
BITS_MAX = 16_384
"""A number with more bits is infinite."""

UNDERFLOW_EXPONENT = -16_446
"""A magnitude of up to this power of two, half of the smallest subnormal, rounds to zero."""

FRACTION_DIGITS = 17
"""Printed with %.17Lf, then without trailing zeros (Redis: LD_STR_HUMAN)."""

_SCALE = 10**FRACTION_DIGITS

LongDouble = tuple[int, int]
"""(mantissa, exponent): the number is mantissa * 2**exponent."""


def parse_long_double(string: bytes | bytearray, message: str | None = None) -> LongDouble | None:
    """Parse a long double. Return None for an infinity.

    Raises:
        NotFloatError: If Redis's string2ld would reject the string. `message` overrides the error text.
    """
    if len(string) < DOUBLE_MAX_CHARS:
        found = DECIMAL_FLOAT.fullmatch(string) or HEXADECIMAL_FLOAT.fullmatch(string)
        if found is None and float_or_none(string) in (inf, -inf):
            return None
        if found is not None and (value := _from_match(found)) is not None:
            return value
    raise NotFloatError(message)


def _from_match(found: re.Match[bytes]) -> LongDouble | None:
    """Return the nearest value, or None on overflow or underflow."""
    whole, fraction, exponent_digits = (group.decode() for group in found.groups(b""))
    exponent = int(Decimal(exponent_digits or 0))  # Python's own conversions stop at 4,300 digits.
    if found.re is DECIMAL_FLOAT:
        number, base, exponent = int(Decimal(whole + fraction)), 10, exponent - len(fraction)
    else:
        number, base, exponent = int(whole + fraction, 16), 2, exponent - 4 * len(fraction)
    if not number:
        return 0, 0
    if abs(exponent) > number.bit_length() - UNDERFLOW_EXPONENT:  # Far out of range, so do not compute the power.
        return None
    numerator, denominator = number * base ** max(exponent, 0), base ** max(-exponent, 0)
    if denominator >> -UNDERFLOW_EXPONENT >= abs(numerator):
        return None
    value = from_ratio(numerator, denominator)
    return None if overflows(value) else value


def add(first: LongDouble, second: LongDouble) -> LongDouble:
    """Return the sum, rounded to extended precision."""
    exponent = min(first[1], second[1])
    total = (first[0] << (first[1] - exponent)) + (second[0] << (second[1] - exponent))
    mantissa, shift = from_ratio(total, 1)
    return mantissa, shift + exponent


@overridden_in_c("add_decimals")
def _add_short_decimals(first: bytes | bytearray, second: bytes) -> bytes | None:
    """Add short decimals in C, if the CPU has the same long double. Return None to fall back to the emulation."""
    return None


def add_decimals(first: bytes | bytearray, second: bytes) -> bytes | None:
    """Parse two numbers and return their formatted sum, or None if it is not finite.

    Raises:
        NotFloatError: If either is not a number.
    """
    formatted = _add_short_decimals(first, second)
    if formatted is not None:
        return formatted
    one, other = parse_long_double(first), parse_long_double(second)
    if one is None or other is None or overflows(total := add(one, other)):
        return None
    return format_long_double(total)


def overflows(value: LongDouble) -> bool:
    """Return whether the value is too large to be finite."""
    return value[0].bit_length() + value[1] > BITS_MAX


def format_long_double(value: LongDouble) -> bytes:
    """Format a value with 17 decimals, rounded half to even, without trailing zeros."""
    mantissa, exponent = value
    if exponent >= 0:
        return str(Decimal(mantissa << exponent)).encode()
    scaled = _divide(abs(mantissa) * _SCALE, 1 << -exponent)
    whole, fraction = divmod(scaled, _SCALE)
    if not scaled:
        return b"0"
    sign = b"-" if mantissa < 0 else b""
    decimals = b"%0*d" % (FRACTION_DIGITS, fraction)
    return b"%b%d.%b" % (sign, whole, decimals.rstrip(b"0")) if fraction else b"%b%d" % (sign, whole)


def _divide(numerator: int, denominator: int) -> int:
    """Divide non-negative integers, rounding half to even."""
    quotient, rest = divmod(numerator, denominator)
    if rest * 2 > denominator or (rest * 2 == denominator and quotient & 1):
        quotient += 1
    return quotient


def from_ratio(numerator: int, denominator: int) -> LongDouble:
    """Return the long double nearest to `numerator / denominator`."""
    size = abs(numerator)
    if denominator == 1 and size.bit_length() <= MANTISSA_BITS:
        return numerator, 0
    exponent = max(size.bit_length() - denominator.bit_length() - MANTISSA_BITS, UNDERFLOW_EXPONENT + 1)
    if exponent >= 0:
        denominator <<= exponent
    else:
        size <<= -exponent
    if size >= denominator << MANTISSA_BITS:
        exponent += 1
        denominator <<= 1
    mantissa = _divide(size, denominator)
    return (-mantissa if numerator < 0 else mantissa), exponent

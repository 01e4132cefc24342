"""Parsers for integers, floats and cursors. Each accepts exactly what Redis does and raises its errors."""

import re
from math import isinf

from ...native.binding import overridden_in_c
from ..errors import CommandError, NotFloatError, NotIntegerError

INT64_MIN = -(1 << 63)
INT_MAX = (1 << 31) - 1
INT64_MAX = (1 << 63) - 1
UINT64_MAX = (1 << 64) - 1

INT64_MAX_CHARS = 20

DOUBLE_MAX_CHARS = 5 * 1024
"""Redis: MAX_LONG_DOUBLE_CHARS."""

DECIMAL_FLOAT = re.compile(rb"([+-]?(?=\.?\d)\d*+)\.?(\d*+)(?:e([+-]?\d+))?", re.IGNORECASE)
HEXADECIMAL_FLOAT = re.compile(rb"([+-]?0x(?=\.?[\da-f])[\da-f]*+)\.?([\da-f]*+)(?:p([+-]?\d+))?", re.IGNORECASE)
"""The groups of both are the whole part with its sign and prefix, the fraction and the exponent."""

_INTEGER = re.compile(rb"0|-?[1-9]\d{0,18}")
_INFINITY = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)
_CURSOR = re.compile(rb"(?:[+-]?\d+)?")


@overridden_in_c("int64")
def integer_or_none(string: bytes | bytearray) -> int | None:
    """Parse a canonical 64-bit integer, or return None (Redis: string2ll).

    Canonical means no `+`, no leading zeros, no spaces and no `-0`.
    """
    if _INTEGER.fullmatch(string) and INT64_MIN <= (value := int(string)) <= INT64_MAX:
        return value
    return None


@overridden_in_c("format_integer")
def format_integer(number: int) -> bytes:
    """Return the decimal form of a signed 64-bit integer."""
    return b"%d" % number


@overridden_in_c("parse_short_float")
def parse_short_float(string: bytes | bytearray) -> float | None:
    """Parse a decimal without an exponent. Only C has this fast path. If it returns None, use `float_or_none`."""
    return None


def parse_integer(string: bytes | bytearray, message: str | None = None) -> int:
    """Parse a canonical 64-bit integer, or raise NotIntegerError with an optional custom message."""
    value = integer_or_none(string)
    if value is None:
        raise NotIntegerError(message)
    return value


def parse_integer_between(string: bytes, low: int, high: int, message: str | None = None) -> int:
    """Parse an integer in an inclusive range (Redis: getRangeLongFromObjectOrReply)."""
    value = integer_or_none(string)
    if value is None:
        raise NotIntegerError(message)
    if not low <= value <= high:
        raise CommandError(message or f"value is out of range, value must between {low} and {high}")
    return value


def parse_non_negative(string: bytes, message: str | None = None) -> int:
    """Parse an integer that is zero or more (Redis: getPositiveLongFromObjectOrReply)."""
    return parse_integer_between(string, 0, INT64_MAX, message or "value is out of range, must be positive")


def float_or_none(string: bytes | bytearray) -> float | None:
    """Parse a double, or return None (Redis: string2d).

    Decimals, hexadecimal floats, `inf` and `infinity` are valid. Spaces, NaN, overflow and underflow to zero are not.
    """
    if (short := parse_short_float(string)) is not None:
        return short
    if not string or len(string) >= DOUBLE_MAX_CHARS:
        return None
    matched = DECIMAL_FLOAT.fullmatch(string) or HEXADECIMAL_FLOAT.fullmatch(string)
    if matched is None:
        return float(string) if _INFINITY.fullmatch(string) else None
    try:
        value = float(string) if matched.re is DECIMAL_FLOAT else float.fromhex(string.decode("ascii"))
    except OverflowError:
        return None
    has_underflowed = value == 0 and (matched[1] + matched[2]).strip(b"+-0xX")
    return None if isinf(value) or has_underflowed else value


def parse_float(string: bytes | bytearray, message: str | None = None) -> float:
    """Parse a double, or raise NotFloatError with an optional custom message."""
    if (value := parse_short_float(string)) is None and (value := float_or_none(string)) is None:
        raise NotFloatError(message)
    return value


def parse_cursor(string: bytes) -> int:
    """Parse an unsigned 64-bit SCAN cursor, or raise CommandError."""
    value = integer_or_none(string)
    if value is not None and value >= 0:
        return value
    if not string or _CURSOR.fullmatch(string) is None or len(string) > DOUBLE_MAX_CHARS:
        raise CommandError("invalid cursor")
    # `int` rejects more than 4,300 digits.
    value = int(string) if len(string) < 4000 else UINT64_MAX + 1
    if not 0 <= value <= UINT64_MAX:
        raise CommandError("invalid cursor")
    return value

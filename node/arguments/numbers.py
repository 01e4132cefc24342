"""Parsers for integers, floats, cursors and timeouts. Each accepts exactly what Redis does and raises its errors."""

from __future__ import annotations

import re
from math import inf, isinf

from ..errors import CommandError, NotFloatError, NotIntegerError
from ..native.binding import overridden_in_c

INT64_MIN = -(1 << 63)
INT_MAX = (1 << 31) - 1
INT64_MAX = (1 << 63) - 1
UINT64_MAX = (1 << 64) - 1

INT64_MAX_CHARS = 20
INT64_SAFE_DIGITS = 18
"""Any number with this many digits fits in 64 bits."""

DOUBLE_MAX_CHARS = 5 * 1024
"""Redis: MAX_LONG_DOUBLE_CHARS."""

SIMPLE_DECIMAL_MAX_CHARS = 300
"""An unsigned decimal of this length without an exponent can neither overflow nor underflow a double."""

EXACT_DIGITS_MAX = 15
"""A double represents any integer with this many digits exactly."""

_DECIMAL = re.compile(rb"([+-]?)(\d*)\.?(\d*)(?:[eE][+-]?\d+)?")
_HEXADECIMAL = re.compile(rb"[+-]?0[xX](?=\.?[0-9a-fA-F])[0-9a-fA-F]*\.?[0-9a-fA-F]*(?:[pP][+-]?\d+)?")
_INFINITY = re.compile(rb"([+-]?)inf(?:inity)?", re.IGNORECASE)
_CURSOR = re.compile(rb"(?:[+-]?\d+)?")


@overridden_in_c("int64")
def integer_or_none(text: bytes | bytearray) -> int | None:
    """Parse a canonical 64-bit integer, or return None (Redis: string2ll).

    Canonical means no `+`, no leading zeros, no spaces and no `-0`.
    """
    if text.isdigit() and len(text) <= INT64_SAFE_DIGITS and (text[0] != 48 or len(text) == 1):
        return int(text)
    if len(text) <= INT64_MAX_CHARS:
        try:
            value = int(text)
        except ValueError:
            return None
        if b"%d" % value == text and INT64_MIN <= value <= INT64_MAX:
            return value
    return None


@overridden_in_c("parse_short_float")
def parse_short_float(text: bytes) -> float | None:
    """Parse a short unsigned decimal. This is a fast path: if it returns None, use `float_or_none`."""
    return float(text) if len(text) <= EXACT_DIGITS_MAX and text.replace(b".", b"", 1).isdigit() else None


def parse_integer(text: bytes | bytearray, message: str | None = None) -> int:
    """Parse a canonical 64-bit integer, or raise NotIntegerError with an optional custom message."""
    value = integer_or_none(text)
    if value is None:
        raise NotIntegerError(message)
    return value


def parse_integer_between(text: bytes, low: int, high: int, message: str | None = None) -> int:
    """Parse an integer in an inclusive range (Redis: getRangeLongFromObjectOrReply)."""
    value = parse_integer(text, message)
    if not low <= value <= high:
        raise CommandError(message or f"value is out of range, value must between {low} and {high}")
    return value


def parse_non_negative(text: bytes, message: str | None = None) -> int:
    """Parse an integer that is zero or more (Redis: getPositiveLongFromObjectOrReply)."""
    return parse_integer_between(text, 0, INT64_MAX, message or "value is out of range, must be positive")


def float_or_none(text: bytes | bytearray) -> float | None:
    """Parse a double, or return None (Redis: string2d).

    Decimals, hexadecimal floats, `inf` and `infinity` are valid. Spaces, NaN, overflow and underflow to zero are not.
    """
    short = parse_short_float(text) if type(text) is bytes else None
    if short is not None:
        return short
    whole_number = integer_or_none(text)
    if whole_number is not None and whole_number:
        return float(whole_number)
    if len(text) <= SIMPLE_DECIMAL_MAX_CHARS and text.replace(b".", b"", 1).isdigit():
        return float(text)
    if not text or len(text) >= DOUBLE_MAX_CHARS:
        return None
    matched = _DECIMAL.fullmatch(text)
    if matched is not None:
        whole, fraction = matched.group(2), matched.group(3)
        if not whole and not fraction:
            return None
        value = float(text)
        if isinf(value) or (value == 0 and (whole.strip(b"0") or fraction.strip(b"0"))):
            return None
        return value
    infinite = _INFINITY.fullmatch(text)
    if infinite is not None:
        return -inf if infinite.group(1) == b"-" else inf
    if _HEXADECIMAL.fullmatch(text) is None:
        return None
    try:
        value = float.fromhex(text.decode("ascii"))
    except OverflowError:
        return None
    digits = re.split(rb"[pP]", text[2:])[0]
    return None if value == 0 and digits.strip(b"xX0.") else value


def parse_float(text: bytes | bytearray, message: str | None = None) -> float:
    """Parse a double, or raise NotFloatError with an optional custom message."""
    value = float_or_none(text)
    if value is None:
        raise NotFloatError(message)
    return value


def parse_floats(texts: list[bytes]) -> list[float]:
    """Parse a list of doubles, or raise NotFloatError."""
    parsed = [*map(parse_short_float, texts)]
    return [*map(parse_float, texts)] if None in parsed else parsed  # type: ignore[return-value]


def parse_cursor(text: bytes) -> int:
    """Parse an unsigned 64-bit SCAN cursor, or raise CommandError."""
    value = integer_or_none(text)
    if value is not None and value >= 0:
        return value
    if not text or _CURSOR.fullmatch(text) is None or len(text) > DOUBLE_MAX_CHARS:
        raise CommandError("invalid cursor")
    value = int(text) if len(text) < 4000 else UINT64_MAX + 1
    if not 0 <= value <= UINT64_MAX:
        raise CommandError("invalid cursor")
    return value

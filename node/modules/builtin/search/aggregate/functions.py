"""The operators and functions of the expression language.

As in Redis, a wrong type is an error for operators and most string functions, NaN for numeric functions, and null for
the others.
"""

import calendar
import math
import operator
import re
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from pyredis_cluster.node.modules.api import EARTH_RADIUS_M, CommandError, decode_text, encode_text

from .values import Value, format_number, order_key, to_number

STRING_MAX_BYTES: Final = 1 << 20
"""The longest result of `format`, and the longest string for `split`."""

_TIME_FORMAT_MAX_BYTES: Final = 256
_TIME_SHORTHANDS: Final = {"%F": "%Y-%m-%d", "%T": "%H:%M:%S", "%D": "%m/%d/%y", "%R": "%H:%M", "%e": "%d", "%h": "%b"}


class Function(NamedTuple):
    """A function of values, and the number of arguments that it takes."""

    call: Callable[..., Value]
    arity_min: int = 1
    arity_max: int = 1


def _require_number(value: Value) -> float:
    if (number := value if isinstance(value, float) else to_number(value)) is None:
        raise CommandError("Could not convert value to a number")
    return number


def _require_string(value: Value, function: str) -> bytes:
    if not isinstance(value, bytes):
        raise CommandError(f"Invalid type for an argument of function '{function}': expected a string")
    return value


def _calculate(function: Callable[[float, float], float], left: Value, right: Value) -> float:
    try:
        return function(_require_number(left), _require_number(right))
    except ValueError, ZeroDivisionError:
        return math.nan


def _power(base: float, exponent: float) -> float:
    if base == 0 and exponent < 0:
        return math.inf
    try:
        return math.pow(base, exponent)
    except OverflowError:
        return -math.inf if base < 0 and exponent % 2 == 1 else math.inf


def _is_equal(left: Value, right: Value) -> bool:
    if isinstance(left, float) or isinstance(right, float):
        return to_number(left) == to_number(right)
    return order_key(left) == order_key(right)


def _compare(function: Callable[[Any, Any], bool], left: Value, right: Value) -> float:
    if left is None or right is None:
        return float(function(left is not None, right is not None))
    if isinstance(left, float) or isinstance(right, float):
        return float(function(_require_number(left), _require_number(right)))
    return float(function(order_key(left), order_key(right)))


UNARY_OPERATORS: Final[dict[str, Callable[[Value], Value]]] = {
    "!": lambda value: float(not value),
    "-": lambda value: -_require_number(value),
    "+": _require_number,
}

BINARY_OPERATORS: Final[dict[str, Callable[[Value, Value], Value]]] = {
    "+": partial(_calculate, operator.add),
    "-": partial(_calculate, operator.sub),
    "*": partial(_calculate, operator.mul),
    "/": partial(_calculate, operator.truediv),
    "%": partial(_calculate, math.fmod),
    "^": partial(_calculate, _power),
    "==": lambda left, right: float(_is_equal(left, right)),
    "!=": lambda left, right: float(not _is_equal(left, right)),
    "<": partial(_compare, operator.lt),
    "<=": partial(_compare, operator.le),
    ">": partial(_compare, operator.gt),
    ">=": partial(_compare, operator.ge),
}


def _numeric(function: Callable[[float], float]) -> Function:
    def call(value: Value) -> float:
        if (number := to_number(value)) is None:
            return math.nan
        try:
            return float(function(number))
        except ValueError:
            return -math.inf if number == 0 else math.nan  # Only the logarithms reject 0.
        except OverflowError:
            return math.copysign(math.inf, number)

    return Function(call)


def _change_case(function: Callable[[str], str], value: Value) -> Value:
    return encode_text(function(decode_text(value))) if isinstance(value, bytes) else None


def _starts_with(string: Value, prefix: Value) -> float:
    return float(_require_string(string, "startswith").startswith(_require_string(prefix, "startswith")))


def _count_occurrences(string: Value, part: Value) -> float:
    return float(_require_string(string, "contains").count(_require_string(part, "contains")))


def _substring(value: Value, offset: Value, count: Value) -> bytes:
    string = _require_string(value, "substr")
    if not (isinstance(offset, float) and isinstance(count, float) and math.isfinite(offset + count)):
        raise CommandError("Invalid type for an argument of function 'substr': expected a finite number")
    return b"" if int(offset) < -len(string) else string[int(offset) :][: int(count)]


def _to_string(value: Value) -> bytes:
    if isinstance(value, list):
        return b",".join(map(_to_string, value))
    if isinstance(value, float):
        return format_number(value)
    return b"(null)" if value is None else _require_string(value, "to_str")


def _check_length(length: int, function: str) -> None:
    if length > STRING_MAX_BYTES:
        raise CommandError(f"Function '{function}' is limited to strings of {STRING_MAX_BYTES} bytes")


def _format(template: Value, *values: Value) -> bytes:
    template = _require_string(template, "format")
    _check_length(len(template), "format")
    result, remaining = bytearray(), [*reversed(values)]
    for part in re.split(rb"(%.?)", template):
        if part == b"%s":
            if not remaining:
                raise CommandError("Not enough arguments for format")
            result += _to_string(remaining.pop())
        elif part.startswith(b"%") and part != b"%%":
            raise CommandError("Unknown format specifier passed: use %s or %%")
        else:
            result += part.removeprefix(b"%")
        _check_length(len(result), "format")
    return bytes(result)


def _split(value: Value, separators: Value = b",", padding: Value = b" ") -> Value:
    string, separators, padding = (_require_string(each, "split") for each in (value, separators, padding))
    _check_length(max(len(string), len(separators), len(padding)), "split")
    text, characters, strip = decode_text(string), decode_text(separators), "".join(set(decode_text(padding)))
    parts = [text]
    if characters:
        parts = text.translate(dict.fromkeys(map(ord, characters), characters[0])).split(characters[0])
    return [encode_text(stripped) for part in parts if (stripped := part.strip(strip))]


def _to_date(seconds: float | None) -> time.struct_time | None:
    try:
        return None if seconds is None else time.gmtime(int(seconds))
    except ValueError, OverflowError, OSError:
        return None


def _dated(function: Callable[[int, time.struct_time], int]) -> Function:
    def call(value: Value) -> Value:
        if (seconds := to_number(value)) is None or seconds < 0 or (date := _to_date(seconds)) is None:
            return None
        return float(function(int(seconds), date))

    return Function(call)


def _require_time_format(value: Value, function: str) -> str:
    if len(template := _require_string(value, function)) > _TIME_FORMAT_MAX_BYTES:
        raise CommandError(f"The format of function '{function}' is limited to {_TIME_FORMAT_MAX_BYTES} bytes")
    return decode_text(template)


def _format_time(value: Value, template: Value = b"%FT%TZ") -> Value:
    pattern = _require_time_format(template, "timefmt")
    if (date := _to_date(to_number(value))) is None:
        return None
    try:
        return encode_text(time.strftime(pattern, date)) or None
    except ValueError, OverflowError:
        return None


def _parse_time(value: Value, template: Value) -> Value:
    pattern = _require_time_format(template, "parsetime")
    # Python's strptime lacks these directives of POSIX.
    pattern = re.sub("%.", lambda match: _TIME_SHORTHANDS.get(match[0], match[0]), pattern)
    text = decode_text(_require_string(value, "parsetime"))
    if {"%Y", "%y", "%G", "%c", "%x"}.isdisjoint(re.findall("%.", pattern)):  # Python deprecates its default year.
        text, pattern = f"1900:{text}", f"%Y:{pattern}"
    try:
        date = time.strptime(text, pattern)
    except ValueError, re.error:
        return None
    return float(calendar.timegm(date) - (date.tm_gmtoff or 0))


def _geo_distance(*values: Value) -> float:
    """Return the meters between two points, each given as "longitude,latitude" or as two numbers."""
    parts: list[Value] = []
    for value in values:
        parts += value.replace(b",", b" ").split(maxsplit=2) if isinstance(value, bytes) else [value]
    angles = [math.radians(number) for number in map(to_number, parts) if number is not None and abs(number) <= 180]
    if not len(parts) == len(angles) == 4:
        return math.nan
    lon1, lat1, lon2, lat2 = angles
    haversine = math.sin((lat2 - lat1) / 2) ** 2 + math.cos(lat1) * math.cos(lat2) * math.sin((lon2 - lon1) / 2) ** 2
    return round(2 * EARTH_RADIUS_M * math.asin(math.sqrt(min(max(haversine, 0), 1))), 2)


def take_terms(terms: Value, count: Value = 100.0) -> Value:
    """Implement `matched_terms`, given all the terms that a document matched."""
    limit = _require_number(count)
    return terms[: int(limit) if 1 <= limit < 100 else 100] if isinstance(terms, list) and terms else None


FUNCTIONS: Final = {
    "abs": _numeric(abs),
    "ceil": _numeric(math.ceil),
    "exp": _numeric(math.exp),
    "floor": _numeric(math.floor),
    "log": _numeric(math.log),
    "log2": _numeric(math.log2),
    "sqrt": _numeric(math.sqrt),
    "contains": Function(_count_occurrences, 2, 2),
    "format": Function(_format, 1, 1024),
    "lower": Function(partial(_change_case, str.lower)),
    "split": Function(_split, 1, 3),
    "startswith": Function(_starts_with, 2, 2),
    "strlen": Function(lambda value: float(len(_require_string(value, "strlen")))),
    "substr": Function(_substring, 3, 3),
    "to_number": Function(_require_number),
    "to_str": Function(_to_string),
    "upper": Function(partial(_change_case, str.upper)),
    "day": _dated(lambda seconds, date: seconds - seconds % 86400),
    "dayofmonth": _dated(lambda seconds, date: date.tm_mday),
    "dayofweek": _dated(lambda seconds, date: (date.tm_wday + 1) % 7),
    "dayofyear": _dated(lambda seconds, date: date.tm_yday - 1),
    "hour": _dated(lambda seconds, date: seconds - seconds % 3600),
    "minute": _dated(lambda seconds, date: seconds - seconds % 60),
    "month": _dated(lambda seconds, date: (seconds // 86400 - date.tm_mday + 1) * 86400),
    "monthofyear": _dated(lambda seconds, date: date.tm_mon - 1),
    "parsetime": Function(_parse_time, 2, 2),
    "timefmt": Function(_format_time, 1, 2),
    "year": _dated(lambda seconds, date: date.tm_year),
    "geodistance": Function(_geo_distance, 2, 4),
}

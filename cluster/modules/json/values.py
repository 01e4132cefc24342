"""Parse, format and measure JSON values, which are held as the `json` package returns them."""

import json
import math
from collections.abc import Iterator
from json.encoder import encode_basestring
from typing import Any, Final

from pyredis_cluster.modules import CommandError

from .limits import DEPTH_MAX, TEXT_BYTES_MAX, Budget, depth_error

CONTAINERS: Final = (dict, list)
NUMBERS: Final = (int, float)
INTEGERS: Final = range(-(1 << 63), 1 << 64)
TYPE_NAMES: Final = {
    dict: "object",
    list: "array",
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    type(None): "null",
}

_ELEMENT_BYTES: Final = 8
_MEMBER_BYTES: Final = 24
_FIXED_BYTES: Final = {dict: 120, list: 64, int: 32, float: 24, bool: 0, type(None): 0}


def _parse_float(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError("number out of range")
    return number


def _parse_integer(text: str) -> int | float:
    return number if len(text) <= 20 and (number := int(text)) in INTEGERS else _parse_float(text)


_decoder: Final = json.JSONDecoder(parse_float=_parse_float, parse_int=_parse_integer, parse_constant=_parse_float)
_encode: Final = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode


def parse_argument(data: bytes) -> Any:
    """Like `parse`, with a limit on the length."""
    if len(data) > TEXT_BYTES_MAX:
        raise CommandError(f"the JSON text is longer than {TEXT_BYTES_MAX} bytes")
    return parse(data)


def parse(data: bytes) -> Any:
    """Parse strict JSON. An integer beyond 64 bits becomes a float. Raise CommandError if the text is invalid."""
    try:
        text = data.decode().strip(" \t\r\n")
        value, end = _decoder.raw_decode(text)
        if end < len(text):
            raise json.JSONDecodeError("Trailing characters", text, end)
        if type(value) in CONTAINERS and count_levels(value) > DEPTH_MAX:
            raise depth_error()
        if "\\ud" in text or "\\uD" in text:
            dump(value).encode()
    except UnicodeError:
        raise CommandError("invalid JSON: a string is not valid Unicode") from None
    except ValueError as error:
        raise CommandError(f"invalid JSON: {error}") from None
    except RecursionError:
        raise depth_error() from None
    return value


def dump(value: Any) -> str:
    """Return a value as compact JSON."""
    kind = type(value)
    if kind is str:
        return encode_basestring(value)
    return repr(value) if kind in NUMBERS else _encode(value)


def dump_indented(value: Any, indent: bytes, newline: bytes, space: bytes, budget: Budget, level: int = 0) -> bytes:
    """Return a value as JSON with the whitespace of JSON.GET's options."""
    if type(value) not in CONTAINERS or not value:
        return dump(value).encode()
    budget.spend_bytes((len(value) + 1) * (len(newline) + len(indent) * (level + 1) + len(space)))
    items = [dump_indented(child, indent, newline, space, budget, level + 1) for child in children(value)]
    brackets = b"[%b]"
    if type(value) is dict:
        items = [b"%b:%b%b" % (dump(name).encode(), space, item) for name, item in zip(value, items, strict=True)]
        brackets = b"{%b}"
    outer = newline + indent * level
    inner = outer + indent
    return brackets % (inner + (b"," + inner).join(items) + outer)


def children(container: Any) -> Any:
    """Return the values of an object or an array."""
    return container.values() if type(container) is dict else container


def walk_levels(value: Any) -> Iterator[list[Any]]:
    """Yield the objects and arrays at each level of a value, from the outermost one."""
    level = [value] if type(value) in CONTAINERS else []
    while level:
        yield level
        level = [child for each in level for child in children(each) if type(child) in CONTAINERS]


def count_levels(value: Any) -> int:
    """Return how deeply objects and arrays are nested in a value. A scalar has no levels."""
    return sum(1 for _ in walk_levels(value))


def clone(value: Any) -> Any:
    """Return a copy that shares no object or array with the value."""
    if type(value) is dict:
        return dict(zip(value, map(clone, value.values()), strict=True))
    return [*map(clone, value)] if type(value) is list else value


def measure(value: Any) -> int:
    """Estimate a value's memory in bytes. Unlike `sys.getsizeof`, this gives the same result on every node."""
    kind = type(value)
    if kind is str:
        if value.isascii():
            return 56 + len(value)
        widest = max(value)
        return 80 + len(value) * (1 if widest <= "\xff" else 2 if widest <= "\uffff" else 4)
    if kind is dict:
        return _FIXED_BYTES[dict] + sum(map(measure_name, value)) + sum(map(measure, value.values()))
    if kind is list:
        return _FIXED_BYTES[list] + measure_elements(value)
    return _FIXED_BYTES[kind]


def measure_name(name: str) -> int:
    """Estimate what a member adds to an object, without its value."""
    return _MEMBER_BYTES + measure(name)


def measure_elements(elements: list[Any]) -> int:
    """Estimate what elements add to an array."""
    return _ELEMENT_BYTES * len(elements) + sum(map(measure, elements))

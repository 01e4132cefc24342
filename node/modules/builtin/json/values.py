"""Parse, format and measure JSON values, which are held as the `json` package returns them."""

import math
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError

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


class _Codec:
    """The functions of the `json` package, which a node imports only when it needs them."""

    def __init__(self) -> None:
        import json

        decoder = json.JSONDecoder(parse_float=_parse_float, parse_int=_parse_integer, parse_constant=_parse_float)
        self.decode_prefix = decoder.raw_decode
        self.decode_unchecked = json.JSONDecoder().raw_decode
        self.encode = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode
        self.encode_sorted = json.JSONEncoder(sort_keys=True).encode
        self.encode_string = json.encoder.encode_basestring


_codec: Final = cache(_Codec)


def parse(data: bytes, bytes_max: float = TEXT_BYTES_MAX) -> Any:
    """Parse strict JSON. An integer beyond 64 bits becomes a float. Raise CommandError if the text is invalid."""
    if len(data) > bytes_max:
        raise CommandError(f"the JSON text is longer than {bytes_max} bytes")
    try:
        text = data.decode().strip(" \t\r\n")
        value, end = _codec().decode_prefix(text)
        if end < len(text):
            raise ValueError(f"Trailing characters after char {end}")
        if type(value) in CONTAINERS and count_levels(value) > DEPTH_MAX:
            raise depth_error()
        if "\\" in text and ("\\ud" in text or "\\uD" in text):
            dump(value).encode()  # Fails on a lone surrogate.
    except UnicodeError:
        raise CommandError("invalid JSON: a string is not valid Unicode") from None
    except ValueError as error:
        raise CommandError(f"invalid JSON: {error}") from None
    except RecursionError:
        raise depth_error() from None
    return value


def parse_dumped(data: bytes) -> Any:
    """Parse the output of `dump`, which needs no validation."""
    return _codec().decode_unchecked(data.decode())[0]


def dump(value: Any) -> str:
    """Return a value as compact JSON."""
    kind = type(value)
    if kind is str:
        return _codec().encode_string(value)
    if kind is list and len(value) == 1 and type(value[0]) not in CONTAINERS:
        return f"[{dump(value[0])}]"  # The usual reply to a JSONPath. Setting up the encoder takes longer.
    return repr(value) if kind in NUMBERS else _codec().encode(value)


def is_identical(left: Any, right: Any) -> bool:
    """Return whether two values are equal and have the same types, so that `1` is neither `1.0` nor `true`."""
    return left == right and type(left) is type(right) and _codec().encode_sorted(left) == _codec().encode_sorted(right)


def dump_indented(value: Any, indent: bytes, newline: bytes, space: bytes, budget: Budget, level: int = 0) -> bytes:
    """Return a value as JSON with the whitespace of JSON.GET's options."""
    if type(value) not in CONTAINERS or not value:
        return dump(value).encode()
    budget.spend_bytes((len(value) + 1) * (len(newline) + len(indent) * (level + 1) + len(space)))
    budget.count_reply(len(value) * (len(newline) + len(indent) * (level + 1) + len(space) * (type(value) is dict)))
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

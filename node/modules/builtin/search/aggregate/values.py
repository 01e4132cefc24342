"""The values in an aggregation's rows: their conversions, order and size."""

import math
from collections.abc import Mapping
from struct import Struct
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError, parse_float

type Value = "float | bytes | list[Value] | dict[bytes, Value] | None"
type Properties = Mapping[bytes, Value]

VALUE_OVERHEAD_BYTES: Final = 48
MAP_OVERHEAD_BYTES: Final = 192
_DOUBLE: Final = Struct("d")


def to_number(value: Value) -> float | None:
    """Convert a number or a numeric string, or return None. As in Redis, the empty string is 0."""
    if isinstance(value, float):
        return value
    if not isinstance(value, bytes):
        return None
    try:
        return parse_float(value) if value else 0.0
    except CommandError:
        return None


def format_number(number: float) -> bytes:
    """Format a 64-bit integer in full, and any other number with 12 significant digits."""
    return b"%d" % number if number.is_integer() and abs(number) < 2**63 else b"%.12g" % number


def to_reply(value: Value) -> Any:
    """Return a value as it is sent to clients, which receive numbers as strings in both protocols."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, float):
        return format_number(value)
    if isinstance(value, list):
        return [*map(to_reply, value)]
    if isinstance(value, dict):
        return {name: to_reply(each) for name, each in value.items()}
    return value


def order_key(value: Value) -> tuple[Any, ...]:
    """Return a hashable key that identifies a value, and orders it among values of all types."""
    if isinstance(value, bytes):
        return 2, value
    if isinstance(value, float):
        # The bytes give the key a secret hash. Clients could choose numbers whose own hashes collide.
        return (1,) if math.isnan(value) else (0, value, _DOUBLE.pack(value + 0.0))
    if isinstance(value, list):
        return 3, *map(order_key, value)
    if isinstance(value, dict):
        return 4, *((name, order_key(value[name])) for name in sorted(value))
    return (5,)


def size_bytes(value: object) -> int:
    """Estimate the memory that a value or a summary takes once it has been sent to another node."""
    if isinstance(value, bytes):
        return VALUE_OVERHEAD_BYTES + len(value)
    if isinstance(value, dict):
        return MAP_OVERHEAD_BYTES + sum(map(len, value)) + sum(map(size_bytes, value.values()))
    if isinstance(value, (list, tuple)):
        return VALUE_OVERHEAD_BYTES + sum(map(size_bytes, value))
    return VALUE_OVERHEAD_BYTES

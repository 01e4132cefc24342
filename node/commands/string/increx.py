"""INCREX: increment a counter with bounds and a TTL (Redis 8.8: t_string.c).

A rejected increment changes neither the value nor the TTL. The result is propagated as SET.
"""

from collections.abc import Callable
from dataclasses import dataclass
from fractions import Fraction
from functools import partial
from math import inf
from typing import Any

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.long_double import BITS_MAX, format_long_double, from_ratio, parse_long_double
from ...protocol.arguments.numbers import INT64_MAX, INT64_MIN, format_integer, parse_integer
from ...protocol.arguments.options import Options, flag, one_of, option
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import array
from ...storage.types.string import operations as strings
from ..generic.expire import TIME_UNITS, Time, expire_at, expiry_ms

Number = int | Fraction | float
"""An exact number. Floats only represent infinities."""

LONG_DOUBLE_MAX = (1 << BITS_MAX) - 1


@dataclass(frozen=True, slots=True)
class _Arithmetic:
    """The operations and limits of integer or long double arithmetic."""

    read: Callable[[bytes | bytearray, str], Number]
    """Parses a number, or raises CommandError with the given message."""
    invalid: str
    """The end of the error message for an invalid number."""
    rounded: Callable[[Number], Number]
    format: Callable[[Any], bytes]
    lowest: int
    highest: int
    overflow: str
    event: bytes


def _read_float(string: bytes | bytearray, error: str) -> Number:
    try:
        value = parse_long_double(string)
    except CommandError:
        raise CommandError(error) from None
    if value is None:
        return -inf if string.startswith(b"-") else inf
    return value[0] * Fraction(2) ** value[1]


def _round(value: Number) -> Number:
    mantissa, exponent = from_ratio(*value.as_integer_ratio())
    return mantissa * Fraction(2) ** exponent


_INTEGERS = _Arithmetic(
    parse_integer,
    "not an integer or out of range",
    int,
    format_integer,
    INT64_MIN,
    INT64_MAX,
    "applied increment would overflow",
    b"incrby",
)
_LONG_DOUBLES = _Arithmetic(
    _read_float,
    "not a valid float",
    _round,
    lambda value: format_long_double(from_ratio(*value.as_integer_ratio())),
    -LONG_DOUBLE_MAX,
    LONG_DOUBLE_MAX,
    "applied increment would be Infinity",
    b"incrbyfloat",
)


def _parse_increment(arithmetic: _Arithmetic, arg: bytes) -> Number:
    delta = arithmetic.read(arg, f"Increment is {arithmetic.invalid}")
    if isinstance(delta, float):
        raise CommandError("BYFLOAT increment cannot be Infinity")
    return delta


class _IncrexOptions(Options):
    """The options of INCREX. Unlike those of SET, none may be repeated."""

    time: Time | None = one_of(TIME_UNITS, group="time", once=True)
    nx: bool = flag("NX", group="condition")
    xx: bool = flag("XX", group="condition")
    by_integer: Number = option("BYINT", partial(_parse_increment, _INTEGERS), 1, group="increment", once=True)
    by_float: Number | None = option(
        "BYFLOAT", partial(_parse_increment, _LONG_DOUBLES), None, group="increment", once=True
    )
    lower: bytes | None = option("LBOUND", bytes, None, once=True)
    upper: bytes | None = option("UBOUND", bytes, None, once=True)
    saturate: bool = flag("SATURATE", once=True)
    persist: bool = flag("PERSIST", group="time", once=True)
    enx: bool = flag("ENX", once=True)

    def change(self, arithmetic: _Arithmetic) -> tuple[Number, Number, Number]:
        """Parse and validate (increment, lower bound, upper bound)."""
        invalid = arithmetic.invalid
        delta = self.by_integer if self.by_float is None else self.by_float
        low = arithmetic.lowest if self.lower is None else arithmetic.read(self.lower, f"LBOUND is {invalid}")
        high = arithmetic.highest if self.upper is None else arithmetic.read(self.upper, f"UBOUND is {invalid}")
        if low > high:
            raise CommandError("LBOUND can't be greater than UBOUND")
        return delta, low, high

    def result(
        self, arithmetic: _Arithmetic, value: bytes | bytearray | None, change: tuple[Number, Number, Number]
    ) -> tuple[Number, Number | None]:
        """Return the old number and the new one, which is None if the increment is rejected."""
        delta, low, high = change
        before = arithmetic.read(b"0" if value is None else value, f"value is {arithmetic.invalid}")
        if isinstance(before, float):
            raise CommandError("value cannot be Infinity")
        if (self.nx and value is not None) or (self.xx and value is None):
            return before, None
        after = arithmetic.rounded(before + delta)
        low, high = max(low, arithmetic.lowest), min(high, arithmetic.highest)
        if not low <= after <= high:
            if not self.saturate:
                return before, None
            after = min(max(after, low), high)
        if not arithmetic.lowest <= after - before <= arithmetic.highest:
            raise CommandError(arithmetic.overflow)
        return before, after


@command(
    "increx",
    arity=-2,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="8.8.0",
    group="string",
)
def increx(client: Client, args: list[bytes]) -> bytes:
    """INCREX key [BYFLOAT float | BYINT integer] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX] [NX | XX] -> array of the new value and the applied increment

    Increments the numeric value of a key by a number and sets its expiration time. Uses 0 as initial value if the key
    doesn't exist. A result out of bounds is rejected, or clamped with SATURATE. NX and XX are Valkey extensions.
    Complexity: O(1)
    """  # noqa: E501
    options = _IncrexOptions.parse(args, 2)
    if options.enx and options.persist:
        raise SyntaxError_
    arithmetic = _INTEGERS if options.by_float is None else _LONG_DOUBLES
    change = options.change(arithmetic)
    when_ms = options.time and expiry_ms(client, options.time)
    if options.enx and when_ms is None:
        raise CommandError("ENX flag requires an expiration")
    name = args[1]
    value = strings.lookup_write(client.db, name)
    before, after = options.result(arithmetic, value, change)
    if after is None:
        after = before
    else:
        _store(client, name, arithmetic.format(after), arithmetic.event, options, when_ms)
    numbers = [arithmetic.format(after), arithmetic.format(after - before)]
    return array([*map(b":%b\r\n".__mod__ if options.by_float is None else client.resp.decimal, numbers)])


def _store(
    client: Client, name: bytes, string: bytes, event: bytes, options: _IncrexOptions, when_ms: int | None
) -> None:
    """Store the result and update the TTL according to the options."""
    db = client.db
    if options.enx and db.expiry_ms(name) is not None:
        when_ms = None
    if when_ms is not None and db.has_passed(when_ms):
        if db.exists(name):
            expire_at(client, name, when_ms)
        return
    db.put(name, string, event)
    client.propagate_as([b"SET", name, string, b"KEEPTTL"])
    if when_ms is not None:
        db.set_expiry(name, when_ms)
        db.notify(name, b"expire")
        client.propagate_as([b"SET", name, string, b"PXAT", format_integer(when_ms)])
    elif options.persist and db.clear_expiry(name):
        db.notify(name, b"persist")
        client.propagate_as([b"SET", name, string])

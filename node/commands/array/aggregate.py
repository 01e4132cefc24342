"""AROP. As in Redis, it computes with long doubles and skips elements that are not numbers."""

import operator
from collections.abc import Callable
from decimal import Context, Decimal
from fractions import Fraction
from functools import reduce
from math import inf, isfinite
from typing import Any, Final

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments import long_double
from ...protocol.arguments.numbers import INT64_MAX, INT64_MIN, integer_or_none
from ...protocol.errors import CommandError, NotFloatError
from ...protocol.reply import bulk, integer
from ...storage.types.array import operations as arrays
from ...storage.types.array.format import inline_double_or_none
from ._common import parse_index

_Number = int | Fraction | float
"""The exact value of a long double. Positive zero is always an int."""

_DIGITS: Final = 17
_ROUNDED_MIN: Final = 10**_DIGITS


def _number_or_none(element: bytes) -> _Number | None:
    if (whole := integer_or_none(element)) is not None:
        return whole
    if double := inline_double_or_none(element):
        return double
    try:
        parsed = long_double.parse_long_double(element)
    except NotFloatError:
        return None
    is_negative = element.startswith(b"-")
    if parsed is None:
        return -inf if is_negative else inf
    return _exact(parsed) or (-0.0 if is_negative else 0)


def _exact(number: long_double.LongDouble) -> int | Fraction:
    mantissa, exponent = number
    return mantissa << exponent if exponent >= 0 else Fraction(mantissa, 1 << -exponent)


def _sum(numbers: list[_Number]) -> _Number:
    """Add in order, and round after each step."""
    if all(isinstance(number, float) and not number for number in numbers):
        return -0.0
    total, infinite = (0, 0), 0.0
    for number in numbers:
        if isinstance(number, float) and not isfinite(number):
            infinite += number
        elif not infinite:
            numerator, denominator = number.as_integer_ratio()
            total = long_double.add(total, (numerator, 1 - denominator.bit_length()))
            if long_double.overflows(total):
                infinite = inf if total[0] > 0 else -inf
    return infinite or _exact(total)


def _format(number: _Number) -> bytes:
    """Format a number as %.17Lg does."""
    if isinstance(number, float):
        return b"%.*g" % (_DIGITS, number)
    if isinstance(number, int) and abs(number) < _ROUNDED_MIN:
        return b"%d" % number
    context = Context(prec=_DIGITS)
    rounded = context.divide(Decimal(number.numerator), Decimal(number.denominator)).normalize(context)
    exponent = rounded.adjusted()
    if -4 <= exponent < _DIGITS:
        return f"{rounded:f}".encode()
    return f"{rounded.scaleb(-exponent, context):f}e{exponent:+03d}".encode()


_ARITHMETIC: Final[dict[bytes, Callable[[list[_Number]], _Number]]] = {
    b"SUM": _sum,
    b"MIN": min,
    b"MAX": max,
}
_BITWISE: Final = {b"AND": operator.and_, b"OR": operator.or_, b"XOR": operator.xor}


@command("arop", arity=-5, flags="readonly", keys=key("RO access"), since="8.8.0", group="array")
def arop(client: Client, args: list[bytes]) -> bytes:
    """AROP key start end <SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED> -> the result, or null

    Aggregates the numbers in a range of an array, or counts its elements.
    Complexity: O(log N + M) for M elements in the range
    """
    start, end, operation = parse_index(args[2]), parse_index(args[3]), args[4].upper()
    if operation == b"MATCH":
        if len(args) != 6:
            raise CommandError("MATCH requires a value argument")
    elif operation not in _ARITHMETIC and operation not in _BITWISE and operation != b"USED":
        raise CommandError("unknown operation")
    elif len(args) != 5:
        assert client.command is not None
        raise client.command.arity_error()
    value = arrays.lookup_read(client.db, args[1])
    if operation == b"USED":
        return integer(value.count_between(start, end))
    blocks = (elements for _, elements in value.blocks(start, end))
    if operation == b"MATCH":
        return integer(sum(elements.count(args[5]) for elements in blocks))
    terms_max = min(value.count, abs(end - start)) + 1 if operation == b"SUM" else 1
    numbers: list[Any] | None = value.integers(start, end, INT64_MAX // terms_max)
    if numbers is None:
        numbers = [number for elements in blocks for number in map(_number_or_none, elements) if number is not None]
    elif operation == b"SUM" and numbers:  # No partial sum needs rounding.
        return bulk(_format(sum(numbers)))
    if operation in _BITWISE:
        integers = [int(number) for number in numbers if INT64_MIN - 1 < number <= INT64_MAX]
        return integer(reduce(_BITWISE[operation], integers)) if integers else client.resp.null
    return bulk(_format(_ARITHMETIC[operation](numbers))) if numbers else client.resp.null

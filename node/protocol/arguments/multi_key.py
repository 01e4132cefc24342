"""Arguments that the multi-key commands of lists, sets and sorted sets share."""

from functools import partial

from ..errors import SyntaxError_
from .numbers import INT64_MAX, parse_integer_between, parse_non_negative
from .options import Options, option

LEFT_RIGHT = (b"left", b"right")
_positive = partial(parse_integer_between, low=1, high=INT64_MAX)


class _PopOptions(Options):
    count: int = option("COUNT", partial(_positive, message="count should be greater than 0"), 1, once=True)


class CardinalityOptions(Options):
    """The options of SINTERCARD and ZINTERCARD. A limit of 0 means no limit."""

    limit: int = option("LIMIT", partial(parse_non_negative, message="LIMIT can't be negative"), 0)


def parse_side(arg: bytes, sides: tuple[bytes, bytes] = LEFT_RIGHT) -> bool:
    """Return True for the first of `sides` and False for the second, or raise a syntax error."""
    side = arg.lower()
    if side not in sides:
        raise SyntaxError_
    return side == sides[0]


def parse_multi_pop(
    args: list[bytes], at: int, sides: tuple[bytes, bytes] = LEFT_RIGHT
) -> tuple[list[bytes], bool, int]:
    """Parse `numkeys key [key ...] <side> [COUNT count]`, starting at position `at`.

    Returns:
        The keys, whether the first of `sides` was given, and the count.
    """
    number = parse_integer_between(args[at], 1, INT64_MAX, "numkeys should be greater than 0")
    side_at = at + 1 + number
    if side_at >= len(args):
        raise SyntaxError_
    left = parse_side(args[side_at], sides)
    count = _PopOptions.parse(args, side_at + 1).count if len(args) > side_at + 1 else 1
    return args[at + 1 : side_at], left, count

"""Sorted set commands on ranges of ranks, scores or members (Redis: t_zset.c).

A range is parsed before the key is looked up, and then converted to ranks.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from math import inf, isnan
from typing import Any, TypeVar

from ...arguments.numbers import float_or_none, parse_integer, parse_short_float
from ...arguments.options import Options, choice, flag, option
from ...dispatch.client import Client
from ...dispatch.command import command, key
from ...errors import CommandError
from ...resp.reply import EMPTY_ARRAY, ZERO, bulk_array, integer
from ...values.packed import Ranking, count_before, ranked_in
from ...values.score_index import Bound
from ...values.sorted_set import SortedSet
from .basic import find_ranking, pairs_reply, ranked, read_ranking, remove_ranks, size_of, store

NOT_A_FLOAT = "min or max is not a float"
NOT_A_LEX_ITEM = "min or max not valid string range item"
LIMIT_NEEDS_BY = "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
NO_SCORES_BY_LEX = "syntax error, WITHSCORES not supported in combination with BYLEX"

CACHED_MAX_ARGS = 11
"""Options are cached for calls of up to this length, which is the longest that repeats no option."""

Range = slice | tuple[Bound, Bound]
"""A range of ranks, or the bounds of a range of scores or members."""

By = Callable[[bytes, bytes], Range]
"""The kind of a range, represented by the function that parses it."""


def _by_rank(first: bytes, last: bytes) -> Range:
    """Parse an inclusive range of indexes. Negative ones count from the end."""
    return slice(parse_integer(first), parse_integer(last) + 1 or None)


def _by_score(low: bytes, high: bytes) -> Range:
    """Parse a range of scores. A bound that starts with `(` is exclusive (Redis: zslParseRange)."""
    return _score_bound(low, False), _score_bound(high, True)


def _by_lex(low: bytes, high: bytes) -> Range:
    """Parse a lexicographical range. `[` is inclusive, `(` is exclusive, and `-` and `+` are the extremes."""
    return _lex_bound(low, False), _lex_bound(high, True)


_INFINITIES = {b"-inf": -inf, b"+inf": inf}
_LEX_EXTREMES: dict[bytes, Bound] = {b"-": (-inf, None, False), b"+": (inf, None, True)}


def _lex_bound(arg: bytes, is_high: bool) -> Bound:
    mark = arg[:1]
    if mark == b"[":
        return None, arg[1:], is_high
    if mark == b"(":
        return None, arg[1:], not is_high
    if arg not in _LEX_EXTREMES:
        raise CommandError(NOT_A_LEX_ITEM)
    return _LEX_EXTREMES[arg]


def _score_bound(arg: bytes, is_high: bool) -> Bound:
    score = _INFINITIES[arg] if arg in _INFINITIES else parse_short_float(arg)
    if score is not None:
        return score, None, is_high
    if arg[:1] == b"(":
        return _parse_bound(arg[1:]), None, not is_high
    return _parse_bound(arg), None, is_high


def _parse_bound(arg: bytes) -> float:
    """Parse a bound as strtod does. Unlike a score, it may be empty (zero) or overflow (infinite)."""
    value = parse_short_float(arg)
    if value is None:
        value = float_or_none(arg.lstrip(b" \t\n\v\f\r"))
    if value is not None:
        return value
    if not arg:
        return 0.0
    try:
        value = float(arg)
    except ValueError:
        raise CommandError(NOT_A_FLOAT) from None
    if isnan(value) or b"_" in arg or arg[-1:].isspace():
        raise CommandError(NOT_A_FLOAT)
    return value


def _parse_limit(offset: bytes, count: bytes) -> tuple[int, int]:
    return parse_integer(offset), parse_integer(count)


class _RangeOptions(Options):
    limit: tuple[int, int] = option("LIMIT", _parse_limit, (0, -1), takes=2)
    """(offset, count). A negative offset selects nothing, and a negative count means no limit."""
    with_scores: bool = False


class _ReplyOptions(_RangeOptions):
    """The options of ZREVRANGE and the ZRANGEBY commands."""

    with_scores: bool = flag("WITHSCORES")


class _StoreOptions(_RangeOptions):
    """The options of ZRANGESTORE."""

    by: By = choice({"BYSCORE": _by_score, "BYLEX": _by_lex}, _by_rank, once=True)
    reverse: bool = flag("REV", once=True)


class _ZrangeOptions(_StoreOptions, _ReplyOptions):
    """The options of ZRANGE."""


_NO_OPTIONS = _RangeOptions()

_AnyOptions = TypeVar("_AnyOptions", bound=_RangeOptions)


@lru_cache(maxsize=256)
def _parse_cached(kind: Any, *words: bytes) -> Any:
    return kind.parse([*words], 0)


def _parse_options(kind: type[_AnyOptions], args: list[bytes], first: int) -> _AnyOptions:
    """Parse options into a shared object. Applications repeat a few combinations, which cost as much as the query."""
    if len(args) > CACHED_MAX_ARGS:
        return kind.parse(args, first)
    options: _AnyOptions = _parse_cached(kind, *args[first:])  # type: ignore[arg-type]
    return options


def _parse_range(low: bytes, high: bytes, by: By, reverse: bool, options: _RangeOptions) -> Range:
    """Parse a range and check that it is compatible with the options (Redis: zrangeGenericCommand)."""
    if by is _by_rank:
        if options.limit[1] != -1:
            raise CommandError(LIMIT_NEEDS_BY)
        return by(low, high)
    if by is _by_lex and options.with_scores:
        raise CommandError(NO_SCORES_BY_LEX)
    return by(high, low) if reverse else by(low, high)


def _ranks(zset: Ranking, selection: Range, reverse: bool = False, limit: tuple[int, int] = (0, -1)) -> tuple[int, int]:
    """Return the half-open range of ranks, which is empty if start >= stop. O(log n).

    With `reverse`, indexes and LIMIT count from the highest member.
    """
    if isinstance(selection, slice):
        size = size_of(zset)
        start, stop, _ = selection.indices(size)
        return (size - stop, size - start) if reverse else (start, stop)
    start, stop = count_before(zset, selection[0]), count_before(zset, selection[1])
    offset, count = limit
    if offset < 0:
        return 0, 0
    if reverse:
        stop -= offset
        return (stop - count if 0 <= count < stop - start else start), stop
    start += offset
    return start, (start + count if 0 <= count < stop - start else stop)


def _zrange(client: Client, args: list[bytes], by: By, reverse: bool, options: _RangeOptions) -> bytes:
    """Run any ZRANGE variant."""
    selection = _parse_range(args[2], args[3], by, reverse, options)
    zset = read_ranking(client, args[1])
    if zset is None:
        return EMPTY_ARRAY
    start, stop = _ranks(zset, selection, reverse, options.limit)
    if start >= stop:
        return EMPTY_ARRAY
    if not options.with_scores:
        members = zset.members(start, stop) if isinstance(zset, SortedSet) else ranked_in(zset, start, stop)[0]
        return bulk_array(members[::-1] if reverse else members)
    members, scores = ranked(zset, start, stop)
    if reverse:
        members.reverse()
        scores.reverse()
    return pairs_reply(client, members, scores)


def _legacy_zrange(client: Client, args: list[bytes], by: By, *, reverse: bool) -> bytes:
    """Run a ZRANGE variant whose name determines the kind of range and the direction."""
    return _zrange(client, args, by, reverse, _parse_options(_ReplyOptions, args, 4) if len(args) > 4 else _NO_OPTIONS)


@command("zrange", arity=-4, flags="readonly", keys=key("RO access"), since="1.2.0", group="sorted-set")
def zrange(client: Client, args: list[bytes]) -> bytes:
    """ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES] -> array of members

    Returns members in a sorted set within a range of indexes.

    Complexity: O(log(N)+M), N members of which M are returned
    """
    if len(args) == 4:
        return _zrange(client, args, _by_rank, False, _NO_OPTIONS)
    options = _parse_options(_ZrangeOptions, args, 4)
    return _zrange(client, args, options.by, options.reverse, options)


@command("zrevrange", arity=-4, flags="readonly", keys=key("RO access"), since="1.2.0", group="sorted-set")
def zrevrange(client: Client, args: list[bytes]) -> bytes:
    """ZREVRANGE key start stop [WITHSCORES] -> array of members

    Returns members in a sorted set within a range of indexes in reverse order.

    Complexity: O(log(N)+M), N members of which M are returned
    """
    return _legacy_zrange(client, args, _by_rank, reverse=True)


@command("zrangebyscore", arity=-4, flags="readonly", keys=key("RO access"), since="1.0.5", group="sorted-set")
def zrangebyscore(client: Client, args: list[bytes]) -> bytes:
    """ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count] -> array of members

    Returns members in a sorted set within a range of scores.

    Complexity: O(log(N)+M), N members of which M are returned
    """
    return _legacy_zrange(client, args, _by_score, reverse=False)


@command("zrevrangebyscore", arity=-4, flags="readonly", keys=key("RO access"), since="2.2.0", group="sorted-set")
def zrevrangebyscore(client: Client, args: list[bytes]) -> bytes:
    """ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count] -> array of members

    Returns members in a sorted set within a range of scores in reverse order.

    Complexity: O(log(N)+M), N members of which M are returned
    """
    return _legacy_zrange(client, args, _by_score, reverse=True)


@command("zrangebylex", arity=-4, flags="readonly", keys=key("RO access"), since="2.8.9", group="sorted-set")
def zrangebylex(client: Client, args: list[bytes]) -> bytes:
    """ZRANGEBYLEX key min max [LIMIT offset count] -> array of members

    Returns members in a sorted set within a lexicographical range.

    Complexity: O(log(N)+M), N members of which M are returned
    """
    return _legacy_zrange(client, args, _by_lex, reverse=False)


@command("zrevrangebylex", arity=-4, flags="readonly", keys=key("RO access"), since="2.8.9", group="sorted-set")
def zrevrangebylex(client: Client, args: list[bytes]) -> bytes:
    """ZREVRANGEBYLEX key max min [LIMIT offset count] -> array of members

    Returns members in a sorted set within a lexicographical range in reverse order.

    Complexity: O(log(N)+M), N members of which M are returned
    """
    return _legacy_zrange(client, args, _by_lex, reverse=True)


@command(
    "zrangestore",
    arity=-5,
    flags="write denyoom",
    keys=key("OW update") + key("RO access", 2),
    since="6.2.0",
    group="sorted-set",
)
def zrangestore(client: Client, args: list[bytes]) -> bytes:
    """ZRANGESTORE dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count] -> number of members stored

    Stores a range of members from sorted set in a key.

    Complexity: O(log(N)+M), N members of which M are stored
    """
    options = _parse_options(_StoreOptions, args, 5)
    selection = _parse_range(args[3], args[4], options.by, options.reverse, options)
    zset = read_ranking(client, args[2])
    start, stop = (0, 0) if zset is None else _ranks(zset, selection, options.reverse, options.limit)
    if zset is None or start >= stop:
        return store(client, args[1], {})
    return store(client, args[1], dict(zip(*ranked(zset, start, stop), strict=True)))


# Counting


def _count(client: Client, name: bytes, selection: Range) -> bytes:
    zset = read_ranking(client, name)
    if zset is None:
        return ZERO
    start, stop = _ranks(zset, selection)
    return integer(max(0, stop - start))


@command("zcount", arity=4, flags="readonly fast", keys=key("RO access"), since="2.0.0", group="sorted-set")
def zcount(client: Client, args: list[bytes]) -> bytes:
    """ZCOUNT key min max -> number of members in the range

    Returns the count of members in a sorted set that have scores within a range.

    Complexity: O(log(N)) for N members
    """
    return _count(client, args[1], _by_score(args[2], args[3]))


@command("zlexcount", arity=4, flags="readonly fast", keys=key("RO access"), since="2.8.9", group="sorted-set")
def zlexcount(client: Client, args: list[bytes]) -> bytes:
    """ZLEXCOUNT key min max -> number of members in the range

    Returns the number of members in a sorted set within a lexicographical range.

    Complexity: O(log(N)) for N members
    """
    return _count(client, args[1], _by_lex(args[2], args[3]))


# Removing


def _remove(client: Client, name: bytes, selection: Range) -> bytes:
    """Run a ZREMRANGEBY command (Redis: zremrangeGenericCommand)."""
    zset = find_ranking(client, name)
    if zset is None:
        return ZERO
    start, stop = _ranks(zset, selection)
    if start >= stop:
        return ZERO
    remove_ranks(client, name, zset, start, stop)
    return integer(stop - start)


@command("zremrangebyrank", arity=4, flags="write", keys=key("RW delete"), since="2.0.0", group="sorted-set")
def zremrangebyrank(client: Client, args: list[bytes]) -> bytes:
    """ZREMRANGEBYRANK key start stop -> number of members removed

    Removes members in a sorted set within a range of indexes. Deletes the sorted set if all members were
    removed.

    Complexity: O(log(N)+M), N members of which M are removed
    """
    return _remove(client, args[1], _by_rank(args[2], args[3]))


@command("zremrangebyscore", arity=4, flags="write", keys=key("RW delete"), since="1.2.0", group="sorted-set")
def zremrangebyscore(client: Client, args: list[bytes]) -> bytes:
    """ZREMRANGEBYSCORE key min max -> number of members removed

    Removes members in a sorted set within a range of scores. Deletes the sorted set if all members were
    removed.

    Complexity: O(log(N)+M), N members of which M are removed
    """
    return _remove(client, args[1], _by_score(args[2], args[3]))


@command("zremrangebylex", arity=4, flags="write", keys=key("RW delete"), since="2.8.9", group="sorted-set")
def zremrangebylex(client: Client, args: list[bytes]) -> bytes:
    """ZREMRANGEBYLEX key min max -> number of members removed

    Removes members in a sorted set within a lexicographical range. Deletes the sorted set if all members were
    removed.

    Complexity: O(log(N)+M), N members of which M are removed
    """
    return _remove(client, args[1], _by_lex(args[2], args[3]))

"""Sorted set commands on ranges of ranks, scores or members (Redis: t_zset.c).

A range is parsed before the key is looked up, and then converted to ranks.
"""

from collections.abc import Callable
from functools import lru_cache
from math import inf, isnan
from typing import Any

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import float_or_none, parse_integer, parse_short_float
from ...protocol.arguments.options import Options, choice, flag, option
from ...protocol.errors import CommandError
from ...protocol.reply import EMPTY_ARRAY, bulk_array, integer
from ...storage.types.sorted_set import operations as sorted_sets
from ...storage.types.sorted_set.operations import Found, Range
from ...storage.types.sorted_set.score_index import Bound
from .basic import pairs_reply

NOT_A_FLOAT = "min or max is not a float"
NOT_A_LEX_ITEM = "min or max not valid string range item"
LIMIT_NEEDS_BY = "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
NO_SCORES_BY_LEX = "syntax error, WITHSCORES not supported in combination with BYLEX"

CACHED_MAX_ARGS = 11
"""Options are cached for calls of up to this length, which is the longest that repeats no option."""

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
    limit: tuple[int, int] | None = option("LIMIT", _parse_limit, None, takes=2)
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


@lru_cache(maxsize=256)
def _parse_cached(kind: Any, *words: bytes) -> Any:
    return kind.parse([*words], 0)


def _parse_options[AnyOptions: _RangeOptions](kind: type[AnyOptions], args: list[bytes], first: int) -> AnyOptions:
    """Parse options into a shared object. Applications repeat a few combinations, which cost as much as the query."""
    if len(args) > CACHED_MAX_ARGS:
        return kind.parse(args, first)
    options: AnyOptions = _parse_cached(kind, *args[first:])  # type: ignore[arg-type]
    return options


def _select(client: Client, args: list[bytes], by: By, reverse: bool, options: _RangeOptions) -> tuple[Found, int, int]:
    """Parse `key min max` from position 1, and return the sorted set and the ranks (Redis: zrangeGenericCommand)."""
    if by is _by_rank and options.limit is not None and options.limit[1] != -1:
        raise CommandError(LIMIT_NEEDS_BY)
    if by is _by_lex and options.with_scores:
        raise CommandError(NO_SCORES_BY_LEX)
    selection = by(args[3], args[2]) if reverse and by is not _by_rank else by(args[2], args[3])
    zset = sorted_sets.lookup_read(client.db, args[1])
    start, stop = sorted_sets.ranks(zset, selection, reverse, options.limit)
    return zset, start, stop


def _zrange(client: Client, args: list[bytes], by: By, reverse: bool, options: _RangeOptions) -> bytes:
    """Run any ZRANGE variant."""
    zset, start, stop = _select(client, args, by, reverse, options)
    if not stop:
        return EMPTY_ARRAY
    if options.with_scores:
        members, scores = sorted_sets.scored_at(zset, start, stop, reverse)
        return pairs_reply(client, members, scores)
    members = sorted_sets.members_at(zset, start, stop)
    return bulk_array(members[::-1] if reverse else members)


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
    members, scores = sorted_sets.scored_at(*_select(client, args[1:], options.by, options.reverse, options))
    return integer(sorted_sets.store(client.db, args[1], dict(zip(members, scores, strict=True))))


# Counting


def _count(client: Client, name: bytes, selection: Range) -> bytes:
    start, stop = sorted_sets.ranks(sorted_sets.lookup_read(client.db, name), selection)
    return integer(stop - start)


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
    zset = sorted_sets.lookup_write(client.db, name)
    start, stop = sorted_sets.ranks(zset, selection)
    if start < stop:
        sorted_sets.remove_ranks(client.db, name, zset, start, stop)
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

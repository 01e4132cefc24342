"""Sorted set unions, intersections and differences (Redis: t_zset.c).

Sets are valid inputs, and their members have the score 1. As in Redis, a NaN sum or product becomes 0.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from math import isnan
from operator import add
from typing import Any

from ...execution.client import Client
from ...execution.command import KeySpec, command, key, numkeys
from ...protocol.arguments.multi_key import CardinalityOptions
from ...protocol.arguments.numbers import parse_float, parse_integer
from ...protocol.arguments.options import Options, flag, option
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import bulk_array, integer
from ...storage.table import Mapping
from ...storage.types.sorted_set import operations as sorted_sets
from ...storage.types.sorted_set.score_index import sort_by_score
from .basic import pairs_reply

_AGGREGATES: dict[bytes, Callable[[float, float], float]] = {b"sum": add, b"min": min, b"max": max, b"count": add}

_Source = tuple[Mapping[Any], bool]
"""The members of a set or a sorted set, and whether they map to scores."""


def _parse_aggregate(word: bytes) -> bytes:
    if word.lower() not in _AGGREGATES:
        raise SyntaxError_
    return word.lower()


def _parse_weights(*args: bytes) -> list[float]:
    return [parse_float(arg, "weight value is not a float") for arg in args]


class _StoreOptions(Options):
    """The options of ZUNIONSTORE and ZINTERSTORE, whose numkeys is the third argument."""

    weights: Sequence[float] = option("WEIGHTS", _parse_weights, (), takes=lambda args, _: int(args[2]))
    aggregate: bytes = option("AGGREGATE", _parse_aggregate, b"sum")


class _ScoresOptions(Options):
    """The options of ZDIFF."""

    with_scores: bool = flag("WITHSCORES")


class _ReplyOptions(_StoreOptions, _ScoresOptions):
    """The options of ZUNION and ZINTER, whose numkeys is the second argument."""

    weights: Sequence[float] = option("WEIGHTS", _parse_weights, (), takes=lambda args, _: int(args[1]))


def _lookup_sources(client: Client, args: list[bytes], at: int) -> tuple[list[_Source], int]:
    """Look up the keys after the numkeys at position `at`. Also return the position of the first option."""
    number = parse_integer(args[at])
    if number < 1:
        assert client.command is not None
        raise CommandError(f"at least 1 input key is needed for '{client.command.name}' command")
    stop = at + 1 + number
    if stop > len(args):
        raise SyntaxError_
    return [sorted_sets.lookup_operand(client.db, name) for name in args[at + 1 : stop]], stop


def _smallest_first(sources: list[_Source]) -> list[int]:
    """Return the positions of the sources in the order in which Redis combines them, which affects rounding."""
    return sorted(range(len(sources)), key=lambda at: len(sources[at][0]))


def _weighted(sources: list[_Source], at: int, options: _StoreOptions, members: list[bytes]) -> list[float]:
    """Return the weighted scores that some members have in one source. COUNT treats every score as 1."""
    (entries, has_scores), weight = sources[at], options.weights[at] if options.weights else 1.0
    if not has_scores or options.aggregate == b"count":
        return [weight] * len(members)
    scores: list[Any] = [*map(entries.get, members)]
    return scores if weight == 1 else [weight * score for score in scores]


def _without_nan(scores: list[float]) -> list[float]:
    return [0.0 if isnan(score) else score for score in scores] if isnan(sum(scores)) else scores


def _union(sources: list[_Source], options: _StoreOptions) -> dict[bytes, float]:
    combine = _AGGREGATES[options.aggregate]
    found: dict[bytes, float] = {}
    for at in _smallest_first(sources):
        members = [*sources[at][0]]
        for member, score in zip(members, _without_nan(_weighted(sources, at, options, members)), strict=True):
            total = combine(found[member], score) if member in found else score
            found[member] = total if total == total else 0.0
    return found


def _common(sources: list[_Source], limit: int = 0) -> list[bytes]:
    """Return the members of all sources, at most `limit` unless that is 0. O(N*K) if the smallest of K has N."""
    smallest, *others = sorted([entries for entries, _ in sources], key=len)
    candidates, found = iter(smallest), list[bytes]()
    while members := [*islice(candidates, limit - len(found) if limit else None)]:
        for other in others:
            members = [*filter(other.__contains__, members)]
        found += members
    return found


def _intersection(sources: list[_Source], options: _StoreOptions) -> dict[bytes, float]:
    combine, members = _AGGREGATES[options.aggregate], _common(sources)
    first, *others = _smallest_first(sources)
    scores = _without_nan(_weighted(sources, first, options, members))
    for at in others:
        scores = _without_nan([*map(combine, scores, _weighted(sources, at, options, members))])
    return dict(zip(members, scores, strict=True))


def _difference(sources: list[_Source]) -> dict[bytes, float]:
    (first, has_scores), *others = sources
    left = dict(first.items()) if has_scores else dict.fromkeys(first, 1.0)
    for other, _ in others:
        for member in other if len(other) <= len(left) else [*filter(other.__contains__, left)]:
            left.pop(member, None)
    return left


def _reply(client: Client, scores: dict[bytes, float], with_scores: bool) -> bytes:
    """Encode the members in score order."""
    ordered, members = sort_by_score(scores)
    return pairs_reply(client, members, ordered) if with_scores else bulk_array(members)


_INPUT_KEYS = numkeys("RO access")
_STORE_KEYS = (*key("OW update"), KeySpec("RO access", 2, keynum=(0, 1, 1)))


@command("zunion", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="6.2.0", group="sorted-set")
def zunion(client: Client, args: list[bytes]) -> bytes:
    """ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES] -> array

    Returns the union of multiple sorted sets.

    Complexity: O(N)+O(M*log(M)) with N the sum of the sizes of the inputs and M the size of the result
    """
    sources, at = _lookup_sources(client, args, 1)
    options = _ReplyOptions.parse(args, at)
    return _reply(client, _union(sources, options), options.with_scores)


@command("zinter", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="6.2.0", group="sorted-set")
def zinter(client: Client, args: list[bytes]) -> bytes:
    """ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES] -> array

    Returns the intersection of multiple sorted sets.

    Complexity: O(N*K)+O(M*log(M)) with N the size of the smallest of K inputs and M that of the result
    """
    sources, at = _lookup_sources(client, args, 1)
    options = _ReplyOptions.parse(args, at)
    return _reply(client, _intersection(sources, options), options.with_scores)


@command("zdiff", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="6.2.0", group="sorted-set")
def zdiff(client: Client, args: list[bytes]) -> bytes:
    """ZDIFF numkeys key [key ...] [WITHSCORES] -> array of members

    Returns the difference between multiple sorted sets.

    Complexity: O(L + K*log(K)) with L the sum of the sizes of the inputs and K the size of the result
    """
    sources, at = _lookup_sources(client, args, 1)
    options = _ScoresOptions.parse(args, at)
    return _reply(client, _difference(sources), options.with_scores)


@command("zintercard", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="7.0.0", group="sorted-set")
def zintercard(client: Client, args: list[bytes]) -> bytes:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit] -> size of the intersection, at most the limit

    Returns the number of members of the intersection of multiple sorted sets.

    Complexity: O(N*K) with N the size of the smallest of K inputs
    """
    sources, at = _lookup_sources(client, args, 1)
    return integer(len(_common(sources, CardinalityOptions.parse(args, at).limit)))


@command(
    "zunionstore",
    arity=-4,
    flags="write denyoom movablekeys",
    keys=_STORE_KEYS,
    since="2.0.0",
    group="sorted-set",
)
def zunionstore(client: Client, args: list[bytes]) -> bytes:
    """ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX | COUNT>] -> size

    Stores the union of multiple sorted sets in a key.

    Complexity: O(N)+O(M*log(M)) with N the sum of the sizes of the inputs and M the size of the result
    """
    sources, at = _lookup_sources(client, args, 2)
    return integer(sorted_sets.store(client.db, args[1], _union(sources, _StoreOptions.parse(args, at))))


@command(
    "zinterstore",
    arity=-4,
    flags="write denyoom movablekeys",
    keys=_STORE_KEYS,
    since="2.0.0",
    group="sorted-set",
)
def zinterstore(client: Client, args: list[bytes]) -> bytes:
    """ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX | COUNT>] -> size

    Stores the intersection of multiple sorted sets in a key.

    Complexity: O(N*K)+O(M*log(M)) with N the size of the smallest of K inputs and M that of the result
    """
    sources, at = _lookup_sources(client, args, 2)
    return integer(sorted_sets.store(client.db, args[1], _intersection(sources, _StoreOptions.parse(args, at))))


@command("zdiffstore", arity=-4, flags="write denyoom movablekeys", keys=_STORE_KEYS, since="6.2.0", group="sorted-set")
def zdiffstore(client: Client, args: list[bytes]) -> bytes:
    """ZDIFFSTORE destination numkeys key [key ...] -> size

    Stores the difference of multiple sorted sets in a key.

    Complexity: O(L + K*log(K)) with L the sum of the sizes of the inputs and K the size of the result
    """
    sources, at = _lookup_sources(client, args, 2)
    if at < len(args):
        raise SyntaxError_
    return integer(sorted_sets.store(client.db, args[1], _difference(sources)))

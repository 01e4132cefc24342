"""Sorted set unions, intersections and differences (Redis: t_zset.c).

Sets are valid inputs, and their members have the score 1. As in Redis, a NaN sum or product becomes 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice, repeat
from typing import Any

from ...arguments.multi_key import CardinalityOptions
from ...arguments.numbers import parse_float, parse_integer
from ...arguments.options import Options, flag, option
from ...dispatch.client import Client
from ...dispatch.command import KeySpec, command, key, numkeys
from ...errors import CommandError, SyntaxError_, WrongTypeError
from ...keyspace.database import Value
from ...resp.reply import bulk_array, integer
from ...values.packed import unpacked
from ...values.score_index import ScoreIndex
from ...values.set import Set
from ...values.sorted_set import SortedSet
from ...values.table import Mapping
from .basic import pairs_reply, store

Combine = Callable[[float, float], float]


def _nan_to_zero(value: float) -> float:
    return value if value == value else 0.0


def _sum(total: float, score: float) -> float:
    return _nan_to_zero(total + score)


def _smaller(least: float, score: float) -> float:
    return score if score < least else least


def _larger(most: float, score: float) -> float:
    return score if score > most else most


def _count(total: float, weight: float) -> float:
    return _sum(total, weight)


_COMBINE: dict[bytes, Combine] = {b"sum": _sum, b"min": _smaller, b"max": _larger, b"count": _count}


class _Source:
    """One weighted input: a set, a sorted set or a missing key."""

    __slots__ = ("entries", "scored", "weight")

    def __init__(self, value: Value | None) -> None:
        value = unpacked(value)
        self.weight = 1.0
        self.scored = type(value) is SortedSet
        self.entries: Mapping[Any] = {}
        if type(value) is SortedSet:
            self.entries = value.scores
        elif type(value) is Set:
            self.entries = value.entries
        elif value is not None:
            raise WrongTypeError

    def __len__(self) -> int:
        return len(self.entries)

    def items(self) -> Iterable[tuple[bytes, float]]:
        """Return each member with its weighted score."""
        weight = self.weight
        if not self.scored:
            return zip(self.entries, repeat(weight))
        if weight == 1:
            return self.entries.items()
        return ((member, _nan_to_zero(weight * score)) for member, score in self.entries.items())

    def score(self, member: bytes) -> float:
        """Return an existing member's unweighted score."""
        return float(self.entries[member]) if self.scored else 1.0


def _parse_aggregate(word: bytes) -> Combine:
    combine = _COMBINE.get(word.lower())
    if combine is None:
        raise SyntaxError_
    return combine


def _parse_weights(*args: bytes) -> list[float]:
    return [parse_float(arg, "weight value is not a float") for arg in args]


class _StoreOptions(Options):
    """The options of ZUNIONSTORE and ZINTERSTORE, whose numkeys is the third argument."""

    weights: Sequence[float] = option("WEIGHTS", _parse_weights, (), takes=lambda args, _: int(args[2]))
    combine: Combine = option("AGGREGATE", _parse_aggregate, _sum)


class _ScoresOptions(Options):
    """The options of ZDIFF."""

    with_scores: bool = flag("WITHSCORES")


class _ReplyOptions(_StoreOptions, _ScoresOptions):
    """The options of ZUNION and ZINTER, whose numkeys is the second argument."""

    weights: Sequence[float] = option("WEIGHTS", _parse_weights, (), takes=lambda args, _: int(args[1]))


class _Inputs:
    """A command's input keys and its way of combining scores (Redis: zunionInterDiffGenericCommand)."""

    __slots__ = ("combine", "first_option", "sources")

    def __init__(self, client: Client, args: list[bytes], at: int) -> None:
        """Look up the keys. `at` is the position of numkeys."""
        number = parse_integer(args[at])
        if number < 1:
            assert client.command is not None
            raise CommandError(f"at least 1 input key is needed for '{client.command.name}' command")
        self.first_option = at + 1 + number
        if self.first_option > len(args):
            raise SyntaxError_
        read = client.db.lookup_read
        self.sources = [_Source(read(name)) for name in args[at + 1 : self.first_option]]
        self.combine: Combine = _sum

    def apply_options(self, options: _StoreOptions) -> None:
        """Apply WEIGHTS and AGGREGATE."""
        self.combine = options.combine
        for source, weight in zip(self.sources, options.weights, strict=False):
            source.weight = weight
        if self.combine is _count:
            for source in self.sources:
                source.scored = False  # COUNT treats every score as 1

    def union(self) -> dict[bytes, float]:
        """Return the union with combined scores. O(N)."""
        combine = self.combine
        found: dict[bytes, float] = {}
        for source in sorted(self.sources, key=len):
            if not found:
                found.update(source.items())
                continue
            for member, score in source.items():
                current = found.get(member)
                found[member] = score if current is None else combine(current, score)
        return found

    def common(self) -> Iterable[tuple[bytes, float]]:
        """Yield the members of all inputs with their weighted score in the smallest input. O(N*K)."""
        first, *others = sorted(self.sources, key=len)
        entries = [source.entries for source in others]
        return (pair for pair in first.items() if all(pair[0] in present for present in entries))

    def intersection(self) -> dict[bytes, float]:
        """Return the intersection with combined scores. O(N*K) for K inputs, the smallest of size N."""
        combine = self.combine
        others = sorted(self.sources, key=len)[1:]
        found: dict[bytes, float] = {}
        for member, score in self.common():
            for source in others:
                score = combine(score, source.weight * source.score(member))
            found[member] = score
        return found

    def difference(self) -> dict[bytes, float]:
        """Return the members that only the first input has, with their scores."""
        left = dict(self.sources[0].items())
        for source in sorted(self.sources[1:], key=len, reverse=True):
            if len(source) < len(left):
                for member in source.entries:
                    left.pop(member, None)
            else:
                entries = source.entries
                left = {member: score for member, score in left.items() if member not in entries}
        return left


def _reply(client: Client, scores: dict[bytes, float], with_scores: bool) -> bytes:
    """Encode the members in score order."""
    index = ScoreIndex(scores.items())
    if with_scores:
        return pairs_reply(client, *index.ranked(0, len(scores)))
    return bulk_array(index.members(0, len(scores)))


_INPUT_KEYS = numkeys("RO access")
_STORE_KEYS = (*key("OW update"), KeySpec("RO access", 2, keynum=(0, 1, 1)))


@command("zunion", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="6.2.0", group="sorted-set")
def zunion(client: Client, args: list[bytes]) -> bytes:
    """ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES] -> array

    Returns the union of multiple sorted sets.

    Complexity: O(N)+O(M*log(M)) with N the sum of the sizes of the inputs and M the size of the result
    """
    inputs = _Inputs(client, args, 1)
    options = _ReplyOptions.parse(args, inputs.first_option)
    inputs.apply_options(options)
    return _reply(client, inputs.union(), options.with_scores)


@command("zinter", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="6.2.0", group="sorted-set")
def zinter(client: Client, args: list[bytes]) -> bytes:
    """ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES] -> array

    Returns the intersection of multiple sorted sets.

    Complexity: O(N*K)+O(M*log(M)) with N the size of the smallest of K inputs and M that of the result
    """
    inputs = _Inputs(client, args, 1)
    options = _ReplyOptions.parse(args, inputs.first_option)
    inputs.apply_options(options)
    return _reply(client, inputs.intersection(), options.with_scores)


@command("zdiff", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="6.2.0", group="sorted-set")
def zdiff(client: Client, args: list[bytes]) -> bytes:
    """ZDIFF numkeys key [key ...] [WITHSCORES] -> array of members

    Returns the difference between multiple sorted sets.

    Complexity: O(L + K*log(K)) with L the sum of the sizes of the inputs and K the size of the result
    """
    inputs = _Inputs(client, args, 1)
    options = _ScoresOptions.parse(args, inputs.first_option)
    return _reply(client, inputs.difference(), options.with_scores)


@command("zintercard", arity=-3, flags="readonly movablekeys", keys=_INPUT_KEYS, since="7.0.0", group="sorted-set")
def zintercard(client: Client, args: list[bytes]) -> bytes:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit] -> size of the intersection, at most the limit

    Returns the number of members of the intersection of multiple sorted sets.

    Complexity: O(N*K) with N the size of the smallest of K inputs
    """
    inputs = _Inputs(client, args, 1)
    limit = CardinalityOptions.parse(args, inputs.first_option).limit
    common = inputs.common()
    return integer(sum(1 for _ in (islice(common, limit) if limit else common)))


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
    inputs = _Inputs(client, args, 2)
    inputs.apply_options(_StoreOptions.parse(args, inputs.first_option))
    return store(client, args[1], inputs.union())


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
    inputs = _Inputs(client, args, 2)
    inputs.apply_options(_StoreOptions.parse(args, inputs.first_option))
    return store(client, args[1], inputs.intersection())


@command("zdiffstore", arity=-4, flags="write denyoom movablekeys", keys=_STORE_KEYS, since="6.2.0", group="sorted-set")
def zdiffstore(client: Client, args: list[bytes]) -> bytes:
    """ZDIFFSTORE destination numkeys key [key ...] -> size

    Stores the difference of multiple sorted sets in a key.

    Complexity: O(L + K*log(K)) with L the sum of the sizes of the inputs and K the size of the result
    """
    inputs = _Inputs(client, args, 2)
    Options.parse(args, inputs.first_option)  # reject any option
    return store(client, args[1], inputs.difference())

"""Basic sorted set commands (Redis: t_zset.c)."""

from math import isnan
from typing import cast

from ...execution.client import Client
from ...execution.command import command, key
from ...execution.scope import scan_collection
from ...protocol.arguments.numbers import INT64_MAX, parse_cursor, parse_float, parse_integer_between, parse_short_float
from ...protocol.arguments.options import Options, flag
from ...protocol.arguments.scan_options import ScanOptions, scan_reply
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import EMPTY_ARRAY, array, bulk, bulk_array, integer, scored_array
from ...storage.types.sorted_set import operations as sorted_sets
from ...storage.types.sorted_set.value import Pairs
from .._sampling import sample_reply


def pairs_reply(client: Client, members: list[bytes], scores: list[float]) -> bytes:
    """Encode members with scores: a flat array in RESP2, an array of pairs in RESP3."""
    is_resp3 = client.resp.version == 3
    return scored_array(members, scores, is_resp3, is_resp3)


# ZADD and ZINCRBY


class AddOptions(Options):
    """The options that ZADD and GEOADD share."""

    nx: bool = flag("NX")
    xx: bool = flag("XX")
    changed: bool = flag("CH")
    gt = lt = False

    def admits(self, score: float, current: float | None) -> bool:
        """Return whether NX, XX, GT and LT allow setting the score of a member, which is new if `current` is None."""
        if current is None:
            return not self.xx
        return not (self.nx or (self.lt and score >= current) or (self.gt and score <= current))


class _ZaddOptions(AddOptions):
    gt: bool = flag("GT")
    lt: bool = flag("LT")
    incr: bool = flag("INCR")

    def check(self, count: int) -> None:
        """Validate the combination of options, given the number of score and member arguments."""
        if count % 2 or not count:
            raise SyntaxError_
        if self.nx and self.xx:
            raise CommandError("XX and NX options at the same time are not compatible")
        if self.gt + self.lt + self.nx > 1:
            raise CommandError("GT, LT, and/or NX options at the same time are not compatible")
        if self.incr and count > 2:
            raise CommandError("INCR option supports a single increment-element pair")


def _parse_pairs(args: list[bytes], at: int) -> Pairs:
    end, pairs = len(args), []
    if (end - at) % 2:
        raise SyntaxError_
    while at < end:
        pairs.append((parse_short_float(args[at]) or parse_float(args[at]), args[at + 1]))
        at += 2
    return pairs


def _increment(client: Client, name: bytes, increment: float, member: bytes, options: AddOptions | None) -> bytes:
    zset = sorted_sets.lookup_write(client.db, name)
    current = sorted_sets.score_of(zset, member)
    score = increment if current is None else current + increment
    if options is not None and not options.admits(score, current):
        return client.resp.null
    if isnan(score):
        raise CommandError("resulting score is not a number (NaN)")
    sorted_sets.add(client.db, name, [(score, member)], b"zincr", zset)
    return client.resp.double(score)


@command("zadd", arity=-4, flags="write denyoom fast", keys=key("RW update"), since="1.2.0", group="sorted-set")
def zadd(client: Client, args: list[bytes]) -> bytes:
    """ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...] -> number added, or the score with INCR

    Adds one or more members to a sorted set, or updates their scores. Creates the key if it doesn't exist.

    Complexity: O(log(N)) for each item added to N members
    """
    if not args[2].isalpha():
        return integer(sorted_sets.add(client.db, args[1], _parse_pairs(args, 2))[0])
    options, first = _ZaddOptions.leading(args, 2)
    options.check(len(args) - first)
    pairs = _parse_pairs(args, first)
    if options.incr:
        return _increment(client, args[1], *pairs[0], options)
    added, changed = sorted_sets.add_if(client.db, args[1], pairs, options.admits)
    return integer(changed if options.changed else added)


@command(
    "zincrby",
    arity=4,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="1.2.0",
    group="sorted-set",
    event="zincr",
)
def zincrby(client: Client, args: list[bytes]) -> bytes:
    """ZINCRBY key increment member -> the new score

    Increments the score of a member in a sorted set.

    Complexity: O(log(N)) for N members
    """
    return _increment(client, args[1], parse_float(args[2]), args[3], None)


@command("zrem", arity=-3, flags="write fast", keys=key("RW delete"), since="1.2.0", group="sorted-set")
def zrem(client: Client, args: list[bytes]) -> bytes:
    """ZREM key member [member ...] -> number of members removed

    Removes one or more members from a sorted set. Deletes the sorted set if all members were removed.

    Complexity: O(M*log(N)), N members and M to be removed
    """
    return integer(sorted_sets.remove(client.db, args[1], args[2:]))


# Reading members


@command("zcard", arity=2, flags="readonly fast", keys=key("RO"), since="1.2.0", group="sorted-set")
def zcard(client: Client, args: list[bytes]) -> bytes:
    """ZCARD key -> number of members

    Returns the number of members in a sorted set.

    Complexity: O(1)
    """
    return integer(sorted_sets.length(sorted_sets.lookup_read(client.db, args[1])))


@command("zscore", arity=3, flags="readonly fast", keys=key("RO access"), since="1.2.0", group="sorted-set")
def zscore(client: Client, args: list[bytes]) -> bytes:
    """ZSCORE key member -> the score or null

    Returns the score of a member in a sorted set.

    Complexity: O(1)
    """
    score = sorted_sets.score_of(sorted_sets.lookup_read(client.db, args[1]), args[2])
    return client.resp.null if score is None else client.resp.double(score)


@command("zmscore", arity=-3, flags="readonly fast", keys=key("RO access"), since="6.2.0", group="sorted-set")
def zmscore(client: Client, args: list[bytes]) -> bytes:
    """ZMSCORE key member [member ...] -> an array of scores and nulls

    Returns the score of one or more members in a sorted set.

    Complexity: O(N) where N is the number of members being requested.
    """
    zset = sorted_sets.lookup_read(client.db, args[1])
    resp = client.resp
    scores = [sorted_sets.score_of(zset, member) for member in args[2:]]
    return array([resp.null if score is None else resp.double(score) for score in scores])


def _rank(client: Client, args: list[bytes], reverse: bool) -> bytes:
    """Run ZRANK or ZREVRANK (Redis: zrankGenericCommand)."""
    resp = client.resp
    with_score = len(args) == 4
    if len(args) > 4:
        assert client.command is not None
        raise client.command.arity_error()
    if with_score and args[3].lower() != b"withscore":
        raise SyntaxError_
    zset = sorted_sets.lookup_read(client.db, args[1])
    score = sorted_sets.score_of(zset, args[2])
    if score is None:
        return resp.null_array if with_score else resp.null
    rank = integer(sorted_sets.rank_of(zset, args[2], score, reverse))
    return array([rank, resp.double(score)]) if with_score else rank


@command("zrank", arity=-3, flags="readonly fast", keys=key("RO access"), since="2.0.0", group="sorted-set")
def zrank(client: Client, args: list[bytes]) -> bytes:
    """ZRANK key member [WITHSCORE] -> the position from 0, or null

    Returns the index of a member in a sorted set ordered by ascending scores.

    Complexity: O(log(N))
    """
    return _rank(client, args, reverse=False)


@command("zrevrank", arity=-3, flags="readonly fast", keys=key("RO access"), since="2.0.0", group="sorted-set")
def zrevrank(client: Client, args: list[bytes]) -> bytes:
    """ZREVRANK key member [WITHSCORE] -> the position from 0, or null

    Returns the index of a member in a sorted set ordered by descending scores.

    Complexity: O(log(N))
    """
    return _rank(client, args, reverse=True)


# ZSCAN


class _ScoreScanOptions(ScanOptions):
    members_only: bool = flag("NOSCORES")


@command(
    "zscan",
    arity=-3,
    flags="readonly",
    keys=key("RO access"),
    since="2.8.0",
    group="sorted-set",
    tips=("nondeterministic_output",),
)
def zscan(client: Client, args: list[bytes]) -> bytes:
    """ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES] -> the next cursor, and members with their scores

    Iterates over members and scores of a sorted set.

    Complexity: O(1) for every call, O(N) for a complete iteration over N members
    """
    cursor = parse_cursor(args[2])
    zset = sorted_sets.lookup_read(client.db, args[1])
    if not sorted_sets.length(zset):
        return scan_reply(0, [])
    options = _ScoreScanOptions.parse(args, 3)
    cursor, pairs = scan_collection(client, cursor, lambda at: sorted_sets.scan(zset, at, options.count))
    return scan_reply(cursor, options.select_pairs(pairs, options.members_only))


# ZRANDMEMBER


@command(
    "zrandmember",
    arity=-2,
    flags="readonly",
    keys=key("RO access"),
    since="6.2.0",
    group="sorted-set",
    tips=("nondeterministic_output",),
)
def zrandmember(client: Client, args: list[bytes]) -> bytes:
    """ZRANDMEMBER key [count [WITHSCORES]] -> a member or null, or an array of members

    Returns one or more random members from a sorted set.

    Complexity: O(N) where N is the number of members returned
    """
    if len(args) == 2:
        members = sorted_sets.sample(client.db, sorted_sets.lookup_read(client.db, args[1]), 1)
        return bulk(members[0]) if members else client.resp.null
    with_scores = len(args) == 4
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    if len(args) > 4 or (with_scores and args[3].lower() != b"withscores"):
        raise SyntaxError_
    if with_scores and abs(count) > INT64_MAX // 2:
        raise CommandError("value is out of range")
    zset = sorted_sets.lookup_read(client.db, args[1])
    if not sorted_sets.length(zset):
        return EMPTY_ARRAY

    def encode_sample(count: int) -> bytes:
        members = sorted_sets.sample(client.db, zset, count)
        if with_scores:
            return pairs_reply(client, members, [cast(float, sorted_sets.score_of(zset, member)) for member in members])
        return bulk_array(members)

    return sample_reply(client, count, encode_sample)

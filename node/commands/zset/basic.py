"""Basic sorted set commands, and the lookups and replies that the other sorted set modules share (Redis: t_zset.c)."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from math import hypot, isnan
from operator import ne

from ...arguments.numbers import (
    INT64_MAX,
    float_or_none,
    parse_cursor,
    parse_float,
    parse_floats,
    parse_integer_between,
    parse_short_float,
)
from ...arguments.options import Options, flag
from ...arguments.scan_options import ScanOptions, scan_pairs_reply, scan_reply
from ...dispatch.client import Client
from ...dispatch.command import command, key
from ...dispatch.scope import export_cursor, import_cursor
from ...errors import CommandError, SyntaxError_
from ...keyspace.database import Value
from ...resp.doubles import format_double
from ...resp.reply import EMPTY_ARRAY, ONE, ZERO, array, bulk, bulk_array, integer
from ...values.packed import Ranking, count_before, find_in, is_scannable, length_of, ranked_in, without_entries
from ...values.sorted_set import LISTPACK, SKIPLIST, SortedSet

NAN_RESULT = "resulting score is not a number (NaN)"

SAMPLE_ALL_FACTOR = 3
"""ZRANDMEMBER samples a list of all members if it needs over a third (Redis: zrandmemberWithCountCommand)."""


def find_ranking(client: Client, name: bytes) -> Ranking | None:
    """Look up a sorted set for writing, and leave a small one packed. Return None or raise WrongTypeError."""
    value = client.db.lookup_write(name)
    if value is None or type(value) is SortedSet or is_scannable(value, SortedSet):
        return value
    return client.db.unpack_for_write(name, value, SortedSet)


def read_ranking(client: Client, name: bytes) -> Ranking | None:
    """Look up a sorted set for reading, and leave a small one packed. Return None or raise WrongTypeError."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is SortedSet or is_scannable(value, SortedSet):
        return value
    return client.db.unpack_for_read(name, value, SortedSet)


def read_sorted_set(client: Client, name: bytes) -> SortedSet | None:
    """Look up a sorted set for reading. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is SortedSet:
        return value
    return client.db.unpack_for_read(name, value, SortedSet)


def size_of(zset: Ranking) -> int:
    return len(zset.scores) if isinstance(zset, SortedSet) else length_of(zset)


def score_of(zset: Ranking | None, member: bytes) -> float | None:
    if zset is None:
        return None
    return zset.scores.get(member) if isinstance(zset, SortedSet) else find_in(zset, member)


def ranked(zset: Ranking, start: int, stop: int) -> tuple[list[bytes], list[float]]:
    """Return the members with ranks in [start, stop), and their scores."""
    return zset.ranked(start, stop) if isinstance(zset, SortedSet) else ranked_in(zset, start, stop)


def remove_ranks(client: Client, name: bytes, zset: Ranking, start: int, stop: int, event: bytes | None = None) -> None:
    """Remove the members in a non-empty range of ranks, and delete the key if none remain."""
    db = client.db
    if isinstance(zset, SortedSet):
        zset.remove_ranks(start, stop)
        db.mark_shrunk(name, zset, event)
    elif db.remove_ranks(name, start, stop) is not None:
        if event is not None:
            db.notify(name, event)
        return
    elif stop - start == length_of(zset):
        db.mark_shrunk(name, (), event)
    else:
        remove_ranks(client, name, db.unpack_for_write(name, zset, SortedSet), start, stop, event)
        return
    db.keyspace.dirty += stop - start - 1


def new_sorted_set(client: Client, scores: dict[bytes, float]) -> SortedSet:
    """Create a sorted set with the encoding that the configured limits call for. O(n log n)."""
    config = client.config
    fits = (
        len(scores) <= config.zset_max_listpack_entries
        and max(map(len, scores), default=0) <= config.zset_max_listpack_value
    )
    return SortedSet(scores, LISTPACK if fits else SKIPLIST)


def store(client: Client, destination: bytes, scores: dict[bytes, float]) -> bytes:
    """Overwrite a key with the members, or delete it if there are none. Reply with their number."""
    db = client.db
    if scores:
        db.store(destination, new_sorted_set(client, scores))
    elif db.get_raw(destination) is not None:
        db.drop(destination)
    return integer(len(scores))


def pairs_reply(client: Client, members: list[bytes], scores: list[float]) -> bytes:
    """Encode members with scores: a flat array in RESP2, an array of pairs in RESP3."""
    resp = client.resp
    return resp.scored_array(members, scores, resp.version == 3)


# ZADD and ZINCRBY


@command("zadd", arity=-4, flags="write denyoom fast", keys=key("RW update"), since="1.2.0", group="sorted-set")
def zadd(client: Client, args: list[bytes]) -> bytes:
    """ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...] -> number added, or the score with INCR

    Adds one or more members to a sorted set, or updates their scores. Creates the key if it doesn't exist.

    Complexity: O(log(N)) for each item added to N members
    """
    if len(args) == 4:
        score = parse_short_float(args[2])
        if score is None:
            score = float_or_none(args[2])
        if score is not None:
            return add_one(client, args[1], client.db.lookup_write(args[1]), args[3], score)
    elif len(args) == 5 and args[2] in _CONDITIONS and (score := parse_short_float(args[3])) is not None:
        zset = find_ranking(client, args[1])
        is_admitted = _CONDITIONS[args[2]].admits(score, score_of(zset, args[4]))
        return add_one(client, args[1], zset, args[4], score) if is_admitted else ZERO
    options, first = _AddOptions.leading(args, 2)
    options.check(len(args) - first)
    return _add(client, args, first, options)


def add_one(client: Client, name: bytes, found: Value | None, member: bytes, score: float) -> bytes:
    """Run ZADD for one member without options. `found` is the key's value, looked up for writing."""
    db = client.db
    if type(found) is not SortedSet:
        config = client.config
        limits = config.zset_max_listpack_entries, config.zset_max_listpack_value
        if (added := db.put_scores(name, [member], [score], *limits)) is not None:
            return integer(added)
        if found is None:
            db.put(name, new_sorted_set(client, {member: score}))
            return ONE
        found = db.unpack_for_write(name, found, SortedSet)
    if found.encoding is LISTPACK and member not in found.scores:
        config = client.config
        found.convert_to_fit(member, config.zset_max_listpack_entries, config.zset_max_listpack_value)
    before = found.put(member, score)
    if before is None:
        db.mark_modified(name)
        return ONE
    if before != score:
        db.mark_modified(name)
    return ZERO


class _AddOptions(Options):
    nx: bool = flag("NX")
    xx: bool = flag("XX")
    gt: bool = flag("GT")
    lt: bool = flag("LT")
    changed: bool = flag("CH")
    incr: bool = flag("INCR")

    def check(self, count: int) -> None:
        """Validate the combination of options and the number of score and member arguments."""
        if count % 2 or not count:
            raise SyntaxError_
        if self.nx and self.xx:
            raise CommandError("XX and NX options at the same time are not compatible")
        if (self.gt and self.nx) or (self.lt and self.nx) or (self.gt and self.lt):
            raise CommandError("GT, LT, and/or NX options at the same time are not compatible")
        if self.incr and count > 2:
            raise CommandError("INCR option supports a single increment-element pair")

    def admits(self, score: float, current: float | None) -> bool:
        """Return whether NX, XX, GT and LT allow setting the score of a member, which is new if `current` is None."""
        if current is None:
            return not self.xx
        return not (self.nx or (self.lt and score >= current) or (self.gt and score <= current))


_CONDITIONS = {word: _AddOptions.parse([word], 0) for word in b"NX XX GT LT nx xx gt lt".split()}


def _add(client: Client, args: list[bytes], first: int, options: _AddOptions) -> bytes:
    """Run the general form of ZADD (Redis: zaddGenericCommand). All scores are parsed before any is set."""
    scores = parse_floats(args[first::2])
    members = args[first + 1 :: 2]
    db = client.db
    config = client.config
    entries_max, value_max = config.zset_max_listpack_entries, config.zset_max_listpack_value
    found = db.lookup_write(args[1])
    if first == 2 and (new := db.put_scores(args[1], members, scores, entries_max, value_max)) is not None:
        return integer(new)  # only without options
    if found is not None and type(found) is not SortedSet:
        found = db.unpack_for_write(args[1], found, SortedSet)
    if found is None and options.xx:
        return client.resp.null if options.incr else ZERO
    zset = SortedSet() if found is None else found
    added = updated = 0
    result: float | None = None
    pairs: Iterable[tuple[bytes, float]] = zip(members, scores, strict=True)
    if first == 2 and len(members) > entries_max:  # fast path: no options, and the final encoding is known
        zset.encoding = SKIPLIST
        before = [*map(zset.put, members, scores)]
        added = before.count(None)
        updated = sum(map(ne, before, scores)) - added
        pairs = []
    for member, score in pairs:
        current = zset.scores.get(member)
        if options.incr and current is not None and not options.nx:
            score += current
            if isnan(score):
                raise CommandError(NAN_RESULT)
        if not options.admits(score, current):
            continue
        result = score
        if current is None:
            zset.convert_to_fit(member, entries_max, value_max)
            zset.put(member, score)
            added += 1
        elif score != current:
            zset.put(member, score)
            updated += 1
    if len(members) > entries_max or (found is None and len(members[0]) > value_max):
        zset.encoding = SKIPLIST
    event = b"zincr" if options.incr else None
    if found is None:
        db.put(args[1], zset, event)
    elif added or updated:
        db.mark_modified(args[1], event)
    if added + updated > 1:
        db.keyspace.dirty += added + updated - 1
    if options.incr:
        return client.resp.null if result is None else client.resp.double(result)
    return integer(added + updated if options.changed else added)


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
    increment = parse_float(args[2])
    zset = find_ranking(client, args[1])
    current = score_of(zset, args[3])
    score = increment if current is None else current + increment
    if isnan(score):
        raise CommandError(NAN_RESULT)
    if score != current:
        add_one(client, args[1], zset, args[3], score)
    return client.resp.double(score)


@command("zrem", arity=-3, flags="write fast", keys=key("RW delete"), since="1.2.0", group="sorted-set")
def zrem(client: Client, args: list[bytes]) -> bytes:
    """ZREM key member [member ...] -> number of members removed

    Removes one or more members from a sorted set. Deletes the sorted set if all members were removed.

    Complexity: O(M*log(N)), N members and M to be removed
    """
    db = client.db
    zset = db.lookup_write(args[1])
    if zset is None:
        return ZERO
    if type(zset) is not SortedSet:
        if is_scannable(zset, SortedSet):
            if edit := without_entries(zset, args[2:]):
                rest, removed = edit
                if removed:
                    db.mark_shrunk(args[1], rest)
                    db.keyspace.dirty += removed - 1
                return integer(removed)
            if length_of(zset) == 1 and find_in(zset, args[2]) is not None:
                db.mark_shrunk(args[1], ())
                return ONE
        zset = db.unpack_for_write(args[1], zset, SortedSet)
    removed = sum(map(zset.remove, args[2:]))
    if removed:
        db.mark_shrunk(args[1], zset)
        db.keyspace.dirty += removed - 1
    return integer(removed)


# Reading members


@command("zcard", arity=2, flags="readonly fast", keys=key("RO"), since="1.2.0", group="sorted-set")
def zcard(client: Client, args: list[bytes]) -> bytes:
    """ZCARD key -> number of members

    Returns the number of members in a sorted set.

    Complexity: O(1)
    """
    return integer(client.db.read_length(args[1], SortedSet))


@command("zscore", arity=3, flags="readonly fast", keys=key("RO access"), since="1.2.0", group="sorted-set")
def zscore(client: Client, args: list[bytes]) -> bytes:
    """ZSCORE key member -> the score or null

    Returns the score of a member in a sorted set.

    Complexity: O(1)
    """
    score = score_of(read_ranking(client, args[1]), args[2])
    return client.resp.null if score is None else client.resp.double(score)


@command("zmscore", arity=-3, flags="readonly fast", keys=key("RO access"), since="6.2.0", group="sorted-set")
def zmscore(client: Client, args: list[bytes]) -> bytes:
    """ZMSCORE key member [member ...] -> an array of scores and nulls

    Returns the score of one or more members in a sorted set.

    Complexity: O(N) where N is the number of members being requested.
    """
    zset = read_ranking(client, args[1])
    resp = client.resp
    scores = map(zset.scores.get if isinstance(zset, SortedSet) else partial(score_of, zset), args[2:])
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
    zset = read_ranking(client, args[1])
    score = score_of(zset, args[2])
    if zset is None or score is None:
        return resp.null_array if with_score else resp.null
    rank = count_before(zset, (score, args[2], False))
    if reverse:
        rank = size_of(zset) - 1 - rank
    if with_score:
        return array([integer(rank), resp.double(score)])
    return integer(rank)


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
    zset = read_ranking(client, args[1])
    if zset is None:
        return scan_reply(0, [])
    options = _ScoreScanOptions.parse(args, 3) if len(args) > 3 else _ScoreScanOptions()
    is_compact = not isinstance(zset, SortedSet) or zset.encoding is LISTPACK
    if isinstance(zset, SortedSet) and not is_compact:
        cursor, members, scores = zset.scan(import_cursor(client, cursor), options.count)
        cursor = export_cursor(client, cursor)
    else:
        cursor, (members, scores) = 0, ranked(zset, 0, size_of(zset))
    members, scores = options.select_entries(members, scores)
    if options.members_only:
        return scan_reply(cursor, members)
    # Redis prints listpack scores as stored (d2string) and skiplist scores with 17 digits (ld2string). Both give the
    # same for integers below 1e17, and `hypot` is a fast upper bound of all magnitudes.
    if is_compact or (all(map(float.is_integer, scores)) and hypot(*scores) < 1e17):
        return scan_pairs_reply(cursor, members, [*map(format_double, scores)])
    return scan_pairs_reply(cursor, members, [b"%.17g" % score for score in scores])


# ZRANDMEMBER


def _random_member(client: Client, name: bytes) -> bytes:
    zset = read_ranking(client, name)
    if zset is None:
        return client.resp.null
    rng = client.db.keyspace.rng
    if isinstance(zset, SortedSet):
        return bulk(zset.random_member(rng))
    rank = int(rng.random() * length_of(zset))
    return bulk(ranked_in(zset, rank, rank + 1)[0][0])


def _sample(client: Client, zset: SortedSet, count: int) -> list[bytes]:
    """Pick `abs(count)` members uniformly: distinct ones if `count` is positive, with repetition if it is negative."""
    rng = client.db.keyspace.rng
    size = len(zset)
    if count < 0:
        if -count > size:
            return rng.choices(list(zset.scores), k=-count)
        return [zset.random_member(rng) for _ in range(-count)]
    if count >= size:
        return zset.members()
    if count * SAMPLE_ALL_FACTOR > size or zset.encoding is LISTPACK:
        return rng.sample(list(zset.scores), count)
    found: dict[bytes, None] = {}
    while len(found) < count:
        found[zset.random_member(rng)] = None
    return list(found)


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
        return _random_member(client, args[1])
    with_scores = len(args) == 4
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    if len(args) > 4 or (with_scores and args[3].lower() != b"withscores"):
        raise SyntaxError_
    if with_scores and abs(count) > INT64_MAX // 2:
        raise CommandError("value is out of range")
    zset = read_sorted_set(client, args[1])
    if zset is None:
        return EMPTY_ARRAY
    client.admit_repeats(-count)
    members = _sample(client, zset, count)
    if with_scores:
        return pairs_reply(client, members, [zset.scores[member] for member in members])
    return bulk_array(members)

"""ZRANDMEMBER: random members of a sorted set (Redis: t_zset.c).

Law: every member is as likely as any other; the randomness is the keyspace's.
"""

from __future__ import annotations

from ..arguments.numbers import INT64_MAX, parse_integer_between
from ..dispatch.command import command, key
from ..errors import CommandError, SyntaxError_
from ..networking.client import Client
from ..resp.reply import EMPTY_ARRAY, bulk, bulk_array
from ..values.sorted_set import LISTPACK, SortedSet
from .sorted_sets import pairs_reply, read_sorted_set

SAMPLE_ALL_FACTOR = 3
"""ZRANDMEMBER for more than one in so many members draws from a list of them all (Redis: case 3)."""


def _sample(client: Client, zset: SortedSet, count: int) -> list[bytes]:
    """The members that ZRANDMEMBER answers: distinct ones if `count` >= 0, drawn anew each time if not."""
    rng = client.server.keyspace.rng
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
    categories="sortedset",
    since="6.2.0",
    group="sorted-set",
    tips=("nondeterministic_output",),
)
def zrandmember(client: Client, args: list[bytes]) -> bytes:
    """ZRANDMEMBER key [count [WITHSCORES]] -> a member or null, or an array of members

    Returns one or more random members from a sorted set.

    Complexity: O(N) where N is the number of members returned
    """
    count = 1
    with_scores = len(args) == 4
    if len(args) > 2:
        count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
        if len(args) > 4 or (with_scores and args[3].lower() != b"withscores"):
            raise SyntaxError_
        if with_scores and abs(count) > INT64_MAX // 2:
            raise CommandError("value is out of range")
    zset = read_sorted_set(client, args[1])
    if zset is None:
        return client.resp.null if len(args) == 2 else EMPTY_ARRAY
    if len(args) == 2:
        return bulk(zset.random_member(client.server.keyspace.rng))
    client.server.output_limits.admit_repeats(client, -count)
    members = _sample(client, zset, count)
    if with_scores:
        return pairs_reply(client, members, [zset.scores[member] for member in members])
    return bulk_array(members)

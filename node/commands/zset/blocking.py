"""Sorted set pops: ZPOPMIN, ZPOPMAX, ZMPOP and their blocking forms (Redis: t_zset.c).

Each is propagated as ZPOPMIN or ZPOPMAX of a single key. None blocks inside a transaction.
"""

from __future__ import annotations

from ...arguments.multi_key import parse_multi_pop
from ...arguments.numbers import parse_non_negative
from ...arguments.timeout import parse_timeout_ms
from ...dispatch.client import Client
from ...dispatch.command import KeySpec, command, key, keys, numkeys
from ...errors import SyntaxError_
from ...resp.reply import EMPTY_ARRAY, bulk
from ...values.packed import Ranking, is_scannable
from ...values.sorted_set import SortedSet
from .basic import find_ranking, pairs_reply, ranked, remove_ranks, size_of

MIN_MAX = (b"min", b"max")


def _take(
    client: Client, name: bytes, zset: Ranking, count: int, lowest: bool, event: bytes | None = None
) -> tuple[list[bytes], list[float]]:
    """Pop up to `count` members and their scores from the low or the high end."""
    if count == 1 and isinstance(zset, SortedSet):
        member, score = zset.pop_lowest() if lowest else zset.pop_highest()
        client.db.mark_shrunk(name, zset, event)
        return [member], [score]
    size = size_of(zset)
    count = min(count, size)
    start, stop = (0, count) if lowest else (size - count, size)
    members, scores = ranked(zset, start, stop)
    remove_ranks(client, name, zset, start, stop, event)
    if not lowest:
        scores.reverse()
        members.reverse()
    return members, scores


def _pop_one(client: Client, name: bytes, lowest: bool) -> bytes:
    """Run ZPOPMIN or ZPOPMAX without a count."""
    zset = client.db.lookup_write(name)
    if type(zset) is SortedSet:  # as in `_take`, whose call would add a quarter to the cost
        member, score = zset.pop_lowest() if lowest else zset.pop_highest()
        client.db.mark_shrunk(name, zset)
    elif zset is None:
        return EMPTY_ARRAY
    else:
        ranking = zset if is_scannable(zset, SortedSet) else client.db.unpack_for_write(name, zset, SortedSet)
        (member,), (score,) = _take(client, name, ranking, 1, lowest)
    return client.resp.scored(member, score)


def _pop(client: Client, args: list[bytes], lowest: bool) -> bytes:
    """Run ZPOPMIN or ZPOPMAX with a count (Redis: zpopMinMaxCommand)."""
    if len(args) > 3:
        raise SyntaxError_
    count = parse_non_negative(args[2])
    name = args[1]
    zset = find_ranking(client, name)
    if zset is None or count == 0:
        return EMPTY_ARRAY
    return pairs_reply(client, *_take(client, name, zset, count, lowest))


@command("zpopmin", arity=-2, flags="write fast", keys=key("RW access delete"), since="5.0.0", group="sorted-set")
def zpopmin(client: Client, args: list[bytes]) -> bytes:
    """ZPOPMIN key [count] -> array of member and score

    Returns the lowest-scoring members from a sorted set after removing them. Deletes the sorted set if
    the last member was popped.

    Complexity: O(log(N)*M) with N the size of the sorted set and M the number of members popped
    """
    if len(args) == 2:
        return _pop_one(client, args[1], lowest=True)
    return _pop(client, args, lowest=True)


@command("zpopmax", arity=-2, flags="write fast", keys=key("RW access delete"), since="5.0.0", group="sorted-set")
def zpopmax(client: Client, args: list[bytes]) -> bytes:
    """ZPOPMAX key [count] -> array of member and score

    Returns the highest-scoring members from a sorted set after removing them. Deletes the sorted set if
    the last member was popped.

    Complexity: O(log(N)*M) with N the size of the sorted set and M the number of members popped
    """
    if len(args) == 2:
        return _pop_one(client, args[1], lowest=False)
    return _pop(client, args, lowest=False)


# Popping from several keys


def _first_sorted_set(client: Client, names: list[bytes]) -> tuple[bytes, Ranking] | None:
    """Return the first existing key and its sorted set, or None."""
    for name in names:
        zset = find_ranking(client, name)
        if zset is not None:
            return name, zset
    return None


def _pop_many(client: Client, found: tuple[bytes, Ranking], count: int, lowest: bool) -> bytes:
    """Pop members and return ZMPOP's reply: [key, [[member, score], ...]]."""
    name, zset = found
    members, scores = _take(client, name, zset, count, lowest, b"zpopmin" if lowest else b"zpopmax")
    client.propagate_as([b"ZPOPMIN" if lowest else b"ZPOPMAX", name, b"%d" % len(members)])
    return b"*2\r\n" + bulk(name) + client.resp.scored_array(members, scores, True)


@command(
    "zmpop",
    arity=-4,
    flags="write movablekeys",
    keys=numkeys("RW access delete"),
    since="7.0.0",
    group="sorted-set",
    event="",
)
def zmpop(client: Client, args: list[bytes]) -> bytes:
    """ZMPOP numkeys key [key ...] <MIN | MAX> [COUNT count] -> [key, [[member, score], ...]], or null

    Returns the highest- or lowest-scoring members from one or more sorted sets after removing them. Deletes
    the sorted set if the last member was popped.

    Complexity: O(K) + O(M*log(N)) with K the number of keys, N the size of the sorted set, M members popped
    """
    names, lowest, count = parse_multi_pop(args, 1, MIN_MAX)
    found = _first_sorted_set(client, names)
    return client.resp.null_array if found is None else _pop_many(client, found, count, lowest)


# Blocking pops


def _timeout_reply(client: Client) -> bytes:
    return client.resp.null_array


def _block(client: Client, args: list[bytes], names: list[bytes], timeout_ms: int) -> bytes:
    if not client.may_block:
        return client.resp.null_array
    return client.blocking.block(client, args, names, timeout_ms, _timeout_reply, value_type=SortedSet)


def _blocking_pop(client: Client, args: list[bytes], lowest: bool) -> bytes:
    """Run BZPOPMIN or BZPOPMAX (Redis: blockingGenericZpopCommand)."""
    timeout_ms = parse_timeout_ms(args[-1], client.clock.unix_ms)
    names = args[1:-1]
    found = _first_sorted_set(client, names)
    if found is None:
        return _block(client, args, names, timeout_ms)
    name, zset = found
    (member,), (score,) = _take(client, name, zset, 1, lowest)
    client.propagate_as([b"ZPOPMIN" if lowest else b"ZPOPMAX", name])
    return b"*3\r\n" + bulk(name) + bulk(member) + client.resp.double(score)


@command(
    "bzpopmin",
    arity=-3,
    flags="write fast blocking",
    keys=keys("RW access delete", 1, -2),
    since="5.0.0",
    group="sorted-set",
    event="zpopmin",
)
def bzpopmin(client: Client, args: list[bytes]) -> bytes:
    """BZPOPMIN key [key ...] timeout -> [key, member, score], or null at the timeout

    Removes and returns the member with the lowest score from one or more sorted sets. Blocks until a member
    is available otherwise. Deletes the sorted set if the last element was popped.

    Complexity: O(log(N)) with N the size of the sorted set
    """
    return _blocking_pop(client, args, lowest=True)


@command(
    "bzpopmax",
    arity=-3,
    flags="write fast blocking",
    keys=keys("RW access delete", 1, -2),
    since="5.0.0",
    group="sorted-set",
    event="zpopmax",
)
def bzpopmax(client: Client, args: list[bytes]) -> bytes:
    """BZPOPMAX key [key ...] timeout -> [key, member, score], or null at the timeout

    Removes and returns the member with the highest score from one or more sorted sets. Blocks until a member
    is available otherwise. Deletes the sorted set if the last element was popped.

    Complexity: O(log(N)) with N the size of the sorted set
    """
    return _blocking_pop(client, args, lowest=False)


@command(
    "bzmpop",
    arity=-5,
    flags="write blocking movablekeys",
    keys=(KeySpec("RW access delete", 2, keynum=(0, 1, 1)),),
    since="7.0.0",
    group="sorted-set",
    event="",
)
def bzmpop(client: Client, args: list[bytes]) -> bytes:
    """BZMPOP timeout numkeys key [key ...] <MIN | MAX> [COUNT count] -> [key, [[member, score], ...]], or null

    Removes and returns a member by score from one or more sorted sets. Blocks until a member is available
    otherwise. Deletes the sorted set if the last element was popped.

    Complexity: O(K) + O(M*log(N)) with K the number of keys, N the size of the sorted set, M members popped
    """
    names, lowest, count = parse_multi_pop(args, 2, MIN_MAX)
    timeout_ms = parse_timeout_ms(args[1], client.clock.unix_ms)
    found = _first_sorted_set(client, names)
    if found is None:
        return _block(client, args, names, timeout_ms)
    return _pop_many(client, found, count, lowest)

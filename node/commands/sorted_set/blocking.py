"""Sorted set pops: ZPOPMIN, ZPOPMAX, ZMPOP and their blocking forms (Redis: t_zset.c).

Each is propagated as ZPOPMIN or ZPOPMAX of a single key. None blocks inside a transaction.
"""

from ...execution.client import Client
from ...execution.command import KeySpec, command, key, keys, numkeys
from ...protocol.arguments.multi_key import parse_multi_pop
from ...protocol.arguments.numbers import parse_non_negative
from ...protocol.arguments.timeout import parse_timeout_ms
from ...protocol.errors import SyntaxError_
from ...protocol.reply import bulk, scored_array
from ...storage.types.sorted_set import operations as sorted_sets
from ...storage.types.sorted_set.value import SortedSet

MIN_MAX = (b"min", b"max")


def _pop(client: Client, args: list[bytes], lowest: bool) -> bytes:
    """Run ZPOPMIN or ZPOPMAX (Redis: zpopMinMaxCommand)."""
    has_count, is_resp3 = len(args) > 2, client.resp.version == 3
    if len(args) > 3:
        raise SyntaxError_
    members, scores = sorted_sets.pop(client.db, args[1], parse_non_negative(args[2]) if has_count else 1, lowest)
    return scored_array(members, scores, has_count and is_resp3, is_resp3)


@command("zpopmin", arity=-2, flags="write fast", keys=key("RW access delete"), since="5.0.0", group="sorted-set")
def zpopmin(client: Client, args: list[bytes]) -> bytes:
    """ZPOPMIN key [count] -> array of member and score

    Returns the lowest-scoring members from a sorted set after removing them. Deletes the sorted set if
    the last member was popped.

    Complexity: O(log(N)*M) with N the size of the sorted set and M the number of members popped
    """
    return _pop(client, args, True)


@command("zpopmax", arity=-2, flags="write fast", keys=key("RW access delete"), since="5.0.0", group="sorted-set")
def zpopmax(client: Client, args: list[bytes]) -> bytes:
    """ZPOPMAX key [count] -> array of member and score

    Returns the highest-scoring members from a sorted set after removing them. Deletes the sorted set if
    the last member was popped.

    Complexity: O(log(N)*M) with N the size of the sorted set and M the number of members popped
    """
    return _pop(client, args, False)


# Popping from several keys


def _multi_pop(client: Client, names: list[bytes], lowest: bool, count: int) -> bytes | None:
    """Pop from the first existing key and return ZMPOP's reply, or None."""
    for name in names:
        members, scores = sorted_sets.pop(client.db, name, count, lowest, b"zpopmin" if lowest else b"zpopmax")
        if members:
            client.propagated = [[b"ZPOPMIN" if lowest else b"ZPOPMAX", name, b"%d" % len(members)]]
            return b"*2\r\n" + bulk(name) + scored_array(members, scores, True, client.resp.version == 3)
    return None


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
    return _multi_pop(client, names, lowest, count) or client.resp.null_array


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
    for name in names:
        members, scores = sorted_sets.pop(client.db, name, 1, lowest)
        if members:
            client.propagated = [[b"ZPOPMIN" if lowest else b"ZPOPMAX", name]]
            return b"*3\r\n" + bulk(name) + bulk(members[0]) + client.resp.double(scores[0])
    return _block(client, args, names, timeout_ms)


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
    return _multi_pop(client, names, lowest, count) or _block(client, args, names, timeout_ms)

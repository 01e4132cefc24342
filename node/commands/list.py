"""List commands (Redis: t_list.c).

Removing a list's last element deletes its key. Commands that pop from several keys use the first one that exists.
Blocking commands are propagated as their non-blocking forms and never block inside a transaction.
"""

from functools import partial
from itertools import islice

from ..execution.client import Client
from ..execution.command import KeySpec, command, key, keys, numkeys
from ..protocol.arguments.multi_key import parse_multi_pop, parse_side
from ..protocol.arguments.numbers import INT64_MAX, parse_integer, parse_integer_between, parse_non_negative
from ..protocol.arguments.options import Options, option
from ..protocol.arguments.timeout import parse_timeout_ms
from ..protocol.errors import CommandError, NoSuchKeyError
from ..protocol.reply import EMPTY_ARRAY, OK, ZERO, array, bulk, bulk_array, integer
from ..storage.types.list import operations as lists
from ..storage.types.list.value import List

MOVE_KEYS = key("RW access delete") + key("RW insert", 2)


# Pushing


@command("lpush", arity=-3, flags="write denyoom fast", keys=key("RW insert"), since="1.0.0", group="list")
def lpush(client: Client, args: list[bytes]) -> bytes:
    """LPUSH key element [element ...] -> the length of the list

    Prepends one or more elements to a list. Creates the key if it doesn't exist.
    Complexity: O(1) for each element added
    """
    return integer(lists.push(client.db, args[1], args[2:], True))


@command("rpush", arity=-3, flags="write denyoom fast", keys=key("RW insert"), since="1.0.0", group="list")
def rpush(client: Client, args: list[bytes]) -> bytes:
    """RPUSH key element [element ...] -> the length of the list

    Appends one or more elements to a list. Creates the key if it doesn't exist.
    Complexity: O(1) for each element added
    """
    return integer(lists.push(client.db, args[1], args[2:], False))


@command(
    "lpushx",
    arity=-3,
    flags="write denyoom fast",
    keys=key("RW insert"),
    since="2.2.0",
    group="list",
    event="lpush",
)
def lpushx(client: Client, args: list[bytes]) -> bytes:
    """LPUSHX key element [element ...] -> the length of the list, or 0 if the key is missing

    Prepends one or more elements to a list only when the list exists.
    Complexity: O(1) for each element added
    """
    value = lists.lookup_write(client.db, args[1])
    return ZERO if value is None else integer(lists.push(client.db, args[1], args[2:], True, found=value))


@command(
    "rpushx",
    arity=-3,
    flags="write denyoom fast",
    keys=key("RW insert"),
    since="2.2.0",
    group="list",
    event="rpush",
)
def rpushx(client: Client, args: list[bytes]) -> bytes:
    """RPUSHX key element [element ...] -> the length of the list, or 0 if the key is missing

    Appends one or more elements to a list only when the list exists.
    Complexity: O(1) for each element added
    """
    value = lists.lookup_write(client.db, args[1])
    return ZERO if value is None else integer(lists.push(client.db, args[1], args[2:], False, found=value))


@command("linsert", arity=5, flags="write denyoom", keys=key("RW insert"), since="2.2.0", group="list")
def linsert(client: Client, args: list[bytes]) -> bytes:
    """LINSERT key <BEFORE | AFTER> pivot element -> the new length, 0 if the key is missing, -1 if the pivot is

    Inserts an element before or after another element in a list.
    Complexity: O(N) where N is the number of elements to traverse before seeing the value pivot
    """
    after = parse_side(args[2], (b"after", b"before"))
    value = lists.lookup_write(client.db, args[1])
    return ZERO if value is None else integer(lists.insert(client.db, args[1], value, args[3], args[4], after))


# Popping


@command("lpop", arity=-2, flags="write fast", keys=key("RW access delete"), since="1.0.0", group="list")
def lpop(client: Client, args: list[bytes]) -> bytes:
    """LPOP key [count] -> bulk or null; with a count, an array of bulks or null

    Returns the first elements in a list after removing it. Deletes the list if the last element was popped.
    Complexity: O(N) where N is the number of elements returned
    """
    if len(args) != 2:
        return _pop_count(client, args, left=True)
    element = lists.pop(client.db, args[1], True)
    return client.resp.null if element is None else bulk(element)


@command("rpop", arity=-2, flags="write fast", keys=key("RW access delete"), since="1.0.0", group="list")
def rpop(client: Client, args: list[bytes]) -> bytes:
    """RPOP key [count] -> bulk or null; with a count, an array of bulks or null

    Returns and removes the last elements of a list. Deletes the list if the last element was popped.
    Complexity: O(N) where N is the number of elements returned
    """
    if len(args) != 2:
        return _pop_count(client, args, left=False)
    element = lists.pop(client.db, args[1], False)
    return client.resp.null if element is None else bulk(element)


def _pop_count(client: Client, args: list[bytes], *, left: bool) -> bytes:
    if len(args) > 3:
        assert client.command is not None
        raise client.command.arity_error()
    count = parse_non_negative(args[2])
    value = lists.lookup_write(client.db, args[1])
    if value is None:
        return client.resp.null_array
    return bulk_array(lists.take(client.db, args[1], value, count, left)) if count else EMPTY_ARRAY


# Reading


@command("llen", arity=2, flags="readonly fast", keys=key("RO"), since="1.0.0", group="list")
def llen(client: Client, args: list[bytes]) -> bytes:
    """LLEN key -> the length of the list, or 0 if the key is missing

    Returns the length of a list.
    Complexity: O(1)
    """
    return integer(lists.length(lists.lookup_read(client.db, args[1])))


@command("lindex", arity=3, flags="readonly", keys=key("RO access"), since="1.0.0", group="list")
def lindex(client: Client, args: list[bytes]) -> bytes:
    """LINDEX key index -> bulk or null

    Returns an element from a list by its index.
    Complexity: O(N) where N is the number of elements between it and the nearer end
    """
    value = lists.lookup_read(client.db, args[1])
    element = None if value is None else lists.get(value, parse_integer(args[2]))
    return client.resp.null if element is None else bulk(element)


@command("lrange", arity=4, flags="readonly", keys=key("RO access"), since="1.0.0", group="list")
def lrange(client: Client, args: list[bytes]) -> bytes:
    """LRANGE key start stop -> array of bulks

    Returns a range of elements from a list.
    Complexity: O(S+N) where S is the distance of start from the nearer end and N the number of elements
    """
    first, last = parse_integer(args[2]), parse_integer(args[3])
    value = lists.lookup_read(client.db, args[1])
    return EMPTY_ARRAY if value is None else bulk_array(lists.between(value, first, last))


def _parse_rank(arg: bytes) -> int:
    rank = parse_integer_between(arg, -INT64_MAX, INT64_MAX)
    if rank == 0:
        raise CommandError(
            "RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
            "or use negative to start from the end of the list"
        )
    return rank


class _PositionOptions(Options):
    rank: int = option("RANK", _parse_rank, 1)
    count: int | None = option("COUNT", partial(parse_non_negative, message="COUNT can't be negative"), None)
    limit: int = option("MAXLEN", partial(parse_non_negative, message="MAXLEN can't be negative"), 0)


@command("lpos", arity=-3, flags="readonly", keys=key("RO access"), since="6.0.6", group="list")
def lpos(client: Client, args: list[bytes]) -> bytes:
    """LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len] -> integer or null; with COUNT, an array

    Returns the index of matching elements in a list.
    Complexity: O(N) where N is the number of elements compared, at most MAXLEN
    """
    options = _PositionOptions.parse(args, 3)
    value = lists.lookup_read(client.db, args[1])
    matches = () if value is None else lists.find(value, args[2], options.rank < 0, options.limit)
    found = islice(matches, abs(options.rank) - 1, None)
    if options.count is not None:
        return array([*map(integer, islice(found, options.count or None))])
    index = next(found, None)
    return client.resp.null if index is None else integer(index)


# Changing in place


@command("lset", arity=4, flags="write denyoom", keys=key("RW update"), since="1.0.0", group="list")
def lset(client: Client, args: list[bytes]) -> bytes:
    """LSET key index element -> OK

    Sets the value of an element in a list by its index.
    Complexity: O(N) where N is the distance from the nearer end
    """
    value = lists.lookup_write(client.db, args[1])
    if value is None:
        raise NoSuchKeyError
    lists.replace(client.db, args[1], value, parse_integer(args[2]), args[3])
    return OK


@command("lrem", arity=4, flags="write", keys=key("RW delete"), since="1.0.0", group="list")
def lrem(client: Client, args: list[bytes]) -> bytes:
    """LREM key count element -> number of elements removed

    Removes elements from a list. Deletes the list if the last element was removed.
    Complexity: O(N) where N is the length of the list
    """
    return integer(lists.remove(client.db, args[1], args[3], parse_integer_between(args[2], -INT64_MAX, INT64_MAX)))


@command("ltrim", arity=4, flags="write", keys=key("RW delete"), since="1.0.0", group="list")
def ltrim(client: Client, args: list[bytes]) -> bytes:
    """LTRIM key start stop -> OK

    Removes elements from both ends of a list. Deletes the list if all elements were trimmed.
    Complexity: O(N) where N is the number of elements to be removed by the operation
    """
    lists.trim(client.db, args[1], parse_integer(args[2]), parse_integer(args[3]))
    return OK


# Popping from several keys, and moving


def _multi_pop(client: Client, names: list[bytes], left: bool, count: int) -> bytes | None:
    """Pop from the first existing key and return LMPOP's reply, or None."""
    for name in names:
        if (value := lists.lookup_write(client.db, name)) is not None:
            taken = lists.take(client.db, name, value, count, left)
            client.propagated = [[b"LPOP" if left else b"RPOP", name, b"%d" % len(taken)]]
            return b"*2\r\n" + bulk(name) + bulk_array(taken)
    return None


@command(
    "lmpop",
    arity=-4,
    flags="write movablekeys",
    keys=numkeys("RW access delete"),
    since="7.0.0",
    group="list",
    event="",
)
def lmpop(client: Client, args: list[bytes]) -> bytes:
    """LMPOP numkeys key [key ...] <LEFT | RIGHT> [COUNT count] -> [key, [element ...]] or null

    Returns multiple elements from a list after removing them. Deletes the list if the last one was popped.
    Complexity: O(N+M) where N is the number of provided keys and M is the number of elements returned
    """
    names, left, count = parse_multi_pop(args, 1)
    return _multi_pop(client, names, left, count) or client.resp.null_array


@command("lmove", arity=5, flags="write denyoom", keys=MOVE_KEYS, since="6.2.0", group="list", event="")
def lmove(client: Client, args: list[bytes]) -> bytes:
    """LMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> -> bulk or null

    Returns an element after popping it from one list and pushing it to another.
    Complexity: O(1)
    """
    element = lists.move(client.db, args[1], args[2], parse_side(args[3]), parse_side(args[4]))
    return client.resp.null if element is None else bulk(element)


@command("rpoplpush", arity=3, flags="write denyoom", keys=MOVE_KEYS, since="1.2.0", group="list", event="")
def rpoplpush(client: Client, args: list[bytes]) -> bytes:
    """RPOPLPUSH source destination -> bulk or null

    Returns the last element of a list after removing and pushing it to another list.
    Complexity: O(1)
    """
    element = lists.move(client.db, args[1], args[2], False, True)
    return client.resp.null if element is None else bulk(element)


# Blocking


def _timeout_reply(client: Client) -> bytes:
    return client.resp.null_array


def _block(client: Client, args: list[bytes], names: list[bytes], timeout_ms: int) -> bytes:
    if not client.may_block:
        return client.resp.null_array
    return client.blocking.block(client, args, names, timeout_ms, _timeout_reply, value_type=List)


def _blocking_pop(client: Client, args: list[bytes], *, left: bool) -> bytes:
    timeout_ms = parse_timeout_ms(args[-1], client.clock.unix_ms)
    names = args[1:-1]
    for name in names:
        if (element := lists.pop(client.db, name, left)) is not None:
            client.propagated = [[b"LPOP" if left else b"RPOP", name]]
            return bulk_array([name, element])
    return _block(client, args, names, timeout_ms)


@command(
    "blpop",
    arity=-3,
    flags="write blocking",
    keys=keys("RW access delete", 1, -2),
    since="2.0.0",
    group="list",
    event="lpop",
)
def blpop(client: Client, args: list[bytes]) -> bytes:
    """BLPOP key [key ...] timeout -> [key, element], or null at the timeout

    Removes and returns the first element in a list. Blocks until an element is available otherwise.
    Complexity: O(N) where N is the number of provided keys
    """
    return _blocking_pop(client, args, left=True)


@command(
    "brpop",
    arity=-3,
    flags="write blocking",
    keys=keys("RW access delete", 1, -2),
    since="2.0.0",
    group="list",
    event="rpop",
)
def brpop(client: Client, args: list[bytes]) -> bytes:
    """BRPOP key [key ...] timeout -> [key, element], or null at the timeout

    Removes and returns the last element in a list. Blocks until an element is available otherwise.
    Complexity: O(N) where N is the number of provided keys
    """
    return _blocking_pop(client, args, left=False)


@command(
    "blmpop",
    arity=-5,
    flags="write blocking movablekeys",
    keys=(KeySpec("RW access delete", 2, keynum=(0, 1, 1)),),
    since="7.0.0",
    group="list",
    event="",
)
def blmpop(client: Client, args: list[bytes]) -> bytes:
    """BLMPOP timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count] -> [key, [element ...]], or null

    Pops the first element from one of multiple lists. Blocks until an element is available otherwise.
    Complexity: O(N+M) where N is the number of provided keys and M is the number of elements returned
    """
    names, left, count = parse_multi_pop(args, 2)
    timeout_ms = parse_timeout_ms(args[1], client.clock.unix_ms)
    return _multi_pop(client, names, left, count) or _block(client, args, names, timeout_ms)


@command("blmove", arity=6, flags="write denyoom blocking", keys=MOVE_KEYS, since="6.2.0", group="list", event="")
def blmove(client: Client, args: list[bytes]) -> bytes:
    """BLMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout -> bulk, or null at the timeout

    Pops an element from a list, pushes it to another list and returns it. Blocks until there is one.
    Complexity: O(1)
    """
    return _blocking_move(client, args, b"LMOVE", parse_side(args[3]), parse_side(args[4]))


@command("brpoplpush", arity=4, flags="write denyoom blocking", keys=MOVE_KEYS, since="2.2.0", group="list", event="")
def brpoplpush(client: Client, args: list[bytes]) -> bytes:
    """BRPOPLPUSH source destination timeout -> bulk, or null at the timeout

    Pops an element from a list, pushes it to another list and returns it. Blocks until there is one.
    Complexity: O(1)
    """
    return _blocking_move(client, args, b"RPOPLPUSH", from_left=False, to_left=True)


def _blocking_move(client: Client, args: list[bytes], propagated_name: bytes, from_left: bool, to_left: bool) -> bytes:
    timeout_ms = parse_timeout_ms(args[-1], client.clock.unix_ms)
    element = lists.move(client.db, args[1], args[2], from_left, to_left)
    if element is None:
        return _block(client, args, [args[1]], timeout_ms) if client.may_block else client.resp.null
    if client.context.journal.active:
        client.propagated = [[propagated_name, *args[1:-1]]]
    return bulk(element)

"""List commands (Redis: t_list.c).

Removing a list's last element deletes its key. Commands that pop from several keys use the first one that exists.
Blocking commands are propagated as their non-blocking forms and never block inside a transaction.
"""

from __future__ import annotations

from functools import partial

from ..arguments.multi_key import parse_multi_pop, parse_side
from ..arguments.numbers import INT64_MAX, parse_integer, parse_integer_between, parse_non_negative
from ..arguments.options import Options, option
from ..arguments.timeout import parse_timeout_ms
from ..dispatch.client import Client
from ..dispatch.command import KeySpec, command, key, keys, numkeys
from ..errors import CommandError, NoSuchKeyError, OutOfRangeError, SyntaxError_
from ..resp.reply import EMPTY_ARRAY, MINUS_ONE, OK, ZERO, array, bulk, bulk_array, integer
from ..values.list.list import List
from ..values.packed import is_scannable, length_of, strings_of

MOVE_KEYS = key("RW access delete") + key("RW insert", 2)


def find_list(client: Client, name: bytes) -> List | None:
    """Look up a list for writing. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_write(name)
    if value is None or type(value) is List:
        return value
    return client.db.unpack_for_write(name, value, List)


def read_list(client: Client, name: bytes) -> List | None:
    """Look up a list for reading. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is List:
        return value
    return client.db.unpack_for_read(name, value, List)


# Pushing


@command("lpush", arity=-3, flags="write denyoom fast", keys=key("RW insert"), since="1.0.0", group="list")
def lpush(client: Client, args: list[bytes]) -> bytes:
    """LPUSH key element [element ...] -> the length of the list

    Prepends one or more elements to a list. Creates the key if it doesn't exist.
    Complexity: O(1) for each element added
    """
    db = client.db
    name = args[1]
    value = db.lookup_write(name)
    fill = client.config.list_max_listpack_size
    if type(value) is not List:
        length = db.push(name, args[2:], True, fill)
        if length is not None:
            return integer(length)
    if value is None:
        value = List()
        db.put(name, value)
    else:
        if type(value) is not List:
            value = db.unpack_for_write(name, value, List)
        db.mark_modified(name)
    if len(args) == 3:
        return integer(value.appendleft(args[2], fill))
    value.extendleft(args[2:], fill)
    db.keyspace.dirty += len(args) - 3
    return integer(len(value))


@command("rpush", arity=-3, flags="write denyoom fast", keys=key("RW insert"), since="1.0.0", group="list")
def rpush(client: Client, args: list[bytes]) -> bytes:
    """RPUSH key element [element ...] -> the length of the list

    Appends one or more elements to a list. Creates the key if it doesn't exist.
    Complexity: O(1) for each element added
    """
    db = client.db
    name = args[1]
    value = db.lookup_write(name)
    fill = client.config.list_max_listpack_size
    if type(value) is not List:
        length = db.push(name, args[2:], False, fill)
        if length is not None:
            return integer(length)
    if value is None:
        value = List()
        db.put(name, value)
    else:
        if type(value) is not List:
            value = db.unpack_for_write(name, value, List)
        db.mark_modified(name)
    if len(args) == 3:
        return integer(value.append(args[2], fill))
    value.extend(args[2:], fill)
    db.keyspace.dirty += len(args) - 3
    return integer(len(value))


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
    return ZERO if find_list(client, args[1]) is None else lpush(client, args)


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
    return ZERO if find_list(client, args[1]) is None else rpush(client, args)


@command("linsert", arity=5, flags="write denyoom", keys=key("RW insert"), since="2.2.0", group="list")
def linsert(client: Client, args: list[bytes]) -> bytes:
    """LINSERT key <BEFORE | AFTER> pivot element -> the new length, 0 if the key is missing, -1 if the pivot is

    Inserts an element before or after another element in a list.
    Complexity: O(N) where N is the number of elements to traverse before seeing the value pivot
    """
    where = args[2].lower()
    if where not in (b"before", b"after"):
        raise SyntaxError_
    value = find_list(client, args[1])
    if value is None:
        return ZERO
    fill = client.config.list_max_listpack_size
    if not value.insert(args[3], args[4], fill, after=where == b"after"):
        return MINUS_ONE
    client.db.mark_modified(args[1])
    return integer(len(value))


# Popping


@command("lpop", arity=-2, flags="write fast", keys=key("RW access delete"), since="1.0.0", group="list")
def lpop(client: Client, args: list[bytes]) -> bytes:
    """LPOP key [count] -> bulk or null; with a count, an array of bulks or null

    Returns the first elements in a list after removing it. Deletes the list if the last element was popped.
    Complexity: O(N) where N is the number of elements returned
    """
    if len(args) != 2:
        return _pop_count(client, args, left=True)
    db = client.db
    name = args[1]
    value = db.lookup_write(name)
    if value is None:
        return client.resp.null
    if type(value) is not List:
        value = db.unpack_for_write(name, value, List)
    element = value.popleft(client.config.list_max_listpack_size)
    if value.items:
        db.mark_modified(name)
    else:
        db.mark_shrunk(name, value)
    return bulk(element)


@command("rpop", arity=-2, flags="write fast", keys=key("RW access delete"), since="1.0.0", group="list")
def rpop(client: Client, args: list[bytes]) -> bytes:
    """RPOP key [count] -> bulk or null; with a count, an array of bulks or null

    Returns and removes the last elements of a list. Deletes the list if the last element was popped.
    Complexity: O(N) where N is the number of elements returned
    """
    if len(args) != 2:
        return _pop_count(client, args, left=False)
    db = client.db
    name = args[1]
    value = db.lookup_write(name)
    if value is None:
        return client.resp.null
    if type(value) is not List:
        value = db.unpack_for_write(name, value, List)
    element = value.pop(client.config.list_max_listpack_size)
    if value.items:
        db.mark_modified(name)
    else:
        db.mark_shrunk(name, value)
    return bulk(element)


def _pop_count(client: Client, args: list[bytes], *, left: bool) -> bytes:
    if len(args) > 3:
        assert client.command is not None
        raise client.command.arity_error()
    count = parse_non_negative(args[2])
    value = find_list(client, args[1])
    if value is None:
        return client.resp.null_array
    return bulk_array(take(client, args[1], value, count, left=left)) if count else EMPTY_ARRAY


def take(client: Client, name: bytes, value: List, count: int, *, left: bool) -> list[bytes]:
    """Pop up to `count` elements, and delete the key if the list becomes empty."""
    taken = value.take(count, client.config.list_max_listpack_size, left=left)
    client.db.mark_shrunk(name, value, b"lpop" if left else b"rpop")
    client.db.keyspace.dirty += len(taken) - 1
    return taken


# Reading


@command("llen", arity=2, flags="readonly fast", keys=key("RO"), since="1.0.0", group="list")
def llen(client: Client, args: list[bytes]) -> bytes:
    """LLEN key -> the length of the list, or 0 if the key is missing

    Returns the length of a list.
    Complexity: O(1)
    """
    return integer(client.db.read_length(args[1], List))


@command("lindex", arity=3, flags="readonly", keys=key("RO access"), since="1.0.0", group="list")
def lindex(client: Client, args: list[bytes]) -> bytes:
    """LINDEX key index -> bulk or null

    Returns an element from a list by its index.
    Complexity: O(N) where N is the number of elements between it and the nearer end
    """
    value = read_list(client, args[1])
    if value is None:
        return client.resp.null
    index = parse_integer(args[2])
    try:
        return bulk(value[index])
    except IndexError:
        return client.resp.null


@command("lrange", arity=4, flags="readonly", keys=key("RO access"), since="1.0.0", group="list")
def lrange(client: Client, args: list[bytes]) -> bytes:
    """LRANGE key start stop -> array of bulks

    Returns a range of elements from a list.
    Complexity: O(S+N) where S is the distance of start from the nearer end and N the number of elements
    """
    start, stop = parse_integer(args[2]), parse_integer(args[3])
    value = client.db.lookup_read(args[1])
    if value is None:
        return EMPTY_ARRAY
    if type(value) is not List:
        if is_scannable(value, List):
            return bulk_array(strings_of(value, *_bounds(start, stop, length_of(value))))
        value = client.db.unpack_for_read(args[1], value, List)
    start, stop = _bounds(start, stop, len(value))
    return bulk_array(value.slice(start, stop)) if start < stop else EMPTY_ARRAY


def _bounds(start: int, stop: int, length: int) -> tuple[int, int]:
    """Convert an inclusive range, in which negative indexes count from the end, to a half-open range."""
    if start < 0:
        start = max(start + length, 0)
    stop = stop + length + 1 if stop < 0 else min(stop + 1, length)
    return (start, stop) if start < stop else (0, 0)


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
    options = _PositionOptions.parse(args, 3) if len(args) > 3 else _PositionOptions()
    value = read_list(client, args[1])
    found = []
    if value is not None:
        size = len(value)
        found = value.positions(
            args[2],
            backward=options.rank < 0,
            skip=abs(options.rank) - 1,
            count=1 if options.count is None else options.count or size,
            limit=min(options.limit, size) if options.limit else size,
        )
    if options.count is not None:
        return array([integer(index) for index in found])
    return integer(found[0]) if found else client.resp.null


# Changing in place


@command("lset", arity=4, flags="write denyoom", keys=key("RW update"), since="1.0.0", group="list")
def lset(client: Client, args: list[bytes]) -> bytes:
    """LSET key index element -> OK

    Sets the value of an element in a list by its index.
    Complexity: O(N) where N is the distance from the nearer end
    """
    value = find_list(client, args[1])
    if value is None:
        raise NoSuchKeyError
    index = parse_integer(args[2])
    try:
        value.replace(index, args[3], client.config.list_max_listpack_size)
    except IndexError:
        raise OutOfRangeError from None
    client.db.mark_modified(args[1])
    return OK


@command("lrem", arity=4, flags="write", keys=key("RW delete"), since="1.0.0", group="list")
def lrem(client: Client, args: list[bytes]) -> bytes:
    """LREM key count element -> number of elements removed

    Removes elements from a list. Deletes the list if the last element was removed.
    Complexity: O(N) where N is the length of the list
    """
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    value = find_list(client, args[1])
    if value is None:
        return ZERO
    removed = value.remove(args[3], count, client.config.list_max_listpack_size)
    if removed:
        client.db.mark_shrunk(args[1], value)
        client.db.keyspace.dirty += removed - 1
    return integer(removed)


@command("ltrim", arity=4, flags="write", keys=key("RW delete"), since="1.0.0", group="list")
def ltrim(client: Client, args: list[bytes]) -> bytes:
    """LTRIM key start stop -> OK

    Removes elements from both ends of a list. Deletes the list if all elements were trimmed.
    Complexity: O(N) where N is the number of elements to be removed by the operation
    """
    start, stop = parse_integer(args[2]), parse_integer(args[3])
    value = client.db.lookup_write(args[1])
    if value is None:
        return OK
    if type(value) is not List:
        if is_scannable(value, List) and client.db.trim(args[1], *_bounds(start, stop, length_of(value))) is not None:
            return OK
        value = client.db.unpack_for_write(args[1], value, List)
    start, stop = _bounds(start, stop, len(value))
    removed = value.trim(start, stop, client.config.list_max_listpack_size)
    client.db.mark_shrunk(args[1], value)
    client.db.keyspace.dirty += removed - 1  # WATCH fails even if nothing was removed
    return OK


# Popping from several keys, and moving


def first_list(client: Client, names: list[bytes]) -> tuple[bytes, List] | None:
    """Return the first existing key and its list, or None."""
    for name in names:
        value = find_list(client, name)
        if value is not None:
            return name, value
    return None


def pop_with_key(client: Client, found: tuple[bytes, List], count: int, *, left: bool) -> bytes:
    """Pop elements and return LMPOP's reply. Propagate as LPOP or RPOP."""
    name, value = found
    taken = take(client, name, value, count, left=left)
    client.propagate_as([b"LPOP" if left else b"RPOP", name, b"%d" % len(taken)])
    return array([bulk(name), bulk_array(taken)])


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
    found = first_list(client, names)
    return client.resp.null_array if found is None else pop_with_key(client, found, count, left=left)


def move(client: Client, source: bytes, destination: bytes, *, from_left: bool, to_left: bool) -> bytes | None:
    """Move one element between lists and return it, or None if the source is missing."""
    origin = find_list(client, source)
    if origin is None:
        return None
    target = find_list(client, destination)
    db = client.db
    fill = client.config.list_max_listpack_size
    element = origin.popleft(fill) if from_left else origin.pop(fill)
    before = db.keyspace.dirty
    pushed = b"lpush" if to_left else b"rpush"
    if target is None:
        target = List()
        db.put(destination, target, pushed)
    else:
        db.mark_modified(destination, pushed)
    if to_left:
        target.appendleft(element, fill)
    else:
        target.append(element, fill)
    db.mark_shrunk(source, origin, b"lpop" if from_left else b"rpop")
    db.keyspace.dirty = before + 1  # a move counts as one change
    return element


@command("lmove", arity=5, flags="write denyoom", keys=MOVE_KEYS, since="6.2.0", group="list", event="")
def lmove(client: Client, args: list[bytes]) -> bytes:
    """LMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> -> bulk or null

    Returns an element after popping it from one list and pushing it to another.
    Complexity: O(1)
    """
    from_left, to_left = parse_side(args[3]), parse_side(args[4])
    return client.resp.bulk_or_null(move(client, args[1], args[2], from_left=from_left, to_left=to_left))


@command("rpoplpush", arity=3, flags="write denyoom", keys=MOVE_KEYS, since="1.2.0", group="list", event="")
def rpoplpush(client: Client, args: list[bytes]) -> bytes:
    """RPOPLPUSH source destination -> bulk or null

    Returns the last element of a list after removing and pushing it to another list.
    Complexity: O(1)
    """
    return client.resp.bulk_or_null(move(client, args[1], args[2], from_left=False, to_left=True))


# Blocking


def _timeout_reply(client: Client) -> bytes:
    return client.resp.null_array


def _block(client: Client, args: list[bytes], names: list[bytes], timeout_ms: int) -> bytes:
    return client.blocking.block(client, args, names, timeout_ms, _timeout_reply, value_type=List)


def _blocking_pop(client: Client, args: list[bytes], *, left: bool) -> bytes:
    timeout_ms = parse_timeout_ms(args[-1], client.clock.unix_ms)
    names = args[1:-1]
    found = first_list(client, names)
    if found is None:
        return _block(client, args, names, timeout_ms) if client.may_block else client.resp.null_array
    name, value = found
    fill = client.config.list_max_listpack_size
    element = value.popleft(fill) if left else value.pop(fill)
    client.db.mark_shrunk(name, value)
    client.propagate_as([b"LPOP" if left else b"RPOP", name])
    return b"*2\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(name), name, len(element), element)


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
    found = first_list(client, names)
    if found is None:
        return _block(client, args, names, timeout_ms) if client.may_block else client.resp.null_array
    return pop_with_key(client, found, count, left=left)


@command("blmove", arity=6, flags="write denyoom blocking", keys=MOVE_KEYS, since="6.2.0", group="list", event="")
def blmove(client: Client, args: list[bytes]) -> bytes:
    """BLMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout -> bulk, or null at the timeout

    Pops an element from a list, pushes it to another list and returns it. Blocks until there is one.
    Complexity: O(1)
    """
    from_left, to_left = parse_side(args[3]), parse_side(args[4])
    return _blocking_move(client, args, [b"LMOVE", *args[1:5]], from_left=from_left, to_left=to_left)


@command("brpoplpush", arity=4, flags="write denyoom blocking", keys=MOVE_KEYS, since="2.2.0", group="list", event="")
def brpoplpush(client: Client, args: list[bytes]) -> bytes:
    """BRPOPLPUSH source destination timeout -> bulk, or null at the timeout

    Pops an element from a list, pushes it to another list and returns it. Blocks until there is one.
    Complexity: O(1)
    """
    return _blocking_move(client, args, [b"RPOPLPUSH", *args[1:3]], from_left=False, to_left=True)


def _blocking_move(
    client: Client, args: list[bytes], propagated: list[bytes], *, from_left: bool, to_left: bool
) -> bytes:
    timeout_ms = parse_timeout_ms(args[-1], client.clock.unix_ms)
    if find_list(client, args[1]) is None:
        return _block(client, args, [args[1]], timeout_ms) if client.may_block else client.resp.null
    element = move(client, args[1], args[2], from_left=from_left, to_left=to_left)
    assert element is not None
    client.propagate_as(propagated)
    return bulk(element)

"""Basic string commands: GET, MSET, SETEX, APPEND, GETRANGE and others (Redis: t_string.c)."""

from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import command, key, keys
from ...protocol.arguments.numbers import format_integer, parse_integer
from ...protocol.errors import CommandError, WrongTypeError
from ...protocol.reply import EMPTY_BULK, OK, ONE, ZERO, bulk, integer
from ...storage.types.string import operations as strings
from ..generic.expire import TIME_UNITS, expiry_ms


def make_writable(client: Client, value: bytes | bytearray | None, size: int) -> bytearray:
    """Like `strings.mutable`, within the memory limit.

    Raises:
        CommandError: If growing it would exceed maxmemory.
    """
    if (more := size - len(value or b"")) > 0:
        client.dispatcher.admit_growth(client, size, more)
    return strings.mutable(value, size)


@command("get", arity=2, flags="readonly fast", keys=key("RO access"), since="1.0.0", group="string")
def get(client: Client, args: list[bytes]) -> bytes:
    """GET key -> bulk | null

    Returns the string value of a key.
    Complexity: O(1)
    """
    value = client.db.lookup_read(args[1])
    if value is None:
        return client.resp.null
    if type(value) in strings.CLASSES:
        return bulk(value)
    raise WrongTypeError


@command(
    "getdel",
    arity=2,
    flags="write fast",
    keys=key("RW access delete"),
    since="6.2.0",
    group="string",
    event="del",
)
def getdel(client: Client, args: list[bytes]) -> bytes:
    """GETDEL key -> bulk | null

    Returns the string value of a key after deleting the key.
    Complexity: O(1)
    """
    reply = get(client, args)
    if client.db.delete(args[1]):
        client.propagate_as([b"DEL", args[1]])
    return reply


@command(
    "getset",
    arity=3,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="1.0.0",
    group="string",
    event="set",
)
def getset(client: Client, args: list[bytes]) -> bytes:
    """GETSET key value -> bulk | null

    Returns the previous string value of a key after setting it to a new value.
    Complexity: O(1)
    """
    reply = get(client, args)
    client.db.set(args[1], args[2])
    client.propagate_as([b"SET", args[1], args[2]])
    return reply


@command(
    "setnx",
    arity=3,
    flags="write denyoom fast",
    keys=key("OW insert"),
    since="1.0.0",
    group="string",
    event="set",
)
def setnx(client: Client, args: list[bytes]) -> bytes:
    """SETNX key value -> 1 | 0

    Sets the string value of a key only when the key doesn't exist.
    Complexity: O(1)
    """
    db = client.db
    if db.lookup_write(args[1]) is not None:
        return ZERO
    db.set(args[1], args[2])
    return ONE


def set_expiring(client: Client, name: bytes, value: bytes, when_ms: int) -> bytes:
    """Set a key with an expiry time and return OK. Propagate as SET with PXAT."""
    db = client.db
    if db.listener is not None or db.accesses is not None:
        old = db.lookup_write(name)  # as in `Database.set`
        if db.keyspace.reports_overwrites:
            db.notify_overwritten(name, old, value)
    db.put(name, value)
    db.set_expiry(name, when_ms)
    if db.listener is not None:
        db.notify(name, b"expire")
    if client.context.journal.active:
        client.propagated = [[b"SET", name, value, b"PXAT", format_integer(when_ms)]]
    return OK


@command("setex", arity=4, flags="write denyoom", keys=key("OW update"), since="2.0.0", group="string", event="set")
def setex(client: Client, args: list[bytes]) -> bytes:
    """SETEX key seconds value -> OK

    Sets the string value and expiration time of a key. Creates the key if it doesn't exist.
    Complexity: O(1)
    """
    return set_expiring(client, args[1], args[3], expiry_ms(client, (TIME_UNITS["EX"], args[2])))


@command("psetex", arity=4, flags="write denyoom", keys=key("OW update"), since="2.6.0", group="string", event="set")
def psetex(client: Client, args: list[bytes]) -> bytes:
    """PSETEX key milliseconds value -> OK

    Sets both string value and expiration time in milliseconds of a key. The key is created if it doesn't
    exist.
    Complexity: O(1)
    """
    return set_expiring(client, args[1], args[3], expiry_ms(client, (TIME_UNITS["PX"], args[2])))


@command(
    "mget",
    arity=-2,
    flags="readonly fast",
    keys=keys("RO access"),
    since="1.0.0",
    group="string",
    tips=("request_policy:multi_shard",),
)
def mget(client: Client, args: list[bytes]) -> bytes:
    """MGET key [key ...] -> array of bulk | null

    Atomically returns the string values of one or more keys.
    Complexity: O(N) where N is the number of keys to retrieve.
    """
    return client.resp.bulks([*map(client.db.lookup_read, args[1:])])


def _require_pairs(client: Client, args: list[bytes]) -> None:
    if len(args) % 2 == 0:
        assert client.command is not None
        raise client.command.arity_error()


@command(
    "mset",
    arity=-3,
    flags="write denyoom",
    keys=keys("OW update", 1, -1, 2),
    since="1.0.1",
    group="string",
    event="set",
    tips=("request_policy:multi_shard", "response_policy:all_succeeded"),
)
def mset(client: Client, args: list[bytes]) -> bytes:
    """MSET key value [key value ...] -> OK

    Atomically creates or modifies the string values of one or more keys.
    Complexity: O(N) where N is the number of keys to set.
    """
    _require_pairs(client, args)
    for _ in map(client.db.set, args[1::2], args[2::2]):
        pass
    return OK


@command(
    "msetnx",
    arity=-3,
    flags="write denyoom",
    keys=keys("OW insert", 1, -1, 2),
    since="1.0.1",
    group="string",
    event="set",
)
def msetnx(client: Client, args: list[bytes]) -> bytes:
    """MSETNX key value [key value ...] -> 1 | 0

    Atomically modifies the string values of one or more keys only when all keys don't exist.
    Complexity: O(N) where N is the number of keys to set.
    """
    _require_pairs(client, args)
    lookup = client.db.lookup_write
    for name in args[1::2]:
        if lookup(name) is not None:
            return ZERO
    mset(client, args)
    return ONE


@command("strlen", arity=2, flags="readonly fast", keys=key("RO"), since="2.2.0", group="string")
def strlen(client: Client, args: list[bytes]) -> bytes:
    """STRLEN key -> length

    Returns the length of a string value.
    Complexity: O(1)
    """
    return integer(len(strings.lookup_read(client.db, args[1]) or b""))


def _check_length(client: Client, length: int) -> None:
    if length > client.config.proto_max_bulk_len and not client.flags & CLIENT_TRUSTED:
        raise CommandError("string exceeds maximum allowed size (proto-max-bulk-len)")


@command("append", arity=3, flags="write denyoom fast", keys=key("RW insert"), since="2.0.0", group="string")
def append(client: Client, args: list[bytes]) -> bytes:
    """APPEND key value -> length

    Appends a string to the value of a key. Creates the key if it doesn't exist.
    Complexity: O(1) amortized for small values.
    """
    name, added = args[1], args[2]
    db = client.db
    value = strings.lookup_write(db, name)
    if value is None:
        db.put(name, added)
        return integer(len(added))
    _check_length(client, len(value) + len(added))
    value = strings.mutable(value)
    value += added
    db.put(name, value)
    return integer(len(value))


@command("setrange", arity=4, flags="write denyoom", keys=key("RW update"), since="2.2.0", group="string")
def setrange(client: Client, args: list[bytes]) -> bytes:
    """SETRANGE key offset value -> length

    Overwrites a part of a string value with another by an offset. Creates the key if it doesn't exist.
    Complexity: O(1), not counting the time taken to copy the new string in place.
    """
    name, part = args[1], args[3]
    offset = parse_integer(args[2])
    if offset < 0:
        raise CommandError("offset is out of range")
    db = client.db
    value = strings.lookup_write(db, name)
    if not part:
        return integer(len(value)) if value is not None else ZERO
    end = offset + len(part)
    _check_length(client, end)
    changed = make_writable(client, value, end)
    changed[offset:end] = part
    db.put(name, changed)
    return integer(len(changed))


@command("getrange", arity=4, flags="readonly", keys=key("RO access"), since="2.4.0", group="string")
def getrange(client: Client, args: list[bytes]) -> bytes:
    """GETRANGE key start end -> bulk

    Returns a substring of the string stored at a key.
    Complexity: O(N) where N is the length of the returned string.
    """
    start = parse_integer(args[2])
    end = parse_integer(args[3])
    value = strings.lookup_read(client.db, args[1])
    if value is None:
        return EMPTY_BULK
    length = len(value)
    if start < 0 and end < 0 and start > end:
        return EMPTY_BULK
    start = max(0, start + length) if start < 0 else start
    end = max(0, end + length) if end < 0 else end
    return bulk(value[start : end + 1])


@command("substr", arity=4, flags="readonly", keys=key("RO access"), since="1.0.0", group="string")
def substr(client: Client, args: list[bytes]) -> bytes:
    """SUBSTR key start end -> bulk

    Returns a substring from a string value.
    Complexity: O(N) where N is the length of the returned string.
    """
    return getrange(client, args)

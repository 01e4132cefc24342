"""Counters: INCR, DECR, INCRBY, DECRBY and INCRBYFLOAT (Redis: t_string.c)."""

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.long_double import add_decimals
from ...protocol.arguments.numbers import INT64_MIN, parse_integer
from ...protocol.errors import CommandError
from ...protocol.reply import bulk, integer
from ...storage.types.string import operations as strings


@command(
    "incr",
    arity=2,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="1.0.0",
    group="string",
    event="incrby",
)
def incr(client: Client, args: list[bytes]) -> bytes:
    """INCR key -> integer

    Increments the integer value of a key by one. Uses 0 as initial value if the key doesn't exist.
    Complexity: O(1)
    """
    return integer(strings.increment(client.db, args[1], 1))


@command(
    "decr",
    arity=2,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="1.0.0",
    group="string",
    event="incrby",
)
def decr(client: Client, args: list[bytes]) -> bytes:
    """DECR key -> integer

    Decrements the integer value of a key by one. Uses 0 as initial value if the key doesn't exist.
    Complexity: O(1)
    """
    return integer(strings.increment(client.db, args[1], -1))


@command("incrby", arity=3, flags="write denyoom fast", keys=key("RW access update"), since="1.0.0", group="string")
def incrby(client: Client, args: list[bytes]) -> bytes:
    """INCRBY key increment -> integer

    Increments the integer value of a key by a number. Uses 0 as initial value if the key doesn't exist.
    Complexity: O(1)
    """
    return integer(strings.increment(client.db, args[1], parse_integer(args[2])))


@command(
    "decrby",
    arity=3,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="1.0.0",
    group="string",
    event="incrby",
)
def decrby(client: Client, args: list[bytes]) -> bytes:
    """DECRBY key decrement -> integer

    Decrements a number from the integer value of a key. Uses 0 as initial value if the key doesn't exist.
    Complexity: O(1)
    """
    delta = parse_integer(args[2])
    if delta == INT64_MIN:
        raise CommandError("decrement would overflow")
    return integer(strings.increment(client.db, args[1], -delta))


@command(
    "incrbyfloat",
    arity=3,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="2.6.0",
    group="string",
)
def incrbyfloat(client: Client, args: list[bytes]) -> bytes:
    """INCRBYFLOAT key increment -> bulk

    Increment the floating point value of a key by a number. Uses 0 as initial value if the key doesn't exist.
    Complexity: O(1)
    """
    db = client.db
    value = strings.lookup_write(db, args[1])
    string = add_decimals(b"0" if value is None else value, args[2])
    if string is None:
        raise CommandError("increment would produce NaN or Infinity")
    db.put(args[1], string)
    client.propagate_as([b"SET", args[1], string, b"KEEPTTL"])
    return bulk(string)

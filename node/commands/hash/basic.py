"""Hash commands, except those for field TTLs (Redis: t_hash.c).

Removing a hash's last field deletes its key. HSET clears a field's TTL, whereas HINCRBY and HINCRBYFLOAT keep it.
HINCRBYFLOAT is propagated as its result. HRANDFIELD picks fields uniformly.
"""

from ...execution.client import Client
from ...execution.command import command, key
from ...execution.scope import scan_collection
from ...protocol.arguments.long_double import add_decimals, parse_long_double
from ...protocol.arguments.numbers import (
    INT64_MAX,
    INT64_MIN,
    format_integer,
    integer_or_none,
    parse_cursor,
    parse_integer,
    parse_integer_between,
    parse_short_float,
)
from ...protocol.arguments.options import flag
from ...protocol.arguments.scan_options import ScanOptions, scan_reply
from ...protocol.errors import CommandError, NotFloatError, SyntaxError_
from ...protocol.reply import EMPTY_ARRAY, OK, ONE, ZERO, array, bulk, bulk_array, collect, integer
from ...storage.types.hash import operations as hashes
from ...storage.types.hash.value import KEEP_TTL, NO_TTL
from .._sampling import sample_reply


@command("hset", arity=-4, flags="write denyoom fast", keys=key("RW update"), since="2.0.0", group="hash")
def hset(client: Client, args: list[bytes]) -> bytes:
    """HSET key field value [field value ...] -> number of fields that were added

    Creates or modifies the value of a field in a hash.
    Complexity: O(1) for each field/value pair added.
    """
    if len(args) % 2:
        assert client.command is not None
        raise client.command.arity_error()
    return integer(hashes.put(client.db, args[1], args[2:]))


@command(
    "hmset",
    arity=-4,
    flags="write denyoom fast",
    keys=key("RW update"),
    since="2.0.0",
    group="hash",
    event="hset",
)
def hmset(client: Client, args: list[bytes]) -> bytes:
    """HMSET key field value [field value ...] -> OK

    Sets the values of multiple fields.
    Complexity: O(N) where N is the number of fields being set.
    """
    hset(client, args)
    return OK


@command(
    "hsetnx",
    arity=4,
    flags="write denyoom fast",
    keys=key("RW insert"),
    since="2.0.0",
    group="hash",
    event="hset",
)
def hsetnx(client: Client, args: list[bytes]) -> bytes:
    """HSETNX key field value -> 1 | 0

    Sets the value of a field in a hash only when the field doesn't exist.
    Complexity: O(1)
    """
    db, name = client.db, args[1]
    value = hashes.lookup_write(db, name)
    if hashes.get(db, name, args[2], value) is not None:
        return ZERO
    hashes.put(db, name, args[2:], NO_TTL, value)
    return ONE


@command("hincrby", arity=4, flags="write denyoom fast", keys=key("RW access update"), since="2.0.0", group="hash")
def hincrby(client: Client, args: list[bytes]) -> bytes:
    """HINCRBY key field increment -> integer

    Increments the integer value of a field in a hash by a number. Uses 0 as initial value if the field
    doesn't exist.
    Complexity: O(1)
    """
    delta = parse_integer(args[3])
    db, name, field = client.db, args[1], args[2]
    value = hashes.lookup_write(db, name)
    before = hashes.get(db, name, field, value)
    number = 0 if before is None else integer_or_none(before)
    if number is None:
        raise CommandError("hash value is not an integer")
    number += delta
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError("increment or decrement would overflow")
    hashes.put(db, name, [field, format_integer(number)], KEEP_TTL, value, b"hincrby")
    return integer(number)


@command(
    "hincrbyfloat",
    arity=4,
    flags="write denyoom fast",
    keys=key("RW access update"),
    since="2.6.0",
    group="hash",
)
def hincrbyfloat(client: Client, args: list[bytes]) -> bytes:
    """HINCRBYFLOAT key field increment -> bulk

    Increments the floating point value of a field by a number. Uses 0 as initial value if the field doesn't
    exist.
    Complexity: O(1)
    """
    db, name, field = client.db, args[1], args[2]
    if parse_short_float(args[3]) is None and parse_long_double(args[3]) is None:
        raise CommandError("value is NaN or Infinity")
    value = hashes.lookup_write(db, name)
    before = hashes.get(db, name, field, value)
    try:
        string = add_decimals(b"0" if before is None else before, args[3])
    except NotFloatError:
        raise NotFloatError("hash value is not a float") from None
    if string is None:
        raise CommandError("increment would produce NaN or Infinity")
    has_ttl = hashes.has_ttl(value, field)
    hashes.put(db, name, [field, string], KEEP_TTL, value, b"hincrbyfloat")
    if has_ttl:
        client.propagate_as([b"HSETEX", name, b"KEEPTTL", b"FIELDS", b"1", field, string])
    else:
        client.propagate_as([b"HSET", name, field, string])
    return bulk(string)


@command("hget", arity=3, flags="readonly fast", keys=key("RO access"), since="2.0.0", group="hash")
def hget(client: Client, args: list[bytes]) -> bytes:
    """HGET key field -> bulk | null

    Returns the value of a field in a hash.
    Complexity: O(1)
    """
    string = hashes.get(client.db, args[1], args[2])
    return client.resp.null if string is None else bulk(string)


@command("hmget", arity=-3, flags="readonly fast", keys=key("RO access"), since="2.0.0", group="hash")
def hmget(client: Client, args: list[bytes]) -> bytes:
    """HMGET key field [field ...] -> array of bulk | null

    Returns the values of multiple fields in a hash.
    Complexity: O(N) where N is the number of fields being requested.
    """
    db, name = client.db, args[1]
    return client.resp.bulks(hashes.get_many(db, name, args[2:], hashes.lookup_read(db, name)))


@command("hdel", arity=-3, flags="write fast", keys=key("RW delete"), since="2.0.0", group="hash")
def hdel(client: Client, args: list[bytes]) -> bytes:
    """HDEL key field [field ...] -> number of fields that were removed

    Deletes one or more fields and their values from a hash. Deletes the hash if no fields remain.
    Complexity: O(N) where N is the number of fields to be removed.
    """
    return integer(hashes.delete(client.db, args[1], args[2:]))


@command("hlen", arity=2, flags="readonly fast", keys=key("RO"), since="2.0.0", group="hash")
def hlen(client: Client, args: list[bytes]) -> bytes:
    """HLEN key -> number of fields

    Returns the number of fields in a hash.
    Complexity: O(1)
    """
    return integer(hashes.length(hashes.lookup_read(client.db, args[1])))


@command("hstrlen", arity=3, flags="readonly fast", keys=key("RO"), since="3.2.0", group="hash")
def hstrlen(client: Client, args: list[bytes]) -> bytes:
    """HSTRLEN key field -> length

    Returns the length of the value of a field.
    Complexity: O(1)
    """
    return integer(len(hashes.get(client.db, args[1], args[2]) or b""))


@command("hexists", arity=3, flags="readonly fast", keys=key("RO"), since="2.0.0", group="hash")
def hexists(client: Client, args: list[bytes]) -> bytes:
    """HEXISTS key field -> 1 | 0

    Determines whether a field exists in a hash.
    Complexity: O(1)
    """
    return ZERO if hashes.get(client.db, args[1], args[2]) is None else ONE


@command(
    "hkeys",
    arity=2,
    flags="readonly",
    keys=key("RO access"),
    since="2.0.0",
    group="hash",
    tips=("nondeterministic_output_order",),
)
def hkeys(client: Client, args: list[bytes]) -> bytes:
    """HKEYS key -> array of bulk

    Returns all fields in a hash.
    Complexity: O(N) where N is the size of the hash.
    """
    return bulk_array(hashes.get_column(client.db, args[1], values=False))


@command(
    "hvals",
    arity=2,
    flags="readonly",
    keys=key("RO access"),
    since="2.0.0",
    group="hash",
    tips=("nondeterministic_output_order",),
)
def hvals(client: Client, args: list[bytes]) -> bytes:
    """HVALS key -> array of bulk

    Returns all values in a hash.
    Complexity: O(N) where N is the size of the hash.
    """
    return bulk_array(hashes.get_column(client.db, args[1], values=True))


@command(
    "hgetall",
    arity=2,
    flags="readonly",
    keys=key("RO access"),
    since="2.0.0",
    group="hash",
    tips=("nondeterministic_output_order",),
)
def hgetall(client: Client, args: list[bytes]) -> bytes:
    """HGETALL key -> map of bulk to bulk

    Returns all fields and values in a hash.
    Complexity: O(N) where N is the size of the hash.
    """
    return client.resp.bulk_map(hashes.get_all(client.db, args[1]))


class _HashScanOptions(ScanOptions):
    fields_only: bool = flag("NOVALUES")


@command(
    "hscan",
    arity=-3,
    flags="readonly",
    keys=key("RO access"),
    since="2.8.0",
    group="hash",
    tips=("nondeterministic_output",),
)
def hscan(client: Client, args: list[bytes]) -> bytes:
    """HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES] -> [cursor, [field, value, ...]]

    Iterates over fields and values of a hash.
    Complexity: O(1) for every call. O(N) for a complete iteration, including enough command calls for the
    cursor to return back to 0. N is the number of elements inside the collection.
    """
    cursor = parse_cursor(args[2])
    value = hashes.lookup_read(client.db, args[1])
    if not hashes.length(value):
        return scan_reply(0, [])
    options = _HashScanOptions.parse(args, 3)
    cursor, pairs = scan_collection(client, cursor, lambda at: hashes.scan(client.db, value, at, options.count))
    return scan_reply(cursor, options.select_pairs(pairs, options.fields_only))


@command(
    "hrandfield",
    arity=-2,
    flags="readonly",
    keys=key("RO access"),
    since="6.2.0",
    group="hash",
    tips=("nondeterministic_output",),
)
def hrandfield(client: Client, args: list[bytes]) -> bytes:
    """HRANDFIELD key [count [WITHVALUES]] -> bulk | null | array

    Returns one or more random fields from a hash.
    Complexity: O(N) where N is the number of fields returned
    """
    db, name = client.db, args[1]
    if len(args) == 2:
        pairs = hashes.sample(db, name, 1, hashes.lookup_read(db, name))
        return bulk(pairs[0]) if pairs else client.resp.null
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    with_values = len(args) == 4
    if len(args) > 4 or (with_values and args[3].upper() != b"WITHVALUES"):
        raise SyntaxError_
    if with_values and abs(count) > INT64_MAX // 2:
        raise CommandError("value is out of range")
    value = hashes.lookup_read(db, name)
    if not hashes.length(value) or count == 0:
        return EMPTY_ARRAY

    def encode_sample(count: int) -> bytes:
        pairs = hashes.sample(db, name, count, value)
        if not with_values:
            return bulk_array(pairs[::2])
        if client.resp.version == 2:
            return bulk_array(pairs)
        return array(collect(bulk_array(pairs[at : at + 2]) for at in range(0, len(pairs), 2)))

    return sample_reply(client, count, encode_sample)

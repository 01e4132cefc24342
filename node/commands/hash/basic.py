"""Hash commands, except those for field TTLs (Redis: t_hash.c).

Removing a hash's last field deletes its key. HSET clears a field's TTL, whereas HINCRBY and HINCRBYFLOAT keep it.
HINCRBYFLOAT is propagated as its result. HRANDFIELD picks fields uniformly.
"""

from __future__ import annotations

from itertools import chain
from random import Random

from ...arguments.long_double import add_decimals, parse_long_double
from ...arguments.numbers import (
    INT64_MAX,
    INT64_MIN,
    integer_or_none,
    parse_cursor,
    parse_integer,
    parse_integer_between,
    parse_short_float,
)
from ...arguments.options import flag
from ...arguments.scan_options import ScanOptions, scan_pairs_reply, scan_reply
from ...dispatch.client import Client
from ...dispatch.command import command, key
from ...errors import CommandError, NotFloatError, SyntaxError_
from ...gateway.scope import export_cursor, import_cursor
from ...keyspace.database import Value
from ...resp.reply import EMPTY_ARRAY, ONE, ZERO, array, bulk, bulk_array, integer
from ...values.expiring_hash import ExpiringHash
from ...values.hash import Hash
from ...values.packed import Packed, find_in, find_unexpired, has_field_ttls, is_scannable, length_of, strings_of
from ...values.table import Mapping, random_key, scan_entries

SAMPLE_ALL_FACTOR = 3
"""If HRANDFIELD asks for more than a third of the fields, it samples a list of them instead of drawing one by one."""

DRAWS_MAX = 64
"""The limit on retries after drawing expired fields. If most fields just expired, HRANDFIELD may return too few."""


def read_hash(client: Client, name: bytes) -> Hash | None:
    """Look up a hash for reading. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is Hash:
        return value
    return client.db.unpack_for_read(name, value, Hash)


def writable_hash(client: Client, name: bytes) -> Hash:
    """Look up a hash for writing, or raise WrongTypeError. If the key is missing, return a new, unstored hash."""
    value = client.db.lookup_write(name)
    if value is None:
        return Hash()
    if type(value) is not Hash:
        return client.db.unpack_for_write(name, value, Hash)
    return value


def _get_field(client: Client, name: bytes, value: Value | None, field: bytes) -> bytes | None:
    """Return a field of a value that was already looked up, without unpacking it if possible."""
    if value is None or type(value) is Hash:
        return None if value is None else value.fields.get(field)
    if is_scannable(value, Hash):
        found: bytes | None = find_in(value, field)
        return found
    if type(value) is Packed and has_field_ttls(value):
        is_known, found = find_unexpired(value, field, client.clock.unix_ms)
        if is_known:
            return found
    return client.db.unpack_for_read(name, value, Hash).fields.get(field)


def _read_field(client: Client, name: bytes, field: bytes) -> bytes | None:
    """Look up one field for reading."""
    return _get_field(client, name, client.db.lookup_read(name), field)


def _read_all(client: Client, name: bytes) -> list[bytes]:
    """Return the alternating fields and values of a hash, without unpacking it if possible."""
    value = client.db.lookup_read(name)
    if value is None:
        return []
    if type(value) is not Hash:
        if is_scannable(value, Hash):
            return strings_of(value, 0, 2 * length_of(value))
        value = client.db.unpack_for_read(name, value, Hash)
    return [*chain.from_iterable(value.fields.items())]


def _set_one(client: Client, name: bytes, field: bytes, string: bytes, *, keep_ttl: bool = False) -> bool:
    """Set one field and return whether it is new."""
    db = client.db
    value = db.lookup_write(name)
    config = client.config
    if type(value) is Hash:
        created = value.set(field, string, config.hash_max_listpack_entries, config.hash_max_listpack_value)
        db.mark_modified(name)
        return created
    entries_max, value_max_bytes = config.hash_max_listpack_entries, config.hash_max_listpack_value
    if (added := db.put_fields(name, [field, string], entries_max, value_max_bytes)) is not None:
        return bool(added)
    if value is not None:
        value = db.unpack_for_write(name, value, Hash)
        put = value.update if keep_ttl and type(value) is ExpiringHash else value.set
        created = put(field, string, entries_max, value_max_bytes)
        db.mark_modified(name)
        return created
    value = Hash()
    value.set(field, string, entries_max, value_max_bytes)
    db.put(name, value)
    return True


def _set_pairs(client: Client, args: list[bytes]) -> int:
    """Run HSET or HMSET and return the number of new fields."""
    count = len(args)
    name = args[1]
    if count % 2:
        assert client.command is not None
        raise client.command.arity_error()
    config = client.config
    entries_max, value_max_bytes = config.hash_max_listpack_entries, config.hash_max_listpack_value
    value = client.db.lookup_write(name)
    if type(value) is not Hash:
        if (added := client.db.put_fields(name, args[2:], entries_max, value_max_bytes)) is not None:
            return added
        value = Hash() if value is None else client.db.unpack_for_write(name, value, Hash)
    is_new_key = not value.fields
    if count // 2 - 1 > entries_max:
        value.convert()
    created = 0
    for index in range(2, count, 2):
        created += value.set(args[index], args[index + 1], entries_max, value_max_bytes)
    if is_new_key:
        client.db.put(name, value)
    else:
        client.db.mark_modified(name)
    client.db.keyspace.dirty += count // 2 - 2
    return created


@command("hset", arity=-4, flags="write denyoom fast", keys=key("RW update"), since="2.0.0", group="hash")
def hset(client: Client, args: list[bytes]) -> bytes:
    """HSET key field value [field value ...] -> number of fields that were added

    Creates or modifies the value of a field in a hash.
    Complexity: O(1) for each field/value pair added.
    """
    if len(args) == 4:
        return ONE if _set_one(client, args[1], args[2], args[3]) else ZERO
    return integer(_set_pairs(client, args))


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
    _set_pairs(client, args)
    return b"+OK\r\n"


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
    value = writable_hash(client, args[1])
    if args[2] in value.fields:
        return ZERO
    _set_one(client, args[1], args[2], args[3])
    return ONE


@command("hincrby", arity=4, flags="write denyoom fast", keys=key("RW access update"), since="2.0.0", group="hash")
def hincrby(client: Client, args: list[bytes]) -> bytes:
    """HINCRBY key field increment -> integer

    Increments the integer value of a field in a hash by a number. Uses 0 as initial value if the field
    doesn't exist.
    Complexity: O(1)
    """
    delta = parse_integer(args[3])
    before = _get_field(client, args[1], client.db.lookup_write(args[1]), args[2])
    number = 0 if before is None else integer_or_none(before)
    if number is None:
        raise CommandError("hash value is not an integer")
    number += delta
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError("increment or decrement would overflow")
    _set_one(client, args[1], args[2], b"%d" % number, keep_ttl=True)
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
    name, field = args[1], args[2]
    if parse_short_float(args[3]) is None and parse_long_double(args[3]) is None:
        raise CommandError("value is NaN or Infinity")
    before = _get_field(client, name, client.db.lookup_write(name), field)
    try:
        string = add_decimals(b"0" if before is None else before, args[3])
    except NotFloatError:
        raise NotFloatError("hash value is not a float") from None
    if string is None:
        raise CommandError("increment would produce NaN or Infinity")
    _set_one(client, name, field, string, keep_ttl=True)
    value = client.db.get_raw(name) if client.db.subexpires else None
    if type(value) is ExpiringHash and field in value.fields.expiries:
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
    string = _read_field(client, args[1], args[2])
    if string is None:
        return client.resp.null
    return bulk(string)


@command("hmget", arity=-3, flags="readonly fast", keys=key("RO access"), since="2.0.0", group="hash")
def hmget(client: Client, args: list[bytes]) -> bytes:
    """HMGET key field [field ...] -> array of bulk | null

    Returns the values of multiple fields in a hash.
    Complexity: O(N) where N is the number of fields being requested.
    """
    value = client.db.lookup_read(args[1])
    if value is None:
        return client.resp.bulks([None] * (len(args) - 2))
    if type(value) is not Hash:
        if is_scannable(value, Hash):
            return client.resp.bulks([find_in(value, field) for field in args[2:]])
        value = client.db.unpack_for_read(args[1], value, Hash)
    return client.resp.bulks([*map(value.fields.get, args[2:])])


@command("hdel", arity=-3, flags="write fast", keys=key("RW delete"), since="2.0.0", group="hash")
def hdel(client: Client, args: list[bytes]) -> bytes:
    """HDEL key field [field ...] -> number of fields that were removed

    Deletes one or more fields and their values from a hash. Deletes the hash if no fields remain.
    Complexity: O(N) where N is the number of fields to be removed.
    """
    value = client.db.lookup_write(args[1])
    if value is None:
        return ZERO
    if type(value) is not Hash:
        if is_scannable(value, Hash) and (deleted := client.db.remove_entries(args[1], args[2:])) is not None:
            return integer(deleted)
        value = client.db.unpack_for_write(args[1], value, Hash)
    pop = value.fields.pop
    deleted = 0
    for field in args[2:]:
        deleted += pop(field, None) is not None
    if deleted:
        client.db.mark_shrunk(args[1], value)
        client.db.keyspace.dirty += deleted - 1
    return integer(deleted)


@command("hlen", arity=2, flags="readonly fast", keys=key("RO"), since="2.0.0", group="hash")
def hlen(client: Client, args: list[bytes]) -> bytes:
    """HLEN key -> number of fields

    Returns the number of fields in a hash.
    Complexity: O(1)
    """
    return integer(client.db.read_length(args[1], Hash))


@command("hstrlen", arity=3, flags="readonly fast", keys=key("RO"), since="3.2.0", group="hash")
def hstrlen(client: Client, args: list[bytes]) -> bytes:
    """HSTRLEN key field -> length

    Returns the length of the value of a field.
    Complexity: O(1)
    """
    return integer(len(_read_field(client, args[1], args[2]) or b""))


@command("hexists", arity=3, flags="readonly fast", keys=key("RO"), since="2.0.0", group="hash")
def hexists(client: Client, args: list[bytes]) -> bytes:
    """HEXISTS key field -> 1 | 0

    Determines whether a field exists in a hash.
    Complexity: O(1)
    """
    return ZERO if _read_field(client, args[1], args[2]) is None else ONE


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
    value = read_hash(client, args[1])
    return EMPTY_ARRAY if value is None else bulk_array([*value.fields])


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
    value = read_hash(client, args[1])
    return EMPTY_ARRAY if value is None else bulk_array([*value.fields.values()])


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
    return client.resp.bulk_map(_read_all(client, args[1]))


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
    value = read_hash(client, args[1])
    if value is None:
        return scan_reply(0, [])
    options = _HashScanOptions.parse(args, 3) if len(args) > 3 else _HashScanOptions()
    cursor = import_cursor(client, cursor)
    if type(value) is ExpiringHash:
        cursor, fields, values = value.fields.scan(cursor, options.count)
    else:
        cursor, fields, values = scan_entries(value.fields, cursor, options.count)
    cursor = export_cursor(client, cursor)
    fields, values = options.select_entries(fields, values)
    return scan_reply(cursor, fields) if options.fields_only else scan_pairs_reply(cursor, fields, values)


def _sample_unexpired(value: Hash, count: int, rng: Random) -> list[bytes]:
    """Like `_sample`, but skip expired fields."""
    if type(value) is not ExpiringHash:
        return _sample(value.fields, count, rng)
    fields = value.fields
    fields.delete_due()
    entries = fields.entries
    if entries and not fields.may_have_expired():
        return _sample(entries, count, rng)
    if type(entries) is dict or abs(count) * SAMPLE_ALL_FACTOR > len(entries):
        unexpired = dict(fields.items())
        return _sample(unexpired, count, rng) if unexpired else []
    found: list[bytes] = []
    for _ in range(DRAWS_MAX):
        found += [name for name in _sample(entries, count, rng) if not fields.is_expired(name)]
        found = [*dict.fromkeys(found)] if count > 0 else found
        if len(found) >= abs(count):
            break
    return found[: abs(count)]


def _sample(fields: Mapping[bytes], count: int, rng: Random) -> list[bytes]:
    """Pick `abs(count)` fields: distinct ones if `count` is positive, with repetition if it is negative."""
    size = len(fields)
    if count < 0:
        if -count * SAMPLE_ALL_FACTOR > size:
            return rng.choices([*fields], k=-count)
        return [random_key(fields, rng) for _ in range(-count)]
    if count >= size:
        return [*fields]
    if count * SAMPLE_ALL_FACTOR > size:
        return rng.sample([*fields], count)
    chosen: dict[bytes, None] = {}
    while len(chosen) < count:
        chosen[random_key(fields, rng)] = None
    return [*chosen]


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
    if len(args) == 2:
        value = read_hash(client, args[1])
        if value is None:
            return client.resp.null
        if type(value) is Hash:
            return bulk(random_key(value.fields, client.server.keyspace.rng))
        names = _sample_unexpired(value, 1, client.server.keyspace.rng)
        return bulk(names[0]) if names else client.resp.null
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    with_values = len(args) == 4
    if len(args) > 4 or (with_values and args[3].upper() != b"WITHVALUES"):
        raise SyntaxError_
    if with_values and abs(count) > INT64_MAX // 2:
        raise CommandError("value is out of range")
    value = read_hash(client, args[1])
    if value is None or count == 0:
        return EMPTY_ARRAY
    client.server.output_limits.admit_repeats(client, -count)
    names = _sample_unexpired(value, count, client.server.keyspace.rng)
    if not with_values:
        return bulk_array(names)
    fields = value.fields
    if client.resp.version == 2:
        return bulk_array([string for name in names for string in (name, fields[name])])
    return array([bulk_array([name, fields[name]]) for name in names])

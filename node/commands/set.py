"""Set commands (Redis: t_set.c).

Removing a set's last member deletes its key. In commands on several sets, a missing key is an empty set and a key of
another type is always an error.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice, repeat
from typing import cast

from ..arguments.multi_key import CardinalityOptions
from ..arguments.numbers import INT64_MAX, parse_cursor, parse_integer_between, parse_non_negative
from ..arguments.scan_options import ScanOptions, scan_reply
from ..dispatch.client import Client
from ..dispatch.command import command, key, keys, numkeys
from ..errors import CommandError, SyntaxError_, WrongTypeError
from ..gateway.scope import export_cursor, import_cursor
from ..keyspace.database import TEMPORARY_COPY_MAX_BYTES
from ..resp.reply import EMPTY_ARRAY, ONE, ZERO, array, bulk, bulk_array, integer
from ..values.packed import Packed, common_members, encoding_of, find_in, is_scannable, kind_of, length_of, unpacked
from ..values.set import INTSET, Set

POP_BATCH_MEMBERS = 1024
"""SPOP with a count is propagated as SREMs of no more members than this."""

_UNORDERED_TIPS = ("nondeterministic_output_order",)
_STORE_KEYS = key("OW update") + keys("RO access", 2)


def find_set(client: Client, name: bytes) -> Set | None:
    """Look up a set for writing. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_write(name)
    if value is None or type(value) is Set:
        return value
    return client.db.unpack_for_write(name, value, Set)


def read_set(client: Client, name: bytes) -> Set | None:
    """Look up a set for reading. Return None if the key is missing, or raise WrongTypeError."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is Set:
        return value
    return client.db.unpack_for_read(name, value, Set)


@command(
    "sadd",
    arity=-3,
    flags="write denyoom fast",
    keys=key("RW insert"),
    since="1.0.0",
    group="set",
    categories="set",
)
def sadd(client: Client, args: list[bytes]) -> bytes:
    """SADD key member [member ...] -> number of members added

    Adds one or more members to a set. Creates the key if it doesn't exist.
    Complexity: O(1) for each element added
    """
    db = client.db
    name = args[1]
    value = db.lookup_write(name)
    limits = client.config
    count = len(args) - 2
    if type(value) is not Set:
        intset_max, entries_max = limits.set_max_intset_entries, limits.set_max_listpack_entries
        added = db.add_members(name, args[2:], intset_max, entries_max, limits.set_max_listpack_value)
        if added is not None:
            return integer(added)
    if value is None:
        value = Set.for_adding(args[2], count, limits)
        added = sum(map(value.add, args[2:], repeat(limits)))
        db.put(name, value)
        db.keyspace.dirty += added - 1
        return integer(added)
    if type(value) is not Set:
        value = db.unpack_for_write(name, value, Set)
    if count == 1:
        if not value.add(args[2], limits):
            return ZERO
        db.mark_modified(name)
        return ONE
    value.reserve(count, limits)
    added = sum(map(value.add, args[2:], repeat(limits)))
    if added:
        db.mark_modified(name)
        db.keyspace.dirty += added - 1
    return integer(added)


@command("srem", arity=-3, flags="write fast", keys=key("RW delete"), since="1.0.0", group="set", categories="set")
def srem(client: Client, args: list[bytes]) -> bytes:
    """SREM key member [member ...] -> number of members removed

    Removes one or more members from a set. Deletes the set if the last member was removed.
    Complexity: O(N) where N is the number of members to be removed
    """
    value = client.db.lookup_write(args[1])
    if value is None:
        return ZERO
    if type(value) is not Set:
        if is_scannable(value, Set) and (removed := client.db.remove_entries(args[1], args[2:])) is not None:
            return integer(removed)
        value = client.db.unpack_for_write(args[1], value, Set)
    entries = value.entries
    before = len(entries)
    for member in args[2:]:
        entries.pop(member, None)
    removed = before - len(entries)
    if removed:
        client.db.mark_shrunk(args[1], value)
        client.db.keyspace.dirty += removed - 1
    return integer(removed)


@command(
    "smove",
    arity=4,
    flags="write fast",
    keys=key("RW access delete") + key("RW insert", 2),
    since="1.0.0",
    group="set",
    event="",
    categories="set",
)
def smove(client: Client, args: list[bytes]) -> bytes:
    """SMOVE source destination member -> 1 if it was moved, 0 if it was not in the source

    Moves a member from one set to another.
    Complexity: O(1)
    """
    _, source, destination, member = args
    db = client.db
    if db.lookup_write(source) is None:
        return ZERO
    origin, target = find_set(client, source), find_set(client, destination)
    assert origin is not None
    if member not in origin:
        return ZERO
    if origin is target:
        return ONE
    origin.remove(member)
    db.mark_shrunk(source, origin, b"srem")
    limits = client.config
    if target is None:
        target = Set.for_adding(member, 1, limits)
        target.add(member, limits)
        db.put(destination, target, b"sadd")
    elif target.add(member, limits):
        db.mark_modified(destination, b"sadd")
    return ONE


@command("sismember", arity=3, flags="readonly fast", keys=key("RO"), since="1.0.0", group="set", categories="set")
def sismember(client: Client, args: list[bytes]) -> bytes:
    """SISMEMBER key member -> 1 or 0

    Determines whether a member belongs to a set.
    Complexity: O(1)
    """
    value = client.db.lookup_read(args[1])
    if value is not None and kind_of(value) is not Set:
        raise WrongTypeError
    found = value is not None and (find_in(value, args[2]) if type(value) is Packed else args[2] in value.entries)
    return ONE if found else ZERO


@command(
    "smismember",
    arity=-3,
    flags="readonly fast",
    keys=key("RO access"),
    since="6.2.0",
    group="set",
    categories="set",
)
def smismember(client: Client, args: list[bytes]) -> bytes:
    """SMISMEMBER key member [member ...] -> array of 1 and 0

    Determines whether multiple members belong to a set.
    Complexity: O(N) where N is the number of elements being checked for membership
    """
    value = read_set(client, args[1])
    entries = {} if value is None else value.entries
    return array([*map((ZERO, ONE).__getitem__, map(entries.__contains__, args[2:]))])


@command("scard", arity=2, flags="readonly fast", keys=key("RO"), since="1.0.0", group="set", categories="set")
def scard(client: Client, args: list[bytes]) -> bytes:
    """SCARD key -> number of members

    Returns the number of members in a set.
    Complexity: O(1)
    """
    return integer(client.db.read_length(args[1], Set))


@command(
    "smembers",
    arity=2,
    flags="readonly",
    keys=key("RO access"),
    since="1.0.0",
    group="set",
    categories="set",
    tips=_UNORDERED_TIPS,
)
def smembers(client: Client, args: list[bytes]) -> bytes:
    """SMEMBERS key -> set of bulks

    Returns all members of a set.
    Complexity: O(N) where N is the set cardinality
    """
    value = read_set(client, args[1])
    return client.resp.bulk_set([] if value is None else [*value])


@command(
    "spop",
    arity=-2,
    flags="write fast",
    keys=key("RW access delete"),
    since="1.0.0",
    group="set",
    categories="set",
    tips=("nondeterministic_output",),
)
def spop(client: Client, args: list[bytes]) -> bytes:
    """SPOP key [count] -> bulk or null; with a count, a set of bulks

    Returns one or more random members from a set after removing them. Deletes the set with the last member.
    Complexity: Without the count argument O(1), otherwise O(N) where N is the value of the passed count
    """
    if len(args) != 2:
        return _pop_count(client, args)
    db = client.db
    name = args[1]
    value = db.lookup_write(name)
    if value is None:
        return client.resp.null
    if type(value) is not Set:
        value = db.unpack_for_write(name, value, Set)
    member = value.pop(db.keyspace.rng)
    db.mark_shrunk(name, value)
    client.propagated = [[b"SREM", name, member]]
    return bulk(member)


def _pop_count(client: Client, args: list[bytes]) -> bytes:
    if len(args) > 3:
        raise SyntaxError_
    count = parse_non_negative(args[2])
    name = args[1]
    value = find_set(client, name)
    if value is None or count == 0:
        return client.resp.bulk_set([])
    db = client.db
    if count >= len(value):
        members = [*value]
        db.notify(name, b"spop")
        db.drop(name)
        word = b"UNLINK" if client.config.lazyfree_lazy_server_del else b"DEL"
        client.propagate_as([word, name])
    else:
        members = value.sample(count, db.keyspace.rng)
        for member in members:
            value.remove(member)
        db.mark_modified(name)
        batches = range(0, count, POP_BATCH_MEMBERS)
        client.propagate_as(*([b"SREM", name, *members[at : at + POP_BATCH_MEMBERS]] for at in batches))
    db.keyspace.dirty += len(members) - 1
    return client.resp.bulk_set(members)


@command(
    "srandmember",
    arity=-2,
    flags="readonly",
    keys=key("RO access"),
    since="1.0.0",
    group="set",
    categories="set",
    tips=("nondeterministic_output",),
)
def srandmember(client: Client, args: list[bytes]) -> bytes:
    """SRANDMEMBER key [count] -> bulk or null; with a count, an array of bulks

    Returns one or more random members from a set. A negative count allows repeated members.
    Complexity: Without the count argument O(1), otherwise O(N) where N is its absolute value
    """
    rng = client.db.keyspace.rng
    if len(args) == 2:
        value = read_set(client, args[1])
        return client.resp.null if value is None else bulk(value.random(rng))
    if len(args) > 3:
        raise SyntaxError_
    count = parse_integer_between(args[2], -INT64_MAX, INT64_MAX)
    value = read_set(client, args[1])
    if value is None or count == 0:
        return EMPTY_ARRAY
    if count >= len(value):
        return bulk_array([*value])
    if count > 0:
        return bulk_array(value.sample(count, rng))
    client.server.output_limits.admit_repeats(client, -count)
    return bulk_array(value.choices(-count, rng))


@command(
    "sscan",
    arity=-3,
    flags="readonly",
    keys=key("RO access"),
    since="2.8.0",
    group="set",
    categories="set",
    tips=("nondeterministic_output",),
)
def sscan(client: Client, args: list[bytes]) -> bytes:
    """SSCAN key cursor [MATCH pattern] [COUNT count] -> [cursor, [member ...]]

    Iterates over members of a set.
    Complexity: O(1) for every call. O(N) for a complete iteration
    """
    cursor = parse_cursor(args[2])
    value = read_set(client, args[1])
    if value is None:
        return scan_reply(0, [])
    options = ScanOptions.parse(args, 3) if len(args) > 3 else ScanOptions()
    cursor, members = value.scan(import_cursor(client, cursor), options.count)
    cursor = export_cursor(client, cursor)
    return scan_reply(cursor, options.select_names(members))


# Intersection, union and difference


def _read_sets(client: Client, names: list[bytes]) -> list[Set | None]:
    return [read_set(client, name) for name in names]


def _read_operand(client: Client, name: bytes) -> Set | Packed | None:
    """Like `read_set`, but leave a very small set packed."""
    value = client.db.lookup_read(name)
    if value is None or type(value) is Set:
        return value
    if is_scannable(value, Set) and len(value) <= TEMPORARY_COPY_MAX_BYTES:
        return cast(Packed, value)
    return client.db.unpack_for_read(name, value, Set)


def _cardinality(value: Set | Packed) -> int:
    return length_of(value) if isinstance(value, Packed) else len(value)


def _intersection(client: Client, names: list[bytes]) -> list[bytes]:
    """Return the common members in the order of the smallest set. O(N*M) for M sets, the smallest of size N."""
    present = [value for name in names if (value := _read_operand(client, name)) is not None]
    if len(present) < len(names):
        return []
    smallest, *others = sorted(present, key=_cardinality)
    if isinstance(smallest, Packed) and others and isinstance(others[0], Packed):
        members = common_members(smallest, others[0])
        del others[0]
        if encoding_of(smallest) is INTSET:
            members.sort(key=int)
    else:
        members = [*unpacked(smallest)]
    for other in others:
        entries = unpacked(other).entries
        members = [member for member in members if member in entries]
    return members


def _union(found: list[Set | None]) -> dict[bytes, None]:
    members: dict[bytes, None] = {}
    for value in found:
        if value is not None:
            members.update(dict.fromkeys(value))
    return members


def _difference(found: list[Set | None]) -> dict[bytes, None]:
    """Subtract the other sets from the first. Each step iterates over the smaller operand."""
    first = found[0]
    members: dict[bytes, None] = dict.fromkeys(first or ())
    for other in found[1:]:
        if other is None:
            continue
        entries = other.entries
        if len(other) < len(members):
            for member in entries:
                members.pop(member, None)
        else:
            members = {member: None for member in members if member not in entries}
    return members


def _store(client: Client, name: bytes, members: Iterable[bytes]) -> bytes:
    """Overwrite a key with the result, or delete it if the result is empty."""
    value = Set.of(members, client.config)
    if not len(value):
        if client.db.get_raw(name) is not None:
            client.db.drop(name)
        return ZERO
    client.db.store(name, value)
    return integer(len(value))


@command(
    "sinter",
    arity=-2,
    flags="readonly",
    keys=keys("RO access"),
    since="1.0.0",
    group="set",
    categories="set",
    tips=_UNORDERED_TIPS,
)
def sinter(client: Client, args: list[bytes]) -> bytes:
    """SINTER key [key ...] -> set of bulks

    Returns the intersection of multiple sets.
    Complexity: O(N*M) where N is the cardinality of the smallest set and M is the number of sets
    """
    return client.resp.bulk_set(_intersection(client, args[1:]))


@command(
    "sinterstore",
    arity=-3,
    flags="write denyoom",
    keys=_STORE_KEYS,
    since="1.0.0",
    group="set",
    categories="set",
)
def sinterstore(client: Client, args: list[bytes]) -> bytes:
    """SINTERSTORE destination key [key ...] -> number of members stored

    Stores the intersection of multiple sets in a key.
    Complexity: O(N*M) where N is the cardinality of the smallest set and M is the number of sets
    """
    return _store(client, args[1], _intersection(client, args[2:]))


@command(
    "sintercard",
    arity=-3,
    flags="readonly movablekeys",
    keys=numkeys("RO access"),
    since="7.0.0",
    group="set",
    categories="set",
)
def sintercard(client: Client, args: list[bytes]) -> bytes:
    """SINTERCARD numkeys key [key ...] [LIMIT limit] -> size of the intersection, at most the limit

    Returns the number of members of the intersection of multiple sets.
    Complexity: O(N*M) where N is the cardinality of the smallest set and M is the number of sets
    """
    number = parse_integer_between(args[1], 1, INT64_MAX, "numkeys should be greater than 0")
    if number > len(args) - 2:
        raise CommandError("Number of keys can't be greater than number of args")
    limit = CardinalityOptions.parse(args, 2 + number).limit if len(args) > 2 + number else 0
    if not limit:
        return integer(len(_intersection(client, args[2 : 2 + number])))
    found = _read_sets(client, args[2 : 2 + number])
    present = sorted((value for value in found if value is not None), key=len)
    if len(present) < len(found):
        return ZERO
    others = [value.entries for value in present[1:]]
    common = (1 for member in present[0].entries if all(member in entries for entries in others))
    return integer(sum(islice(common, limit)))


@command(
    "sunion",
    arity=-2,
    flags="readonly",
    keys=keys("RO access"),
    since="1.0.0",
    group="set",
    categories="set",
    tips=_UNORDERED_TIPS,
)
def sunion(client: Client, args: list[bytes]) -> bytes:
    """SUNION key [key ...] -> set of bulks

    Returns the union of multiple sets.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return client.resp.bulk_set([*_union(_read_sets(client, args[1:]))])


@command(
    "sunionstore",
    arity=-3,
    flags="write denyoom",
    keys=_STORE_KEYS,
    since="1.0.0",
    group="set",
    categories="set",
)
def sunionstore(client: Client, args: list[bytes]) -> bytes:
    """SUNIONSTORE destination key [key ...] -> number of members stored

    Stores the union of multiple sets in a key.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return _store(client, args[1], _union(_read_sets(client, args[2:])))


@command(
    "sdiff",
    arity=-2,
    flags="readonly",
    keys=keys("RO access"),
    since="1.0.0",
    group="set",
    categories="set",
    tips=_UNORDERED_TIPS,
)
def sdiff(client: Client, args: list[bytes]) -> bytes:
    """SDIFF key [key ...] -> set of bulks

    Returns the difference of multiple sets.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return client.resp.bulk_set([*_difference(_read_sets(client, args[1:]))])


@command(
    "sdiffstore",
    arity=-3,
    flags="write denyoom",
    keys=_STORE_KEYS,
    since="1.0.0",
    group="set",
    categories="set",
)
def sdiffstore(client: Client, args: list[bytes]) -> bytes:
    """SDIFFSTORE destination key [key ...] -> number of members stored

    Stores the difference of multiple sets in a key.
    Complexity: O(N) where N is the total number of elements in all given sets
    """
    return _store(client, args[1], _difference(_read_sets(client, args[2:])))

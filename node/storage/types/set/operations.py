"""Operations on sets. A missing key is an empty set.

A command that takes several steps calls `lookup_read` or `lookup_write` once, and passes the result to each step. That
result is valid until the set is changed.
"""

from itertools import chain, filterfalse, islice

from pyredis_cluster.node.protocol.arguments.numbers import integer_or_none

from ...keyspace.database import Database
from ...keyspace.observer import Event
from ...table import Table, random_key, random_keys, random_positions
from ..hash.value import NO_TTL
from ..packed import (
    EMPTY_INTSET,
    EMPTY_SET,
    INTSET_FORMAT,
    SET_FORMATS,
    Packed,
    entries_at,
    filter_members,
    find_in,
    is_readable,
    length_of,
    packed,
    strings_of,
    with_entries,
    without_entries,
)
from .value import Set

Found = Set | Packed
"""The result of a lookup."""

# Lookups


def lookup_read(db: Database, key: bytes) -> Found:
    """Look up a set for a read command."""
    value = db.lookup_read(key)
    if type(value) is Set or is_readable(value, SET_FORMATS):
        return value
    return EMPTY_SET if value is None else db.unpack_for_write(key, value, Set)


def lookup_write(db: Database, key: bytes) -> Found:
    """Look up a set for a write command."""
    value = db.lookup_write(key)
    if type(value) is Set or is_readable(value, SET_FORMATS):
        return value
    return EMPTY_SET if value is None else db.unpack_for_write(key, value, Set)


# Reading


def length(value: Found) -> int:
    """Return the number of members."""
    return length_of(value) if type(value) is not Set else len(value.entries)


def contains(value: Found, member: bytes) -> bool:
    """Return whether the set has a member."""
    return find_in(value, member) is not None if type(value) is not Set else member in value.entries


def members_of(value: Found) -> list[bytes]:
    """Return all members. Those of an intset are in numerical order."""
    return [*value] if type(value) is Set else strings_of(value, 0, length_of(value))


def scan(value: Found, cursor: int, count: int) -> tuple[int, list[bytes]]:
    """Return the next cursor (0 at the end) and some members. See `table.scan_entries`."""
    return (0, members_of(value)) if type(value) is not Set else value.scan(cursor, count)


def random_member(db: Database, value: Found) -> bytes | None:
    """Return a random member, or None if there is none."""
    if type(value) is Set:
        return random_key(value.entries, db.keyspace.rng)
    at = int(db.keyspace.rng.random() * length_of(value))
    return None if value is EMPTY_SET else strings_of(value, at, at + 1)[0]


def sample(db: Database, value: Found, count: int) -> list[bytes]:
    """Return random members. See `table.random_positions` for `count`."""
    size = length(value)
    if count >= size:
        return members_of(value)
    if type(value) is not Set:
        return entries_at(value, random_positions(size, count, db.keyspace.rng), 1)
    return random_keys(value.entries, count, db.keyspace.rng)


# Writing


def add(db: Database, key: bytes, members: list[bytes], event: Event = None, found: Found | None = None) -> int:
    """Add members and return how many were new."""
    value = db.lookup_write(key) if found is None else found
    config = db.config
    if type(value) is not Set:
        is_new = value is None or value is EMPTY_SET
        if is_new:
            value = EMPTY_SET if None in map(integer_or_none, members) else EMPTY_INTSET
        if type(value) is Packed and value[0] in SET_FORMATS:
            size_max = config.set_max_intset_entries if value[0] == INTSET_FORMAT else config.set_max_listpack_entries
            if edit := with_entries(value, members, size_max, config.set_max_listpack_value, NO_TTL):
                value, added = edit
                if added:
                    db.put(key, value, event)
                if added > 1:
                    db.keyspace.dirty += added - 1
                return added
        value = Set.for_adding(members[0], len(members), config) if is_new else db.unpack_for_write(key, value, Set)
    if added := value.update(members, config):
        if added == len(value.entries):
            db.put(key, value, event)
        else:
            db.mark_modified(key, event)
        if added > 1:
            db.keyspace.dirty += added - 1
    return added


def remove(db: Database, key: bytes, members: list[bytes], event: Event = None, found: Found | None = None) -> int:
    """Remove members, and the key if none remain. Return how many existed."""
    value = db.lookup_write(key) if found is None else found
    if value is None or value is EMPTY_SET:
        return 0
    if type(value) is Packed and value[0] in SET_FORMATS and (edit := without_entries(value, members)):
        value, removed = edit
    else:
        value = value if type(value) is Set else db.unpack_for_write(key, value, Set)
        removed = value.remove(members)
    if removed:
        db.mark_shrunk(key, value, event)
    if removed > 1:
        db.keyspace.dirty += removed - 1
    return removed


def pop(db: Database, key: bytes) -> bytes | None:
    """Remove and return a random member, or None."""
    value = db.lookup_write(key)
    if type(value) is not Set:
        if value is None:
            return None
        if is_readable(value, SET_FORMATS):
            at = int(db.keyspace.rng.random() * length_of(value))
            chosen = strings_of(value, at, at + 1)
            remove(db, key, chosen, None, value)
            return chosen[0]
        value = db.unpack_for_write(key, value, Set)
    entries, rng = value.entries, db.keyspace.rng
    member = entries.random_key(rng) if type(entries) is Table else random_key(entries, rng)
    del entries[member]
    db.mark_shrunk(key, value)
    return member


def store(db: Database, key: bytes, members: list[bytes]) -> int:
    """Overwrite a key with distinct members, or delete it if there are none. Return their number."""
    if members:
        db.store(key, packed(Set.of(members, db.config)))
    elif db.get_raw(key) is not None:
        db.drop(key)
    return len(members)


# Several sets


def _filter(members: list[bytes], value: Found, is_member: bool) -> list[bytes]:
    """Return the members that are in the set, or those that are not."""
    if type(value) is not Set:
        return filter_members(members, value, is_member)
    has_member = value.entries.__contains__
    return [*(filter(has_member, members) if is_member else filterfalse(has_member, members))]


def intersection(db: Database, keys: list[bytes], limit: int = 0) -> list[bytes]:
    """Return the common members in the order of the smallest set. O(N*M) for M sets, the smallest of size N.

    A positive `limit` ends the search at that many members.
    """
    others = [lookup_read(db, key) for key in keys]
    others.sort(key=length)
    smallest = others.pop(0)
    if limit and type(smallest) is Set:
        common = (member for member in smallest.entries if all(contains(other, member) for other in others))
        return [*islice(common, limit)]
    members = members_of(smallest)
    for other in others:
        members = _filter(members, other, True)
    return members[:limit] if limit else members


def union(db: Database, keys: list[bytes]) -> list[bytes]:
    """Return the members of any of the sets."""
    return [*dict.fromkeys(chain.from_iterable(map(members_of, [lookup_read(db, key) for key in keys])))]


def difference(db: Database, keys: list[bytes]) -> list[bytes]:
    """Return the members that only the first set has. O(N) in the total number of members."""
    first, *others = [lookup_read(db, key) for key in keys]
    members = members_of(first)
    excluded: set[bytes] = set()
    for other in others:
        if length(other) < len(members):
            excluded.update(members_of(other))
        else:
            members = _filter(members, other, False)
    return [*filterfalse(excluded.__contains__, members)] if excluded else members

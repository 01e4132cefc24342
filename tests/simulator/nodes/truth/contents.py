"""Read a node's keys, in a form that depends neither on their encoding nor on the node's journal."""

from collections.abc import Hashable, Iterable
from functools import cache, lru_cache
from math import inf
from typing import Any, NamedTuple

from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.storage.keyspace.database import Database
from pyredis_cluster.node.storage.types.array.value import Array
from pyredis_cluster.node.storage.types.base import type_of
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.list.value import List
from pyredis_cluster.node.storage.types.packed import Packed, unpacked
from pyredis_cluster.node.storage.types.set.value import Set
from pyredis_cluster.node.storage.types.sorted_set.value import SortedSet
from pyredis_cluster.node.storage.types.stream.groups import Group
from pyredis_cluster.node.storage.types.stream.value import Stream


class Key(NamedTuple):
    database: int
    name: bytes
    slot: int

    def __repr__(self) -> str:
        return f"{self.name!r} of database {self.database}"


class Entry(NamedTuple):
    """A key with its value.

    Attributes:
        due_ms: When the key or one of its fields expires first.
    """

    key: Key
    value: Hashable
    expiry_ms: int | None
    due_ms: float

    def __repr__(self) -> str:
        return f"{self.value!r:.600}" + ("" if self.expiry_ms is None else f" until {self.expiry_ms}")


Content = frozenset[Entry]
Changes = dict[Key, tuple[Entry | None, Entry | None]]
"""The entries before and after."""


def compare(before: Content, after: Content) -> Changes:
    old, new = ({entry.key: entry for entry in entries} for entries in (before - after, after - before))
    return {key: (old.get(key), new.get(key)) for key in sorted(old | new)}


def describe_changes(changes: Changes) -> str:
    return "; ".join(f"{key} is {new}, not {old}" for key, (old, new) in [*changes.items()][:3])


def may_expire_to(old: Entry | None, new: Entry | None, now_ms: int) -> bool:
    """Return whether expiry alone can turn one entry into the other."""
    if old is None or old.due_ms > now_ms:
        return False
    if new is None:
        return True
    match old.value, new.value:
        case ("hash", frozenset(fields)), ("hash", frozenset(kept)):
            has_lost_only_due = all(when_ms is not None and when_ms <= now_ms for _, _, when_ms in fields - kept)
            return kept <= fields and has_lost_only_due and old.expiry_ms == new.expiry_ms
    return False


def _describe_group(group: Group) -> Hashable:
    pending = [(number, consumer.name, count) for number, (consumer, _, count) in group.pending.items()]
    return group.last_id, group.entries_read, frozenset(pending), frozenset(group.consumers)


def _describe_value(value: Any) -> Hashable:
    match value:
        case bytes() | bytearray():
            return bytes(value)
        case Hash():
            ttls = dict(value.expiries.items()) if value.expiries else {}
            return "hash", frozenset((field, each, ttls.get(field)) for field, each in value.fields.items())
        case List():
            return "list", tuple(value)
        case Set():
            return "set", frozenset(value)
        case SortedSet():
            return "zset", frozenset(value.scores.items())
        case Stream():
            entries = tuple((number, *fields) for number, fields in value.items())
            groups = frozenset((name, _describe_group(group)) for name, group in value.groups.items())
            return "stream", value.last_id, value.max_deleted_id, value.entries_added, groups, entries
        case Array():
            return "array", value.cursor, type_of(value).digest(value, 0)
    return type_of(value).name, value.value.to_bytes()


@lru_cache(1024)
def _describe_packed(value: Packed) -> Hashable:
    return _describe_value(unpacked(value))


@cache
def _intern(entry: Entry) -> Entry:
    """Make equal entries identical, so that contents compare quickly."""
    return entry


class Reader:
    """Keeps up with a keyspace by reading the keys in `touched` again.

    Attributes:
        touched: The keys that the node has looked up, for whatever purpose, since the last `read`.
    """

    def __init__(self, databases: list[Database]) -> None:
        self.touched: set[tuple[Database, bytes]] = set()
        self._databases = databases
        self._tables: list[object] = [None] * len(databases)
        self._entries: dict[tuple[Database, bytes], Entry] = {}
        self._content = Content()

    def touch_all(self, databases: Iterable[Database]) -> None:
        for database in databases:
            self.touched.update(each for each in self._entries if each[0] is database)
            slots = filter(None, database.slots) if database else ()  # `Database.keys` has a probe.
            self.touched.update((database, name) for keys in slots for name in keys)

    def read(self) -> Content:
        """Return the content, which is the same object as long as it is equal."""
        for database in self._databases:
            if database.slots is not self._tables[database.index]:  # It has been flushed or swapped.
                self._tables[database.index] = database.slots
                self.touch_all([database])
        while self.touched:
            place = self.touched.pop()
            old, new = self._entries.pop(place, None), read_entry(*place)
            if new is not None:
                self._entries[place] = new
            if new is not old:
                self._content = self._content.difference([old]).union([new] if new else ())
        return self._content


def read_entry(database: Database, name: bytes) -> Entry | None:
    value = database.slots[key_slot(name)].get(name)
    if value is None:
        return None
    description = _describe_packed(value) if type(value) is Packed else _describe_value(value)
    expiry_ms, due_ms = database.expiry_ms(name), inf
    match description:
        case "hash", frozenset(fields):
            due_ms = min((when_ms for _, _, when_ms in fields if when_ms is not None), default=inf)
    key = Key(database.index, name, database.slot_of(name))
    return _intern(Entry(key, description, expiry_ms, due_ms if expiry_ms is None else min(expiry_ms, due_ms)))

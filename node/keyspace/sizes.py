"""Estimates of what a key and its value occupy in memory, for MEMORY USAGE, each slot's share and eviction.

Law: sizes are those of the objects and blocks held, as the allocator rounds them, and mean shares of the tables that
they are in; elements of large collections are sampled. That is within a fifth of what a million keys take.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from sys import getsizeof
from typing import TYPE_CHECKING, Any

from ..native.binding import overridden_in_c
from ..values.expiring_hash import ExpiringHash
from ..values.hash import Hash
from ..values.list.list import List
from ..values.set import Set
from ..values.sorted_set import SortedSet
from ..values.stream.stream import Stream
from ..values.table import Table, sample_keys
from .slots import some_keys

if TYPE_CHECKING:
    from .database import Database

DICT_ENTRY_BYTES = 42
"""A dict's share for one entry: index, hash and two references at a usual load."""

RANK_BYTES = 22
"""A member's share of a sorted set's index: a reference to it, and its score."""

INDEX_BYTES = 650
"""The lists and the array of an index of one block."""

STEP_BYTES = 16
"""What the allocator gives is a multiple of this."""


def _size(thing: object) -> int:
    """What the object takes, rounded up."""
    return -(-getsizeof(thing) // STEP_BYTES) * STEP_BYTES


def _dict_entry_bytes(key: bytes, value: object) -> int:
    return _size(key) + (_size(value) if value is not None else 0) + DICT_ENTRY_BYTES


@overridden_in_c("entry_bytes")
def _entry_bytes(key: bytes, value: object) -> int:
    """Return the size of a `CompactDict` entry, including its value but not the value's elements."""
    return _dict_entry_bytes(key, value)


def _time_bytes(key: bytes) -> int:
    """A time to live: an int in one table, the key once more in another."""
    return _entry_bytes(key, 1 << 60) + _entry_bytes(key, None)


def key_bytes(database: Database, key: bytes, samples: int) -> int:
    """key_bytes(database, b"k", 5) -> what a key that is there takes, with its value and its time to live.

    The mean size of a collection's elements is taken from so many `samples`; 0: from all.
    """
    value = database.get_raw(key)
    time_bytes = _time_bytes(key) if key in database.expires else 0
    return value_bytes(key, value, samples) + time_bytes


def value_bytes(key: bytes, value: Any, samples: int) -> int:
    """value_bytes(b"k", value, 5) -> the same without a time to live, for a value that need not be stored."""
    return _entry_bytes(key, value) + _content_bytes(value, samples)


def _content_bytes(value: Any, samples: int) -> int:
    """What a collection contains; nothing for a string or a packed collection, which is one block."""
    if type(value) is List:
        return getsizeof(value.items) + _mean(map(_size, value.items), len(value.items), samples)
    if type(value) is Set:
        return _mapping(value.entries, samples)
    if type(value) is Stream:
        return value.size_bytes(samples)
    if type(value) is Hash:
        return _mapping(value.fields, samples)
    if type(value) is ExpiringHash:
        fields = value.fields
        return _mapping(fields.entries, samples) + _mean(map(_time_bytes, fields.times), len(fields.times), samples)
    if type(value) is not SortedSet:
        return 0
    rank_bytes = INDEX_BYTES + RANK_BYTES * len(value) if value.is_indexed else 0
    return rank_bytes + _mapping(value.scores, samples)


def slot_bytes(database: Database, slot: int, samples: int) -> int:
    """slot_bytes(database, 5, 16) -> what the slot's keys and values take, by the mean of so many. O(samples)"""
    keys = database.keys_in_slot(slot)
    if not keys:
        return 0
    rng = database.keyspace.rng
    if database.pinned_slot is None:
        chosen = sample_keys(database.slots[slot], samples, rng)
    else:
        chosen = some_keys(database.slots, database.large_slots, len(keys), samples, rng)
    sizes = [key_bytes(database, key, 1) for key in chosen]
    return sum(sizes) * len(keys) // len(sizes)


def _mapping(entries: Any, samples: int) -> int:
    entry_bytes = _entry_bytes if type(entries) is Table else _dict_entry_bytes
    spare_bytes = 0 if type(entries) is Table else _size(entries) - DICT_ENTRY_BYTES * len(entries)
    return spare_bytes + _mean((entry_bytes(*entry) for entry in entries.items()), len(entries), samples)


def _mean(sizes: Iterable[int], count: int, samples: int) -> int:
    """The sum of `count` sizes, by the mean of so many."""
    taken = [*(islice(sizes, samples) if samples else sizes)]
    return sum(taken) * count // len(taken) if taken else 0

"""Encode a key as the commands that recreate it, for slot migration and for an AOF without an RDB preamble.

A large value is split into commands of bounded size, so that none of them stalls the node that runs it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Final

from ..journal.optional import configuration_entry, wrap_optional
from ..keyspace.database import Value
from ..persistence.rdb.encode_values import dump_value
from ..resp.reply import format_double
from ..values.expiring_hash import ExpiringHash
from ..values.hash import Hash
from ..values.list import List
from ..values.packed import unpacked
from ..values.set import Set
from ..values.sorted_set import SortedSet
from ..values.stream.groups import Group
from ..values.stream.idempotency import Producers
from ..values.stream.ids import claim_command, format_id
from ..values.stream.stream import Stream

ELEMENTS_MAX: Final = 512
"""The most elements in one command. Even, because hashes and sorted sets are written in pairs."""

COMMAND_MAX_BYTES: Final = 1 << 20
"""The most data in one command, unless a single element of a collection is larger."""

_Commands = Iterator[list[bytes]]


def rebuild(key: bytes, value: Value, expiry_ms: int | None) -> _Commands:
    """Yield the commands that recreate a key on a node that lacks it. The value must not change meanwhile."""
    value = unpacked(value)
    if type(value) in (bytes, bytearray):
        yield from _string(key, value, expiry_ms)
        return
    if type(value) is List:
        yield from _in_pieces([b"RPUSH", key], value)
    elif type(value) is Set:
        yield from _in_pieces([b"SADD", key], value)
    elif type(value) is Hash:
        yield from _in_pieces([b"HSET", key], chain.from_iterable(value.fields.items()))
    elif type(value) is ExpiringHash:
        yield from _expiring_hash(key, value)
    elif type(value) is SortedSet:
        pairs = ((format_score(score), member) for member, score in value.scores.items())
        yield from _in_pieces([b"ZADD", key], chain.from_iterable(pairs))
    elif type(value) is Stream and _is_large_stream(value):
        yield from _stream(key, value)
    else:
        yield _restore(key, value)
    if expiry_ms is not None:
        yield [b"PEXPIREAT", key, b"%d" % expiry_ms]


def format_score(score: float) -> bytes:
    """Format a score as ZADD accepts it, infinities included."""
    if score in (float("inf"), float("-inf")):
        return b"inf" if score > 0 else b"-inf"
    return format_double(score)


def _restore(key: bytes, value: Value) -> list[bytes]:
    return [b"RESTORE", key, b"0", dump_value(value), b"REPLACE"]


def _string(key: bytes, value: bytes | bytearray, expiry_ms: int | None) -> _Commands:
    expiry = [] if expiry_ms is None else [b"PXAT", b"%d" % expiry_ms]
    yield [b"SET", key, bytes(value[:COMMAND_MAX_BYTES]), *expiry]
    for start in range(COMMAND_MAX_BYTES, len(value), COMMAND_MAX_BYTES):
        yield [b"APPEND", key, bytes(value[start : start + COMMAND_MAX_BYTES])]


def _pieces(elements: Iterable[bytes]) -> Iterator[list[bytes]]:
    remaining = iter(elements)
    while piece := [*islice(remaining, ELEMENTS_MAX)]:
        yield from _split_by_size(piece)


def _split_by_size(piece: list[bytes]) -> Iterator[list[bytes]]:
    if len(piece) <= 2 or sum(map(len, piece)) <= COMMAND_MAX_BYTES:
        yield piece
    else:
        middle = (len(piece) + 2) // 4 * 2  # Even, to keep pairs together.
        yield from _split_by_size(piece[:middle])
        yield from _split_by_size(piece[middle:])


def _in_pieces(prefix: list[bytes], elements: Iterable[bytes]) -> _Commands:
    return (prefix + piece for piece in _pieces(elements))


def _expiring_hash(key: bytes, value: ExpiringHash) -> _Commands:
    yield from _in_pieces([b"HSET", key], chain.from_iterable(value.fields.entries.items()))
    times = value.fields.times
    for when_ms, run in groupby(times, times.get):
        for fields in _pieces(run):
            yield [b"HPEXPIREAT", key, b"%d" % (when_ms or 0), b"FIELDS", b"%d" % len(fields), *fields]


def _is_large_stream(stream: Stream) -> bool:
    elements = stream.length + sum(map(len, stream.groups.values()))
    return elements > ELEMENTS_MAX or stream.size_bytes(samples=0) > COMMAND_MAX_BYTES


def _stream(key: bytes, stream: Stream) -> _Commands:
    """Yield a RESTORE of the metadata, then one command per entry, pending entry and idempotent ID.

    An entry can be pending after it was deleted, but XCLAIM accepts only entries that exist. Such entries are
    therefore added as placeholders, claimed and deleted again.
    """
    yield _restore(key, _without_entries(stream))
    placeholders = ((entry_id, (b"", b"")) for entry_id in _deleted_pending_ids(stream))
    for entry_id, entry in merge(stream.items(), placeholders, key=itemgetter(0)):
        yield [b"XADD", key, format_id(entry_id), *entry]
    for name, group in stream.groups.items():
        yield from _pending_entries(key, name, group)
    for entry_id in _deleted_pending_ids(stream):
        # XDEL raises the stream's max-deleted-entry-id, and XSETID cannot reset that to zero. XTRIM leaves it alone.
        if stream.length and entry_id > stream.first_id:
            yield [b"XDEL", key, format_id(entry_id)]
        else:
            yield [b"XTRIM", key, b"MINID", format_id(entry_id + 1)]
    counters = [b"ENTRIESADDED", b"%d" % stream.entries_added, b"MAXDELETEDID", format_id(stream.max_deleted_id)]
    yield [b"XSETID", key, format_id(stream.last_id), *counters]
    if stream.producers is not None:
        yield configuration_entry(key, stream.producers)
        for producer, entries in stream.producers.items():
            for idempotent_id, entry_id in entries:
                yield wrap_optional(key, b"XIDMPRECORD", key, producer, idempotent_id, format_id(entry_id))


def _without_entries(stream: Stream) -> Stream:
    empty = Stream()
    for name, group in stream.groups.items():
        empty.groups[name] = Group(group.last_id, group.entries_read)
        for consumer in group.consumers.values():
            empty.groups[name].add_consumer(consumer.name, consumer.seen_ms).active_ms = consumer.active_ms
    if (producers := stream.producers) is not None:
        empty.producers = Producers(producers.duration_seconds, producers.entries_max)
        empty.producers.added = max(0, producers.added - producers.count())  # Each XIDMPRECORD adds one.
        empty.producers.duplicates = producers.duplicates
    return empty


def _deleted_pending_ids(stream: Stream) -> Iterator[int]:
    pending = merge(*(group.since(0) for group in stream.groups.values()))
    return (entry_id for entry_id, _ in groupby(pending) if stream.get(entry_id) is None)


def _pending_entries(key: bytes, name: bytes, group: Group) -> _Commands:
    for entry_id in group.since(0):
        if group.pending[entry_id][0] is not group.released:
            yield claim_command(key, name, group, entry_id, group.last_id)
    for entry_id in group.released_ids():
        options = [b"IDS", b"1", format_id(entry_id), b"RETRYCOUNT", b"%d" % group.pending[entry_id][2], b"FORCE"]
        yield wrap_optional(key, b"XNACK", key, name, b"FAIL", *options)

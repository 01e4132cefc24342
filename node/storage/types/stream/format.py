"""The stream type.

A stream is saved as its blocks, followed by its IDs, groups and consumers. It is written as the oldest RDB type that
loses nothing: 19 (Redis 7.0), 21 (7.2, with the consumers' active times), 26 (8.6) or 27 (8.8). Input is validated
completely, so an accepted stream is consistent here and in Redis.
"""

import struct
from collections.abc import Callable, Container, Generator, Iterator
from heapq import merge
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, Final

from pyredis_cluster.node.native.binding import native

from ...codecs import rdb
from ...codecs.errors import RdbFormatError
from ...int_dict import IntDict
from ...journal.optional import wrap_optional
from .. import rewrite
from ..base import Commands, Encoded, Limits, Loaded, ValueType, register
from ..digest import mix_ordered
from ..readers import CHUNK_ELEMENTS, PartsReader
from .block import SEQUENCE_BITS, UINT64_MAX, validate_block
from .groups import NEVER, READ_UNKNOWN, Consumer, Group, saturate
from .idempotency import DURATION_DEFAULT_SECONDS, DURATION_MAX_SECONDS, ENTRIES_DEFAULT, ENTRIES_MAX, Producers
from .ids import claim_command, format_id, setid_command
from .value import Stream

ID_BYTES: Final = 16
_PENDING = struct.Struct("<16sq")
"""The start of a pending entry in an RDB file: its ID and its delivery time."""


@register
class StreamType(ValueType[Stream]):
    name = b"stream"
    classes = (Stream,)
    group = acl_category = "stream"
    event_class = "t"
    rdb_types = (
        rdb.TYPE_STREAM_LISTPACKS,
        rdb.TYPE_STREAM_LISTPACKS_2,
        rdb.TYPE_STREAM_LISTPACKS_3,
        rdb.TYPE_STREAM_LISTPACKS_4,
        rdb.TYPE_STREAM_LISTPACKS_5,
    )
    object_type = 6

    def encoding(self, value: Stream) -> bytes:
        return b"stream"

    def copy(self, value: Stream) -> Stream:
        return value.copy()

    def content_bytes(self, value: Stream, samples: int) -> int:
        return value.size_bytes(samples)

    def digest(self, value: Stream, digest: int) -> int:
        for entry_id, entry in value.items():
            digest = mix_ordered(digest, (b"%d.%d" % _halves(entry_id), *entry))
        return digest

    def save(self, value: Stream) -> Encoded:
        rdb_type = oldest_rdb_type(value)
        return rdb_type, _write_stream(value, rdb_type)

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        count, position = rdb.read_length(buffer, position)
        return _StreamReader(rdb_type, count), position

    def rewrite(self, key: bytes, value: Stream) -> Commands:
        elements = value.length + sum(map(len, value.groups.values()))
        is_large = elements > rewrite.ELEMENTS_MAX or value.size_bytes(samples=0) > rewrite.COMMAND_MAX_BYTES
        if is_large and not any(map(rewrite.is_long_name, _names(value))):
            yield from _rewrite_large(key, value)
        else:
            yield rewrite.restore_command(key, value)


# Saving


def _numbers(*values: int) -> bytes:
    return b"".join(map(rdb.encode_length, values))


def _halves(entry_id: int) -> tuple[int, int]:
    return entry_id >> SEQUENCE_BITS, entry_id & UINT64_MAX


def oldest_rdb_type(value: Stream) -> int:
    """Return the oldest RDB type that can represent the stream. O(consumers)."""
    rdb_type = rdb.TYPE_STREAM_LISTPACKS_2
    for group in value.groups.values():
        if group.released:
            return rdb.TYPE_STREAM_LISTPACKS_5
        if any(consumer.active_ms != consumer.seen_ms for consumer in group.consumers.values()):
            rdb_type = rdb.TYPE_STREAM_LISTPACKS_3
    return rdb_type if value.producers is None else rdb.TYPE_STREAM_LISTPACKS_4


def _write_stream(value: Stream, rdb_type: int) -> Iterator[bytes]:
    """Yield the stream's encoding in chunks. O(n)."""
    yield rdb.encode_length(len(value.block_ids()))
    yield from _write_blocks(value)
    ids = (*_halves(value.last_id), *_halves(value.first_id), *_halves(value.max_deleted_id))
    yield _numbers(value.length, *ids, value.entries_added, len(value.groups))
    for name, group in value.groups.items():
        yield rdb.encode_string(name) + _numbers(*_halves(group.last_id), group.entries_read & UINT64_MAX, len(group))
        yield from _write_pending(group)
        yield rdb.encode_length(len(group.consumers))
        for consumer in group.consumers.values():
            active = rdb.INT64.pack(consumer.active_ms) if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_3 else b""
            yield rdb.encode_string(consumer.name) + rdb.INT64.pack(consumer.seen_ms) + active
            yield from _write_ids(len(consumer), group.pending_from(0, consumer))
        if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_5:
            released = group.released_ids()
            yield from _write_ids(len(released), iter(released))
    if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_4:
        producers = value.producers
        yield from _write_producers(
            Producers(DURATION_DEFAULT_SECONDS, ENTRIES_DEFAULT) if producers is None else producers
        )


def _write_blocks(value: Stream) -> Iterator[bytes]:
    """Yield the ID and listpack of each block. The C version does not touch the reference counts of packed blocks."""
    block_ids, blocks, index = value.block_ids(), value.blocks, 0
    while native is not None and index < len(blocks):
        chunk, index = native.stream_blocks(block_ids, blocks, index)
        if not chunk:
            break
        yield chunk
    for block_id, block in value.packed_blocks(index) if index < len(blocks) else ():
        yield b"\x10%b%b" % (block_id.to_bytes(ID_BYTES), rdb.encode_string(block))


def _write_ids(count: int, ids: Iterator[int]) -> Iterator[bytes]:
    yield rdb.encode_length(count)
    while chunk := [each.to_bytes(ID_BYTES) for each in islice(ids, CHUNK_ELEMENTS)]:
        yield b"".join(chunk)


def _write_producers(producers: Producers) -> Iterator[bytes]:
    yield _numbers(producers.duration_seconds, producers.entries_max, len(producers))
    for name, entries in producers.items():
        yield rdb.encode_string(name) + rdb.encode_length(len(entries))
        yield b"".join(rdb.encode_string(each) + _numbers(*_halves(entry_id)) for each, entry_id in entries)
    yield _numbers(producers.added, producers.duplicates)


def _write_pending(group: Group) -> Iterator[bytes]:
    ids = group.pending_from(0)
    while chunk := [*islice(ids, CHUNK_ELEMENTS)]:
        out = []
        for entry_id in chunk:
            _, when_ms, count = group.delivery(entry_id)
            out.append(_PENDING.pack(entry_id.to_bytes(ID_BYTES), when_ms) + rdb.encode_length(count))
        yield b"".join(out)


# Loading

_Parse = Callable[[bytes, int], tuple[Any, int]]
"""A function like `read_string`, which returns a value and the position after it."""


def _id(buffer: bytes, position: int) -> tuple[bytes, int]:
    return rdb.read_bytes(buffer, position, ID_BYTES)


class _StreamReader(PartsReader):
    """Decodes a stream of `count` blocks. The C extension repeats these checks in `native_read_stream`."""

    def __init__(self, rdb_type: int, count: int) -> None:
        super().__init__(1)
        self._stream = Stream()
        self._parts = self._read(rdb_type, count)
        self._wanted = next(self._parts)

    def read_parts(self, buffer: bytes, position: int) -> int:
        try:
            value, position = self._wanted(buffer, position)
            self._wanted = self._parts.send(value)
        except StopIteration:
            self.remaining = 0
        except RdbFormatError as error:
            raise RdbFormatError(error.reason, max(position, error.offset)) from None
        return position

    def build(self, limits: object) -> Stream:
        return self._stream

    def _read(self, rdb_type: int, count: int) -> Generator[_Parse, Any]:
        """Yield a parser for each field in turn, and receive the parsed value."""
        starts: list[int] = []
        blocks: list[bytes] = []
        first_id, last_id, length = 0, -1, 0
        for _ in range(count):
            name = yield rdb.read_string
            blob = yield rdb.read_string
            block_id = int.from_bytes(name)
            if len(name) != ID_BYTES or block_id <= last_id:
                raise RdbFormatError("stream block has an invalid ID")
            block, ids = validate_block(block_id, blob)
            last_id = ids[-1] if ids else block_id
            if block is not None:
                first_id = first_id or ids[0]
                length += len(ids)
                starts.append(block_id)
                blocks.append(block)
        if (yield rdb.read_length) != length:
            raise RdbFormatError("stream length does not match its blocks")
        stream = self._stream = Stream.of(starts, blocks, length, first_id)
        stream.last_id = yield from _read_id()
        if stream.last_id < last_id:
            raise RdbFormatError("stream has an entry beyond its last ID")
        if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_2:
            yield from _read_id()  # the first entry's ID, which is already known
            stream.max_deleted_id = yield from _read_id()
            stream.entries_added = saturate((yield rdb.read_length))
        for _ in range((yield rdb.read_length)):
            yield from _read_group(stream, rdb_type)
        if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_4:
            yield from _read_producers(stream)


def _read_id() -> Generator[_Parse, Any, int]:
    ms = yield rdb.read_length
    sequence = yield rdb.read_length
    return int(ms << SEQUENCE_BITS | sequence)


def _read_time(first_ms: int = 0) -> Generator[_Parse, Any, int]:
    when_ms = yield rdb.read_int64
    if when_ms < first_ms:
        raise RdbFormatError("stream group has an invalid time")
    return int(when_ms)


def _read_group(stream: Stream, rdb_type: int) -> Generator[_Parse, Any]:
    name = yield rdb.read_string
    if name in stream.groups:
        raise RdbFormatError("duplicate stream group name")
    group = stream.groups[name] = Group((yield from _read_id()))
    if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_2:
        read = yield rdb.read_length
        group.entries_read = READ_UNKNOWN if read == UINT64_MAX else saturate(read)
    else:
        group.entries_read = stream.entries_up_to(group.last_id)
    pending = IntDict[tuple[int, int]]()
    for _ in range((yield rdb.read_length)):
        entry_id = int.from_bytes((yield _id))
        when_ms = yield from _read_time()
        if entry_id in pending:
            raise RdbFormatError("duplicate pending stream entry")
        pending[entry_id] = when_ms, saturate((yield rdb.read_length))
    owners = IntDict[Consumer]()
    for _ in range((yield rdb.read_length)):
        yield from _read_consumer(group, rdb_type, pending, owners)
    released = IntDict[None]()
    if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_5:
        for _ in range((yield rdb.read_length)):
            entry_id = int.from_bytes((yield _id))
            if entry_id not in pending or entry_id in owners or entry_id in released:
                raise RdbFormatError("released stream entry is not pending, or has an owner")
            released[entry_id] = None
    if len(owners) + len(released) != len(pending):
        raise RdbFormatError("pending stream entry has no consumer")
    for entry_id in sorted(owners):
        group.deliver(entry_id, owners[entry_id], *pending[entry_id])
    for entry_id in released:
        group.release(entry_id, pending[entry_id][1])


def _read_consumer(
    group: Group, rdb_type: int, pending: Container[int], owners: IntDict[Consumer]
) -> Generator[_Parse, Any]:
    name = yield rdb.read_string
    if name in group.consumers:
        raise RdbFormatError("duplicate stream consumer name")
    consumer = group.add_consumer(name, (yield from _read_time()))
    consumer.active_ms = consumer.seen_ms
    if rdb_type >= rdb.TYPE_STREAM_LISTPACKS_3:
        consumer.active_ms = yield from _read_time(NEVER)
    for _ in range((yield rdb.read_length)):
        entry_id = int.from_bytes((yield _id))
        if entry_id not in pending or entry_id in owners:
            raise RdbFormatError("consumer's stream entry is not pending, or has another owner")
        owners[entry_id] = consumer


def _read_producers(stream: Stream) -> Generator[_Parse, Any]:
    duration_seconds = yield rdb.read_length
    entries_max = yield rdb.read_length
    if not (0 < duration_seconds <= DURATION_MAX_SECONDS and 0 < entries_max <= ENTRIES_MAX):
        raise RdbFormatError("stream has invalid IDMP limits")
    producers = Producers(duration_seconds, entries_max)
    for _ in range((yield rdb.read_length)):
        name = yield rdb.read_string
        for _ in range((yield rdb.read_length)):
            idempotent_id = yield rdb.read_string
            entry_id = yield from _read_id()
            # The entry's ID gives its age. Expired records are dropped on the next access.
            producers.record(name, idempotent_id, entry_id, entry_id >> SEQUENCE_BITS)
    producers.added = saturate((yield rdb.read_length))
    producers.duplicates = saturate((yield rdb.read_length))
    is_default = (duration_seconds, entries_max) == (DURATION_DEFAULT_SECONDS, ENTRIES_DEFAULT)
    if not is_default or producers.added or producers.duplicates:
        stream.producers = producers


# Rewriting


def _rewrite_large(key: bytes, stream: Stream) -> Commands:
    """Yield a RESTORE of the metadata, then one command per entry, pending entry and idempotent ID.

    An entry can be pending after it was deleted, but XCLAIM accepts only entries that exist. Such entries are
    therefore added as placeholders, claimed and deleted again.
    """
    yield rewrite.restore_command(key, _without_entries(stream))
    placeholders = ((entry_id, (b"", b"")) for entry_id in _deleted_pending_ids(stream))
    for entry_id, entry in merge(stream.items(), placeholders, key=itemgetter(0)):
        yield [b"XADD", key, format_id(entry_id), *entry]
    for name, group in stream.groups.items():
        yield from _pending_entries(key, name, group)
    yield from _delete_placeholders(key, stream)
    added = saturate(stream.entries_added)
    counters = [b"ENTRIESADDED", b"%d" % added, b"MAXDELETEDID", format_id(stream.max_deleted_id)]
    yield [b"XSETID", key, format_id(stream.last_id), *counters]
    # No group may have read more than has been added at any step, because a copy of that step would lower the count.
    for name, group in stream.groups.items():
        if group.entries_read != READ_UNKNOWN:
            yield setid_command(key, name, group)
    if stream.producers is not None:
        yield configuration_entry(key, stream.producers)
        for producer, entries in stream.producers.items():
            for idempotent_id, entry_id in entries:
                yield wrap_optional(key, b"XIDMPRECORD", key, producer, idempotent_id, format_id(entry_id))


def _names(stream: Stream) -> Iterator[bytes]:
    for name, group in stream.groups.items():
        yield name
        yield from group.consumers
    if stream.producers is not None:
        yield from (name for name, _ in stream.producers.items())


def _without_entries(stream: Stream) -> Stream:
    empty = Stream()
    for name, group in stream.groups.items():
        empty.groups[name] = Group(group.last_id)
        for consumer in group.consumers.values():
            empty.groups[name].add_consumer(consumer.name, consumer.seen_ms).active_ms = consumer.active_ms
    if (producers := stream.producers) is not None:
        empty.producers = Producers(producers.duration_seconds, producers.entries_max)
        empty.producers.added = max(0, producers.added - producers.count())  # Each XIDMPRECORD adds one.
        empty.producers.duplicates = producers.duplicates
    return empty


def _deleted_pending_ids(stream: Stream) -> Iterator[int]:
    pending = merge(*(group.pending_from(0) for group in stream.groups.values()))
    return (entry_id for entry_id, _ in groupby(pending) if stream.get(entry_id) is None)


def _delete_placeholders(key: bytes, stream: Stream) -> Commands:
    # XDEL raises the stream's max-deleted-entry-id, which Redis's XSETID cannot reset to zero. XTRIM leaves it alone.
    if not stream.length:
        yield [b"XTRIM", key, b"MAXLEN", b"0"]
        return
    yield [b"XTRIM", key, b"MINID", format_id(stream.first_id)]
    highest_id = 0
    for highest_id in (each for each in _deleted_pending_ids(stream) if each > stream.first_id):
        yield [b"XDEL", key, format_id(highest_id)]
    if highest_id > stream.max_deleted_id:
        # It may even be above the last ID, which XSETID would then reject. From 0-1, it can be set to any value.
        yield [b"XSETID", key, format_id(max(highest_id, stream.last_id)), b"MAXDELETEDID", b"0-1"]


def _pending_entries(key: bytes, name: bytes, group: Group) -> Commands:
    for entry_id in group.pending_from(0):
        if group.pending[entry_id][0] is not group.released:
            yield claim_command(key, name, group, entry_id, group.last_id)
    for entry_id in group.released_ids():
        options = [b"IDS", b"1", format_id(entry_id), b"RETRYCOUNT", b"%d" % group.pending[entry_id][2], b"FORCE"]
        yield wrap_optional(key, b"XNACK", key, name, b"FAIL", *options)


def configuration_entry(key: bytes, producers: Producers) -> list[bytes]:
    """Return the entry that gives a stream these IDMP limits, whatever the defaults of the node that replays it."""
    duration, size = b"%d" % producers.duration_seconds, b"%d" % producers.entries_max
    return wrap_optional(key, b"XCFGSET", key, b"IDMP-DURATION", duration, b"IDMP-MAXSIZE", size)

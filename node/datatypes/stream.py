"""The RDB encoding of streams: the blocks as they are in memory, then the IDs, groups and consumers.

Streams are written as type 19, which Redis 7.0 can read, unless they use features of Redis 8.6 (type 26) or 8.8
(type 27). Input is validated completely, so an accepted stream is consistent here and in Redis.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Container, Generator, Iterator
from itertools import islice
from typing import Any, Final

from ..encodings import rdb
from ..encodings.errors import RdbFormatError
from ..native.binding import native
from ..values.stream.block import SEQUENCE_BITS, UINT64_MAX, validate_block
from ..values.stream.groups import DELIVERIES_MAX, NEVER, READ_UNKNOWN, Consumer, Group
from ..values.stream.idempotency import (
    DURATION_DEFAULT_SECONDS,
    DURATION_MAX_SECONDS,
    ENTRIES_DEFAULT,
    ENTRIES_MAX,
    Producers,
)
from ..values.stream.stream import Stream
from .readers import PartsReader

ID_BYTES: Final = 16
PIECE_MAX_ENTRIES: Final = 512
"""The number of pending entries per chunk."""

_PENDING = struct.Struct("<16sq")
_TIME = struct.Struct("<q")


def _numbers(*values: int) -> bytes:
    return b"".join(map(rdb.encode_length, values))


def _halves(entry_id: int) -> tuple[int, int]:
    return entry_id >> SEQUENCE_BITS, entry_id & UINT64_MAX


def stream_type(value: Stream) -> int:
    """Return the oldest RDB type that can represent the stream. O(groups)."""
    if any(group.released for group in value.groups.values()):
        return rdb.TYPE_STREAM_LISTPACKS_5
    return rdb.TYPE_STREAM_LISTPACKS_2 if value.producers is None else rdb.TYPE_STREAM_LISTPACKS_4


def encode_stream(value: Stream) -> Iterator[bytes]:
    """Yield the stream's encoding as `stream_type(value)`, in chunks. O(n)."""
    value_type = stream_type(value)
    yield rdb.encode_length(len(value.block_ids()))
    yield from _blocks(value)
    ids = (*_halves(value.last_id), *_halves(value.first_id), *_halves(value.max_deleted_id))
    yield _numbers(value.length, *ids, value.entries_added, len(value.groups))
    for name, group in value.groups.items():
        yield rdb.encode_string(name) + _numbers(*_halves(group.last_id), group.entries_read & UINT64_MAX, len(group))
        yield from _pending(group)
        yield rdb.encode_length(len(group.consumers))
        for consumer in group.consumers.values():
            active = _TIME.pack(consumer.active_ms) if value_type >= rdb.TYPE_STREAM_LISTPACKS_3 else b""
            yield rdb.encode_string(consumer.name) + _TIME.pack(consumer.seen_ms) + active
            yield from _ids(len(consumer), group.since(0, consumer))
        if value_type >= rdb.TYPE_STREAM_LISTPACKS_5:
            released = group.released_ids()
            yield from _ids(len(released), iter(released))
    if value_type >= rdb.TYPE_STREAM_LISTPACKS_4:
        producers = value.producers
        yield from _producers(Producers(DURATION_DEFAULT_SECONDS, ENTRIES_DEFAULT) if producers is None else producers)


def _blocks(value: Stream) -> Iterator[bytes]:
    """Yield the ID and listpack of each block. The C version does not touch the reference counts of packed blocks."""
    block_ids, blocks, index = value.block_ids(), value.blocks, 0
    while native is not None and index < len(blocks):
        piece, index = native.stream_blocks(block_ids, blocks, index)
        if not piece:
            break
        yield piece
    for block_id, block in value.packed_blocks(index):
        yield b"\x10%b%b" % (block_id.to_bytes(ID_BYTES), rdb.encode_string(block))


def _ids(count: int, ids: Iterator[int]) -> Iterator[bytes]:
    yield rdb.encode_length(count)
    while piece := [each.to_bytes(ID_BYTES) for each in islice(ids, PIECE_MAX_ENTRIES)]:
        yield b"".join(piece)


def _producers(producers: Producers) -> Iterator[bytes]:
    yield _numbers(producers.duration_seconds, producers.entries_max, len(producers))
    for name, entries in producers.items():
        yield rdb.encode_string(name) + rdb.encode_length(len(entries))
        yield b"".join(rdb.encode_string(each) + _numbers(*_halves(entry_id)) for each, entry_id in entries)
    yield _numbers(producers.added, producers.duplicates)


def _pending(group: Group) -> Iterator[bytes]:
    ids = group.since(0)
    while piece := [*islice(ids, PIECE_MAX_ENTRIES)]:
        out = []
        for entry_id in piece:
            _, when_ms, count = group.delivery(entry_id)
            out.append(_PENDING.pack(entry_id.to_bytes(ID_BYTES), when_ms) + rdb.encode_length(count))
        yield b"".join(out)


_Parse = Callable[[bytes, int], tuple[Any, int]]
"""A function like `read_string`, which returns a value and the position after it."""


def _bytes(count: int) -> _Parse:
    def parse(buffer: bytes, position: int) -> tuple[bytes, int]:
        stop = position + count
        if stop > len(buffer):
            raise rdb.NeedMoreData(stop)
        return buffer[position:stop], stop

    return parse


_id = _bytes(ID_BYTES)
_time = _bytes(_TIME.size)


class StreamReader(PartsReader):
    """Decodes a stream of `count` blocks."""

    __slots__ = ("_parts", "_stream", "_wanted")

    def __init__(self, value_type: int, count: int) -> None:
        super().__init__(1)
        self._stream = Stream()
        self._parts = self._read(value_type, count)
        self._wanted = next(self._parts)

    def read(self, buffer: bytes, position: int) -> int:
        start = position
        try:
            while True:
                value, position = self._wanted(buffer, position)
                self._wanted = self._parts.send(value)
        except StopIteration:
            self.remaining = 0
        except rdb.NeedMoreData:
            if position == start:
                raise
        except RdbFormatError as error:
            raise RdbFormatError(error.reason, max(position, error.offset)) from None
        return position

    def build(self, limits: object) -> Stream:
        return self._stream

    def _read(self, value_type: int, count: int) -> Generator[_Parse, Any, None]:
        """Yield a parser for each field in turn, and receive the parsed value."""
        starts: list[int] = []
        blocks: list[bytes] = []
        first_id, last_id, length = 0, -1, 0
        for _ in range(count):
            name = yield rdb.read_string
            blob = yield rdb.read_string
            block_id = int.from_bytes(name)
            if len(name) != ID_BYTES or block_id <= last_id:
                raise RdbFormatError("stream block with a wrong ID")
            block, ids = validate_block(block_id, blob)
            last_id = ids[-1] if ids else block_id
            if block is not None:
                first_id = first_id or ids[0]
                length += len(ids)
                starts.append(block_id)
                blocks.append(block)
        if (yield rdb.read_length) != length:
            raise RdbFormatError("stream of another length than its blocks")
        stream = self._stream = Stream.of(starts, blocks, length, first_id)
        stream.last_id = yield from _read_id()
        if stream.last_id < last_id:
            raise RdbFormatError("stream with an entry beyond its last ID")
        if value_type >= rdb.TYPE_STREAM_LISTPACKS_2:
            yield from _read_id()  # the first entry's ID, which is already known
            stream.max_deleted_id = yield from _read_id()
            stream.entries_added = yield rdb.read_length
        for _ in range((yield rdb.read_length)):
            yield from _read_group(stream, value_type)
        if value_type >= rdb.TYPE_STREAM_LISTPACKS_4:
            yield from _read_producers(stream)


def _read_id() -> Generator[_Parse, Any, int]:
    ms = yield rdb.read_length
    sequence = yield rdb.read_length
    return int(ms << SEQUENCE_BITS | sequence)


def _read_time(first_ms: int = 0) -> Generator[_Parse, Any, int]:
    when_ms = _TIME.unpack((yield _time))[0]
    if when_ms < first_ms:
        raise RdbFormatError("stream group with an impossible time")
    return int(when_ms)


def _read_group(stream: Stream, value_type: int) -> Generator[_Parse, Any, None]:
    name = yield rdb.read_string
    if name in stream.groups:
        raise RdbFormatError("stream with two groups of one name")
    group = stream.groups[name] = Group((yield from _read_id()))
    if value_type >= rdb.TYPE_STREAM_LISTPACKS_2:
        read = yield rdb.read_length
        group.entries_read = READ_UNKNOWN if read == UINT64_MAX else read
    else:
        group.entries_read = stream.entries_up_to(group.last_id)
    pending: dict[int, tuple[int, int]] = {}
    for _ in range((yield rdb.read_length)):
        entry_id = int.from_bytes((yield _id))
        when_ms = yield from _read_time()
        if entry_id in pending:
            raise RdbFormatError("stream group with an entry that is pending twice")
        pending[entry_id] = when_ms, min((yield rdb.read_length), DELIVERIES_MAX)
    owners: dict[int, Consumer] = {}
    for _ in range((yield rdb.read_length)):
        yield from _read_consumer(group, value_type, pending, owners)
    released: dict[int, None] = {}
    if value_type >= rdb.TYPE_STREAM_LISTPACKS_5:
        for _ in range((yield rdb.read_length)):
            entry_id = int.from_bytes((yield _id))
            if entry_id not in pending or entry_id in owners or entry_id in released:
                raise RdbFormatError("stream group with a released entry that isn't its own")
            released[entry_id] = None
    if len(owners) + len(released) != len(pending):
        raise RdbFormatError("stream group with a pending entry that is no consumer's")
    for entry_id in sorted(owners):
        group.deliver(entry_id, owners[entry_id], *pending[entry_id])
    for entry_id in released:
        group.release(entry_id, pending[entry_id][1])


def _read_consumer(
    group: Group, value_type: int, pending: Container[int], owners: dict[int, Consumer]
) -> Generator[_Parse, Any, None]:
    name = yield rdb.read_string
    if name in group.consumers:
        raise RdbFormatError("stream group with two consumers of one name")
    consumer = group.add_consumer(name, (yield from _read_time()))
    consumer.active_ms = consumer.seen_ms
    if value_type >= rdb.TYPE_STREAM_LISTPACKS_3:
        consumer.active_ms = yield from _read_time(NEVER)
    for _ in range((yield rdb.read_length)):
        entry_id = int.from_bytes((yield _id))
        if entry_id not in pending or entry_id in owners:
            raise RdbFormatError("stream consumer with an entry that isn't its own")
        owners[entry_id] = consumer


def _read_producers(stream: Stream) -> Generator[_Parse, Any, None]:
    duration_seconds = yield rdb.read_length
    entries_max = yield rdb.read_length
    if not (0 < duration_seconds <= DURATION_MAX_SECONDS and 0 < entries_max <= ENTRIES_MAX):
        raise RdbFormatError("stream with impossible limits of idempotent IDs")
    producers = Producers(duration_seconds, entries_max)
    for _ in range((yield rdb.read_length)):
        name = yield rdb.read_string
        for _ in range((yield rdb.read_length)):
            idempotent_id = yield rdb.read_string
            entry_id = yield from _read_id()
            # The entry's ID gives its age. Expired records are dropped on the next access.
            producers.record(name, idempotent_id, entry_id, entry_id >> SEQUENCE_BITS)
    producers.added = yield rdb.read_length
    producers.duplicates = yield rdb.read_length
    is_default = (duration_seconds, entries_max) == (DURATION_DEFAULT_SECONDS, ENTRIES_DEFAULT)
    if not is_default or producers.added or producers.duplicates:
        stream.producers = producers

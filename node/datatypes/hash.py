"""Hashes of which fields have times, as bytes of the RDB format: Redis's forms since 7.4, and Valkey's since 9.0.

Redis: the earliest time, then either one listpack of (field, value, time or 0), with the earliest first, or each field
with its time, counted from the earliest one: 1 is that itself, 0 is none. Before the release of 7.4 the earliest time
was left out, and times were absolute. Valkey: each field with its value and its time, or -1.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from ..encodings import listpack, rdb
from ..encodings.errors import RdbFormatError
from ..values.expiring_hash import LISTPACK_EX, ExpiringHash
from .readers import PartsReader

if TYPE_CHECKING:
    from .base import Limits

TIME_MAX_MS: Final = (1 << 48) - 1
"""Redis: EB_EXPIRE_TIME_MAX."""

PIECE_MAX_FIELDS: Final = 256
_NEVER: Final = -1


def encode_expiring_hash(value: ExpiringHash) -> tuple[int, Iterator[bytes]]:
    """encode_expiring_hash(hash) -> its type in the RDB format, and its bytes in pieces."""
    if value.encoding == LISTPACK_EX:
        return rdb.TYPE_HASH_LISTPACK_EX, _listpack(value)
    return rdb.TYPE_HASH_METADATA, _fields(value)


def _listpack(value: ExpiringHash) -> Iterator[bytes]:
    entries, times = value.fields.entries, value.fields.times
    # Redis deletes from the front until it meets a field that lives on.
    set_expiry_time = sorted((when_ms, field) for field in times if (when_ms := times.get(field)) is not None)
    parts = [part for when_ms, field in set_expiry_time for part in (field, entries[field], b"%d" % when_ms)]
    parts += [part for field, text in entries.items() if field not in times for part in (field, text, b"0")]
    yield rdb.INT64.pack(times.first_ms())
    yield rdb.encode_string(listpack.encode(parts))


def _fields(value: ExpiringHash) -> Iterator[bytes]:
    fields = value.fields
    first_ms = fields.times.first_ms()
    yield rdb.INT64.pack(first_ms) + rdb.encode_length(len(fields))
    encode_string, encode_length, time_of = rdb.encode_string, rdb.encode_length, fields.times.get
    rest = iter(fields.entries.items())
    while piece := [*islice(rest, PIECE_MAX_FIELDS)]:
        yield b"".join(
            [
                encode_length(0 if (when_ms := time_of(field)) is None else when_ms - first_ms + 1)
                + encode_string(field)
                + encode_string(text)
                for field, text in piece
            ]
        )


def read_listpack(blob: bytes, limits: Limits) -> Any:
    """read_listpack(blob, limits) -> the hash of (field, value, time or 0) in a listpack; None if it is empty. O(n)."""
    parts = listpack.decode(blob)
    if len(parts) % 3:
        raise RdbFormatError("hash field without a value or a time")
    times = {}
    for field, text in zip(parts[::3], parts[2::3], strict=True):
        if not text.isdigit():
            raise RdbFormatError("time of a hash field that is no number")
        times[field] = int(text)
    return _built(dict(zip(parts[::3], parts[1::3], strict=True)), times, len(parts) // 3, limits)


def _built(entries: dict[bytes, bytes], times: dict[bytes, int], count: int, limits: Limits) -> Any:
    if len(entries) != count:
        raise RdbFormatError("duplicate hash fields")
    if not entries:
        return None
    if max(times.values()) > TIME_MAX_MS:
        raise RdbFormatError("time of a hash field that is out of range")
    times = {field: when_ms for field, when_ms in times.items() if when_ms}
    entries_max, value_max_bytes = limits.hash_max_listpack_entries, limits.hash_max_listpack_value
    return ExpiringHash.with_ttls(entries, times, entries_max, value_max_bytes)


class ExpiringHashReader(PartsReader):
    """Reads a hash that is written field by field; `first_ms` is what Redis's times are counted from, 0 if absolute."""

    __slots__ = ("_count", "_entries", "_first_ms", "_read_one", "_times")

    def __init__(self, value_type: int, count: int, first_ms: int = 0) -> None:
        super().__init__(count)
        self._count = count
        self._first_ms = first_ms
        self._entries: dict[bytes, bytes] = {}
        self._times: dict[bytes, int] = {}
        self._read_one = self._read_valkey if value_type == rdb.TYPE_VALKEY_HASH_2 else self._read_redis

    def read(self, buffer: bytes, position: int) -> int:
        """read(buffer, position) -> the position after what was taken. Raises Short if that is nothing."""
        start = position
        try:
            while self.remaining:
                position = self._read_one(buffer, position)
                self.remaining -= 1
        except rdb.NeedMoreData:
            if position == start:
                raise
        return position

    def _read_redis(self, buffer: bytes, position: int) -> int:
        after_ms, position = rdb.read_length(buffer, position)
        field, position = rdb.read_string(buffer, position)
        self._entries[field], position = rdb.read_string(buffer, position)
        self._times[field] = after_ms and after_ms + self._first_ms
        return position

    def _read_valkey(self, buffer: bytes, position: int) -> int:
        field, position = rdb.read_string(buffer, position)
        text, position = rdb.read_string(buffer, position)
        stop = position + rdb.INT64.size
        if stop > len(buffer):
            raise rdb.NeedMoreData(stop)
        when_ms = rdb.INT64.unpack_from(buffer, position)[0]
        if when_ms < _NEVER:
            raise RdbFormatError("time of a hash field that is out of range", position)
        self._entries[field] = text
        self._times[field] = 0 if when_ms == _NEVER else when_ms
        return stop

    def build(self, limits: Limits) -> Any:
        """build(limits) -> the hash, or None if it has no field. `remaining` is 0."""
        return _built(self._entries, self._times, self._count, limits)


def read_expiring_hash(value_type: int, buffer: bytes, position: int, limits: Limits) -> tuple[Any, int]:
    """read_expiring_hash(type, buffer, position, limits) -> (hash or a `PartsReader`, position), as `read_value`."""
    first_ms = 0
    if value_type in (rdb.TYPE_HASH_METADATA, rdb.TYPE_HASH_LISTPACK_EX):
        if position + rdb.INT64.size > len(buffer):
            raise rdb.NeedMoreData(position + rdb.INT64.size)
        first_ms = rdb.INT64.unpack_from(buffer, position)[0]
        if not 0 <= first_ms <= TIME_MAX_MS + 1:
            raise RdbFormatError("earliest time of a hash that is out of range", position)
        position += rdb.INT64.size
    if value_type in (rdb.TYPE_HASH_LISTPACK_EX, rdb.TYPE_HASH_LISTPACK_EX_PRE_GA):
        blob, after = rdb.read_string(buffer, position)
        return read_listpack(blob, limits), after
    count, position = rdb.read_length(buffer, position)
    return ExpiringHashReader(value_type, count, first_ms - 1 if value_type == rdb.TYPE_HASH_METADATA else 0), position

"""The hash type, with and without field TTLs.

Redis (since 7.4) saves a hash with TTLs as its earliest expiry time, followed either by a listpack of (field, value,
time or 0) or by each field with a relative time: 0 for none, 1 for the earliest. The PRE_GA types have no earliest time
and use absolute times. Valkey (since 9.0) saves each field with its value and its absolute time, or -1.
"""

from collections.abc import Iterator
from itertools import chain, groupby, islice
from typing import Any, Final

from pyredis_cluster.node.protocol.arguments.numbers import integer_or_none

from ...codecs import listpack, rdb, ziplist, zipmap
from ...codecs.errors import RdbFormatError
from ...expiry_index import AnyExpiryIndex
from ...table import Mapping
from ..base import Commands, Encoded, Limits, Loaded, ValueType, register
from ..digest import hash_pair, mix_unordered
from ..readers import CHUNK_ELEMENTS, PartsReader, StringsReader, read_blob, write_strings
from ..rewrite import batched_commands, batches
from ..sizes import extrapolate, mapping_bytes, ttl_bytes
from . import templates
from .value import LISTPACK, LISTPACK_EX, TIME_MAX_MS, Hash

STORED_TIME_MAX_MS: Final = (1 << 48) - 1
"""The latest expiry time of a field in a file (Redis: EB_EXPIRE_TIME_MAX)."""

_VALKEY_NO_TTL: Final = -1
_BLOB_DECODERS: Final = {
    rdb.TYPE_HASH_ZIPMAP: zipmap.decode,
    rdb.TYPE_HASH_ZIPLIST: ziplist.decode,
    rdb.TYPE_HASH_LISTPACK: listpack.decode,
}
_TYPES_WITH_TTLS: Final = (
    rdb.TYPE_HASH_METADATA_PRE_GA,
    rdb.TYPE_HASH_LISTPACK_EX_PRE_GA,
    rdb.TYPE_HASH_METADATA,
    rdb.TYPE_HASH_LISTPACK_EX,
    rdb.TYPE_VALKEY_HASH_2,
)


@register
class HashType(ValueType[Hash]):
    name = b"hash"
    classes = (Hash,)
    group = acl_category = "hash"
    event_class = "h"
    rdb_types = (rdb.TYPE_HASH, *_BLOB_DECODERS, *_TYPES_WITH_TTLS, *templates.TYPES_WITH_NAMES)
    object_type = 4

    def encoding(self, value: Hash) -> bytes:
        return LISTPACK_EX if value.encoding is LISTPACK and value.expiries is not None else value.encoding

    def copy(self, value: Hash) -> Hash:
        return value.copy()

    def content_bytes(self, value: Hash, samples: int) -> int:
        size = mapping_bytes(value.fields, samples)
        if value.expiries is not None:
            size += extrapolate(map(ttl_bytes, value.expiries), len(value.expiries), samples)
        return size

    def digest(self, value: Hash, digest: int) -> int:
        with_ttl = value.expiries or ()
        items = value.fields.items()
        return mix_unordered(digest, (hash_pair(*item, has_ttl=item[0] in with_ttl) for item in items))

    def save(self, value: Hash) -> Encoded:
        if value.expiries is not None:
            if value.encoding == LISTPACK:
                return rdb.TYPE_HASH_LISTPACK_EX, _write_listpack_with_ttls(value.fields, value.expiries)
            return rdb.TYPE_HASH_METADATA, _write_fields_with_ttls(value.fields, value.expiries)
        strings = chain.from_iterable(value.fields.items())
        if value.encoding == LISTPACK:
            return rdb.TYPE_HASH_LISTPACK, (rdb.encode_string(listpack.encode(strings)),)
        return rdb.TYPE_HASH, write_strings(len(value), strings)

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        if rdb_type in _TYPES_WITH_TTLS:
            return _load_with_ttls(rdb_type, buffer, position, limits)
        if rdb_type in templates.TYPES_WITH_NAMES:
            elements, position = templates.read_with_names(rdb_type, buffer, position)
            return build_hash(elements, limits), position
        if rdb_type in _BLOB_DECODERS:
            return read_blob(buffer, position, lambda blob: build_hash(_BLOB_DECODERS[rdb_type](blob), limits))
        count, position = rdb.read_length(buffer, position)
        return StringsReader(count, build_hash, width=2), position

    def rewrite(self, key: bytes, value: Hash) -> Commands:
        yield from batched_commands([b"HSET", key], chain.from_iterable(value.fields.items()))
        if value.expiries is not None:
            expiries = value.expiries
            for when_ms, run in groupby(expiries, expiries.get):
                for fields in batches(run):
                    yield [b"HPEXPIREAT", key, b"%d" % (when_ms or 0), b"FIELDS", b"%d" % len(fields), *fields]


def build_hash(elements: list[bytes], limits: Limits) -> Hash | None:
    if not elements:
        return None
    if len(elements) & 1:
        raise RdbFormatError("hash field has no value")
    items = zip(elements[::2], elements[1::2], strict=True)
    value = Hash.of(items, limits.hash_max_listpack_entries, limits.hash_max_listpack_value)
    if len(value) * 2 != len(elements):
        raise RdbFormatError("duplicate hash fields")
    return value


def _write_listpack_with_ttls(entries: Mapping[bytes], expiries: AnyExpiryIndex) -> Iterator[bytes]:
    # Sorted by time, because Redis expires fields from the front until it meets a live one.
    expiring = sorted((when_ms, field) for field, when_ms in expiries.items())
    parts = [part for when_ms, field in expiring for part in (field, entries[field], b"%d" % when_ms)]
    parts += [part for field, data in entries.items() if field not in expiries for part in (field, data, b"0")]
    yield rdb.INT64.pack(expiries.first_ms())
    yield rdb.encode_string(listpack.encode(parts))


def _write_fields_with_ttls(entries: Mapping[bytes], expiries: AnyExpiryIndex) -> Iterator[bytes]:
    first_ms = expiries.first_ms()
    yield rdb.INT64.pack(first_ms) + rdb.encode_length(len(entries))

    def encode(item: tuple[bytes, bytes]) -> bytes:
        when_ms = expiries.get(item[0])
        relative_ms = 0 if when_ms is None else when_ms - first_ms + 1
        return rdb.encode_length(relative_ms) + rdb.encode_string(item[0]) + rdb.encode_string(item[1])

    remaining = iter(entries.items())
    while chunk := b"".join(map(encode, islice(remaining, CHUNK_ELEMENTS))):
        yield chunk


def _load_with_ttls(rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
    first_ms = 1
    if rdb_type in (rdb.TYPE_HASH_METADATA, rdb.TYPE_HASH_LISTPACK_EX):
        first_ms, position = rdb.read_int64(buffer, position)
        if not 0 <= first_ms <= STORED_TIME_MAX_MS + 1:
            raise RdbFormatError("earliest expiry time of a hash is out of range", position)
    if rdb_type in (rdb.TYPE_HASH_LISTPACK_EX, rdb.TYPE_HASH_LISTPACK_EX_PRE_GA):
        return read_blob(buffer, position, lambda blob: _build_from_triples(listpack.decode(blob), limits))
    count, position = rdb.read_length(buffer, position)
    return _FieldsReader(rdb_type, count, first_ms - 1), position


def _build_from_triples(parts: list[bytes], limits: Limits) -> Hash | None:
    if len(parts) % 3:
        raise RdbFormatError("hash field has no value or no expiry time")
    times_ms: list[Any] = [*map(integer_or_none, parts[2::3])]
    if None in times_ms:
        raise RdbFormatError("expiry time of a hash field is not a number")
    entries = dict(zip(parts[::3], parts[1::3], strict=True))
    expiries = dict(zip(parts[::3], times_ms, strict=True))
    return _build_with_ttls(entries, expiries, len(parts) // 3, limits)


def _build_with_ttls(
    entries: dict[bytes, bytes], expiries: dict[bytes, int], count: int, limits: Limits
) -> Hash | None:
    if len(entries) != count:
        raise RdbFormatError("duplicate hash fields")
    if not entries:
        return None
    if min(expiries.values()) < 0 or max(expiries.values()) > STORED_TIME_MAX_MS:
        raise RdbFormatError("expiry time of a hash field is out of range")
    # A rewrite or a migration repeats each time with HPEXPIREAT, which would reject a later one.
    times = [(field, min(when_ms, TIME_MAX_MS)) for field, when_ms in expiries.items() if when_ms]
    return Hash.of(entries.items(), limits.hash_max_listpack_entries, limits.hash_max_listpack_value, times)


class _FieldsReader(PartsReader):
    """Decodes fields with TTLs. Redis's expiry times are relative to `base_ms`."""

    def __init__(self, rdb_type: int, count: int, base_ms: int) -> None:
        super().__init__(count)
        self._is_valkey = rdb_type == rdb.TYPE_VALKEY_HASH_2
        self._count = count
        self._base_ms = base_ms
        self._entries: dict[bytes, bytes] = {}
        self._expiries: dict[bytes, int] = {}

    def read_parts(self, buffer: bytes, position: int) -> int:
        if not self._is_valkey:
            relative_ms, position = rdb.read_length(buffer, position)
            when_ms = relative_ms and relative_ms + self._base_ms
        field, position = rdb.read_string(buffer, position)
        data, position = rdb.read_string(buffer, position)
        if self._is_valkey:
            when_ms, position = rdb.read_int64(buffer, position)
        self._entries[field] = data
        self._expiries[field] = 0 if when_ms == _VALKEY_NO_TTL else when_ms
        self.remaining -= 1
        return position

    def build(self, limits: Limits) -> Hash | None:
        return _build_with_ttls(self._entries, self._expiries, self._count - self.remaining, limits)

    def take(self, limits: Limits) -> Hash | None:
        taken = self.build(limits)
        self._entries, self._expiries, self._count = {}, {}, self.remaining
        return taken

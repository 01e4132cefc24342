"""The sorted set type."""

from collections.abc import Iterator
from itertools import chain
from math import inf, isnan, nan
from typing import Final

from pyredis_cluster.node.native.binding import native
from pyredis_cluster.node.protocol.doubles import format_double, format_grisu2

from ...codecs import listpack, rdb, ziplist
from ...codecs.errors import RdbFormatError
from ..base import Commands, Encoded, Limits, Loaded, ValueType, register
from ..digest import hash_pair, mix_unordered
from ..readers import CHUNK_ELEMENTS, PartsReader, read_blob
from ..rewrite import batched_commands
from ..sizes import mapping_bytes
from .value import LISTPACK, SortedSet

INDEX_BYTES: Final = 650
INDEX_BYTES_PER_MEMBER: Final = 18
"""The estimated memory of a `ScoreIndex`: a fixed part, and a part for each member."""

_SPECIAL_SCORES: Final = {253: nan, 254: inf, 255: -inf}
"""In the old RDB type with decimal scores, these length bytes stand for a score by themselves."""


@register
class SortedSetType(ValueType[SortedSet]):
    name = b"zset"
    classes = (SortedSet,)
    group = "sorted-set"
    acl_category = "sortedset"
    event_class = "z"
    rdb_types = (rdb.TYPE_ZSET, rdb.TYPE_ZSET_2, rdb.TYPE_ZSET_ZIPLIST, rdb.TYPE_ZSET_LISTPACK)
    object_type = 3

    def encoding(self, value: SortedSet) -> bytes:
        return value.encoding

    def copy(self, value: SortedSet) -> SortedSet:
        return value.copy()

    def content_bytes(self, value: SortedSet, samples: int) -> int:
        index_bytes = INDEX_BYTES + INDEX_BYTES_PER_MEMBER * len(value) if value.is_indexed else 0
        return index_bytes + mapping_bytes(value.scores, samples)

    def digest(self, value: SortedSet, digest: int) -> int:
        pairs = value.scores.items()
        return mix_unordered(digest, (hash_pair(member, format_grisu2(score)) for member, score in pairs))

    def save(self, value: SortedSet) -> Encoded:
        if value.encoding == LISTPACK:
            elements = chain.from_iterable((member, format_double(score)) for member, score in value.items())
            return rdb.TYPE_ZSET_LISTPACK, (rdb.encode_string(listpack.encode(elements)),)
        return rdb.TYPE_ZSET_2, _write_members(value)

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        if rdb_type in (rdb.TYPE_ZSET, rdb.TYPE_ZSET_2):
            count, position = rdb.read_length(buffer, position)
            return _MembersReader(rdb_type, count), position
        decode = listpack.decode if rdb_type == rdb.TYPE_ZSET_LISTPACK else ziplist.decode
        return read_blob(buffer, position, lambda blob: _build_from_pairs(decode(blob), limits))

    def rewrite(self, key: bytes, value: SortedSet) -> Commands:
        pairs = zip(map(format_double, value.scores.values()), value.scores, strict=True)
        return batched_commands([b"ZADD", key], chain.from_iterable(pairs))


def build_sorted_set(members: list[bytes], scores: list[float], limits: Limits) -> SortedSet | None:
    if not members:
        return None
    by_member = dict(zip(members, scores, strict=True))
    if len(by_member) != len(members):
        raise RdbFormatError("duplicate sorted set members")
    if any(map(isnan, scores)):
        raise RdbFormatError("sorted set score is not a number")
    return SortedSet.of(by_member, limits.zset_max_listpack_entries, limits.zset_max_listpack_value)


def _build_from_pairs(elements: list[bytes], limits: Limits) -> SortedSet | None:
    if len(elements) & 1:
        raise RdbFormatError("sorted set member has no score")
    return build_sorted_set(elements[::2], [*map(_parse_score, elements[1::2])], limits)


def _parse_score(score: bytes) -> float:
    try:
        return float(score)
    except ValueError:
        raise RdbFormatError("sorted set score is not a number") from None


def _write_members(value: SortedSet) -> Iterator[bytes]:
    yield rdb.encode_length(len(value))
    # Highest score first, so that Redis inserts each member at the head of its skip list.
    for stop in range(len(value), 0, -CHUNK_ELEMENTS):
        items = value.items(max(0, stop - CHUNK_ELEMENTS), stop)
        yield b"".join([rdb.encode_string(member) + rdb.DOUBLE.pack(score) for member, score in reversed(items)])


class _MembersReader(PartsReader):
    def __init__(self, rdb_type: int, count: int) -> None:
        super().__init__(count)
        self._is_binary = rdb_type == rdb.TYPE_ZSET_2
        self._members: list[bytes] = []
        self._scores: list[float] = []

    def read_parts(self, buffer: bytes, position: int) -> int:
        before = len(self._members)
        if self._is_binary and native is not None:
            position = native.rdb_strings(buffer, position, self.remaining, self._members, self._scores)
        if len(self._members) == before:
            member, position = rdb.read_string(buffer, position)
            score, position = (_read_binary_score if self._is_binary else _read_text_score)(buffer, position)
            self._members.append(member)
            self._scores.append(score)
        self.remaining -= len(self._members) - before
        return position

    def build(self, limits: Limits) -> SortedSet | None:
        return build_sorted_set(self._members, self._scores, limits)

    def take(self, limits: Limits) -> SortedSet | None:
        taken, self._members, self._scores = self.build(limits), [], []
        return taken


def _read_binary_score(buffer: bytes, position: int) -> tuple[float, int]:
    data, position = rdb.read_bytes(buffer, position, rdb.DOUBLE.size)
    return rdb.DOUBLE.unpack(data)[0], position


def _read_text_score(buffer: bytes, position: int) -> tuple[float, int]:
    (length,), position = rdb.read_bytes(buffer, position, 1)
    if length in _SPECIAL_SCORES:
        return _SPECIAL_SCORES[length], position
    score, position = rdb.read_bytes(buffer, position, length)
    return _parse_score(score), position

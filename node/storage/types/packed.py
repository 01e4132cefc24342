"""Packed collections: a small, idle collection stored as one immutable object instead of dozens.

Unpacking returns a new collection with the same elements, order and encoding, at about 0.1 µs per element. Only what
Redis would keep in one listpack or intset is packed, and short lists.

A packed value is a Latin-1 `str`, the only `str` in the keyspace: one character for the format, then the elements as
msgpack. Instances of a class of our own would be traversed by the garbage collector, once per key.

A sorted set is packed in ascending order, with its scores as integers where those are shorter. An intset has only the
header of a msgpack array, followed by the members as in Redis: ascending integers of 2, 4 or 8 bytes.
"""

from collections.abc import Callable, Sequence
from itertools import chain
from operator import itemgetter
from struct import iter_unpack
from typing import Any, Final, NamedTuple, TypeGuard

from msgpack import Packer, unpackb

from ...native.binding import native, overridden_in_c
from ..codecs import intset
from ..expiry_index import build_expiry_index
from .hash import value as hash_values
from .hash.value import LISTPACK_EX, Hash
from .list import value as list_values
from .list.value import List
from .set import value as set_values
from .set.value import Set
from .sorted_set import value as sorted_set_values
from .sorted_set.score_index import Bound
from .sorted_set.value import Pairs, SortedSet
from .stream.value import Stream

Packed = str

PACKED_MAX_ELEMENTS: Final = 4096
"""Larger collections stay unpacked. Unpacking this many elements takes 0.1 ms."""
assert PACKED_MAX_ELEMENTS <= sorted_set_values.LINEAR_SEARCH_MAX

PACKED_MAX_LIST_BYTES: Final = 1 << 17
"""Larger lists stay unpacked. The listpack limits already bound the size of the other types."""

SCANNED_MAX_BYTES: Final = 8192 if native else 512
"""Larger values are unpacked even for a read, so that repeated reads do not scan them each time."""

STAMP_BYTES: Final = 6
NEVER_MS: Final = (1 << 8 * STAMP_BYTES) - 1
"""In a hash with field TTLs, the msgpack is followed by a little-endian stamp for each field: a time or `NEVER_MS`."""

_pack: Final[Callable[[object], bytes]] = Packer(use_bin_type=False).pack
_pack_array_header: Final[Callable[[int], bytes]] = Packer().pack_array_header


class _Format(NamedTuple):
    kind: type
    encoding: bytes
    unpack: Callable[[bytes], Any]


def _read_header(data: bytes) -> tuple[int, int]:
    """Return the count in the header of a msgpack array or map, and the header's size."""
    return (data[0] & 15, 1) if data[0] < 0xA0 else (int.from_bytes(data[1:3]), 3)


def _hash(data: bytes) -> Hash:
    result = Hash()
    result.fields = unpackb(data, raw=True, strict_map_key=False)
    return result


def _stamps(data: bytes) -> list[int]:
    first = len(data) - STAMP_BYTES * _read_header(data)[0]
    return [high << 32 | low for low, high in iter_unpack("<IH", data[first:])]


def _expiring_hash(data: bytes) -> Hash:
    stamps = _stamps(data)
    result = _hash(data[: len(data) - STAMP_BYTES * len(stamps)])
    times = zip(result.fields, stamps, strict=True)
    result.expiries = build_expiry_index({field: when_ms for field, when_ms in times if when_ms != NEVER_MS})
    return result


def _set(data: bytes) -> Set:
    return Set(unpackb(data, raw=True), set_values.LISTPACK)


def _integers(data: bytes) -> list[bytes]:
    count, start = _read_header(data)
    return [b"%d" % member for member in intset.decode_members(data[start:], count)]


def _sorted_set(data: bytes) -> SortedSet:
    scores = unpackb(data, raw=True, strict_map_key=False)
    return SortedSet.unordered({member: float(score) for member, score in scores.items()})


def _list(data: bytes, encoding: bytes) -> List:
    return List(unpackb(data, raw=True), encoding)


_HASH, _EXPIRING_HASH, _SET, _INTSET, _SORTED_SET, _LIST, _QUICKLIST = "hxsizlq"
PACKED_HASH, PACKED_SET, PACKED_INTSET, PACKED_SORTED_SET, PACKED_LIST, PACKED_QUICKLIST = map(
    ord, (_HASH, _SET, _INTSET, _SORTED_SET, _LIST, _QUICKLIST)
)
"""For the C extension, which writes packed values to snapshots without unpacking them."""
PACKED_EXPIRING_HASH = ord(_EXPIRING_HASH)
HASH_FORMATS, SET_FORMATS, INTSET_FORMAT = _HASH + _EXPIRING_HASH, _SET + _INTSET, _INTSET
LIST_FORMATS, SORTED_SET_FORMAT = _LIST + _QUICKLIST, _SORTED_SET
EMPTY_HASH, EMPTY_SET, EMPTY_INTSET = _HASH + "\x80", _SET + "\x90", _INTSET + "\x90"
EMPTY_LIST, EMPTY_SORTED_SET = _LIST + "\x90", _SORTED_SET + "\x80"
"""These stand for a missing key. They are never stored."""
_FORMATS: Final[dict[str, _Format]] = {
    _HASH: _Format(Hash, hash_values.LISTPACK, _hash),
    _EXPIRING_HASH: _Format(Hash, LISTPACK_EX, _expiring_hash),
    _SET: _Format(Set, set_values.LISTPACK, _set),
    _INTSET: _Format(Set, set_values.INTSET, lambda data: Set(_integers(data), set_values.INTSET)),
    _SORTED_SET: _Format(SortedSet, sorted_set_values.LISTPACK, _sorted_set),
    _LIST: _Format(List, list_values.LISTPACK, lambda data: _list(data, list_values.LISTPACK)),
    _QUICKLIST: _Format(List, list_values.QUICKLIST, lambda data: _list(data, list_values.QUICKLIST)),
}


def _of_hash(value: Hash) -> tuple[str, bytes] | None:
    if value.encoding is not hash_values.LISTPACK or type(value.fields) is not dict:
        return None
    if value.expiries is None:
        return _HASH, _pack(value.fields)
    times_ms = [*map(value.expiry_ms, value.fields)]
    stamps = [(when_ms & NEVER_MS).to_bytes(STAMP_BYTES, "little") for when_ms in times_ms]  # NO_TTL becomes NEVER_MS.
    return (_EXPIRING_HASH, _pack(value.fields) + b"".join(stamps)) if max(times_ms) < NEVER_MS else None


def _of_set(value: Set) -> tuple[str, bytes] | None:
    if value.encoding is set_values.INTSET:
        return _INTSET, _pack_array_header(len(value)) + intset.encode_members(map(int, value.entries))
    return (_SET, _pack([*value.entries])) if value.encoding is set_values.LISTPACK else None


def _of_sorted_set(value: SortedSet) -> tuple[str, bytes] | None:
    if value.encoding is not sorted_set_values.LISTPACK or type(value.scores) is not dict:
        return None
    scores = {
        member: int(score) if score.is_integer() and -(2.0**31) <= score < 2.0**32 else score
        for member, score in sorted(value.scores.items(), key=itemgetter(1, 0))
    }
    return _SORTED_SET, _pack(scores)


def _of_list(value: List) -> tuple[str, bytes] | None:
    if value.size_bytes > PACKED_MAX_LIST_BYTES:
        return None
    return _LIST if value.encoding is list_values.LISTPACK else _QUICKLIST, _pack([*value])


_CONTENT: Final[dict[type, Callable[[Any], tuple[str, bytes] | None]]] = {
    Hash: _of_hash,
    Set: _of_set,
    SortedSet: _of_sorted_set,
    List: _of_list,
}
COLLECTIONS: Final = frozenset((*_CONTENT, Stream))
"""The classes that `Database.pack` can compact. Streams pack their own blocks."""


def packed(value: Any) -> Any:
    """Return the packed form of a small collection, or any other value unchanged."""
    content = _CONTENT.get(type(value))
    if content is None or not 0 < len(value) <= PACKED_MAX_ELEMENTS or (found := content(value)) is None:
        return value
    tag, data = found
    return tag + data.decode("latin-1")


def unpack(value: Packed) -> Any:
    """Return a new, mutable collection with the elements of a packed one. O(n)."""
    return _FORMATS[value[0]].unpack(value[1:].encode("latin-1"))


@overridden_in_c("packed_find")
def find_in(value: Packed, key: bytes) -> Any:
    """Return a hash field's value, a sorted set member's score, or True for a set member; None if absent. O(n)."""
    found = unpack(value)
    if type(found) is Set:
        return key in found or None
    return (found.scores if type(found) is SortedSet else found.fields).get(key)


@overridden_in_c("packed_expiry")
def expiry_in(value: Packed, field: bytes) -> int:
    """Like `Hash.expiry_ms`. O(n)."""
    return int(unpack(value).expiry_ms(field))


@overridden_in_c("packed_is_readable")
def is_readable(value: Any, formats: str, now_ms: int = 0) -> TypeGuard[Packed]:
    """Return whether `value` is packed in one of the formats, is small enough to scan, and has no expired field."""
    # In pure Python, finding an expired field takes unpacking anyway.
    return (
        type(value) is Packed and value[0] in formats and value[0] != _EXPIRING_HASH and len(value) <= SCANNED_MAX_BYTES
    )


@overridden_in_c("packed_length")
def length_of(value: Packed) -> int:
    """Return the number of elements or fields of a packed value. O(1)."""
    header = ord(value[1])  # A msgpack array or map, with its count in the low 4 bits or in the next 2 bytes.
    return header & 15 if header < 0xA0 else ord(value[2]) << 8 | ord(value[3])


@overridden_in_c("packed_strings")
def strings_of(value: Packed, start: int, stop: int) -> list[bytes]:
    """Return a slice of a list or set, or of a hash's alternating fields and values. It must be in bounds."""
    if value[0] in HASH_FORMATS:
        return [*chain.from_iterable(unpack(value).fields.items())][start:stop]
    data = value[1:].encode("latin-1")
    elements: list[bytes] = _integers(data) if value[0] == _INTSET else unpackb(data, raw=True)
    return elements[start:stop]


def entries_at(value: Packed, positions: Sequence[int], width: int) -> list[bytes]:
    """Return the members (`width` 1), or the alternating fields and values (2), at some positions."""
    if len(positions) == 1:
        return strings_of(value, width * positions[0], width * (positions[0] + 1))
    strings = strings_of(value, 0, width * length_of(value))
    return [string for at in positions for string in strings[width * at : width * (at + 1)]]


@overridden_in_c("packed_filter")
def filter_members(members: list[bytes], value: Packed, is_member: bool) -> list[bytes]:
    """Return the members that are in a set, or those that are not. O(n + m)."""
    entries = unpack(value).entries
    return [member for member in members if (member in entries) is is_member]


@overridden_in_c("packed_indexes")
def indexes_in(value: Packed, element: bytes) -> list[int]:
    """Return the indexes at which a list has an element. O(n)."""
    return [*unpack(value).find(element, False, PACKED_MAX_ELEMENTS)]


@overridden_in_c("packed_count_before")
def count_before(ranking: SortedSet | Packed, bound: Bound) -> int:
    """Like `SortedSet.count_before`. O(n) for a packed set."""
    zset: SortedSet = unpacked(ranking)
    return zset.count_before(bound)


@overridden_in_c("packed_ranked")
def ranked_in(value: Packed, start: int, stop: int) -> tuple[list[bytes], list[float]]:
    """Like `SortedSet.ranked`. The ranks must be in bounds. O(n)."""
    zset: SortedSet = unpack(value)
    return zset.ranked(start, stop)


def unpacked(value: Any) -> Any:
    """Return `value` for reading. A packed value is unpacked into a temporary copy."""
    return unpack(value) if type(value) is Packed else value


def kind_of(value: Any) -> type:
    """Return the class of a value, or the class that a packed value unpacks to."""
    return _FORMATS[value[0]].kind if type(value) is Packed else type(value)


def has_field_ttls(value: Any) -> bool:
    """Return whether the value is a hash, packed or not, with field TTLs."""
    return value[0] == _EXPIRING_HASH if type(value) is Packed else type(value) is Hash and value.expiries is not None


def first_expiry_ms(value: Any) -> int:
    """Return a lower bound of the expiry times in a hash with field TTLs, packed or not."""
    return min(_stamps(value[1:].encode("latin-1"))) if type(value) is Packed else int(value.expiries.first_ms())


def encoding_of(value: Packed) -> bytes:
    """Return the OBJECT ENCODING of a packed value."""
    return _FORMATS[value[0]].encoding


# Edited copies. Only the C extension makes them. None means that the caller must unpack.


@overridden_in_c("packed_with_entries")
def with_entries(
    value: Packed, strings: list[bytes], entries_max: int, string_max_bytes: int, when_ms: int
) -> tuple[Packed, int] | None:
    """Add set members, or set alternating fields and values, if they fit the limits and the encoding.

    Fields get `when_ms`, which may be `NO_TTL` or `KEEP_TTL`. Return the copy and the number of new entries.
    """
    return None


@overridden_in_c("packed_without_entries")
def without_entries(value: Packed, names: list[bytes]) -> tuple[Packed, int] | None:
    """Remove fields or members. Return the copy, or "" if it would be empty, and the number of removed entries."""
    return None


@overridden_in_c("packed_with_scores")
def with_scores(value: object, pairs: Pairs, entries_max: int, value_max: int) -> tuple[Packed, tuple[int, int]] | None:
    """Like `SortedSet.update`, for a packed sorted set that stays within the limits. Return the copy and the counts."""
    return None


@overridden_in_c("packed_without_ranks")
def without_ranks(value: Packed, start: int, stop: int) -> Packed | None:
    """Remove the members with ranks in [start, stop). Return the copy, or "" if it would be empty."""
    return None


@overridden_in_c("packed_spliced")
def spliced(value: object, start: int, stop: int, elements: list[bytes]) -> tuple[Packed, list[bytes]] | None:
    """Replace a slice of a list. Return the copy, or "" if it would be empty, and the replaced elements.

    It applies only to a packed listpack which, with the new elements, fits one node and the smallest size class.
    """
    return None

"""Stream blocks: runs of consecutive entries, equivalent to the nodes of a Redis stream (t_stream.c).

An idle block is the same listpack as in Redis, and is written to snapshots as it is. A block that is being modified is
an `OpenBlock`. The listpack starts with the counts of live and deleted entries, the first entry's fields and a 0. Each
entry then has flags, its ID relative to the block's, its fields (unless they equal the first entry's), its values and
its element count.

An ID is the integer `milliseconds << 64 | sequence`. A block's ID is that of the first entry it ever held. An entry is
a flat tuple of fields and values.
"""

from functools import lru_cache
from itertools import chain
from operator import ge
from typing import Final

from pyredis_cluster.node.native.binding import native, overridden_in_c

from ...codecs import listpack
from ...codecs.errors import RdbFormatError

SEQUENCE_BITS: Final = 64
UINT64_MAX: Final = (1 << 64) - 1
ID_MAX: Final = (1 << 128) - 1
_INT64_SIGN: Final = 1 << 63

DATA_MAX_BYTES: Final = 1 << 30
"""The size limit of an entry and of a block (Redis: STREAM_LISTPACK_MAX_SIZE)."""

_DELETED: Final = 1
_SAME_FIELDS: Final = 2

ENTRY_MAX_BYTES: Final = 30
"""An upper bound of an entry's size, apart from its fields and values."""
SHORT_MAX_BYTES: Final = 63
SHORT_OVERHEAD: Final = 2
LONG_OVERHEAD: Final = 10
"""The listpack overhead per element: `SHORT_OVERHEAD` up to 63 bytes, and otherwise at most this."""

CACHED_MAX_BYTES: Final = 1 << 16
CACHED_BLOCKS: Final = 64
"""The number of decoded blocks that are cached, because consumers read a block in several steps."""

Entry = tuple[bytes, ...]
Entries = tuple[list[int], list[Entry]]
"""Parallel lists of IDs and entries."""

LARGE_ENTRY_BYTES = 1 << 16
"""An entry of this size stays unpacked: packing it would copy it twice and save nothing."""


def _distance(of: int, from_: int) -> int:
    """Return the difference as a signed 64-bit integer, as a listpack stores it."""
    distance = (of - from_) & UINT64_MAX
    return distance - (1 << 64) if distance & _INT64_SIGN else distance


@overridden_in_c("stream_encoded")
def encode_entries(block_id: int, fields: Entry, ids: list[int], entries: list[Entry]) -> bytes:
    """Return the listpack of a block whose header has `fields`. O(n)."""
    elements = [b"%d" % len(ids), b"0", b"%d" % len(fields), *fields, b"0"]
    for entry_id, entry in zip(ids, entries, strict=True):
        same = entry[::2] == fields
        ms = _distance(entry_id >> SEQUENCE_BITS, block_id >> SEQUENCE_BITS)
        sequence = _distance(entry_id & UINT64_MAX, block_id & UINT64_MAX)
        strings = entry[1::2] if same else (b"%d" % (len(entry) // 2), *entry)
        elements += (b"2" if same else b"0", b"%d" % ms, b"%d" % sequence, *strings, b"%d" % (len(strings) + 3))
    return listpack.encode(elements)


def decode_entries(block_id: int, blob: bytes) -> Entries:
    """Return the live entries of a block. Raise `RdbFormatError` if it is malformed. O(n)."""
    elements = listpack.decode(blob)
    try:
        live, deleted, width = map(int, elements[:3])
        at = width + 4
        fields = elements[3 : at - 1]
        if min(live, deleted, width) < 0 or elements[at - 1] != b"0":
            raise RdbFormatError("stream block has an invalid header")
        ids: list[int] = []
        entries: list[Entry] = []
        block_ms, block_sequence = block_id >> SEQUENCE_BITS, block_id & UINT64_MAX
        for _ in range(live + deleted):
            start = at
            flags, ms, sequence = map(int, elements[at : at + 3])
            at += 3
            if flags & _SAME_FIELDS:
                values = elements[at : at + width]
                entry = (*chain.from_iterable(zip(fields, values, strict=True)),)
                at += width
            else:
                size = int(elements[at]) * 2
                if not 0 <= size <= len(elements):
                    raise RdbFormatError("stream entry has an invalid field count")
                entry = (*elements[at + 1 : at + 1 + size],)
                at += 1 + size
            if int(elements[at]) != at - start:
                raise RdbFormatError("stream entry has an invalid length")
            at += 1
            if not flags & _DELETED:
                ids.append((block_ms + ms & UINT64_MAX) << SEQUENCE_BITS | (block_sequence + sequence & UINT64_MAX))
                entries.append(entry)
    except ValueError, IndexError:
        raise RdbFormatError("stream block is truncated or lacks an integer") from None
    if at != len(elements) or len(ids) != live:
        raise RdbFormatError("stream block has an invalid entry count")
    return ids, entries


def _decode(block_id: int, blob: bytes) -> Entries:
    """Decode with the C extension if possible. `decode_entries` handles unusual blocks and reports errors."""
    decoded: Entries | None = None if native is None else native.stream_decoded(block_id, blob)
    return decode_entries(block_id, blob) if decoded is None else decoded


_decode_cached = lru_cache(CACHED_BLOCKS)(_decode)


def unpack(block_id: int, blob: bytes) -> Entries:
    """Return a block's entries, which the caller must not modify. Raise `RdbFormatError` if it is malformed."""
    return _decode_cached(block_id, blob) if len(blob) <= CACHED_MAX_BYTES else _decode(block_id, blob)


def unpack_slice(block_id: int, blob: bytes, start: int, stop: int) -> Entries:
    """Return the entries at positions [start, stop) of a valid block. The C extension does not decode the others."""
    decoded: Entries | None = None if native is None else native.stream_decoded(block_id, blob, start, stop)
    if decoded is not None:
        return decoded
    ids, entries = unpack(block_id, blob)
    return ids[start:stop], entries[start:stop]


def open_block(block_id: int, blob: bytes) -> OpenBlock:
    """Unpack a block for modification. O(n)."""
    return OpenBlock(block_id, *_decode(block_id, blob))


def validate_block(block_id: int, blob: bytes) -> tuple[bytes | None, list[int]]:
    """Validate a block from an RDB file or a RESTORE payload. O(n).

    Returns:
        The block without its deleted entries (None if it has no others), and the IDs in it.

    Raises:
        RdbFormatError: If the block is malformed.
    """
    ids, entries = _decode(block_id, blob)
    if any(map(ge, [block_id - 1, *ids], ids)):
        raise RdbFormatError("stream entries out of order")
    if not ids:
        return None, ids
    head = blob[listpack.HEADER_BYTES : listpack.HEADER_BYTES + 5]
    has_canonical_header = head[0] == len(ids) < 128 and head[1:4] == b"\1\0\1"
    is_canonical = has_canonical_header and listpack.PADDED_BACK_LENGTH not in blob
    return blob if is_canonical else OpenBlock(block_id, ids, entries).packed(), ids


def entry_count(block: bytes | OpenBlock) -> int:
    """Return the number of entries in a block. O(1)."""
    if isinstance(block, bytes):
        first = block[listpack.HEADER_BYTES]
        return first if first < 0x80 else listpack.first_integer(block)
    return len(block.ids)


class OpenBlock:
    """An unpacked, mutable block. It takes ownership of `ids` and `entries`."""

    __slots__ = ("bytes_max", "deleted", "entries", "fields", "id", "ids")

    def __init__(self, block_id: int, ids: list[int], entries: list[Entry]) -> None:
        self.id = block_id
        self.ids = ids
        self.entries = entries
        self.fields: Entry = entries[0][::2]
        self.deleted = 0
        """Deleted entries still count towards the block's capacity, as in Redis."""
        self.bytes_max = 1 << 62
        """An upper bound of the listpack's size."""

    def __len__(self) -> int:
        return len(self.ids)

    @property
    def is_large(self) -> bool:
        """Whether this is a single large entry, which stays unpacked."""
        return len(self.entries) == 1 and sum(map(len, self.entries[0])) >= LARGE_ENTRY_BYTES

    def copy(self) -> OpenBlock:
        return OpenBlock(self.id, [*self.ids], [*self.entries])

    def has_capacity(self, data_bytes: int, entries_max: int, bytes_max: int) -> bool:
        """Return whether another entry fits. The block is only measured if the bound of its size does not decide."""
        free_bytes = (bytes_max or DATA_MAX_BYTES) - data_bytes
        if free_bytes <= 0 or 0 < entries_max <= len(self.ids) + self.deleted:
            return False
        if self.bytes_max >= free_bytes:
            self.bytes_max = len(self.packed())
        return self.bytes_max < free_bytes

    def append(self, entry_id: int, entry: Entry, data_bytes: int) -> None:
        """Append an entry. `data_bytes` is the total length of its fields and values."""
        self.ids.append(entry_id)
        self.entries.append(entry)
        overhead = SHORT_OVERHEAD if data_bytes <= SHORT_MAX_BYTES else LONG_OVERHEAD
        self.bytes_max += data_bytes + len(entry) * overhead + ENTRY_MAX_BYTES

    def remove(self, start: int, stop: int) -> None:
        """Delete the entries at positions [start, stop)."""
        del self.ids[start:stop], self.entries[start:stop]
        self.deleted += stop - start

    def packed(self) -> bytes:
        """Return the block as a listpack, without its deleted entries. O(n)."""
        return encode_entries(self.id, self.fields, self.ids, self.entries)

    def _check(self) -> None:
        assert 0 < len(self.ids) == len(self.entries)
        assert self.ids == sorted(set(self.ids))
        assert self.ids[0] >= self.id
        blob = self.packed()
        assert len(blob) <= self.bytes_max
        assert _decode(self.id, blob) == (self.ids, self.entries)

"""A block of a stream: entries whose IDs follow each other, as Redis's stream nodes hold them (Redis: t_stream.c).

At rest a block is the very listpack that Redis has for it, which goes into snapshots as it is. What is written to is
an `OpenBlock`. In the listpack stand, in this order: how many entries live and how many were deleted, the fields of the
first entry, a 0; then each entry: flags, its ID's distance from the block's, its fields unless they are the first
one's, the values, and how many elements that were.

Laws: an ID is one integer, milliseconds << 64 | sequence; a block's ID is that of the first entry it ever had, and its
place in the order of blocks; an entry is a flat tuple (field, value, ...).
"""

from __future__ import annotations

from functools import lru_cache
from itertools import chain
from typing import Final

from ...encodings import listpack
from ...encodings.errors import RdbFormatError
from ...native.binding import native, overridden_in_c

SEQUENCE_BITS: Final = 64
UINT64_MAX: Final = (1 << 64) - 1
ID_MAX: Final = (1 << 128) - 1
_INT64_SIGN: Final = 1 << 63

TEXT_MAX_BYTES: Final = 1 << 30
"""An entry has no more text than this, nor a block (Redis: STREAM_LISTPACK_MAX_SIZE)."""

_DELETED: Final = 1
_SAME_FIELDS: Final = 2
_FIELDS_MAX: Final = 1 << 32

ENTRY_MAX_BYTES: Final = 30
"""No more than this for an entry besides its fields and values."""
SHORT_MAX_BYTES: Final = 63
SHORT_OVERHEAD: Final = 2
LONG_OVERHEAD: Final = 10
"""What an element may take in a listpack besides its text: none is longer than 63 bytes, or any."""

CACHED_MAX_BYTES: Final = 1 << 16
CACHED_BLOCKS: Final = 64
"""So many blocks, none larger than that, are kept as they were read: who reads a stream comes back for what follows."""

Entry = tuple[bytes, ...]
Entries = tuple[list[int], list[Entry]]
"""IDs and entries, one for each."""

LARGE_ENTRY_BYTES = 1 << 16
"""To pack an entry of that size saves nothing, and takes two copies of it."""


def _distance(of: int, from_: int) -> int:
    """As a signed 64-bit number, which is what a listpack holds."""
    distance = (of - from_) & UINT64_MAX
    return distance - (1 << 64) if distance & _INT64_SIGN else distance


@overridden_in_c("stream_encoded")
def encode_entries(block_id: int, fields: Entry, ids: list[int], entries: list[Entry]) -> tuple[bytes, int]:
    """encode_entries(block_id, fields, ids, entries) -> (their part of the listpack, its elements' number). O(n)."""
    texts: list[bytes] = []
    same_count = b"%d" % (len(fields) + 3)
    for entry_id, entry in zip(ids, entries, strict=True):
        same = entry[::2] == fields
        ms = _distance(entry_id >> SEQUENCE_BITS, block_id >> SEQUENCE_BITS)
        sequence = _distance(entry_id & UINT64_MAX, block_id & UINT64_MAX)
        texts += (b"2" if same else b"0", b"%d" % ms, b"%d" % sequence)
        if same:
            texts += entry[1::2]
            texts.append(same_count)
        else:
            texts.append(b"%d" % (len(entry) // 2))
            texts += entry
            texts.append(b"%d" % (len(entry) + 4))
    return listpack.encode(texts)[listpack.HEADER_BYTES : -1], len(texts)


def decode_entries(block_id: int, blob: bytes) -> Entries:
    """decode_entries(block_id, blob) -> the living ones; RdbFormatError unless every element is in place. O(n)."""
    texts = listpack.decode(blob)
    try:
        living, deleted, width = map(int, texts[:3])
        at = width + 4
        fields = texts[3 : at - 1]
        if min(living, deleted, width) < 0 or texts[at - 1] != b"0":
            raise RdbFormatError("stream block with a wrong head")
        ids: list[int] = []
        entries: list[Entry] = []
        block_ms, block_sequence = block_id >> SEQUENCE_BITS, block_id & UINT64_MAX
        for _ in range(living + deleted):
            start = at
            flags, ms, sequence = map(int, texts[at : at + 3])
            at += 3
            if flags & _SAME_FIELDS:
                values = texts[at : at + width]
                entry = (*chain.from_iterable(zip(fields, values, strict=True)),)
                at += width
            else:
                size = int(texts[at]) * 2
                if not 0 <= size <= len(texts):
                    raise RdbFormatError("stream entry with a wrong number of fields")
                entry = (*texts[at + 1 : at + 1 + size],)
                at += 1 + size
            if int(texts[at]) != at - start:
                raise RdbFormatError("stream entry of a wrong length")
            at += 1
            if not flags & _DELETED:
                ids.append((block_ms + ms & UINT64_MAX) << SEQUENCE_BITS | (block_sequence + sequence & UINT64_MAX))
                entries.append(entry)
    except (ValueError, IndexError):
        raise RdbFormatError("stream block that is cut short, or without a number where one belongs") from None
    if at != len(texts) or len(ids) != living:
        raise RdbFormatError("stream block with a wrong count")
    return ids, entries


def _decoded(block_id: int, blob: bytes) -> Entries:
    """As `decode_entries`, which says what is wrong with a block that isn't plain."""
    plain: Entries | None = None if native is None else native.stream_decoded(block_id, blob)
    return decode_entries(block_id, blob) if plain is None else plain


_remembered = lru_cache(CACHED_BLOCKS)(_decoded)


def unpack(block_id: int, blob: bytes) -> Entries:
    """unpack(block_id, blob) -> its entries, for reading only. RdbFormatError if it is no stream block. O(n)."""
    return _remembered(block_id, blob) if len(blob) <= CACHED_MAX_BYTES else _decoded(block_id, blob)


def opened(block_id: int, blob: bytes) -> OpenBlock:
    """opened(block_id, blob) -> the block to be written to. O(n)."""
    return OpenBlock(block_id, *_decoded(block_id, blob))


def checked(block_id: int, blob: bytes) -> tuple[bytes | None, list[int]]:
    """checked(block_id, blob) -> (the block as we hold it, its IDs) for one from elsewhere. RdbFormatError. O(n).

    Every element is looked at. Deleted entries are left out; None if no other is there.
    """
    ids, entries = _decoded(block_id, blob)
    if any(later <= earlier for earlier, later in zip([block_id - 1, *ids], ids, strict=False)):
        raise RdbFormatError("stream entries out of order")
    if not ids:
        return None, ids
    head = blob[listpack.HEADER_BYTES : listpack.HEADER_BYTES + 5]
    has_plain_head = head[0] == len(ids) < 128 and head[1:4] == b"\1\0\1"
    return blob if has_plain_head else OpenBlock(block_id, ids, entries).packed(), ids


def size(block: bytes | OpenBlock) -> int:
    """size(block) -> how many entries it has. O(1)."""
    if isinstance(block, bytes):
        first = block[listpack.HEADER_BYTES]
        return first if first < 0x80 else listpack.first_integer(block)
    return len(block.ids)


class OpenBlock:
    """OpenBlock(block_id, ids, entries): a block that is written to; the lists become its own."""

    __slots__ = ("_body", "_elements", "_encoded", "bytes_max", "deleted", "entries", "fields", "id", "ids")

    def __init__(self, block_id: int, ids: list[int], entries: list[Entry]) -> None:
        self.id = block_id
        self.ids = ids
        self.entries = entries
        self.fields: Entry = entries[0][::2]
        self.deleted = 0
        """Entries that were deleted count where the block's room is concerned, as in Redis."""
        self._forget()

    @classmethod
    def begun(cls, entry_id: int, entry: Entry, text_bytes: int) -> OpenBlock:
        """begun(id, (field, value), 9) -> a new block of one entry. O(1)."""
        made = cls(entry_id, [entry_id], [entry])
        # The fields stand in the head, too, which is no longer than an entry.
        made.bytes_max = 2 * (text_bytes + len(entry) * LONG_OVERHEAD + ENTRY_MAX_BYTES)
        return made

    def _forget(self) -> None:
        self._body = bytearray()
        self._elements = self._encoded = 0
        """The first `_encoded` entries are `_body`, which is so many elements."""
        self.bytes_max = 1 << 62
        """The listpack isn't longer than that."""

    def __len__(self) -> int:
        return len(self.ids)

    @property
    def is_large(self) -> bool:
        """Whether it is one large entry, which stays open."""
        return len(self.entries) == 1 and sum(map(len, self.entries[0])) >= LARGE_ENTRY_BYTES

    def copy(self) -> OpenBlock:
        """copy() -> an independent block of the same entries. O(entries)."""
        return OpenBlock(self.id, [*self.ids], [*self.entries])

    def has_room(self, text_bytes: int, entries_max: int, bytes_max: int) -> bool:
        """has_room(20, 100, 4096) -> whether another entry with so much text fits for sure. O(1)."""
        fits = self.bytes_max + text_bytes < (bytes_max or TEXT_MAX_BYTES)
        return fits and (not entries_max or len(self.ids) + self.deleted < entries_max)

    def takes(self, text_bytes: int, entries_max: int, bytes_max: int) -> bool:
        """takes(20, 100, 4096) -> whether there is room for another entry with so much text. O(1), amortized."""
        if self.has_room(text_bytes, entries_max, bytes_max):
            return True
        if entries_max and len(self.ids) + self.deleted >= entries_max:
            return False
        self._encode()
        self.bytes_max = len(self._head()) + len(self._body)
        return self.has_room(text_bytes, entries_max, bytes_max)

    def append(self, entry_id: int, entry: Entry, text_bytes: int) -> None:
        """append(id, (field, value), 20): `text_bytes` is the length of all fields and values. O(1)."""
        self.ids.append(entry_id)
        self.entries.append(entry)
        overhead = SHORT_OVERHEAD if text_bytes <= SHORT_MAX_BYTES else LONG_OVERHEAD
        self.bytes_max += text_bytes + len(entry) * overhead + ENTRY_MAX_BYTES

    def remove(self, places: slice) -> None:
        """remove(slice(0, 3)): the first three entries are deleted. O(n)."""
        before = len(self.ids)
        del self.ids[places], self.entries[places]
        self.deleted += before - len(self.ids)
        self._forget()

    def _encode(self) -> None:
        """Encode what hasn't been encoded. O(1) for each entry, amortized."""
        done = self._encoded
        body, elements = encode_entries(self.id, self.fields, self.ids[done:], self.entries[done:])
        self._body += body
        self._elements += elements
        self._encoded = len(self.ids)

    def _head(self) -> bytes:
        """An empty block: the listpack's header, the counts, the fields, and the end."""
        return listpack.encode([b"%d" % len(self.ids), b"0", b"%d" % len(self.fields), *self.fields, b"0"])

    def packed(self) -> bytes:
        """packed() -> the block as a listpack, without what was deleted. O(n)."""
        if self._encoded != len(self.ids):
            self._encode()
        elements = self._elements + len(self.fields) + 4
        blob = listpack.joined(self._body, elements, self._head()[listpack.HEADER_BYTES : -1])
        if self.is_large:
            self._forget()
        return blob

    def _check(self) -> None:
        """Assert the laws; tests call this after each operation."""
        assert 0 < len(self.ids) == len(self.entries)
        assert self.ids == sorted(set(self.ids))
        assert self.ids[0] >= self.id
        blob = self.packed()
        assert len(blob) <= self.bytes_max
        assert _decoded(self.id, blob) == (self.ids, self.entries)

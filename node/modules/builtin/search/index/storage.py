"""The containers that indexes are built from. They release or reuse whatever is removed from them."""

from array import array
from collections.abc import Collection
from typing import Final

import numpy as np
from pyredis_cluster.node.modules.builtin.vectors import Array
from pyredis_cluster.node.modules.builtin.vectors.column import Column
from pyroaring import BitMap

_BITMAP_BYTES: Final = 160
_POSTING_BYTES: Final = 3
_NOTHING: Final = BitMap()


def to_array(ids: BitMap) -> Array:
    """Return the members of a bitmap in ascending order."""
    return np.frombuffer(ids.to_array(), np.uint32).astype(np.intp)


def to_bitmap(ids: Array) -> BitMap:
    return BitMap(array("I", ids.astype(np.uint32).tobytes()), optimize=False)


def unite(bitmaps: list[BitMap]) -> BitMap:
    """Return the union of some bitmaps, which may be one of them."""
    return bitmaps[0] if len(bitmaps) == 1 else BitMap.union(*bitmaps) if bitmaps else _NOTHING


def store(column: Column, row: int, value: object) -> None:
    """Set a row, and make the column long enough for it."""
    column.reserve(row + 1)
    column.array[row] = value


class Postings:
    """The documents that have each term.

    Attributes:
        count: The number of pairs of a term and a document.
    """

    def __init__(self) -> None:
        self._entries: dict[str, int | BitMap] = {}  # Most terms are in one document, and need no bitmap.
        self._bitmap_count = 0
        self.count = 0

    def __contains__(self, term: str) -> bool:
        return term in self._entries

    @property
    def native_bytes(self) -> int:
        """An estimate of the bitmaps' memory."""
        return self._bitmap_count * _BITMAP_BYTES + self.count * _POSTING_BYTES

    def get(self, term: str) -> BitMap:
        """Return the documents that have a term. Do not change the result."""
        entry = self._entries.get(term, _NOTHING)
        return BitMap((entry,)) if isinstance(entry, int) else entry

    def add(self, doc_id: int, terms: Collection[str]) -> list[str]:
        """Add a document to distinct terms, and return those that are new."""
        entries, created = self._entries, []
        for term in terms:
            entry = entries.get(term)
            if entry is None:
                entries[term] = doc_id
                created.append(term)
            elif isinstance(entry, int):
                entries[term] = BitMap((entry, doc_id), optimize=False)
                self._bitmap_count += 1
            else:
                entry.add(doc_id)
        self.count += len(terms)
        return created

    def remove(self, doc_id: int, terms: Collection[str]) -> list[str]:
        """Reverse `add`, and return the terms that are gone."""
        entries, deleted = self._entries, []
        for term in terms:
            entry = entries[term]
            if isinstance(entry, int):
                del entries[term]
                deleted.append(term)
                continue
            entry.remove(doc_id)
            if (size := len(entry)) == 1:
                entries[term] = entry.min()
                self._bitmap_count -= 1
            elif size.bit_count() == 1:
                entry.shrink_to_fit()
        self.count -= len(terms)
        return deleted


class Rows:
    """Assigns row numbers to the values of a field, of which a JSON document may have several.

    Attributes:
        owners: The document of each row, or -1.
        length: The number of rows, including the free ones.
    """

    def __init__(self) -> None:
        self.owners = Column(np.int32)
        self.length = 0
        self._first = Column(np.int32)
        """For each document, 1 more than its first row, or 0."""
        self._others: dict[int, list[int]] = {}
        self._free = array("I")

    @property
    def native_bytes(self) -> int:
        return self.owners.array.nbytes + self._first.array.nbytes

    @property
    def is_single_valued(self) -> bool:
        return not self._others

    def find_first(self, ids: Array) -> Array:
        """Return the first row of each document, or -1."""
        rows: Array = self._first.array[ids] - 1
        return rows

    def find_all(self, ids: Array) -> Array:
        """Return the rows of some documents."""
        if self._others:
            return np.flatnonzero(np.isin(self.owners.array[: self.length], ids))
        rows = self.find_first(ids)
        return rows.compress(rows >= 0)

    def resize(self, doc_id: int, count: int) -> tuple[list[int], list[int]]:
        """Give a document `count` rows. Return them, and the rows that it no longer has."""
        self._first.reserve(doc_id + 1)
        first = self._first.array.item(doc_id)
        rows = [first - 1, *self._others.pop(doc_id, ())] if first else []
        rows, released = rows[:count], rows[count:]
        for row in released:
            self.owners.array[row] = -1
            self._free.append(row)
        while len(rows) < count:
            rows.append(row := self._free.pop() if self._free else self.length)
            self.length = max(self.length, row + 1)
            store(self.owners, row, doc_id)
        self._first.array[doc_id] = rows[0] + 1 if rows else 0
        if count > 1:
            self._others[doc_id] = rows[1:]
        return rows, released

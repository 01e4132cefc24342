"""A sparse array: strings at unsigned 64-bit indexes, and the cursor of ARINSERT and ARRING."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from itertools import chain, compress, islice, takewhile
from operator import itemgetter
from typing import Final

INDEX_MAX: Final = (1 << 64) - 2

BLOCK_MAX_ELEMENTS: Final = 512

_first = itemgetter(0)


class Array:
    """Elements in index order, in blocks of bounded size. Gaps cost neither time nor memory.

    Access by index is O(log n). `len` counts the elements. Only an empty array has an empty block.
    """

    __slots__ = ("_elements", "_indexes", "count", "cursor")

    def __init__(self, cursor: int = 0) -> None:
        self._indexes: list[array[int]] = [array("Q")]
        self._elements: list[list[bytes]] = [[]]
        self.count = 0
        self.cursor = cursor
        """The index of the next insertion. It exceeds `INDEX_MAX` once the indexes are exhausted."""

    def __len__(self) -> int:
        return self.count

    @property
    def length(self) -> int:
        """The highest index plus one."""
        return self._indexes[-1][-1] + 1 if self.count else 0

    @property
    def block_count(self) -> int:
        return len(self._indexes)

    def copy(self) -> Array:
        made = Array(self.cursor)
        made._indexes = [block[:] for block in self._indexes]
        made._elements = [block[:] for block in self._elements]
        made.count = self.count
        return made

    def _locate(self, index: int) -> tuple[int, int]:
        """Return the block in which an index belongs and its position there."""
        block = bisect_right(self._indexes, index, 1, key=_first) - 1 if len(self._indexes) > 1 else 0
        return block, bisect_left(self._indexes[block], index)

    def get(self, index: int) -> bytes | None:
        block, position = self._locate(index)
        indexes = self._indexes[block]
        return self._elements[block][position] if position < len(indexes) and indexes[position] == index else None

    def set(self, index: int, element: bytes) -> None:
        block, position = self._locate(index)
        indexes, elements = self._indexes[block], self._elements[block]
        if position < len(indexes) and indexes[position] == index:
            elements[position] = element
            return
        indexes.insert(position, index)
        elements.insert(position, element)
        self.count += 1
        if len(indexes) > BLOCK_MAX_ELEMENTS:
            half = len(indexes) // 2
            self._indexes[block : block + 1] = indexes[:half], indexes[half:]
            self._elements[block : block + 1] = elements[:half], elements[half:]

    def append(self, index: int, element: bytes) -> None:
        """Like `set`, for an index above all others. O(1)."""
        if len(self._elements[-1]) == BLOCK_MAX_ELEMENTS:
            self._indexes.append(array("Q"))
            self._elements.append([])
        self._indexes[-1].append(index)
        self._elements[-1].append(element)
        self.count += 1

    def _parts(self, start: int, end: int) -> Iterator[tuple[int, slice]]:
        """Yield each block of an inclusive range with its part, backwards if `start` is above `end`."""
        if start <= end:
            block, position = self._locate(start)
            while self.count and block < len(self._indexes) and self._indexes[block][0] <= end:
                yield block, slice(position, bisect_right(self._indexes[block], end))
                block, position = block + 1, 0
        else:
            block, position = self._locate(start + 1)
            while self.count and block >= 0 and self._indexes[block][-1] >= end:
                if position:
                    lowest = bisect_left(self._indexes[block], end)
                    yield block, slice(position - 1, lowest - 1 if lowest else None, -1)
                block, position = block - 1, BLOCK_MAX_ELEMENTS

    def delete(self, start: int, end: int) -> int:
        """Remove the elements in an inclusive range, and return their number."""
        before = self.count
        for block, part in reversed([*(self._parts(start, end) if start <= end else self._parts(end, start))]):
            del self._indexes[block][part], self._elements[block][part]
            self.count -= part.stop - part.start
            if self.count and not self._elements[block]:
                del self._indexes[block], self._elements[block]
        return before - self.count

    def items(self, start: int = 0, end: int = INDEX_MAX) -> Iterator[tuple[int, bytes]]:
        """Yield the indexes and elements in an inclusive range, which runs backwards if `start` is above `end`."""
        for block, part in self._parts(start, end):
            yield from zip(self._indexes[block][part], self._elements[block][part], strict=True)

    def find(self, start: int, end: int, matches: Callable[[bytes], object]) -> Iterator[int]:
        """Yield the indexes of the matching elements in such a range."""
        for block, part in self._parts(start, end):
            yield from compress(self._indexes[block][part], map(matches, self._elements[block][part]))

    def between(self, start: int, end: int) -> list[bytes]:
        """Like `items`, without the indexes."""
        found: list[bytes] = []
        for block, part in self._parts(start, end):
            found += self._elements[block][part]
        return found

    def elements(self) -> Iterator[bytes]:
        return chain.from_iterable(self._elements)

    def count_occupied(self, width: int) -> int:
        """Count the aligned ranges of `width` indexes that contain an element."""
        count = index = 0
        while index < self.length:
            block, position = self._locate(index)
            indexes = self._indexes[block]
            found = indexes[position] if position < len(indexes) else self._indexes[block + 1][0]
            index = (found // width + 1) * width
            count += 1
        return count

    def walk_back(self, index: int) -> Iterator[bytes | None]:
        """Yield what is at each index from `index` downwards, endlessly: after 0 comes the highest index."""
        while True:
            yield from map(self.get, range(index, -1, -1))
            index = self.length - 1

    def fit_ring(self, size: int) -> None:
        """Prepare the array for use as a ring of `size` elements.

        If the ring shrinks, or grows after it has wrapped, then the newest elements move to the front, oldest first.
        As in Redis, those beyond the first gap are dropped.
        """
        length = self.length
        if size == length or (size > length and not 0 < self.cursor < length):
            return
        newest_first = islice(self.walk_back((self.cursor - 1) % length), min(size, self.count))
        kept = [*takewhile(lambda element: element is not None, newest_first)]
        self.delete(0, INDEX_MAX)
        for index, element in enumerate(reversed(kept)):
            assert element is not None
            self.append(index, element)
        self.cursor = len(kept)

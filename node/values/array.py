"""A sparse array: strings at unsigned 64-bit indexes, and the cursor of ARINSERT and ARRING."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain, islice, takewhile
from operator import itemgetter
from typing import Final

INDEX_MAX: Final = (1 << 64) - 2

BLOCK_MAX_ELEMENTS: Final = 512

_first = itemgetter(0)


class Array:
    """Elements in index order, in non-empty blocks of bounded size. Gaps cost neither time nor memory.

    Access by index is O(log n). `len` counts the elements.
    """

    __slots__ = ("_count", "_elements", "_indexes", "cursor")

    def __init__(self, cursor: int = 0) -> None:
        self._indexes: list[array[int]] = []
        self._elements: list[list[bytes]] = []
        self._count = 0
        self.cursor = cursor
        """The index of the next insertion. It exceeds `INDEX_MAX` once the indexes are exhausted."""

    def __len__(self) -> int:
        return self._count

    @property
    def length(self) -> int:
        """The highest index plus one."""
        return self._indexes[-1][-1] + 1 if self._count else 0

    @property
    def block_count(self) -> int:
        return len(self._indexes)

    def copy(self) -> Array:
        made = Array(self.cursor)
        made._indexes = [block[:] for block in self._indexes]
        made._elements = [block[:] for block in self._elements]
        made._count = self._count
        return made

    def _locate(self, index: int) -> tuple[int, int]:
        """Return the block in which an index belongs and its position there. The array must not be empty."""
        block = bisect_right(self._indexes, index, 1, key=_first) - 1
        return block, bisect_left(self._indexes[block], index)

    def get(self, index: int) -> bytes | None:
        block, position = self._locate(index)
        indexes = self._indexes[block]
        return self._elements[block][position] if position < len(indexes) and indexes[position] == index else None

    def set(self, index: int, element: bytes) -> None:
        if not self._count:
            self._indexes, self._elements, self._count = [array("Q", (index,))], [[element]], 1
            return
        block, position = self._locate(index)
        indexes, elements = self._indexes[block], self._elements[block]
        if position < len(indexes) and indexes[position] == index:
            elements[position] = element
            return
        indexes.insert(position, index)
        elements.insert(position, element)
        self._count += 1
        if len(indexes) > BLOCK_MAX_ELEMENTS:
            half = len(indexes) // 2
            self._indexes[block : block + 1] = indexes[:half], indexes[half:]
            self._elements[block : block + 1] = elements[:half], elements[half:]

    def _span(self, low: int, high: int) -> tuple[range, int, int]:
        """Return the blocks of an inclusive range, its start in the first of them and its stop in the last."""
        (first, start), (last, stop) = self._locate(low), self._locate(high + 1)
        return range(first, last + 1), start, stop

    def delete(self, low: int, high: int) -> None:
        """Remove the elements in an inclusive range."""
        if not self._count:
            return
        blocks, start, stop = self._span(low, high)
        for block in blocks:
            part = slice(start if block == blocks[0] else 0, stop if block == blocks[-1] else None)
            self._count -= len(self._indexes[block][part])
            del self._indexes[block][part], self._elements[block][part]
        touched = slice(blocks.start, blocks.stop)
        self._indexes[touched] = filter(None, self._indexes[touched])
        self._elements[touched] = filter(None, self._elements[touched])

    def items(self, start: int = 0, end: int = INDEX_MAX) -> Iterator[tuple[int, bytes]]:
        """Yield the indexes and elements in an inclusive range, which runs backwards if `start` is above `end`."""
        blocks, first, stop = self._span(min(start, end), max(start, end))
        step = 1 if start <= end else -1
        for block in blocks[::step]:
            part = slice(first if block == blocks[0] else 0, stop if block == blocks[-1] else None)
            yield from zip(self._indexes[block][part][::step], self._elements[block][part][::step], strict=True)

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
        newest_first = islice(self.walk_back((self.cursor - 1) % length), min(size, self._count))
        kept = [*takewhile(lambda element: element is not None, newest_first)]
        self.delete(0, INDEX_MAX)
        for index, element in enumerate(reversed(kept)):
            assert element is not None
            self.set(index, element)
        self.cursor = len(kept)

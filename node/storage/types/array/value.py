"""A sparse array: strings at unsigned 64-bit indexes, and the cursor of ARINSERT and ARRING."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, compress, starmap, takewhile
from typing import Any, Final

from pyredis_cluster.node.native.binding import overridden_in_c
from pyredis_cluster.node.protocol.arguments.numbers import integer_or_none

from ..list.value import EMPTY_BLOCK, NODE_MAX_ELEMENTS, Node, read_node, splice_node

INDEX_MAX: Final = (1 << 64) - 2


def _compact(indexes: Sequence[int]) -> Sequence[int]:
    """Return ascending indexes as a range if they have no gaps."""
    first, stop = indexes[0], indexes[-1] + 1
    return range(first, stop) if stop - first == len(indexes) else array("Q", indexes)


def _count_below(indexes: Sequence[int], index: int) -> int:
    if type(indexes) is range and indexes.start <= index <= indexes.stop:
        return index - indexes.start
    return len(indexes) if indexes and index > indexes[-1] else bisect_left(indexes, index)


@overridden_in_c("block_integers")
def _read_integers(node: Node, start: int, stop: int, magnitude_max: int) -> list[int] | None:
    """Parse a slice of a node. Return None unless it is packed and has only integers within the limit."""
    numbers = map(integer_or_none, read_node(node, start, stop))
    found = [number for number in numbers if number is not None and abs(number) <= magnitude_max]
    return found if not isinstance(node, list) and len(found) == stop - start else None


class Array:
    """Elements in index order, in blocks that are packed like a list's nodes. Gaps cost neither time nor memory.

    Access by index is O(log n). `len` counts the elements. Only an empty array has an empty block.

    Attributes:
        indexes: The occupied indexes of each block. They are replaced rather than changed, so copies share them.
        nodes: The elements of each block.
    """

    __slots__ = ("_boundaries", "count", "cursor", "indexes", "nodes")

    def __init__(self, cursor: int = 0) -> None:
        self.indexes: list[Sequence[int]] = [range(0)]
        self.nodes: list[Node] = [EMPTY_BLOCK]
        self._boundaries = [0]
        """The lowest index that belongs in each block."""
        self.count = 0
        self.cursor = cursor
        """The index of the next insertion. It exceeds `INDEX_MAX` once the indexes are exhausted."""

    def __len__(self) -> int:
        return self.count

    @property
    def length(self) -> int:
        """The highest index plus one."""
        return self.indexes[-1][-1] + 1 if self.count else 0

    def copy(self) -> Array:
        made = Array(self.cursor)
        made.indexes, made._boundaries, made.count = self.indexes[:], self._boundaries[:], self.count
        made.nodes = [node[:] for node in self.nodes]
        return made

    def get(self, index: int) -> bytes | None:
        block = bisect_right(self._boundaries, index) - 1
        indexes = self.indexes[block]
        position = _count_below(indexes, index)
        exists = position < len(indexes) and indexes[position] == index
        return read_node(self.nodes[block], position, position + 1)[0] if exists else None

    def set(self, start: int, elements: list[bytes]) -> None:
        """Set the elements at consecutive indexes."""
        stop = start + len(elements)
        while stop > start:
            block = bisect_left(self._boundaries, stop) - 1
            first = start if start > self._boundaries[block] else self._boundaries[block]
            indexes, part = self.indexes[block], elements[first - start : stop - start]
            if type(indexes) is range and stop - NODE_MAX_ELEMENTS <= (base := indexes.start) <= first <= indexes.stop:
                # The common case: the block neither has a gap nor overflows.
                self.nodes[block] = splice_node(self.nodes[block], first - base, stop - base, part)
                if stop > indexes.stop:
                    self.indexes[block] = range(base, stop)
                    self.count += stop - indexes.stop
            else:
                self._splice(block, _count_below(indexes, first), _count_below(indexes, stop), range(first, stop), part)
            stop = first

    def extend(self, indexes: Sequence[int], elements: list[bytes]) -> None:
        """Add at least one element, at ascending indexes above all others."""
        end = len(self.indexes[-1])
        self._splice(len(self.nodes) - 1, end, end, _compact(indexes), elements)

    def _splice(self, block: int, low: int, high: int, added: Sequence[int], elements: list[bytes]) -> None:
        """Replace a slice of a block with elements at the `added` indexes. Split the block if it overflows."""
        indexes, node = self.indexes[block], self.nodes[block]
        before, growth = len(indexes), len(elements) - (high - low)
        if growth and type(added) is range and type(indexes) is range and indexes.stop == added.start:
            indexes = range(indexes.start, added.stop)
        elif growth:
            indexes = array("Q", indexes)
            indexes[low:high] = array("Q", added)
            indexes = _compact(indexes)
        if len(indexes) <= NODE_MAX_ELEMENTS:
            self.indexes[block], self.nodes[block] = indexes, splice_node(node, low, high, elements)
        else:
            is_append = high == before and block == len(self.nodes) - 1
            size = NODE_MAX_ELEMENTS if is_append else min(NODE_MAX_ELEMENTS, len(indexes) // 2 + 1)
            elements = read_node(node, 0, low) + elements + read_node(node, high, before)
            parts = [slice(at, at + size) for at in range(0, len(indexes), size)]
            self.nodes[block : block + 1] = [splice_node(EMPTY_BLOCK, 0, 0, elements[part]) for part in parts]
            self.indexes[block : block + 1] = [_compact(indexes[part]) for part in parts]
            self._boundaries[block + 1 : block + 1] = indexes[size::size]
        self.count += growth

    def _parts(self, start: int, end: int) -> Iterator[tuple[int, int, int]]:
        """Yield each block of an inclusive range and the bounds of its part, backwards if `start` is above `end`."""
        first, last = (start, end) if start <= end else (end, start)
        blocks = range(bisect_right(self._boundaries, first, 1) - 1, bisect_right(self._boundaries, last))
        for block in blocks if start <= end else reversed(blocks):
            indexes = self.indexes[block]
            low, high = _count_below(indexes, first) if block == blocks.start else 0, _count_below(indexes, last + 1)
            if low < high:
                yield block, low, high

    def delete(self, start: int, end: int) -> int:
        """Remove the elements in an inclusive range, and return their number."""
        before = self.count
        for block, low, high in self._parts(end, start) if start < end else self._parts(start, end):
            if high - low < len(self.indexes[block]):
                self._splice(block, low, high, (), [])
            elif len(self.nodes) > 1:
                del self.indexes[block], self.nodes[block], self._boundaries[block or 1]
                self.count -= high - low
            else:
                self.indexes, self.nodes, self.count = [range(0)], [EMPTY_BLOCK], 0
        return before - self.count

    def blocks(self, start: int = 0, end: int = INDEX_MAX) -> Iterator[tuple[Sequence[int], list[bytes]]]:
        """Yield each block's indexes and elements in an inclusive range, backwards if `start` is above `end`."""
        for block, low, high in self._parts(start, end):
            indexes, elements = self.indexes[block][low:high], read_node(self.nodes[block], low, high)
            yield (indexes, elements) if start <= end else (indexes[::-1], elements[::-1])

    def items(self, start: int = 0, end: int = INDEX_MAX) -> Iterator[tuple[int, bytes]]:
        """Iterate over the indexes and elements in such a range."""
        return chain.from_iterable(starmap(zip, self.blocks(start, end)))

    def find(self, start: int, end: int, matches: Callable[[bytes], object]) -> Iterator[int]:
        """Yield the indexes of the matching elements in such a range."""
        for indexes, elements in self.blocks(start, end):
            yield from compress(indexes, map(matches, elements))

    def between(self, start: int, end: int) -> list[bytes | None]:
        """Return what is at each index of such a range."""
        found: list[bytes | None] = [None] * (abs(end - start) + 1)
        for indexes, elements in self.blocks(start, end):
            if type(indexes) is range:
                found[abs(indexes.start - start) : abs(indexes.stop - start)] = elements
            else:
                for index, element in zip(indexes, elements, strict=True):
                    found[abs(index - start)] = element
        return found

    def count_between(self, start: int, end: int) -> int:
        return sum(high - low for _, low, high in self._parts(start, end))

    def integers(self, start: int, end: int, magnitude_max: int) -> list[int] | None:
        """Parse the elements in such a range, in any order. Return None if one may be larger or not an integer."""
        found: list[int] = []
        for block, low, high in self._parts(start, end):
            if (numbers := _read_integers(self.nodes[block], low, high, magnitude_max)) is None:
                return None
            found += numbers
        return found

    def count_occupied(self, width: int) -> int:
        """Count the aligned ranges of `width` indexes that contain an element."""
        if self.count == self.length:
            return -(-self.count // width)
        count = index = 0
        while index < self.length:
            block, position, _ = next(self._parts(index, INDEX_MAX))
            index = (self.indexes[block][position] // width + 1) * width
            count += 1
        return count

    def walk_back(self, index: int, count: int) -> list[bytes | None]:
        """Return what is at `count` indexes, at most `length`, from `index` downwards. After 0 comes the highest."""
        found = self.between(index, max(0, index - count + 1)) if count and index >= 0 else []
        missing = count - len(found)
        return found + self.between(self.length - 1, self.length - missing) if missing else found

    def fit_ring(self, size: int) -> None:
        """Prepare the array for use as a ring of `size` elements.

        If the ring shrinks, or grows after it has wrapped, then the newest elements move to the front, oldest first.
        As in Redis, those beyond the first gap are dropped.
        """
        length = self.length
        if size == length or (size > length and not 0 < self.cursor < length):
            return
        newest_first = self.walk_back((self.cursor - 1) % length, min(size, self.count))
        kept: list[Any] = [*takewhile(lambda element: element is not None, newest_first)]
        self.delete(0, INDEX_MAX)
        self.set(0, kept[::-1])
        self.cursor = len(kept)

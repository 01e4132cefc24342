"""The list type: a deque with O(1) operations at both ends.

The interior of a long list is packed into blocks (see `blocks`). The encoding is the name that Redis 7.2 would report
(t_list.c): a listpack becomes a quicklist when it exceeds list-max-listpack-size, and changes back at half that size.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice

from ...native.binding import overridden_in_c
from .blocks import (
    BLOCK_ELEMENTS,
    BLOCK_MAX_BYTES,
    END_ELEMENTS,
    RUN_ELEMENTS,
    Block,
    Entries,
    between,
    count_hidden,
    elements_in,
    elements_of,
    find,
    locate,
    pack_blocks,
    pack_from,
    pack_near_end,
    reversed_elements_of,
    runs,
    without,
)
from .limits import (
    ANY_FITS_BYTES,
    HEADER_BYTES,
    SAFETY_BYTES,
    SHRINK_MAX_BYTES,
    entries_bytes,
    entry_bytes,
    exceeds,
    size_class_bytes,
)

LISTPACK = b"listpack"
QUICKLIST = b"quicklist"

WALK_MAX_ELEMENTS = 1000
"""A range that starts deeper than this is reached by rotating the deque, which is faster than iterating."""

REBUILD_MIN_ELEMENTS = 64
"""LTRIM pops up to this many elements one by one. Beyond that, it copies the remainder if that is shorter."""

REMOVE_MAX_SEARCHES = 16
"""LREM searches for up to this many elements one by one. Beyond that, it copies the list once."""

_NO_BLOCK = (0, 0, None)
_PACK_INTERVAL_BYTES = 1 << 16
_PACK_INTERVAL_ELEMENTS = RUN_ELEMENTS + BLOCK_ELEMENTS
"""How much a quicklist grows before its new interior elements are packed into blocks, in a single step."""


class List:
    """A list.

    `fill` arguments are list-max-listpack-size: a number of entries (0 counts as 1), or a negative size class from
    -1 (4 KB) to -5 (64 KB).

    Attributes:
        items: Elements and blocks of elements.
        hidden: The number of elements minus the length of `items`. It is 0 for a list without blocks.
        size_bytes: The size that the list would have as one listpack, with integers counted as strings.
    """

    __slots__ = ("_check_at_bytes", "_first_block", "_pack_from", "encoding", "hidden", "items", "size_bytes")

    def __init__(self) -> None:
        self.items: Entries = deque()
        self.hidden = 0
        self.size_bytes = HEADER_BYTES
        self.encoding = LISTPACK
        self._check_at_bytes = ANY_FITS_BYTES
        """The size beyond which a push checks whether to convert the encoding or to pack blocks."""
        self._first_block = _NO_BLOCK
        """A cache: the first block's position, the length of `items` at that time, and the block."""
        self._pack_from = 0
        """The position at which `pack_more` continues."""

    @classmethod
    def of(cls, elements: Iterable[bytes], fill: int) -> List:
        """Build a list in the encoding that loading it would give. O(n)."""
        result = cls()
        result.items.extend(elements)
        result.size_bytes += entries_bytes(result.items)
        if exceeds(fill, result.size_bytes, len(result.items)):
            result.encoding = QUICKLIST
            if result._can_pack():
                inside = pack_blocks(islice(result.items, END_ELEMENTS, len(result.items) - END_ELEMENTS))
                ends = result.slice(0, END_ELEMENTS), result.slice(len(result) - END_ELEMENTS, len(result))
                result.items = deque(chain(ends[0], inside, ends[1]))
                result.hidden = count_hidden(result.items)
            result._check_at_bytes = result.size_bytes + result._pack_interval_bytes()
        return result

    @classmethod
    def small(cls, elements: list[bytes], size_bytes: int, encoding: bytes) -> List:
        """Rebuild a packed list whose size and encoding are known. O(n)."""
        result = cls()
        result.items.extend(elements)
        result.size_bytes = size_bytes
        result.encoding = encoding
        return result

    def __len__(self) -> int:
        return len(self.items) + self.hidden

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(map(elements_of, self.items)) if self.hidden else iter(self.items)

    def __reversed__(self) -> Iterator[bytes]:
        entries = reversed(self.items)
        return chain.from_iterable(map(reversed_elements_of, entries)) if self.hidden else entries

    # Pushing and popping

    @overridden_in_c("list_append")
    def append(self, element: bytes, fill: int) -> int:
        """Push an element onto the tail and return the new length."""
        length = len(element)
        if self.size_bytes + length > self._check_at_bytes or fill >= 0:
            self._prepare_insert(length, 1, fill)
        self.items.append(element)
        self.size_bytes += length + 2 if length < 64 else length + 4
        return len(self.items) + self.hidden

    @overridden_in_c("list_appendleft")
    def appendleft(self, element: bytes, fill: int) -> int:
        """Push an element onto the head and return the new length."""
        length = len(element)
        if self.size_bytes + length > self._check_at_bytes or fill >= 0:
            self._prepare_insert(length, 1, fill)
        self.items.appendleft(element)
        self.size_bytes += length + 2 if length < 64 else length + 4
        return len(self.items) + self.hidden

    def extend(self, elements: list[bytes], fill: int) -> None:
        """Push elements onto the tail, one after the other."""
        self._prepare_insert(sum(map(len, elements)), len(elements), fill)
        for run in runs(elements):
            self.items.extend(run)
            self._account_for_run(run)

    def extendleft(self, elements: list[bytes], fill: int) -> None:
        """Push elements onto the head, one after the other."""
        self._prepare_insert(sum(map(len, elements)), len(elements), fill)
        for run in runs(elements):
            self.items.extendleft(run)
            self._account_for_run(run)

    def pop(self, fill: int) -> bytes:
        """Remove and return the last element. Raise `IndexError` if the list is empty."""
        element: bytes = self.items.pop()
        length = len(element)
        if length < 64:
            self.size_bytes -= length + 2
        else:
            if isinstance(element, Block):
                element = self._unpack_end(element, left=False)
                length = len(element)
            self.size_bytes -= length + 2 if length < 64 else length + 4
        if self.encoding is QUICKLIST and (fill >= 0 or self.size_bytes <= SHRINK_MAX_BYTES):
            self._convert_if_small(fill)
        return element

    def popleft(self, fill: int) -> bytes:
        """Remove and return the first element. Raise `IndexError` if the list is empty."""
        element: bytes = self.items.popleft()
        length = len(element)
        if length < 64:
            self.size_bytes -= length + 2
        else:
            if isinstance(element, Block):
                element = self._unpack_end(element, left=True)
                length = len(element)
            self.size_bytes -= length + 2 if length < 64 else length + 4
        if self.encoding is QUICKLIST and (fill >= 0 or self.size_bytes <= SHRINK_MAX_BYTES):
            self._convert_if_small(fill)
        return element

    def take(self, count: int, fill: int, *, left: bool) -> list[bytes]:
        """Pop up to `count` elements from one end. O(count)."""
        items = self.items
        if self.hidden:
            pop_one = self.popleft if left else self.pop
            return [pop_one(fill) for _ in range(min(count, len(self)))]
        pop = items.popleft if left else items.pop
        taken = [pop() for _ in range(min(count, len(items)))]
        self.size_bytes -= entries_bytes(taken)
        self._convert_if_small(fill)
        return taken

    # Encoding changes

    def _prepare_insert(self, more_bytes: int, more_entries: int, fill: int) -> None:
        """Convert to a quicklist if an insertion would exceed the limit (Redis: listTypeTryConvertListpack)."""
        if self.encoding is QUICKLIST:
            if self.size_bytes + more_bytes > self._check_at_bytes:
                self._pack_near_ends()
        elif exceeds(fill, self.size_bytes + more_bytes, len(self) + more_entries):
            self.encoding = QUICKLIST
            self._check_at_bytes = self.size_bytes + self._pack_interval_bytes()

    def _account_for_run(self, run: list[bytes]) -> None:
        self.size_bytes += entries_bytes(run)
        if self.encoding is QUICKLIST and self.size_bytes > self._check_at_bytes:
            self._pack_near_ends()

    def _convert_if_small(self, fill: int) -> None:
        """Convert to a listpack at half the limit (Redis: listTypeTryConvertQuicklist).

        Redis also requires the quicklist to have a single node. We assume that it has if one node could hold it.
        """
        if self.encoding is LISTPACK:
            return
        if fill < 0:
            fits = self.size_bytes <= size_class_bytes(fill) // 2
        else:
            count = len(self)
            fits = count <= max(1, fill) // 2 and (count == 1 or self.size_bytes <= SAFETY_BYTES)
        if fits:
            self.encoding = LISTPACK
            self._check_at_bytes = ANY_FITS_BYTES

    # Blocks

    def pack_more(self) -> bool:
        """Pack a bounded part of an idle list's interior into blocks. Return whether there is more to pack."""
        if not self._can_pack():
            return False
        block_count, self._pack_from = pack_from(self.items, self._pack_from)
        self.hidden += block_count * (BLOCK_ELEMENTS - 1)
        self._find_first_block(END_ELEMENTS + RUN_ELEMENTS)
        return self._pack_from > 0

    def _can_pack(self) -> bool:
        """Return whether the interior is at least as long as both ends, and its elements are short enough."""
        enough = self.encoding is QUICKLIST and len(self.items) >= 4 * END_ELEMENTS
        return enough and self.size_bytes * BLOCK_ELEMENTS <= len(self) * BLOCK_MAX_BYTES

    def _pack_interval_bytes(self) -> int:
        """Return how much the list may grow before it is packed again."""
        return min(_PACK_INTERVAL_BYTES, _PACK_INTERVAL_ELEMENTS * self.size_bytes // max(1, len(self)))

    def _pack_near_ends(self) -> None:
        """Pack the interior next to both unpacked ends, where it has enough elements for a run. The work is bounded."""
        self._check_at_bytes = self.size_bytes + self._pack_interval_bytes()
        if self._can_pack():
            self._pack_near_end(left=False)
            self._pack_near_end(left=True)

    def _pack_near_end(self, *, left: bool) -> None:
        items, first = self.items, self._cached_first_block()
        block_count, between = pack_near_end(items, left=left)
        if block_count:
            self.hidden += block_count * (BLOCK_ELEMENTS - 1)
            made_at = END_ELEMENTS + between if left else len(items) - END_ELEMENTS - between - block_count
            if first is None:
                self._find_first_block(END_ELEMENTS + BLOCK_ELEMENTS)
            else:
                first = min(first, made_at)
                self._first_block = first, len(items), items[first]

    def _unpack_end(self, block: Block, *, left: bool) -> bytes:
        """Unpack a block that was popped from one end. Return its outermost element and push back the others."""
        elements = elements_in(block)
        self.hidden -= BLOCK_ELEMENTS - 1
        if left:
            self.items.extendleft(elements[:0:-1])
        else:
            self.items.extend(elements[:-1])
        if self.encoding is QUICKLIST:
            # A queue that is filled as fast as it is drained never grows, so popped bytes also count towards the next
            # packing. The block's own elements do not, so that a list that is only drained is not packed again.
            self._check_at_bytes -= len(block) + BLOCK_ELEMENTS
            until_bytes = self._pack_interval_bytes()
            if self.size_bytes + until_bytes - self._check_at_bytes > until_bytes // 4:
                self._pack_near_end(left=not left)
                self._check_at_bytes = self.size_bytes + until_bytes
        if left:
            self._find_first_block(BLOCK_ELEMENTS)
        return elements[0 if left else -1]

    def _unpack_at(self, position: int, offset: int) -> int:
        """Unpack the entry at `position` if it is a block, and return the position of its element `offset`."""
        items = self.items
        if type(items[position]) is Block:
            items.rotate(-position)
            items.extendleft(reversed_elements_of(items.popleft()))
            items.rotate(position)
            self.hidden -= BLOCK_ELEMENTS - 1
        return position + offset

    def _leading_elements(self, stop: int) -> int:
        """Return the number of elements before the first block, at most `stop`."""
        first = self._cached_first_block()
        return min(stop, self._find_first_block(max(stop, END_ELEMENTS + RUN_ELEMENTS))) if first is None else first

    def _cached_first_block(self) -> int | None:
        """Return the cached position of the first block. It stays valid while one end of the list is unchanged."""
        items = self.items
        found, length, block = self._first_block
        for position in (found, found + len(items) - length):
            if 0 <= position < len(items) and items[position] is block:
                return position
        return None

    def _find_first_block(self, stop: int) -> int:
        """Find and cache the position of the first block. Return `stop` if there is none before that. O(stop)."""
        items = self.items
        kinds = [*map(type, islice(items, stop))]
        if Block not in kinds:
            self._first_block = _NO_BLOCK
            return stop
        position = kinds.index(Block)
        self._first_block = position, len(items), items[position]
        return position

    # Access by index and by value

    def __getitem__(self, index: int) -> bytes:
        """Return the element at `index`. O(1) near the ends, otherwise O(n)."""
        if not self.hidden:
            found: bytes = self.items[index]
            return found
        position, offset = locate(self.items, len(self), index)
        entry = self.items[position]
        return elements_in(entry)[offset] if isinstance(entry, Block) else entry

    def replace(self, index: int, element: bytes, fill: int) -> None:
        """Replace the element at `index` (LSET). The encoding may change even if this raises `IndexError`."""
        self._prepare_insert(len(element), 1, fill)
        if self.hidden:
            index = self._unpack_at(*locate(self.items, len(self), index))
        old = self.items[index]
        self.items[index] = element
        self.size_bytes += entry_bytes(element) - entry_bytes(old)
        self._convert_if_small(fill)

    def insert(self, pivot: bytes, element: bytes, fill: int, *, after: bool) -> bool:
        """Insert an element next to `pivot` and return whether the pivot was found. O(n).

        As in Redis, the encoding is converted before the search.
        """
        self._prepare_insert(len(element), 1, fill)
        try:
            index = self._unpack_at(*find(self.items, pivot)) if self.hidden else self.items.index(pivot)
        except ValueError:
            return False
        self.items.insert(index + after, element)
        self.size_bytes += entry_bytes(element)
        return True

    def remove(self, element: bytes, count: int, fill: int) -> int:
        """Remove `count` occurrences (from the tail if negative, all if 0) and return how many there were. O(n)."""
        items = self.items
        before = len(self)
        if self.hidden:
            self.items = without(items, element, count)
            self.hidden = count_hidden(self.items)
        elif count == 0:
            self.items = deque([item for item in items if item != element])
        else:
            if count < 0:
                items.reverse()
            if abs(count) <= REMOVE_MAX_SEARCHES:
                with suppress(ValueError):
                    for _ in range(abs(count)):
                        items.remove(element)
            else:
                self.items = without(items, element, abs(count))
            if count < 0:
                self.items.reverse()
        removed = before - len(self)
        if removed:
            self.size_bytes -= removed * entry_bytes(element)
            self._convert_if_small(fill)
        return removed

    def trim(self, start: int, stop: int, fill: int) -> int:
        """Keep only [start, stop), which must be within bounds, and return how many elements were removed."""
        items = self.items
        length = len(self)
        removed = length - (stop - start)
        if self.hidden:
            self._drop(start, left=True)
            self._drop(length - stop, left=False)
        elif removed <= max(REBUILD_MIN_ELEMENTS, length // 2):
            dropped = [items.popleft() for _ in range(start)]
            dropped += [items.pop() for _ in range(length - stop)]
            self.size_bytes -= entries_bytes(dropped)
        else:
            self.items = deque(self.slice(start, stop))
            self.size_bytes = HEADER_BYTES + entries_bytes(self.items)
        self._convert_if_small(fill)
        return removed

    def _drop(self, count: int, *, left: bool) -> None:
        pop, push = (self.items.popleft, self.items.extendleft) if left else (self.items.pop, self.items.extend)
        while count:
            entry = pop()
            elements = [*(elements_of(entry) if left else reversed_elements_of(entry))]
            dropped = elements[:count]
            push(reversed(elements[count:]))
            self.hidden -= len(elements) - 1
            self.size_bytes -= entries_bytes(dropped)
            count -= len(dropped)

    def slice(self, start: int, stop: int) -> list[bytes]:
        """Return the elements in [start, stop), which must be within bounds. O(distance to the nearer end + m)."""
        items = self.items
        if self.hidden and stop > (leading := self._leading_elements(stop)):
            if stop <= END_ELEMENTS:
                # Pops have brought blocks close to the head. Unpack them, since the head is likely to be read again.
                while leading < stop:
                    self._unpack_at(leading, 0)
                    leading = self._leading_elements(stop)
                return [*islice(items, start, stop)]
            if start < leading:
                return [*islice(items, start, leading), *between(items, leading, 0, stop - leading)]
            return between(items, *locate(items, len(self), start), stop - start) if start < stop else []
        if start <= WALK_MAX_ELEMENTS:
            return [*islice(items, start, stop)]
        length = len(items)
        if length - stop <= WALK_MAX_ELEMENTS:
            found = [*islice(reversed(items), length - stop, length - start)]
            found.reverse()
            return found
        items.rotate(-start)
        found = [*islice(items, stop - start)]
        items.rotate(start)
        return found

    def positions(self, element: bytes, *, backward: bool, skip: int, count: int, limit: int) -> list[int]:
        """Return up to `count` indexes of `element` in search order (LPOS). O(n).

        The first `skip` matches are ignored, and at most `limit` elements are compared.
        """
        items = self.items
        length = len(self)
        found = []
        if backward or self.hidden:
            for distance, item in enumerate(islice(reversed(self) if backward else self, limit)):
                if item == element:
                    if skip:
                        skip -= 1
                        continue
                    found.append(length - 1 - distance if backward else distance)
                    if len(found) == count:
                        break
            return found
        index = -1
        stop = min(limit, length)
        while len(found) < count:
            try:
                index = items.index(element, index + 1, stop)
            except ValueError:
                break
            if skip:
                skip -= 1
            else:
                found.append(index)
        return found

    def copy(self) -> List:
        result = List()
        result.items = self.items.copy()
        result.hidden = self.hidden
        result.size_bytes = self.size_bytes
        result.encoding = self.encoding
        result._check_at_bytes = self._check_at_bytes
        return result

    def _check(self) -> None:
        elements = [*self]
        assert len(self) == len(elements)
        assert elements == [*reversed(self)][::-1]
        assert self.size_bytes == HEADER_BYTES + sum(map(entry_bytes, elements))
        assert self.hidden == count_hidden(self.items)
        assert self.encoding is QUICKLIST or self._check_at_bytes == ANY_FITS_BYTES
        assert self.encoding in (LISTPACK, QUICKLIST)

"""Blocks: immutable, compact objects that each hold `BLOCK_ELEMENTS` elements of a long list's interior.

A block is at least `BLOCK_ELEMENTS` characters long, so a short entry popped from a list is certainly an element. The
ends of a list are kept unpacked, because that is where elements are pushed and popped.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, groupby, islice, repeat
from typing import Any, Final

from msgpack import Packer, unpackb

from ...native.binding import overridden_in_c

BLOCK_ELEMENTS: Final = 128
BLOCK_MAX_BYTES: Final = 1 << 16
"""Elements that would make a larger block stay unpacked, since packing would save little."""

END_ELEMENTS: Final = 512
"""The number of elements at each end that stay unpacked."""

PACKED_AT_ONCE_MAX: Final = 4096
"""The most elements of an idle list that are packed in one step."""

RUN_ELEMENTS: Final = 1024
"""A growing list packs this many elements at a time. More would delay requests, and fewer would cost more CPU."""
RUN_MAX_ELEMENTS: Final = 2 * RUN_ELEMENTS

_pack: Final[Callable[[object], bytes]] = Packer(use_bin_type=False).pack


Block = str
"""The elements as msgpack, decoded as Latin-1. Unlike a class of our own, `str` is ignored by the garbage collector."""

Entry = Any
"""An element (`bytes`) or a `Block`."""
Entries = deque[Entry]


@overridden_in_c("packed_string")
def block_of(elements: list[bytes]) -> Block:
    return _pack(elements).decode("latin-1")


def elements_in(block: Block) -> list[bytes]:
    found: list[bytes] = unpackb(block.encode("latin-1"), raw=True)
    return found


def elements_of(entry: Entry) -> Iterable[bytes]:
    return elements_in(entry) if isinstance(entry, Block) else (entry,)


def reversed_elements_of(entry: Entry) -> Iterable[bytes]:
    return reversed(elements_in(entry)) if isinstance(entry, Block) else (entry,)


def runs(elements: list[bytes]) -> Iterable[list[bytes]]:
    """Split `elements` into chunks of at most `RUN_ELEMENTS`."""
    if len(elements) <= RUN_ELEMENTS:
        return (elements,)
    return (elements[start : start + RUN_ELEMENTS] for start in range(0, len(elements), RUN_ELEMENTS))


def _pop_many(entries: Entries, count: int, *, left: bool) -> list[Entry]:
    """Pop `count` entries from one end, without a Python-level loop."""
    return [*map(deque.popleft if left else deque.pop, repeat(entries, count))]


def pack_near_end(entries: Entries, *, left: bool) -> tuple[int, int]:
    """Pack the elements between one unpacked end and the next block, if there are at least `RUN_ELEMENTS`.

    Returns:
        The number of blocks made, and the number of elements left unpacked between them and that end.
    """
    least = END_ELEMENTS + RUN_ELEMENTS
    if len(entries) < least or type(entries[least - 1 if left else -least]) is Block:
        return 0, 0
    push = entries.extendleft if left else entries.extend
    entries.rotate(-END_ELEMENTS if left else END_ELEMENTS)
    run = _pop_many(entries, min(RUN_MAX_ELEMENTS, len(entries) - END_ELEMENTS), left=left)
    kinds = [*map(type, run)]
    if Block in kinds:
        inner = kinds.index(Block)
        push(reversed(run[inner:]))
        del run[inner:]
    packed: list[Entry] = []
    outer = len(run) % BLOCK_ELEMENTS
    for stop in range(len(run), outer, -BLOCK_ELEMENTS):
        elements = run[stop - BLOCK_ELEMENTS : stop]
        if not left:
            elements.reverse()
        block = block_of(elements)
        if len(block) > BLOCK_MAX_BYTES:
            outer = stop
            break
        packed.append(block)
    push(packed)
    push(reversed(run[:outer]))
    entries.rotate(END_ELEMENTS if left else -END_ELEMENTS)
    return len(packed), outer


def pack_blocks(entries: Iterable[Entry]) -> list[Entry]:
    """Pack adjacent elements into blocks. Remainders and elements that are too large stay unpacked. O(n)."""
    packed: list[Entry] = []
    for kind, group in groupby(entries, type):
        elements = [*group]
        whole = 0 if kind is Block else len(elements) - len(elements) % BLOCK_ELEMENTS
        for start in range(0, whole, BLOCK_ELEMENTS):
            run = elements[start : start + BLOCK_ELEMENTS]
            block = block_of(run)
            packed += run if len(block) > BLOCK_MAX_BYTES else (block,)
        packed += elements[whole:]
    return packed


def pack_from(entries: Entries, start: int) -> tuple[int, int]:
    """Pack the interior elements among `PACKED_AT_ONCE_MAX` entries from position `start`.

    Returns:
        The number of blocks made, and the position at which to continue (0 at the end).
    """
    start = max(start, END_ELEMENTS)
    count = min(PACKED_AT_ONCE_MAX, len(entries) - END_ELEMENTS - start)
    if count < BLOCK_ELEMENTS:
        return 0, 0
    entries.rotate(-start)
    run = _pop_many(entries, count, left=True)
    packed = pack_blocks(run)
    entries.extendleft(reversed(packed))
    entries.rotate(start)
    return (count - len(packed)) // (BLOCK_ELEMENTS - 1), start + len(packed)


def count_hidden(entries: Entries) -> int:
    """Return the number of elements minus the number of entries. O(n)."""
    return (BLOCK_ELEMENTS - 1) * [*map(type, entries)].count(Block)


def locate(entries: Entries, length: int, index: int) -> tuple[int, int]:
    """Return the position of the entry with element `index`, and the offset in it. Raise `IndexError`. O(n)."""
    if index < 0:
        index += length
    if not 0 <= index < length:
        raise IndexError(index)
    before = 0
    if 2 * index < length:
        for position, entry in enumerate(entries):
            after = before + (BLOCK_ELEMENTS if type(entry) is Block else 1)
            if index < after:
                return position, index - before
            before = after
    for position, entry in enumerate(reversed(entries), 1):
        length -= BLOCK_ELEMENTS if type(entry) is Block else 1
        if index >= length:
            return len(entries) - position, index - length
    raise AssertionError("fewer elements than counted")


def find(entries: Entries, element: bytes) -> tuple[int, int]:
    """Return the entry position and offset of the first occurrence of `element`. Raise `ValueError`. O(n)."""
    substring = element.decode("latin-1")
    for position, entry in enumerate(entries):
        if not isinstance(entry, Block):
            if entry == element:
                return position, 0
        # A block contains its elements verbatim, so a substring search avoids unpacking most blocks.
        elif substring in entry and element in (elements := elements_in(entry)):
            return position, elements.index(element)
    raise ValueError(element)


def between(entries: Entries, position: int, offset: int, count: int) -> list[bytes]:
    """Return `count` elements, starting at `offset` in the entry at `position`. O(n)."""
    if position > len(entries) // 2:
        # Iterate from the right end, because `islice` would walk over everything before the position.
        rest: Iterator[Entry] = reversed([*islice(reversed(entries), len(entries) - position)])
    else:
        rest = islice(entries, position, None)
    stop = offset + count
    return [*islice(chain.from_iterable(map(elements_of, rest)), offset, stop)]


def without(entries: Entries, element: bytes, count: int) -> Entries:
    """Return the entries without the first `count` occurrences (the last if negative, all if 0). O(n)."""
    left = abs(count) or len(entries) * BLOCK_ELEMENTS
    backward = count < 0
    substring = element.decode("latin-1")
    kept: list[Entry] = []
    for entry in reversed(entries) if backward else entries:
        if not isinstance(entry, Block):
            if left and entry == element:
                left -= 1
            else:
                kept.append(entry)
            continue
        equal = min(left, elements_in(entry).count(element)) if left and substring in entry else 0
        if not equal:
            kept.append(entry)
            continue
        left -= equal
        elements = [*(reversed_elements_of(entry) if backward else elements_of(entry))]
        for _ in range(equal):
            elements.remove(element)
        kept += elements
    if backward:
        kept.reverse()
    return deque(kept)

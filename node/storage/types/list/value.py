"""The list type: a sequence of short nodes, like Redis's quicklist.

The first and last node may be Python lists. The others are packed into blocks. The encoding is the name that Redis
would report (t_list.c): a listpack becomes a quicklist when it exceeds list-max-listpack-size, and changes back at half
that size. `fill` arguments are that setting: a number of entries (0 counts as 1), or a size class from -1 (4 KB) to -5.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from itertools import chain, pairwise
from typing import Final, final

from msgpack import Packer, unpackb
from pyredis_cluster.node.native.binding import overridden_in_c

LISTPACK = b"listpack"
QUICKLIST = b"quicklist"

NODE_MAX_ELEMENTS: Final = 128
BLOCK_MAX_BYTES: Final = 1 << 16
"""A larger node stays unpacked, since packing would save little."""

HEADER_BYTES: Final = 7
LONG_MIN_BYTES: Final = 64
"""From this length on, a listpack entry's header and back-length take four bytes instead of two."""
SAFETY_BYTES: Final = 8192
"""The size limit of a listpack when `fill` is a number of entries."""
ANY_FITS_BYTES: Final = 4096
"""The smallest size class."""

Block = str
"""A node in the format of a packed list (`packed.py`): a tag, then msgpack. The garbage collector ignores a `str`."""
BLOCK_TAG: Final = "q"
EMPTY_BLOCK: Final = BLOCK_TAG + "\x90"
Node = list[bytes] | Block

_pack: Final[Callable[[object], bytes]] = Packer(use_bin_type=False).pack


@overridden_in_c("listpack_bytes")
def listpack_bytes(node: Node) -> int:
    """Return the size of strings in a listpack, including their headers and back-lengths."""
    return sum(len(element) + (2 if len(element) < LONG_MIN_BYTES else 4) for element in _elements(node))


def size_class_bytes(fill: int) -> int:
    """Return the size limit of a negative `fill`."""
    return ANY_FITS_BYTES << (-1 - fill if fill > -5 else 4)


def _elements(node: Node) -> list[bytes]:
    return node if isinstance(node, list) else unpackb(node[1:].encode("latin-1"), raw=True)


@overridden_in_c("packed_strings")
def _read_block(block: Block, start: int, stop: int) -> list[bytes]:
    return _elements(block)[start:stop]


@overridden_in_c("block_spliced")
def _splice_block(block: Block, start: int, stop: int, elements: list[bytes]) -> tuple[Node, list[bytes]]:
    """Return a copy with other elements in place of a slice, and the replaced elements."""
    old = _elements(block)
    return _packed(old[:start] + elements + old[stop:]), old[start:stop]


def read_node(node: Node, start: int, stop: int) -> list[bytes]:
    """Return a slice of a node, which must be within bounds."""
    return node[start:stop] if isinstance(node, list) else _read_block(node, start, stop)


def splice_node(node: Node, start: int, stop: int, elements: list[bytes]) -> Node:
    """Return a copy with other elements in place of a slice, packed if it fits a block. It must not be empty."""
    if isinstance(node, Block) and len(node) + listpack_bytes(elements) <= BLOCK_MAX_BYTES:
        return _splice_block(node, start, stop, elements)[0]
    old = _elements(node)
    return _packed(old[:start] + elements + old[stop:])


def _count(node: Node) -> int:
    if isinstance(node, list):
        return len(node)
    return ord(node[3]) if node[1] == "\xdc" else ord(node[1]) & 15  # msgpack's array 16 or fixarray


def _packed(node: Node) -> Node:
    is_packable = isinstance(node, list) and listpack_bytes(node) <= BLOCK_MAX_BYTES
    return BLOCK_TAG + _pack(node).decode("latin-1") if is_packable else node


def _may_contain(node: Node, element: bytes) -> bool:
    """Rule out most nodes without unpacking them. A block contains its elements verbatim."""
    if isinstance(node, Block):
        return len(element) < len(node) and element.decode("latin-1") in node
    return element in node


@final
class List:
    """A list. Pushes and pops are O(1), and access by index is O(log n).

    Attributes:
        nodes: At least one node. Only an empty list has an empty one.
        size_bytes: The size that the list would have as one listpack, with integers counted as strings.
    """

    __slots__ = ("_boundaries", "encoding", "length", "nodes", "size_bytes")

    def __init__(self, elements: list[bytes], encoding: bytes = LISTPACK) -> None:
        self.encoding = encoding
        self.length = len(elements)
        self.size_bytes = HEADER_BYTES + listpack_bytes(elements)
        self.nodes: list[Node] = [elements[:NODE_MAX_ELEMENTS]]
        self._boundaries = [*range(NODE_MAX_ELEMENTS, len(elements), NODE_MAX_ELEMENTS)]
        """Where each node but the first starts. The origin is arbitrary, so the end nodes can grow and shrink."""
        if self._boundaries:
            self.nodes = [_packed(elements[start : start + NODE_MAX_ELEMENTS]) for start in (0, *self._boundaries)]

    @classmethod
    def of(cls, elements: list[bytes], fill: int) -> List:
        """Build a list in the encoding that loading it would give. O(n)."""
        result = cls(elements)
        result._convert_to_fit([], fill)
        return result

    def copy(self) -> List:
        result = List([], self.encoding)
        result.nodes, result.length, result.size_bytes = [node[:] for node in self.nodes], self.length, self.size_bytes
        result._boundaries = self._boundaries[:]
        return result

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(map(_elements, self.nodes))

    # Encoding changes

    def _convert_to_fit(self, elements: list[bytes], fill: int) -> None:
        """Convert to a quicklist if adding elements would exceed the limit (Redis: listTypeTryConvertListpack)."""
        max_bytes = size_class_bytes(fill) if fill < 0 else SAFETY_BYTES
        if self.size_bytes + sum(map(len, elements)) > max_bytes or 0 < (fill or 1) < self.length + len(elements):
            self.encoding = QUICKLIST

    def _account_for_removal(self, count: int, size_bytes: int, fill: int) -> None:
        """Update the totals, and convert to a listpack at half the limit (Redis: listTypeTryConvertQuicklist).

        Redis also requires the quicklist to have a single node. We assume that it has if one node could hold it.
        """
        self.length -= count
        self.size_bytes -= size_bytes
        if fill < 0:
            fits = self.size_bytes <= size_class_bytes(fill) // 2
        else:
            fits = self.length <= fill // 2 and (self.length == 1 or self.size_bytes <= SAFETY_BYTES)
        if fits:
            self.encoding = LISTPACK

    # Nodes

    def _open(self, position: int) -> list[bytes]:
        """Unpack a node in place. Unless it is at an end, call `_close` afterwards."""
        node = self.nodes[position]
        if not isinstance(node, list):
            node = self.nodes[position] = _elements(node)
        return node

    def _close(self, position: int) -> None:
        """Remove a node if it is empty, or pack it unless it is at an end."""
        nodes = self.nodes
        if not nodes[position] and len(nodes) > 1:
            del nodes[position]
        elif 0 < position < len(nodes) - 1:
            nodes[position] = _packed(nodes[position])

    def _reindex(self, left: bool, unchanged: int) -> None:
        """Update the boundaries after a change on one side that spared `unchanged` nodes on the other. O(the rest)."""
        nodes, boundaries = self.nodes, self._boundaries
        kept = min(unchanged, len(nodes) - 1, len(boundaries))
        if left:
            at = boundaries[-kept] if kept else 0
            found = [at := at - _count(node) for node in nodes[len(nodes) - 1 - kept : 0 : -1]]
            boundaries[: len(boundaries) - kept] = found[::-1]
        else:
            at = boundaries[kept - 1] if kept else 0
            boundaries[kept:] = [at := at + _count(node) for node in nodes[kept:-1]]

    def _locate(self, index: int) -> tuple[int, int]:
        """Return the position of the node with an element, and the offset in it. Raise `IndexError`."""
        if not 0 <= index < self.length:
            raise IndexError(index)
        beyond_first, boundaries = index - _count(self.nodes[0]), self._boundaries
        if beyond_first < 0:
            return 0, index
        at = boundaries[0] + beyond_first
        position = bisect_right(boundaries, at)
        return position, at - boundaries[position - 1]

    # Pushing and popping

    @overridden_in_c("list_push")
    def push(self, elements: list[bytes], left: bool, fill: int) -> int:
        """Push elements onto one end, one after the other, and return the new length."""
        if self.encoding is LISTPACK:
            self._convert_to_fit(elements, fill)
        nodes, end = self.nodes, 0 if left else -1
        unchanged, node = len(nodes) - 1, self._open(end)
        spare = NODE_MAX_ELEMENTS - len(node)
        at, step = (0, -1) if left else (NODE_MAX_ELEMENTS, 1)
        node[at:at] = elements[:spare][::step]
        for start in range(spare, len(elements), NODE_MAX_ELEMENTS):
            nodes[end], node = _packed(node), elements[start : start + NODE_MAX_ELEMENTS][::step]
            nodes.insert(0 if left else len(nodes), node)
        if len(elements) > NODE_MAX_ELEMENTS:  # A bulk load leaves nothing unpacked.
            nodes[end] = _packed(node)
        if len(nodes) - 1 > unchanged:
            self._reindex(left, unchanged)
        self.size_bytes += listpack_bytes(elements)
        self.length += len(elements)
        return self.length

    @overridden_in_c("list_pop")
    def pop(self, left: bool, fill: int) -> bytes:
        """Remove and return the element at one end of a list that is not empty."""
        end = 0 if left else -1
        node = self._open(end)
        element = node.pop(end)
        if not node:
            self._close(end)
            self._reindex(left, len(self.nodes))
        self._account_for_removal(1, listpack_bytes([element]), fill)
        return element

    def drop(self, count: int, left: bool, fill: int) -> None:
        """Remove `count` existing elements from one end. O(count)."""
        end, rest, size_bytes, whole = 0 if left else -1, count, 0, 0
        while rest > (length := _count(node := self.nodes[whole if left else -1 - whole])):
            size_bytes += listpack_bytes(node)
            rest -= length
            whole += 1
        node = _elements(node)
        self.nodes[slice(whole + 1) if left else slice(-1 - whole, None)] = (node,)
        part = slice(rest) if left else slice(len(node) - rest, None)
        self._account_for_removal(count, size_bytes + listpack_bytes(node[part]), fill)
        del node[part]
        if whole or not node:
            self._close(end)
            self._reindex(left, len(self.nodes))

    # Access by index and by value

    def get(self, index: int) -> bytes:
        """Return the element at a non-negative index."""
        position, offset = self._locate(index)
        node = self.nodes[position]
        return node[offset] if isinstance(node, list) else _read_block(node, offset, offset + 1)[0]

    def slice(self, start: int, stop: int) -> list[bytes]:
        """Return the elements in [start, stop), which must be within bounds."""
        position, offset = self._locate(start) if 0 < start < stop else (0, 0)
        found: list[bytes] = []
        while (wanted := stop - start - len(found)) > 0:
            node = self.nodes[position]
            found += read_node(node, offset, min(offset + wanted, _count(node)))
            position, offset = position + 1, 0
        return found

    def find(self, element: bytes, backward: bool, limit: int) -> Iterator[int]:
        """Yield the indexes of `element` among the first or the last `limit` elements, in search order. O(limit)."""
        passed = 0
        for node in reversed(self.nodes) if backward else self.nodes:
            if passed >= limit:
                return
            if _may_contain(node, element):
                elements, offset = _elements(node)[:: -1 if backward else 1][: limit - passed], -1
                for _ in range(elements.count(element)):
                    offset = elements.index(element, offset + 1)
                    yield self.length - 1 - passed - offset if backward else passed + offset
            passed += _count(node)

    def replace(self, index: int, element: bytes, fill: int) -> None:
        """Replace the element at a non-negative index. The encoding may change even if this raises `IndexError`."""
        if self.encoding is LISTPACK:
            self._convert_to_fit([element], fill)
        position, offset = self._locate(index)
        node = self.nodes[position]
        if isinstance(node, Block) and len(node) + len(element) <= BLOCK_MAX_BYTES:
            self.nodes[position], replaced = _splice_block(node, offset, offset + 1, [element])
        else:
            node = self._open(position)
            replaced, node[offset] = [node[offset]], element
            self._close(position)
        self._account_for_removal(0, listpack_bytes(replaced) - listpack_bytes([element]), fill)

    def insert(self, pivot: bytes, element: bytes, after: bool, fill: int) -> bool:
        """Insert an element next to `pivot` and return whether that exists. The encoding may change either way."""
        self._convert_to_fit([element], fill)
        index = next(self.find(pivot, False, self.length), None)
        if index is None:
            return False
        position, offset = self._locate(index)
        node = self._open(position)
        node.insert(offset + after, element)
        unchanged = len(self.nodes) - 1 - position
        if len(node) > NODE_MAX_ELEMENTS:
            self.nodes[position : position + 1] = node[: len(node) // 2], node[len(node) // 2 :]
            self._close(position + 1)
        self._close(position)
        self._reindex(True, unchanged)
        self.length += 1
        self.size_bytes += listpack_bytes([element])
        return True

    def remove(self, element: bytes, count: int, fill: int) -> int:
        """Remove `count` occurrences (from the tail if negative, all if 0) and return how many there were. O(n)."""
        nodes, wanted, removed = self.nodes, abs(count) or self.length, 0
        position, step = (len(nodes) - 1, -1) if count < 0 else (0, 1)
        unchanged = len(nodes)
        while removed < wanted and 0 <= position < len(nodes):
            if _may_contain(nodes[position], element):
                elements = _elements(nodes[position])[::step]
                while removed < wanted and element in elements:
                    elements.remove(element)
                    removed += 1
                nodes[position] = elements[::step]
                unchanged = position if count < 0 else len(nodes) - 1 - position
                self._close(position)
                position -= step > 0 and not elements  # the next node has taken its place
            position += step
        if removed:
            self._reindex(count >= 0, unchanged)
            self._account_for_removal(removed, removed * listpack_bytes([element]), fill)
        return removed

    def _check(self) -> None:
        assert (self.length, self.size_bytes) == (len([*self]), HEADER_BYTES + listpack_bytes([*self]))
        assert self.nodes == [[]] or all(0 < len(_elements(node)) <= NODE_MAX_ELEMENTS for node in self.nodes)
        assert len(self._boundaries) == len(self.nodes) - 1
        for node, (start, stop) in zip(self.nodes[1:-1], pairwise(self._boundaries), strict=True):
            assert stop - start == len(_elements(node))
            assert isinstance(node, Block) or listpack_bytes(node) > BLOCK_MAX_BYTES

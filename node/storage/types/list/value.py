"""The list type: a sequence of short nodes, like Redis's quicklist.

The nodes near both ends are Python lists, and the others are packed into blocks. The encoding is the name that Redis
would report (t_list.c): a listpack becomes a quicklist when it exceeds list-max-listpack-size, and changes back at half
that size. `fill` arguments are that setting: a number of entries (0 counts as 1), or a size class from -1 (4 KB) to -5.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final, final

from msgpack import Packer, unpackb
from pyredis_cluster.node.native.binding import overridden_in_c

LISTPACK = b"listpack"
QUICKLIST = b"quicklist"

NODE_MAX_ELEMENTS: Final = 128
END_NODES: Final = 6
"""The number of nodes at each end that stay unpacked."""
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
"""A character for the number of elements, then the elements as msgpack. The garbage collector ignores a `str`."""
Node = list[bytes] | Block

_pack: Final[Callable[[object], bytes]] = Packer(use_bin_type=False).pack


@overridden_in_c("listpack_bytes")
def listpack_bytes(elements: list[bytes]) -> int:
    """Return the size of strings in a listpack, including their headers and back-lengths."""
    return sum(len(element) + (2 if len(element) < LONG_MIN_BYTES else 4) for element in elements)


def size_class_bytes(fill: int) -> int:
    """Return the size limit of a negative `fill`."""
    return ANY_FITS_BYTES << (-1 - fill if fill > -5 else 4)


def _elements(node: Node) -> list[bytes]:
    return node if isinstance(node, list) else unpackb(node[1:].encode("latin-1"), raw=True)


def _may_contain(node: Node, element: bytes) -> bool:
    """Rule out most nodes without unpacking them. A block contains its elements verbatim."""
    if isinstance(node, Block):
        return len(element) < len(node) and element.decode("latin-1") in node
    return element in node


@final
class List:
    """A list. Pushes and pops are O(1), and access by index is linear in the number of nodes to the nearer end.

    Attributes:
        nodes: At least one node. Only an empty list has an empty one.
        size_bytes: The size that the list would have as one listpack, with integers counted as strings.
    """

    __slots__ = ("encoding", "length", "nodes", "size_bytes")

    def __init__(self, elements: list[bytes], encoding: bytes = LISTPACK) -> None:
        self.encoding = encoding
        self.length = len(elements)
        self.size_bytes = HEADER_BYTES + listpack_bytes(elements)
        self.nodes: list[Node] = [elements[:NODE_MAX_ELEMENTS]]
        for start in range(NODE_MAX_ELEMENTS, len(elements), NODE_MAX_ELEMENTS):
            self._insert_node(len(self.nodes), elements[start : start + NODE_MAX_ELEMENTS])

    @classmethod
    def of(cls, elements: list[bytes], fill: int) -> List:
        """Build a list in the encoding that loading it would give. O(n)."""
        result = cls(elements)
        result._convert_to_fit([], fill)
        return result

    def copy(self) -> List:
        result = List([], self.encoding)
        result.nodes, result.length, result.size_bytes = [node[:] for node in self.nodes], self.length, self.size_bytes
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

    def _read(self, position: int) -> list[bytes]:
        """Return a node's elements. One near an end stays unpacked, because it is likely to be read again."""
        node = self.nodes[position]
        if isinstance(node, list):
            return node
        return _elements(node) if END_NODES <= position < len(self.nodes) - END_NODES else self._open(position)

    def _close(self, position: int) -> None:
        """Remove a node if it is empty, or pack it if it is far from both ends."""
        nodes = self.nodes
        node = nodes[position]
        if not node and len(nodes) > 1:
            del nodes[position]
        elif END_NODES <= position < len(nodes) - END_NODES and isinstance(node, list):
            is_small = listpack_bytes(node) <= BLOCK_MAX_BYTES
            nodes[position] = chr(len(node)) + _pack(node).decode("latin-1") if is_small else node

    def _insert_node(self, position: int, node: list[bytes]) -> None:
        self.nodes.insert(position, node)
        if len(self.nodes) > 2 * END_NODES:
            self._close(END_NODES)
            self._close(len(self.nodes) - END_NODES - 1)

    def _locate(self, index: int) -> tuple[int, int]:
        """Return the position of the node with an element, and the offset in it. Raise `IndexError`."""
        if 0 <= index <= self.length // 2:
            for position, node in enumerate(self.nodes):
                count = ord(node[0]) if type(node) is Block else len(node)
                if index < count:
                    return position, index
                index -= count
        elif 0 <= index < self.length:
            index -= self.length
            for position, node in enumerate(reversed(self.nodes), 1):
                index += ord(node[0]) if type(node) is Block else len(node)
                if index >= 0:
                    return len(self.nodes) - position, index
        raise IndexError(index)

    # Pushing and popping

    @overridden_in_c("list_push")
    def push(self, elements: list[bytes], left: bool, fill: int) -> int:
        """Push elements onto one end, one after the other, and return the new length."""
        if self.encoding is LISTPACK:
            self._convert_to_fit(elements, fill)
        node = self._open(0 if left else -1)
        for element in elements:
            if len(node) == NODE_MAX_ELEMENTS:
                self._insert_node(0 if left else len(self.nodes), node := [])
            node.insert(0 if left else NODE_MAX_ELEMENTS, element)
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
        self._account_for_removal(1, listpack_bytes([element]), fill)
        return element

    def drop(self, count: int, left: bool, fill: int) -> None:
        """Remove `count` existing elements from one end. O(count)."""
        end, rest, size_bytes, whole = 0 if left else -1, count, 0, 0
        while rest > len(node := _elements(self.nodes[whole if left else -1 - whole])):
            size_bytes += listpack_bytes(node)
            rest -= len(node)
            whole += 1
        self.nodes[slice(whole + 1) if left else slice(-1 - whole, None)] = (node,)
        part = slice(rest) if left else slice(len(node) - rest, None)
        self._account_for_removal(count, size_bytes + listpack_bytes(node[part]), fill)
        del node[part]
        self._close(end)

    # Access by index and by value

    def get(self, index: int) -> bytes:
        """Return the element at a non-negative index."""
        position, offset = self._locate(index)
        return self._read(position)[offset]

    def slice(self, start: int, stop: int) -> list[bytes]:
        """Return the elements in [start, stop), which must be within bounds."""
        position, offset = self._locate(start) if 0 < start < stop else (0, 0)
        found: list[bytes] = []
        while (wanted := stop - start - len(found)) > 0:
            found += self._read(position)[offset : offset + wanted]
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
            passed += ord(node[0]) if type(node) is Block else len(node)

    def replace(self, index: int, element: bytes, fill: int) -> None:
        """Replace the element at a non-negative index. The encoding may change even if this raises `IndexError`."""
        self._convert_to_fit([element], fill)
        position, offset = self._locate(index)
        node = self._open(position)
        self._account_for_removal(0, listpack_bytes([node[offset]]) - listpack_bytes([element]), fill)
        node[offset] = element
        self._close(position)

    def insert(self, pivot: bytes, element: bytes, after: bool, fill: int) -> bool:
        """Insert an element next to `pivot` and return whether that exists. The encoding may change either way."""
        self._convert_to_fit([element], fill)
        index = next(self.find(pivot, False, self.length), None)
        if index is None:
            return False
        position, offset = self._locate(index)
        node = self._open(position)
        node.insert(offset + after, element)
        if len(node) > NODE_MAX_ELEMENTS:
            self.nodes[position] = node[: len(node) // 2]
            self._insert_node(position + 1, node[len(node) // 2 :])
            self._close(position + 1)
        self._close(position)
        self.length += 1
        self.size_bytes += listpack_bytes([element])
        return True

    def remove(self, element: bytes, count: int, fill: int) -> int:
        """Remove `count` occurrences (from the tail if negative, all if 0) and return how many there were. O(n)."""
        nodes, wanted, removed = self.nodes, abs(count) or self.length, 0
        position, step = (len(nodes) - 1, -1) if count < 0 else (0, 1)
        while removed < wanted and 0 <= position < len(nodes):
            if _may_contain(nodes[position], element):
                elements = _elements(nodes[position])[::step]
                while removed < wanted and element in elements:
                    elements.remove(element)
                    removed += 1
                nodes[position] = elements[::step]
                self._close(position)
                position -= step > 0 and not elements  # the next node has taken its place
            position += step
        if removed:
            self._account_for_removal(removed, removed * listpack_bytes([element]), fill)
        return removed

    def _check(self) -> None:
        assert (self.length, self.size_bytes) == (len([*self]), HEADER_BYTES + listpack_bytes([*self]))
        assert self.nodes == [[]] or all(0 < len(_elements(node)) <= NODE_MAX_ELEMENTS for node in self.nodes)
        for node in self.nodes[END_NODES:-END_NODES]:
            assert isinstance(node, Block) or listpack_bytes(node) > BLOCK_MAX_BYTES

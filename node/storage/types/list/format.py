"""The list type. It is saved as a quicklist: a sequence of nodes, each a listpack."""

from collections.abc import Iterator
from functools import partial
from itertools import islice
from sys import getsizeof
from typing import Final

from ...codecs import listpack, rdb, ziplist
from ...codecs.errors import RdbFormatError
from ..base import Commands, Encoded, Limits, Loaded, ValueType, register
from ..digest import mix_ordered
from ..readers import PartsReader, StringsReader, read_blob
from ..rewrite import batched_commands
from ..sizes import extrapolate, object_bytes
from .value import LISTPACK, List, Node, listpack_bytes

NODE_MAX_BYTES: Final = 8192
"""The size limit of a saved node with more than one element (list-max-listpack-size -2)."""

BOUNDARY_BYTES: Final = 40
"""The memory for the index at which a node starts."""


@register
class ListType(ValueType[List]):
    name = b"list"
    classes = (List,)
    group = acl_category = "list"
    event_class = "l"
    rdb_types = (rdb.TYPE_LIST, rdb.TYPE_LIST_ZIPLIST, rdb.TYPE_LIST_QUICKLIST, rdb.TYPE_LIST_QUICKLIST_2)
    object_type = 1

    def encoding(self, value: List) -> bytes:
        return value.encoding

    def copy(self, value: List) -> List:
        return value.copy()

    def content_bytes(self, value: List, samples: int) -> int:
        nodes, measure = value.nodes, partial(_node_bytes, samples=samples)
        interior = range(1, len(nodes) - 1)
        ends_bytes = sum(map(measure, (nodes[0], nodes[-1]) if interior else nodes))
        interior_bytes = extrapolate((measure(nodes[at]) for at in interior), len(interior), samples)
        return getsizeof(nodes) + BOUNDARY_BYTES * len(nodes) + ends_bytes + interior_bytes

    def digest(self, value: List, digest: int) -> int:
        return mix_ordered(digest, value)

    def save(self, value: List) -> Encoded:
        return rdb.TYPE_LIST_QUICKLIST_2, _write_nodes(value)

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        if rdb_type == rdb.TYPE_LIST_ZIPLIST:
            return read_blob(buffer, position, lambda blob: build_list(ziplist.decode(blob), limits))
        count, position = rdb.read_length(buffer, position)
        reader = StringsReader(count, build_list) if rdb_type == rdb.TYPE_LIST else _QuicklistReader(rdb_type, count)
        return reader, position

    def rewrite(self, key: bytes, value: List) -> Commands:
        return batched_commands([b"RPUSH", key], value)


def _node_bytes(node: Node, samples: int) -> int:
    return getsizeof(node) + (extrapolate(map(object_bytes, node), len(node), samples) if type(node) is list else 0)


def build_list(elements: list[bytes], limits: Limits) -> List | None:
    return List.of(elements, limits.list_max_listpack_size) if elements else None


def _write_nodes(value: List) -> Iterator[bytes]:
    lengths = _node_lengths(value)
    yield rdb.encode_length(len(lengths))
    container = rdb.encode_length(rdb.QUICKLIST_NODE_PACKED)
    elements = iter(value)
    for length in lengths:
        yield container + rdb.encode_string(listpack.encode(islice(elements, length)))


def _node_lengths(value: List) -> list[int]:
    if value.encoding == LISTPACK:
        return [len(value)]
    lengths = []
    count = used = 0
    for element in value:
        size = listpack_bytes([element])
        if count and used + size > NODE_MAX_BYTES:
            lengths.append(count)
            count = used = 0
        count += 1
        used += size
    return [*lengths, count]


class _QuicklistReader(PartsReader):
    def __init__(self, rdb_type: int, count: int) -> None:
        super().__init__(count)
        self._has_listpacks = rdb_type == rdb.TYPE_LIST_QUICKLIST_2
        self._elements: list[bytes] = []

    def read_parts(self, buffer: bytes, position: int) -> int:
        container = rdb.QUICKLIST_NODE_PACKED
        if self._has_listpacks:
            container, position = rdb.read_length(buffer, position)
        if container == rdb.QUICKLIST_NODE_PACKED:
            elements, after = read_blob(buffer, position, listpack.decode if self._has_listpacks else ziplist.decode)
        else:
            element, after = rdb.read_string(buffer, position)
            if container != rdb.QUICKLIST_NODE_PLAIN or not element:
                raise RdbFormatError("invalid list node", position)
            elements = [element]
        self._elements += elements
        self.remaining -= 1
        return after

    def build(self, limits: Limits) -> List | None:
        return build_list(self._elements, limits)

    def take(self, limits: Limits) -> List | None:
        taken, self._elements = self.build(limits), []
        return taken

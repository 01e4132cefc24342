"""The array type of Redis 8.8.

It is saved as the number of elements, a flag for whether the index of the last insertion follows, and then each element
in index order: its index, a tag and its data.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, repeat
from math import isfinite
from typing import Final

from pyredis_cluster.node.native.binding import native, overridden_in_c
from pyredis_cluster.node.protocol.arguments.numbers import float_or_none, integer_or_none
from pyredis_cluster.node.protocol.doubles import format_double

from ...codecs import rdb
from ...codecs.errors import RdbFormatError
from ..base import Commands, Encoded, Limits, Loaded, ValueType, register
from ..digest import mix_ordered
from ..list.value import Node
from ..readers import PartsReader
from ..rewrite import batched_commands
from ..sizes import extrapolate, object_bytes
from .value import INDEX_MAX, Array

DIGEST_GAPS_MAX: Final = 1 << 16
"""Redis hashes every empty index. An array with more of them than this gets a digest of our own, which skips them."""

_TAG_STRING, _TAG_INTEGER, _TAG_DOUBLE, _TAG_SHORT_STRING = range(4)
_SHORT_STRING_MAX_BYTES: Final = 7
_TAGGED_INTEGERS: Final = range(-(1 << 61), 1 << 61)

_LISTS_BYTES: Final = 192
_BLOCK_BYTES: Final = 120
"""The references to a block, and the integers of its boundary and its range."""
_LOADED_AT_ONCE_ELEMENTS: Final = 2048


@register
class ArrayType(ValueType[Array]):
    name = b"array"
    classes = (Array,)
    group = acl_category = "array"
    event_class = "a"
    rdb_types = (rdb.TYPE_ARRAY,)
    object_type = 7

    def encoding(self, value: Array) -> bytes:
        return b"sliced-array"

    def copy(self, value: Array) -> Array:
        return value.copy()

    def content_bytes(self, value: Array, samples: int) -> int:
        return _LISTS_BYTES + extrapolate(map(_block_bytes, value.indexes, value.nodes), len(value.nodes), samples)

    def digest(self, value: Array, digest: int) -> int:
        is_too_sparse = value.length - len(value) > DIGEST_GAPS_MAX
        return mix_ordered(digest, _pairs(value) if is_too_sparse else _with_gaps(value))

    def save(self, value: Array) -> Encoded:
        return rdb.TYPE_ARRAY, _write(value)

    def load(self, rdb_type: int, buffer: bytes, position: int, limits: Limits) -> Loaded:
        count, position = rdb.read_length(buffer, position)
        has_cursor, position = rdb.read_length(buffer, position)
        last_inserted = -1
        if has_cursor:
            last_inserted, position = rdb.read_length(buffer, position)
        if has_cursor > 1 or last_inserted > INDEX_MAX:
            raise RdbFormatError("invalid array cursor", position)
        return _ElementsReader(count, last_inserted + 1), position

    def rewrite(self, key: bytes, value: Array) -> Commands:
        yield from batched_commands([b"ARMSET", key], _pairs(value))
        if value.cursor:
            yield [b"ARSEEK", key, b"%d" % value.cursor]


def _block_bytes(indexes: Sequence[int], node: Node) -> int:
    unpacked_bytes = sum(map(object_bytes, node)) if isinstance(node, list) else 0
    return _BLOCK_BYTES + object_bytes(indexes) + object_bytes(node) + unpacked_bytes


def inline_double_or_none(element: bytes) -> float | None:
    """Return the double in which Redis would store an element: one that prints the same and has two bits to spare."""
    number = float_or_none(element) if b"." in element and b"e" not in element else None
    if number is None or rdb.DOUBLE.pack(number)[0] & 3:
        return None
    return number if _format_inline_double(number) == element else None


def _format_inline_double(number: float) -> bytes:
    text = format_double(number)
    return text if b"." in text or b"e" in text else text + b".0"


def _pairs(value: Array) -> Iterator[bytes]:
    return chain.from_iterable((b"%d" % index, element) for index, element in value.items())


def _with_gaps(value: Array) -> Iterator[bytes]:
    expected = 0
    for index, element in value.items():
        yield from repeat(b"(null)", index - expected)
        yield element
        expected = index + 1


def _write(value: Array) -> Iterator[bytes]:
    yield rdb.encode_length(len(value)) + (b"\x01" + rdb.encode_length(value.cursor - 1) if value.cursor else b"\x00")
    for indexes, elements in value.blocks():
        yield _encode_block([*indexes], elements)


@overridden_in_c("array_encoded")
def _encode_block(indexes: list[int], elements: list[bytes]) -> bytes:
    return b"".join(map(bytes.__add__, map(rdb.encode_length, indexes), map(_encode_element, elements)))


def _encode_element(element: bytes) -> bytes:
    """Encode an element. Decimals stay strings, because Redis may print a double with other digits."""
    number = integer_or_none(element)
    if number is not None and number in _TAGGED_INTEGERS:
        return b"%c%b" % (_TAG_INTEGER, rdb.INT64.pack(number))
    tag = _TAG_SHORT_STRING if len(element) <= _SHORT_STRING_MAX_BYTES else _TAG_STRING
    return b"%c%b" % (tag, rdb.encode_string(element))


def _read_element(buffer: bytes, position: int) -> tuple[bytes, int]:
    tag, position = rdb.read_length(buffer, position)
    if tag == _TAG_INTEGER:
        number, position = rdb.read_int64(buffer, position)
        return b"%d" % number, position
    if tag == _TAG_DOUBLE:
        data, position = rdb.read_bytes(buffer, position, rdb.DOUBLE.size)
        if isfinite(double := rdb.DOUBLE.unpack(data)[0]):
            return _format_inline_double(double), position
    elif tag in (_TAG_STRING, _TAG_SHORT_STRING):
        element, position = rdb.read_string(buffer, position)
        if tag == _TAG_STRING or len(element) <= _SHORT_STRING_MAX_BYTES:
            return element, position
    raise RdbFormatError("invalid array element", position)


class _ElementsReader(PartsReader):
    def __init__(self, count: int, cursor: int) -> None:
        super().__init__(count)
        self._array = Array(cursor)
        self._last_index = -1
        self._indexes: list[int] = []
        self._elements: list[bytes] = []

    def read_parts(self, buffer: bytes, position: int) -> int:
        index, position = rdb.read_length(buffer, position)
        if not self._last_index < index <= INDEX_MAX:
            raise RdbFormatError("array index is out of order or out of range", position)
        element, position = _read_element(buffer, position)
        indexes, elements, before = self._indexes, self._elements, len(self._elements)
        indexes.append(index)
        elements.append(element)
        if native is not None:
            count = min(self.remaining - 1, _LOADED_AT_ONCE_ELEMENTS)
            position = native.rdb_array_elements(buffer, position, count, index, indexes, elements)
        self._last_index = indexes[-1]
        self.remaining -= len(elements) - before
        if len(elements) >= _LOADED_AT_ONCE_ELEMENTS:
            self._flush()
        return position

    def _flush(self) -> None:
        if self._elements:
            self._array.extend(self._indexes, self._elements)
            self._indexes, self._elements = [], []

    def build(self, limits: Limits) -> Array | None:
        self._flush()
        return self._array or None

    def take(self, limits: Limits) -> Array | None:
        taken, self._array = self.build(limits), Array(self._array.cursor)
        return taken

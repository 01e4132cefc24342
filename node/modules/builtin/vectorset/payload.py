"""Serialize vector sets, and read those of Redis.

A payload has a header and then five columns, each in the order of the names: norms and peaks, lengths, codes, names and
attributes. It has no graph, so equal sets give equal bytes.
"""

import itertools
import math
import struct
from collections.abc import Iterator
from typing import Final

import numpy as np

from ..vectors import Array
from .arguments import DIMENSION_MAX, M_MAX, M_MIN, Layout, Quantization
from .elements import PAYLOAD_MAX_BYTES, Elements
from .quantization import space_of

_HEADER: Final = struct.Struct("<HHIII")
"""The fields of `Layout`, and the number of elements."""

_UNIT_MAX: Final = 2
"""An element of a normalized vector exceeds 1 if its square was rounded down to a subnormal number."""
_NORM_MAX: Final = 2.0**64

_REDIS_HAS_PROJECTION, _REDIS_HAS_ATTRIBUTES = 1, 2


def serialize(elements: Elements) -> bytes:
    names = [*elements.ids]
    ids = [elements.ids[name] for name in names]
    strings = names + [elements.attributes.get(name, b"") for name in names]
    magnitudes = np.array(elements.magnitudes, "<f4").reshape(-1, 2)[ids]
    lengths = np.fromiter(map(len, strings), "<u4")
    header = _HEADER.pack(*elements.layout, len(names))
    return b"".join([header, magnitudes.data, lengths.data, elements.index.get(ids).data, *strings])


def deserialize(data: bytes) -> Elements:
    """Reverse `serialize`, or raise an exception if the data is invalid."""
    *fields, count = _HEADER.unpack_from(data)
    layout = _read_layout(*fields)
    space = space_of(layout)
    magnitudes = np.frombuffer(data, "<f4", 2 * count, start := _HEADER.size)
    lengths = np.frombuffer(data, "<u4", 2 * count, start := start + magnitudes.nbytes)
    codes = np.frombuffer(data, space.dtype, count * space.width, start := start + lengths.nbytes)
    offsets = [*itertools.accumulate(lengths.tolist(), initial=start + codes.nbytes)]
    _validate(offsets[-1] == len(data), "length")
    strings = [data[begin:end] for begin, end in itertools.pairwise(offsets)]
    return _assemble(layout, strings[:count], strings[count:], codes, magnitudes)


def convert_from_redis(parts: Iterator[int | bytes]) -> Elements:
    """Read the elements from a payload of Redis 8 and skip its graph, or raise an exception.

    The format was inferred from the replies of Redis 8.8 to DUMP.
    """
    dimension, count, settings, flags = [_take(parts, int) for _ in range(4)]
    _validate(flags <= _REDIS_HAS_PROJECTION | _REDIS_HAS_ATTRIBUTES, "flags")
    input_dimension = _take(parts, int) if flags & _REDIS_HAS_PROJECTION else 0
    layout = _read_layout(settings & 0xFF, settings >> 8, dimension, input_dimension)
    if input_dimension:
        _check_projection(_take(parts, bytes), layout)
    space = space_of(layout)
    names, attributes, codes, magnitudes = [], [], bytearray(), bytearray()
    for number in range(1, count + 1):
        names.append(_take(parts, bytes))
        attributes.append(_take(parts, bytes) if flags & _REDIS_HAS_ATTRIBUTES else b"")
        codes += _take(parts, bytes)
        _validate(len(codes) == number * space.vector_bytes, "vector size")
        *_links, norm_and_peak = [_take(parts, int) for _ in range(_take(parts, int))]
        if layout.quantization is not Quantization.Q8:
            norm_and_peak &= 0xFFFF_FFFF  # The peak is arbitrary.
        magnitudes += norm_and_peak.to_bytes(8, "little")
    _validate(next(parts, None) is None, "length")
    if len(codes) + 2 * len(magnitudes) + sum(map(len, names + attributes)) > PAYLOAD_MAX_BYTES:
        raise ValueError(f"the vector set exceeds {PAYLOAD_MAX_BYTES >> 20} MB")
    return _assemble(layout, names, attributes, np.frombuffer(codes, space.dtype), np.frombuffer(magnitudes, "<f4"))


def _take[T: (int, bytes)](parts: Iterator[int | bytes], kind: type[T]) -> T:
    part = next(parts, None)
    if not isinstance(part, kind):
        raise ValueError("invalid sequence of fields")
    return part


def _check_projection(matrix: bytes, layout: Layout) -> None:
    columns = np.arange(layout.input_dimension)
    for number, row in enumerate(np.frombuffer(matrix, "<f4").reshape(layout.dimension, len(columns))):
        if not np.allclose(row, (-1.0) ** np.bitwise_count(columns & number) / math.sqrt(len(columns))):
            raise ValueError("its REDUCE matrix is not that of Redis 8.8: add the original vectors to a new key")


def _read_layout(quantization: int, m: int, dimension: int, input_dimension: int) -> Layout:
    _validate(M_MIN <= m <= M_MAX, "M")
    _validate(0 < dimension <= (input_dimension or dimension) <= DIMENSION_MAX, "dimension")
    return Layout(Quantization(quantization), m, dimension, input_dimension)


def _assemble(layout: Layout, names: list[bytes], attributes: list[bytes], codes: Array, magnitudes: Array) -> Elements:
    _validate(0 < len(names) == len(set(names)), "names")
    _validate(_is_between(magnitudes[::2], 0, _NORM_MAX) and _is_between(magnitudes[1::2], 0, _UNIT_MAX), "norm")
    codes = codes.reshape(len(names), -1)
    if layout.quantization is Quantization.NOQUANT:
        _validate(_is_between(codes, -_UNIT_MAX, _UNIT_MAX), "vector")
    elif layout.quantization is Quantization.BIN and (used_bits := layout.dimension % 64):
        _validate(not (codes.view("<u8")[:, -1] >> used_bits).any(), "padding")
    elements = Elements(layout)
    elements.load(names, attributes, codes, magnitudes)
    return elements


def _is_between(values: Array, low: float, high: float) -> bool:
    return bool(low <= values.min() and values.max() <= high)


def _validate(is_valid: bool, subject: str) -> None:
    if not is_valid:
        raise ValueError(f"invalid {subject}")

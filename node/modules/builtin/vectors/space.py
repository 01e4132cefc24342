"""Element types and metrics: how vectors are parsed, stored and compared."""

import math
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from pyredis_cluster.node.modules.api import CommandError

Array = NDArray[Any]

_STORED_TYPES: Final = {
    "FLOAT32": "<f4",
    "FLOAT64": "<f8",
    "FLOAT16": "<f2",
    "BFLOAT16": "<u2",
    "INT8": "i1",
    "UINT8": "u1",
    "BIT": "u1",
}
_SAFE_SQUARE_MAX: Final = 1e30
"""A squared length beyond this or its inverse needs double precision."""
_GRAPH_ELEMENT_MAX: Final = 1e15
"""Sums of the squares of such numbers are finite in single precision."""


class InvalidVectorError(CommandError):
    """A vector has the wrong size, or an element that is not a finite number of its type."""


class VectorSpace:
    """The vectors of one dimension and element type, with a metric.

    Args:
        dimension: The number of elements.
        element_type: FLOAT32, FLOAT64, FLOAT16, BFLOAT16, INT8, UINT8, or BIT for signs that are packed into 64-bit
            words. BIT needs the metric COSINE.
        metric: L2 for the squared Euclidean distance, IP for 1 minus the inner product, or COSINE for 1 minus the
            cosine. The cosine with a zero vector is 0.

    Attributes:
        width: The length of a stored vector, which is an array of `dtype`.
        vector_bytes: Its size.
    """

    __slots__ = ("_float", "dimension", "dtype", "element_type", "is_binary", "metric", "vector_bytes", "width")

    def __init__(self, dimension: int, element_type: str, metric: str) -> None:
        assert dimension > 0 and metric in ("L2", "IP", "COSINE")
        self.dimension = dimension
        self.element_type = element_type
        self.metric = metric
        self.is_binary = element_type == "BIT"
        self.dtype = np.dtype(_STORED_TYPES[element_type])
        self.width = -(-dimension // 64) * 8 if self.is_binary else dimension
        self.vector_bytes = self.width * self.dtype.itemsize
        self._float = np.float64 if element_type == "FLOAT64" else np.float32

    def from_bytes(self, blob: bytes) -> Array:
        """Return the vector with these little-endian elements, or raise `InvalidVectorError`."""
        if len(blob) != self.vector_bytes:
            raise InvalidVectorError(f"Invalid vector of {len(blob)} bytes: expected {self.vector_bytes}")
        return self._check_finite(np.frombuffer(blob, self.dtype))

    def from_numbers(self, numbers: Sequence[object]) -> Array:
        """Return the vector for a list such as a JSON array, or raise `InvalidVectorError`. Not for BIT."""
        if len(numbers) != self.dimension:
            raise InvalidVectorError(f"Invalid vector of {len(numbers)} elements: expected {self.dimension}")
        if not all(kind is not bool and issubclass(kind, int | float) for kind in set(map(type, numbers))):
            raise InvalidVectorError("Invalid vector: all elements must be numbers")
        try:
            values = np.array(numbers, np.float64)
        except OverflowError:
            raise InvalidVectorError("Invalid vector: an element is too large") from None
        with np.errstate(all="ignore"):
            vector = _round_to_bfloat16(values) if self.element_type == "BFLOAT16" else values.astype(self.dtype)
        if self.dtype.itemsize == 1 and not np.array_equal(vector, values):
            raise InvalidVectorError(f"Invalid vector: all elements must be integers of type {self.element_type}")
        return self._check_finite(vector)

    def _check_finite(self, vector: Array) -> Array:
        if not np.isfinite(self._to_floats(vector)).all():
            raise InvalidVectorError("Invalid vector: an element is NaN or infinite")
        return vector

    def _to_floats(self, vectors: Array) -> Array:
        if self.element_type == "BFLOAT16":
            return (vectors.astype(np.uint32) << 16).view(np.float32)
        return vectors.astype(self._float, copy=False)

    def scale_of(self, vector: Array) -> float:
        """Return the factor that normalizes a vector, or 1 if the metric needs none."""
        if self.metric != "COSINE" or self.is_binary:
            return 1.0
        values = self._to_floats(vector).astype(np.float64)
        squared = np.vdot(values, values)
        return 1 / math.sqrt(squared) if squared else 0.0

    def prepare_query(self, vector: Array) -> Array:
        """Convert a vector for `distances`."""
        if self.is_binary:
            return vector
        values = self._to_floats(vector)
        if self.metric != "COSINE":
            return values
        if 1 / _SAFE_SQUARE_MAX < (squared := float(np.vdot(values, values))) < _SAFE_SQUARE_MAX:
            return values / math.sqrt(squared)
        return (values * np.float64(self.scale_of(vector))).astype(self._float)

    @np.errstate(all="ignore")
    def distances(self, query: Array, vectors: Array, scales: Array) -> Array:
        """Return the distance from a prepared query to each row. One that overflows is infinite."""
        if self.is_binary:
            differing = np.bitwise_count(vectors.view(np.uint64) ^ query.view(np.uint64)).sum(axis=1)
            return np.asarray(differing * 2 / self.dimension, np.float32)
        # Unlike a matrix product, `vecdot` rounds a row in the same way wherever it is, and so on every shard.
        values = self._to_floats(vectors)
        if self.metric == "L2":
            differences = values - query
            return np.asarray(np.vecdot(differences, differences))
        products = np.vecdot(values, query)
        if self.metric == "COSINE":
            products = np.minimum(products.astype(np.float64) * scales, 1.0).astype(self._float)
        return np.asarray(np.fmin(1.0 - products, np.inf))

    def to_points(self, vectors: Array, scales: Array) -> Array:
        """Convert stored rows for a graph."""
        if self.is_binary:
            return vectors
        values = self._to_floats(vectors) * scales[:, None]
        # A graph ranks unit vectors by Euclidean distance, by which the origin would be close to all of them.
        values[scales == 0] = self.dimension**-0.5
        return self.to_point(values)

    def to_point(self, query: Array) -> Array:
        """Convert a prepared query for a graph."""
        if self.is_binary:
            return query
        if self.metric != "COSINE":
            query = query.clip(-_GRAPH_ELEMENT_MAX, _GRAPH_ELEMENT_MAX)
        return query.astype(np.float32, copy=False)


def _round_to_bfloat16(values: Array) -> Array:
    bits = values.astype(np.float32).view(np.uint32)
    rounded: Array = (bits + 0x7FFF + (bits >> 16 & 1)) >> 16  # Ties go to the even number.
    return rounded.astype("<u2")

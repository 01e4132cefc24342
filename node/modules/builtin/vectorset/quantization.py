"""Project, normalize and quantize vectors.

Replicas repeat VADD, so its result must not depend on the CPU. It therefore uses only elementwise operations and
sequential sums, which IEEE 754 defines exactly, and nothing from BLAS.
"""

import math
from typing import NamedTuple

import numpy as np
from pyredis_cluster.node.modules.api import CommandError

from ..vectors import Array, VectorSpace
from .arguments import INVALID_VECTOR, Layout, Quantization


class Embedding(NamedTuple):
    """A stored vector.

    Attributes:
        code: The unit vector, quantized.
        norm: The length of the original vector, or 1 if that is 0.
        peak: With Q8, the value that 127 stands for. Otherwise 0.
    """

    code: Array
    norm: float
    peak: float


def space_of(layout: Layout) -> VectorSpace:
    return VectorSpace(layout.dimension, ("FLOAT32", "INT8", "BIT")[layout.quantization], "COSINE")


def project(vector: Array, dimension: int) -> Array:
    """Return the first elements of the Walsh-Hadamard transform, scaled as by Redis's REDUCE. O(n log n)."""
    levels = (len(vector) - 1).bit_length()
    values = np.zeros(1 << levels)
    values[: len(vector)] = vector
    with np.errstate(all="ignore"):
        for _ in range(levels):
            even, odd = values[::2], values[1::2]
            values = np.concatenate((even + odd, even - odd))
        return (values[:dimension] / math.sqrt(len(vector))).astype(np.float32)


def encode(vector: Array, quantization: Quantization) -> Embedding:
    """Normalize and quantize a vector, or raise CommandError if its length is not finite."""
    with np.errstate(all="ignore"):
        norm = _measure_length(vector) or 1.0
        _check_finite(norm)
        unit = vector / norm
        if quantization is Quantization.NOQUANT:
            return Embedding(unit, norm, 0)
        if quantization is Quantization.BIN:
            return Embedding(_pack_signs(unit), norm, 0)
        peak = np.abs(unit).max()
        scale = 127 / peak
        scaled = (unit * (scale if math.isfinite(scale) else 0)).astype(np.float64)
        return Embedding((scaled + np.copysign(0.5, scaled)).astype(np.int8), norm, float(peak))


def encode_query(vector: Array, quantization: Quantization) -> Array:
    """Like `encode`, but keep the precision where the index can use it."""
    _check_finite(float(np.vdot(vector, vector)))
    return _pack_signs(vector) if quantization is Quantization.BIN else vector


def decode(embedding: Embedding, layout: Layout) -> list[float]:
    """Approximate the original vector. Of a binary one, only the signs are left."""
    values = embedding.code
    if layout.quantization is Quantization.BIN:
        values = np.unpackbits(values, count=layout.dimension, bitorder="little") * 2.0 - 1
    elif layout.quantization is Quantization.Q8:
        values = values.astype(np.float32) * embedding.peak / 127 * embedding.norm
    else:
        values = values * embedding.norm
    numbers: list[float] = values.tolist()
    return numbers


def _measure_length(vector: Array) -> float:
    """Add the squares in groups of four, which gives the same rounding as Redis."""
    squares, stop = vector * vector, len(vector) // 4 * 4
    groups = squares[0:stop:4] + squares[1:stop:4] + squares[2:stop:4] + squares[3:stop:4]
    return float(np.sqrt(np.concatenate((groups, squares[stop:])).cumsum()[-1]))


def _check_finite(length: float) -> None:
    if not math.isfinite(length):
        raise CommandError(f"{INVALID_VECTOR}: an element is NaN, infinite or too large")


def _pack_signs(vector: Array) -> Array:
    signs = np.zeros(-(-len(vector) // 64) * 64, bool)
    signs[: len(vector)] = vector > 0
    return np.packbits(signs, bitorder="little")

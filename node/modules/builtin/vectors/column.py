"""An array that grows and shrinks without long pauses."""

import contextlib
import math
import mmap
from typing import Final

import numpy as np
from numpy.typing import DTypeLike

from .space import Array

_MAPPED_MIN_BYTES: Final = 1 << 20
_SHRINK_STEP_BYTES: Final = 16 << 20


class Column:
    """A resizable array. A large one has its own memory mapping, which Linux resizes without copying.

    Attributes:
        array: The rows, including spare ones, which start as zeros. Resizing replaces it.
    """

    __slots__ = ("_mapping", "array")

    def __init__(self, dtype: DTypeLike, *row_shape: int) -> None:
        self.array: Array = np.zeros((0, *row_shape), dtype)
        self._mapping: mmap.mmap | None = None

    def reserve(self, length: int) -> None:
        """Make the array at least this long."""
        if length > len(self.array):
            self._resize(length + length // 16)

    def trim(self, length: int) -> None:
        """Release rows beyond `length`, if there are many."""
        kept = length + length // 16
        if (
            len(self.array) > length + length // 4
            or (len(self.array) - kept) * self.array.strides[0] > _SHRINK_STEP_BYTES
        ):
            self._resize(kept)

    def _resize(self, length: int) -> None:
        dtype, row_shape = self.array.dtype, self.array.shape[1:]
        size_bytes = length * math.prod(row_shape) * dtype.itemsize
        if self._mapping is not None and size_bytes >= _MAPPED_MIN_BYTES:
            del self.array
            with contextlib.suppress(BufferError, OSError, SystemError):  # A view is in use, or there is no mremap.
                self._mapping.resize(size_bytes)
            self.array = np.frombuffer(self._mapping, dtype).reshape(-1, *row_shape)
            if len(self.array) == length:
                return
        kept = self.array[:length]
        if size_bytes < _MAPPED_MIN_BYTES:
            self._mapping, self.array = None, np.zeros((length, *row_shape), dtype)
        else:
            self._mapping = mmap.mmap(-1, size_bytes, mmap.MAP_PRIVATE)
            self.array = np.frombuffer(self._mapping, dtype).reshape(-1, *row_shape)
        self.array[: len(kept)] = kept

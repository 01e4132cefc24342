"""An HNSW graph of faiss, with tombstones. It only proposes candidates, which `VectorIndex` ranks exactly.

faiss keeps its own copy of each vector, so that copy has 8 bits per element wherever this is precise enough.
"""

import ctypes
import hashlib
import importlib
import mmap
import threading
from concurrent.futures import Future, ThreadPoolExecutor, wait
from itertools import islice
from typing import Any, Final, NamedTuple

import numpy as np

from .column import Column
from .space import Array, VectorSpace

faiss: Any = importlib.import_module("faiss")  # Its type stubs lack the low-level interface.

BUFFER_MAX_BYTES = 48 << 20
"""Limits a graph's size. A buffer of this capacity gets its own memory mapping from malloc."""

_DOUBLED_SHARE: Final = 1 / 16
"""faiss doubles a full buffer in one step, at 1 to 3 ms per MB. It may do so up to this share of the limit."""

_madvise: Final = ctypes.CDLL(None).madvise
_copy_lock: Final = threading.Lock()
"""A copy briefly occupies its whole capacity, so they take turns."""

M_MAX: Final = 64
EF_CONSTRUCTION_MAX: Final = 1024
"""With larger parameters, linking a single vector would be a long pause."""

_QUANTIZED_DIMENSION_MIN: Final = 64
_RANGE_MARGIN: Final = 0.25
"""How far a quantizer's range extends beyond that of its sample, on each side."""
_ERROR_MAX: Final = 0.08
"""The acceptable quantization error, relative to the distance between close vectors of the sample."""
_FLOAT32_RESOLUTION: Final = 1e-12
"""Squared distances below this share of a point's squared length are lost by rounding it to 32 bits."""
_FLOAT32_MIN: Final = 1e-36
_PROBES: Final = 16
_NODE_OVERHEAD_BYTES: Final = 32


class HnswOptions(NamedTuple):
    """The number of links per vector and layer, and the number of candidates from which they are chosen."""

    m: int = 16
    ef_construction: int = 200


class Quantizer:
    """An 8-bit encoding for points that resemble a sample.

    Attributes:
        resolution: Distances that differ by less than this may well be in the wrong order.
    """

    def __init__(self, sample: Array) -> None:
        self.codec = faiss.ScalarQuantizer(sample.shape[1], faiss.ScalarQuantizer.QT_8bit)
        self.codec.rangestat_arg = _RANGE_MARGIN
        self.codec.train(sample)
        probes = sample[:: max(1, len(sample) // _PROBES)]
        gaps = sorted(_squared_gap(point, sample) for point in probes)
        self._squared_error_max = gaps[len(gaps) // 4] * _ERROR_MAX**2
        self.resolution = 16 * float(np.sort(self._squared_errors(probes))[len(probes) // 2])

    @staticmethod
    def is_useful(space: VectorSpace) -> bool:
        return not space.is_binary and space.dimension >= _QUANTIZED_DIMENSION_MIN

    def can_encode(self, points: Array) -> Array:
        """Return whether each point is encoded precisely enough to tell it from its neighbors."""
        return self._squared_errors(points) <= self._squared_error_max

    def _squared_errors(self, points: Array) -> Array:
        errors = self.codec.decode(self.codec.compute_codes(points)) - points
        result: Array = np.vecdot(errors, errors)
        return result


def _squared_gap(point: Array, sample: Array) -> float:
    differences = sample - point
    squares = np.vecdot(differences, differences)
    return float(squares[squares > 0].min(initial=squares.max()))


class Graph:
    """Points with the IDs of their vectors. Each has a label, which is its position in the order of insertion.

    Equal vectors share a point. Otherwise they would use all their links on each other, and trap a search.

    Attributes:
        size: The number of points, including tombstones.
        live_count: The number without them.
        capacity: The limit of `size`.
    """

    def __init__(self, space: VectorSpace, m: int, quantizer: Quantizer | None) -> None:
        faiss.omp_set_num_threads(1)  # Another module may have loaded faiss with threads.
        self._m = m = min(max(m, 2), M_MAX)
        self._index, self._codes, self._code_bytes = _create_index(space, m, quantizer)
        self._distance_type = np.int32 if space.is_binary else np.float32
        self._resolution = quantizer.resolution if quantizer else 0
        self._is_rounded = space.dtype == np.float64
        self._parameters = faiss.SearchParametersHNSW()
        self._ids = Column(np.uint32)
        self._duplicates: dict[int, set[int]] = {}
        """The further IDs of each point that has several."""
        self._digests = Column(np.int64)
        self._live = Column(np.uint8)
        """A bitmap of the labels that are not tombstones."""
        link_bytes = 8 * m + 8
        self._node_bytes = link_bytes + _NODE_OVERHEAD_BYTES
        self.size = self.live_count = 0
        self.capacity = BUFFER_MAX_BYTES // max(self._code_bytes, 3 * link_bytes)
        self._is_reserved = False
        self._copies: Future[Any] | None = None

    @property
    def size_bytes(self) -> int:
        return self.size * (self._node_bytes + self._code_bytes)

    @property
    def live_bytes(self) -> int:
        return self.live_count * (self._node_bytes + self._code_bytes)

    @property
    def max_level(self) -> int:
        return int(self._index.hnsw.max_level)

    def needs_compaction(self) -> bool:
        return 3 * self.live_count < 2 * self.size

    def reserve(self, count: int) -> bool:
        """Make room for more points. If this returns False, add none and call it again later. Searches can go on."""
        needed_bytes = (self.size + count) * max(self._code_bytes, self._node_bytes)
        if self._is_reserved or needed_bytes <= _DOUBLED_SHARE * BUFFER_MAX_BYTES:
            return True
        if self._copies is None:
            executor = ThreadPoolExecutor(1, "vectors")
            try:
                self._copies = executor.submit(self._copy_buffers)
            except RuntimeError:  # No thread is available, so clients have to wait.
                self._copies = Future()
                self._copies.set_result(self._copy_buffers())
            executor.shutdown(wait=False)
        if wait([self._copies], timeout=0.001).not_done:
            return False
        copies, self._copies = self._copies, None
        codes, links = copies.result()
        self._codes.swap(codes)
        self._index.hnsw.neighbors.swap(links)
        self._is_reserved = True
        return True

    def _copy_buffers(self) -> tuple[Any, Any]:
        """Copy the points and the links. faiss releases the GIL meanwhile."""
        with _copy_lock:
            return _copy_with_full_capacity(self._codes, 1), _copy_with_full_capacity(self._index.hnsw.neighbors, 4)

    def add(self, ids: Array, vectors: Array, points: Array, ef: int) -> list[int]:
        """Link the points of some vectors into the graph, and return their labels."""
        for column in self._ids, self._digests:
            column.reserve(self.size + len(ids))
        self._live.reserve((self.size + len(ids)) // 8 + 1)
        start = self.size
        labels = [*map(self._assign_label, ids.tolist(), vectors)]
        if new := [*map(labels.index, range(start, self.size))]:
            self._index.hnsw.efConstruction = min(max(ef, self._m), EF_CONSTRUCTION_MAX)
            self._index.add(points[new])
        return labels

    def _assign_label(self, vector_id: int, vector: Array) -> int:
        digest = int.from_bytes(hashlib.blake2b(vector.tobytes(), digest_size=8).digest(), signed=True)
        self._digests.array[self.size] = digest
        # This scan costs a fraction of linking a point, and a dict would take ten times the memory.
        label = int((self._digests.array[: self.size + 1] == digest).argmax())
        self.size = max(self.size, label + 1)
        if self._is_live(label):
            self._duplicates.setdefault(label, set()).add(vector_id)
        else:
            self._ids.array[label] = vector_id
            self._live.array[label >> 3] |= 1 << (label & 7)
            self.live_count += 1
        return label

    def remove(self, label: int, vector_id: int) -> None:
        """Remove an ID. A point without any is a tombstone, which searches pass through but do not return."""
        if (others := self._duplicates.get(label)) is None:
            self._live.array[label >> 3] ^= 1 << (label & 7)
            self.live_count -= 1
            return
        if vector_id in others:
            others.remove(vector_id)
        else:
            self._ids.array[label] = others.pop()
        if not others:
            del self._duplicates[label]

    def live_labels(self) -> Array:
        return np.flatnonzero(np.unpackbits(self._live.array, count=self.size, bitorder="little").view(bool))

    def ids_of(self, labels: Array, duplicates_max: int) -> Array:
        """Return an ID of each point, and then up to `duplicates_max` more of each."""
        ids = self._ids.array.take(labels)
        if not self._duplicates:
            return ids
        shared = filter(None, map(self._duplicates.get, labels.tolist()))
        return np.append(ids, np.array([each for more in shared for each in islice(more, duplicates_max)], ids.dtype))

    def search(self, point: Array, count: int, ef: int, allowed_labels: Array | None) -> Array | None:
        """Return the labels of `count` close points, or None if it finds too few, or cannot tell them apart."""
        selector = None
        if allowed_labels is not None or self.live_count < self.size:
            bitmap = self._live.array
            if allowed_labels is not None:
                bitmap = np.packbits(self.to_mask(allowed_labels), bitorder="little")
            selector = faiss.IDSelectorBitmap(len(bitmap), faiss.swig_ptr(bitmap))
        parameters = faiss.SearchParametersHNSW(sel=selector) if selector else self._parameters
        if parameters.efSearch != ef:  # Setting an attribute of faiss is slow.
            parameters.efSearch = ef
        distances, labels = np.empty(count, self._distance_type), np.empty(count, np.int64)
        pointer = faiss.swig_ptr
        self._index.search_c(1, pointer(point), count, pointer(distances), pointer(labels), parameters)
        resolution = self._resolution
        if self._is_rounded:
            resolution += _FLOAT32_RESOLUTION * float(np.square(point, dtype=np.float64).sum()) + _FLOAT32_MIN
        if labels[-1] < 0 or abs(distances[-1] - distances[0]) < resolution:
            return None
        return labels

    def to_mask(self, labels: Array) -> Array:
        """Return whether each point has one of these labels."""
        mask = np.zeros(self.size, bool)
        mask[labels] = True
        return mask

    def links(self, label: int) -> list[Array]:
        """Return the IDs of a point's neighbors in each of its layers, from the top."""
        hnsw = self._index.hnsw
        start = hnsw.offsets.at(label)
        layers = []
        for level in reversed(range(hnsw.levels.at(label))):
            positions = range(start + hnsw.cum_nb_neighbors(level), start + hnsw.cum_nb_neighbors(level + 1))
            labels = [each for each in map(hnsw.neighbors.at, positions) if each >= 0 and self._is_live(each)]
            layers.append(self._ids.array[labels])
        return layers

    def _is_live(self, label: int) -> bool:
        return bool(self._live.array[label >> 3] >> (label & 7) & 1)


def _copy_with_full_capacity(buffer: Any, item_bytes: int) -> Any:
    """Return a copy that never has to move. faiss can only reserve by filling, so the spare pages are then released."""
    copy, used_bytes = type(buffer)(), buffer.size() * item_bytes
    copy.resize(BUFFER_MAX_BYTES // item_bytes)
    address = int(copy.data())
    start = address + -address % mmap.PAGESIZE
    length = (address + BUFFER_MAX_BYTES - start) // mmap.PAGESIZE * mmap.PAGESIZE
    _madvise(ctypes.c_void_p(start), ctypes.c_size_t(length), mmap.MADV_DONTNEED)
    copy.resize(buffer.size())
    faiss.memcpy(copy.data(), buffer.data(), used_bytes)
    return copy


def _create_index(space: VectorSpace, m: int, quantizer: Quantizer | None) -> tuple[Any, Any, int]:
    """Return an empty index, its buffer of encoded points, and the size of one."""
    if space.is_binary:
        index = faiss.IndexBinaryHNSW(space.vector_bytes * 8, m)
        return index, faiss.downcast_IndexBinary(index.storage).xb, space.vector_bytes
    metric = faiss.METRIC_INNER_PRODUCT if space.metric == "IP" else faiss.METRIC_L2
    if quantizer is None:
        index = faiss.IndexHNSWFlat(space.dimension, m, metric)
        storage = faiss.downcast_index(index.storage)
    else:
        index = faiss.IndexHNSWSQ(space.dimension, quantizer.codec.qtype, m, metric)
        storage = faiss.downcast_index(index.storage)
        storage.sq = quantizer.codec
        index.is_trained = storage.is_trained = True
    return index, storage.codes, storage.code_size

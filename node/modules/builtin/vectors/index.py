"""`VectorIndex`: exact vectors in an array, and HNSW graphs that are derived from them in the background.

The rows have no gaps. The first ones are linked, each into one graph. The others are pending, and every query scans
them, so it never waits for a graph. A graph with many tombstones is compacted by moving its vectors to another.
"""

import itertools
import weakref
from collections.abc import Callable, Generator
from typing import Final, NamedTuple

import numpy as np
from pyredis_cluster.node.modules.api import NativeMemory, monotonic

from .column import Column
from .graph import Graph, HnswOptions, Quantizer
from .space import Array, VectorSpace

GRAPH_MIN_VECTORS = 1024
"""Fewer vectors than this are scanned about as fast as a graph is searched."""

_ROWS_PER_EF: Final = 12
"""The number of rows that can be scanned in the time that a graph takes for each unit of `ef`."""
_BLOCK_ELEMENTS: Final = 1 << 17
"""A scan converts this many elements at a time, so that they stay in the CPU's cache."""
_SORTED_ROWS_MAX: Final = 256
"""So few distances are sorted faster than they are partitioned."""
_SAMPLE_SIZE: Final = 256
_STEP_SECONDS: Final = 0.003
_BATCH_MAX: Final = 32
_RANGE_FIRST_COUNT: Final = 64

Task = Generator[None]

_tasks: Final[weakref.WeakSet[Task]] = weakref.WeakSet()
_turns: Final = itertools.count()


def _wait_for_turn() -> Task:
    """Let only one task work in each round of the node's scheduler, so that many indexes make no longer pause."""
    yield
    while next(_turns) % (len(_tasks) + 1):
        yield


class Matches(NamedTuple):
    """IDs and their exact distances, from the closest."""

    ids: Array
    distances: Array


class VectorIndex:
    """Vectors with integer IDs. Its memory counts toward `maxmemory`.

    IDs index an array of 4-byte entries, so keep them small by reusing them. The `candidates` of a query are an integer
    array of distinct IDs, which need not all have a vector.

    Args:
        space: The source of all vectors and queries.
        hnsw: The parameters of the graphs. Without them, every query is exact.
    """

    def __init__(self, space: VectorSpace, hnsw: HnswOptions | None = None) -> None:
        self.space = space
        self.hnsw = hnsw
        self._count = self._linked_count = 0
        self._positions = Column(np.int32)
        """For each ID, 1 more than its row, or 0."""
        self._vectors = Column(space.dtype, space.width)
        self._scales = Column(np.float64)
        self._ids = Column(np.uint32)
        self._nodes = Column(np.int32, 2)
        """For each linked row, the number of its graph and its label there."""
        self._columns = (self._vectors, self._scales, self._ids, self._nodes)
        self._graphs: dict[int, Graph] = {}
        self._open_graphs: dict[bool, int] = {}
        """The numbers of the graphs that take new vectors, by whether they are quantized."""
        self._quantizer: Quantizer | None = None
        self._task: weakref.ref[Task] | None = None
        self._memory = NativeMemory()

    def __len__(self) -> int:
        return self._count

    def __contains__(self, vector_id: int) -> bool:
        return self._row_of(vector_id) >= 0

    @property
    def size_bytes(self) -> int:
        arrays = sum([column.array.nbytes for column in self._columns]) + self._positions.array.nbytes
        return arrays + sum([graph.size_bytes for graph in self._graphs.values()])

    @property
    def pending_count(self) -> int:
        """The number of vectors that maintenance has yet to link into a graph."""
        return self._count - self._linked_count if self.hnsw and self._count >= GRAPH_MIN_VECTORS else 0

    @property
    def max_level(self) -> int:
        """The highest layer of any graph."""
        return max((graph.max_level for graph in self._graphs.values()), default=0)

    def _count_memory(self) -> None:
        """Leave out spare rows and tombstones. They are freed in bulk, and eviction would continue until then."""
        rows_bytes = sum([column.array[: self._count].nbytes for column in (*self._columns, self._positions)])
        live_bytes = sum([graph.live_bytes for graph in self._graphs.values()])
        tombstone_bytes = sum([graph.size_bytes for graph in self._graphs.values()]) - live_bytes
        self._memory.resize(rows_bytes + live_bytes, tombstone_bytes)

    def _row_of(self, vector_id: int) -> int:
        positions = self._positions.array
        return int(positions[vector_id]) - 1 if vector_id < len(positions) else -1

    def _rows_of(self, candidates: Array) -> Array:
        positions = self._positions.array
        found = positions.take(candidates[candidates < len(positions)].astype(np.intp))
        rows: Array = found[found > 0] - 1
        return rows

    def get(self, ids: int | list[int]) -> Array:
        """Return a copy of a vector that exists, or of several as rows."""
        vectors: Array = self._vectors.array.take(self._positions.array[ids] - 1, axis=0)
        return vectors

    def add(self, vector_id: int, vector: Array) -> None:
        """Add or replace a vector. Replacing one with an equal one leaves no tombstone."""
        if vector_id in self:
            if self.get(vector_id).tobytes() == vector.tobytes():
                return
            self.remove(vector_id)
        row = self._count
        self._positions.reserve(vector_id + 1)
        for column in self._columns:
            column.reserve(row + 1)
        self._vectors.array[row] = vector
        self._scales.array[row] = self.space.scale_of(vector)
        self._ids.array[row] = vector_id
        self._positions.array[vector_id] = self._count = row + 1
        self._count_memory()

    def load(self, vectors: Array) -> None:
        """Fill an empty index with rows, whose IDs count from 0."""
        assert not self._count
        self._count = count = len(vectors)
        for column in (*self._columns, self._positions):
            column.reserve(count)
        self._vectors.array[:count] = vectors
        self._scales.array[:count] = [*map(self.space.scale_of, vectors)]
        self._ids.array[:count] = np.arange(count)
        self._positions.array[:count] = np.arange(1, count + 1)
        self._count_memory()

    def remove(self, vector_id: int) -> bool:
        """Remove a vector, and return whether it existed."""
        row = self._row_of(vector_id)
        if row < 0:
            return False
        if row < self._linked_count:
            self._unlink(row)
            self._linked_count -= 1
            self._move_row(self._linked_count, row)
            row = self._linked_count
        self._count -= 1
        self._move_row(self._count, row)
        self._positions.array[vector_id] = 0
        for column in self._columns:
            column.trim(self._count)
        self._count_memory()
        return True

    def _move_row(self, source: int, target: int) -> None:
        if source != target:
            for column in self._columns:
                column.array[target] = column.array[source]
            self._positions.array[self._ids.array[target]] = target + 1

    # Queries

    def nearest(
        self, query: Array, count: int, *, candidates: Array | None = None, ef: int = 10, exact: bool = False
    ) -> Matches:
        """Return the `count` closest vectors, and those that tie with the last, so that the caller can break ties.

        There are fewer only if there are no more candidates.

        Args:
            ef: The number of candidates that a graph search keeps. More give a better recall.
            exact: Whether to scan all candidates, even if a graph would be faster.
        """
        if count <= 0:
            return Matches(np.empty(0, np.uint32), np.empty(0))
        query = self.space.prepare_query(query)
        rows = None if candidates is None else self._rows_of(candidates)
        if not exact and self._is_graph_faster(max(ef, count), rows):
            rows = self._propose(query, count, max(ef, count), rows)
        distances = self._measure(query, rows)
        if count >= len(distances):
            return self._select(rows, distances, np.inf)
        if rows is not None and len(rows) <= _SORTED_ROWS_MAX:
            order = distances.argsort()
            ordered = distances[order]
            if ordered[count - 1] < ordered[count]:
                return Matches(self._ids.array.take(rows[order[:count]]), ordered[:count])
        return self._select(rows, distances, np.partition(distances, count - 1)[count - 1])

    def within(
        self,
        query: Array,
        radius: float,
        *,
        candidates: Array | None = None,
        epsilon: float = 0.01,
        exact: bool = False,
    ) -> Matches:
        """Return the vectors at a distance of at most `radius`.

        Args:
            epsilon: How far a graph search looks beyond the radius, as a fraction of it.
            exact: As for `nearest`.
        """
        query = self.space.prepare_query(query)
        rows = None if candidates is None else self._rows_of(candidates)
        with np.errstate(over="ignore"):  # The radius is rounded like the distances.
            count = _RANGE_FIRST_COUNT
            while not exact and self._is_graph_faster(count, rows):
                proposed = self._propose(query, count, count, rows)
                distances = self._measure(query, proposed)
                if np.count_nonzero(distances <= radius + abs(radius) * epsilon) <= count // 2:
                    return self._select(proposed, distances, radius)
                count *= 4
            return self._select(rows, self._measure(query, rows), radius)

    def links(self, vector_id: int) -> list[Matches] | None:
        """Return a vector's neighbors in each of its layers, from the top, or None if it is in no graph."""
        row = self._row_of(vector_id)
        if not 0 <= row < self._linked_count:
            return None
        number, label = self._nodes.array[row].tolist()
        layers = self._graphs[number].links(label)
        return [self.within(self.get(vector_id), np.inf, candidates=ids, exact=True) for ids in layers]

    def _is_graph_faster(self, ef: int, rows: Array | None) -> bool:
        eligible = self._linked_count if rows is None else min(len(rows), self._linked_count)
        return eligible >= GRAPH_MIN_VECTORS and eligible > ef * _ROWS_PER_EF

    def _propose(self, query: Array, count: int, ef: int, rows: Array | None) -> Array:
        """Return those of `rows` that are pending, or probably among the `count` closest of their graph."""
        point = self.space.to_point(query)
        if rows is None:
            parts = [self._search_graph(graph, point, count, ef, None) for graph in self._graphs.values()]
            if self._linked_count < self._count:
                parts.append(np.arange(self._linked_count, self._count))
        else:
            linked = rows[rows < self._linked_count]
            numbers = self._nodes.array[linked, 0]
            parts = [rows[rows >= self._linked_count]]
            for number, graph in self._graphs.items():
                parts.append(self._search_graph(graph, point, count, ef, linked[numbers == number]))
        return parts[0] if len(parts) == 1 else np.concatenate(parts)

    def _search_graph(self, graph: Graph, point: Array, count: int, ef: int, rows: Array | None) -> Array:
        eligible = graph.live_count if rows is None else min(len(rows), graph.live_count)
        wanted = count + count // 4 + 4  # Quantization may have swapped the last ones.
        ef = max(ef, wanted) * graph.size // max(eligible, 1)  # Ineligible points take up places too.
        allowed = None if rows is None else self._nodes.array[rows, 1]
        labels = graph.search(point, wanted, ef, allowed) if eligible > ef * _ROWS_PER_EF else None
        if rows is None or allowed is None:
            return (
                self._positions.array.take(graph.ids_of(graph.live_labels() if labels is None else labels, count)) - 1
            )
        return rows if labels is None else rows[graph.to_mask(labels).take(allowed)]

    def _measure(self, query: Array, rows: Array | None) -> Array:
        """Return the distances to some rows, or to all."""
        vectors, scales = self._vectors.array, self._scales.array
        step = _BLOCK_ELEMENTS // self.space.width + 1
        if rows is None:
            blocks = [slice(start, min(start + step, self._count)) for start in range(0, self._count + 1, step)]
            return np.concatenate([self.space.distances(query, vectors[block], scales[block]) for block in blocks])
        if len(rows) <= step:
            return self.space.distances(query, vectors.take(rows, axis=0), scales.take(rows))
        return np.concatenate([self._measure(query, rows[start : start + step]) for start in range(0, len(rows), step)])

    def _select(self, rows: Array | None, distances: Array, limit: float) -> Matches:
        [chosen] = (distances <= limit).nonzero()
        chosen = chosen[distances[chosen].argsort()]
        return Matches(self._ids.array.take(chosen if rows is None else rows[chosen]), distances[chosen])

    # Maintenance

    def start_maintenance(self, start_task: Callable[[Task], object]) -> None:
        """Build and compact the graphs in the background, if that is needed and not under way. Call it after changes.

        The task ends when it has no work left, or when the index is freed.
        """
        if (self._task is None or self._task() is None) and (self.pending_count or self._find_sparse_graph()):
            task = self._maintain(weakref.ref(self))
            self._task = weakref.ref(task)
            _tasks.add(task)
            start_task(task)

    @staticmethod
    def _maintain(reference: weakref.ref[VectorIndex]) -> Task:
        batch_size = 1
        yield from _wait_for_turn()
        while (index := reference()) is not None:
            started = monotonic()
            if not index._step(batch_size):
                index._task = None
                return
            del index
            is_quick = monotonic() - started < _STEP_SECONDS
            batch_size = min(batch_size + 1, _BATCH_MAX) if is_quick else (batch_size + 1) // 2
            yield from _wait_for_turn()

    def _find_sparse_graph(self) -> Graph | None:
        return next(filter(Graph.needs_compaction, self._graphs.values()), None)

    def _step(self, batch_size: int) -> bool:
        """Link some pending vectors and move some out of a sparse graph. Return whether there were any."""
        if not all(self._graphs[number].reserve(2 * _BATCH_MAX) for number in self._open_graphs.values()):
            return True
        if pending := min(self.pending_count, batch_size):
            self._link(np.arange(self._linked_count, self._linked_count + pending))
            self._linked_count += pending
        if sparse := self._find_sparse_graph():
            rows = self._rows_of(sparse.ids_of(sparse.live_labels()[:batch_size], batch_size)[:batch_size])
            for row in rows:
                self._unlink(row)
            self._link(rows)
        self._count_memory()
        return bool(pending or sparse)

    def _points(self, rows: Array) -> Array:
        return self.space.to_points(self._vectors.array[rows], self._scales.array[rows])

    def _link(self, rows: Array) -> None:
        assert self.hnsw is not None
        if self._quantizer is None and Quantizer.is_useful(self.space):
            size = min(self._count, _SAMPLE_SIZE, 4 * _BLOCK_ELEMENTS // self.space.width + 2)
            self._quantizer = Quantizer(self._points(np.arange(size) * self._count // size))
        points = self._points(rows)
        can_encode = self._quantizer.can_encode(points) if self._quantizer else np.zeros(len(rows), bool)
        for is_quantized in set(can_encode.tolist()):
            chosen = can_encode == is_quantized
            number = self._open_graph(is_quantized, self.hnsw.m)
            ids, vectors = self._ids.array[rows[chosen]], self._vectors.array[rows[chosen]]
            labels = self._graphs[number].add(ids, vectors, points[chosen], self.hnsw.ef_construction)
            self._nodes.array[rows[chosen]] = [(number, label) for label in labels]
        for number in [*self._open_graphs.values()]:
            if self._graphs[number].size + _BATCH_MAX > self._graphs[number].capacity:
                self._close_graph(number)

    def _unlink(self, row: int) -> None:
        number, label = self._nodes.array[row].tolist()
        graph = self._graphs[number]
        graph.remove(label, self._ids.array.item(row))
        if graph.needs_compaction():
            self._close_graph(number)
        if not graph.live_count:
            del self._graphs[number]

    def _open_graph(self, is_quantized: bool, m: int) -> int:
        """Return the number of the graph that takes new vectors of a kind. Create it if there is none."""
        if is_quantized not in self._open_graphs:
            number = next(each for each in itertools.count() if each not in self._graphs)
            self._graphs[number] = Graph(self.space, m, self._quantizer if is_quantized else None)
            self._open_graphs[is_quantized] = number
        return self._open_graphs[is_quantized]

    def _close_graph(self, number: int) -> None:
        if number in self._open_graphs.values():
            self._open_graphs = {kind: each for kind, each in self._open_graphs.items() if each != number}
            if True not in self._open_graphs:
                self._quantizer = None  # The next graph adapts to the vectors as they are then.

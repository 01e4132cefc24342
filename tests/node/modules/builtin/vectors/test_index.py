"""`VectorIndex` against a brute-force scan."""

import weakref
from collections.abc import Iterator

import numpy as np
import pytest
from pyredis_cluster.node.modules.builtin.vectors import (
    Array,
    HnswOptions,
    InvalidVectorError,
    VectorIndex,
    VectorSpace,
    column,
    graph,
)
from pyredis_cluster.node.modules.builtin.vectors import index as indexes

TYPES = ("FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8")
METRICS = ("L2", "IP", "COSINE")
QUICK = (("FLOAT32", "COSINE"), ("BFLOAT16", "L2"), ("INT8", "IP"), ("BIT", "COSINE"))
OTHERS = [pytest.param(t, m, marks=pytest.mark.exhaustive) for t in TYPES for m in METRICS if (t, m) not in QUICK]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a few hundred vectors use several graphs and a memory mapping."""
    monkeypatch.setattr(indexes, "GRAPH_MIN_VECTORS", 50)
    monkeypatch.setattr(indexes, "_ROWS_PER_EF", 0.2)
    monkeypatch.setattr(indexes, "_BLOCK_ELEMENTS", 5000)
    monkeypatch.setattr(graph, "BUFFER_MAX_BYTES", 1 << 16)
    monkeypatch.setattr(column, "_MAPPED_MIN_BYTES", 4096)


def measure(metric: str, query: Array, rows: Array) -> Array:
    if metric == "L2":
        return ((rows - query) ** 2).sum(axis=1)
    return 1 - rows @ query / (np.linalg.norm(rows, axis=1) * np.linalg.norm(query) if metric == "COSINE" else 1)


def build(vectors: Array, metric: str = "L2", element_type: str = "FLOAT32") -> VectorIndex:
    index = VectorIndex(VectorSpace(vectors.shape[1], element_type, metric), HnswOptions(16, 40))
    index.load(vectors.astype(index.space.dtype))
    return index


@pytest.mark.parametrize(("element_type", "metric"), [*QUICK, *OTHERS])
def test_queries_agree_with_a_scan_during_changes(element_type: str, metric: str) -> None:
    rng, space = np.random.default_rng(1), VectorSpace(64, element_type, metric)
    index, model, tasks, recalls = VectorIndex(space, HnswOptions(16, 40)), {}, [], []

    def generate() -> tuple[Array, Array]:
        numbers = rng.integers(0 if element_type == "UINT8" else -100, 100, 64)
        if space.is_binary:
            return np.where(numbers > 0, 1, -1), np.packbits(numbers > 0)
        return numbers, space.from_bytes(space.from_numbers(numbers.tolist()).tobytes())

    for step in range(100):
        for vector_id in rng.integers(0, 500, 20).tolist():
            if rng.random() < (0.9 if 50 < step < 80 else 0.1):
                assert index.remove(vector_id) == (model.pop(vector_id, None) is not None)
            else:
                model[vector_id], vector = generate()
                index.add(vector_id, vector)
        index.start_maintenance(tasks.append)
        for _ in range(rng.integers(20)):
            tasks = [task for task in tasks if next(task, True) is None]

        numbers, query = generate()
        candidates = rng.permutation(700)[: rng.integers(700)] if step % 2 else None
        truth = dict(zip(model, measure(metric, numbers, np.array([*model.values()])), strict=True))
        truth = truth if candidates is None else {each: truth[each] for each in candidates if each in truth}
        radius = float(max(sorted(truth.values())[:5], default=0)) + 1e-6
        expected = {each for each, distance in truth.items() if distance <= radius}
        for exact in (True, False):
            nearest = index.nearest(query, 5, candidates=candidates, ef=40, exact=exact)
            assert len(nearest.ids) >= min(5, len(truth))
            for ids, distances in (nearest, index.within(query, radius, candidates=candidates, exact=exact)):
                assert len(set(ids)) == len(ids)
                assert [*distances] == sorted(distances) == pytest.approx([truth[each] for each in ids], abs=1e-5)
                assert not exact or set(ids) == expected
                recalls += [each in ids for each in expected if not exact]
    assert len(index) == len(model)
    assert index.max_level > 0
    assert np.mean(recalls) > 0.95


@pytest.mark.parametrize(("scale", "offset"), [(1, 50), (1000, 0), (1e-4, 0)])
def test_recall_survives_a_change_of_distribution(scale: float, offset: float) -> None:
    rng = np.random.default_rng(2)
    index = build(rng.normal(size=(60, 64)))
    index.start_maintenance(list)
    later = (rng.normal(size=(140, 64)) * scale + offset).astype(np.float32)
    for vector_id, vector in enumerate(later, 60):
        index.add(vector_id, vector)
    index.start_maintenance(list)
    assert np.mean([index.nearest(vector, 1, ef=40).distances[0] == 0 for vector in later]) > 0.95


@pytest.mark.parametrize("metric", METRICS)
def test_extreme_and_equal_vectors_give_full_results(metric: str) -> None:
    rng = np.random.default_rng(3)
    vectors = (rng.uniform(-1, 1, (200, 64)) * rng.choice([0, 1e-44, 1, 3e38], (200, 1))).astype(np.float32)
    index = build(vectors, metric)
    index.start_maintenance(list)
    for vector in vectors[:20]:
        assert len(index.nearest(vector, 5).ids) >= 5
        assert len(index.within(vector, 1e300).ids) == 200


@pytest.mark.parametrize("metric", ["L2", "COSINE"])
def test_duplicates_are_found_and_hide_no_other_vectors(metric: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "BUFFER_MAX_BYTES", 1 << 20)
    rng = np.random.default_rng(6)
    distinct = rng.normal(size=(400, 16)).astype(np.float32)
    vectors = rng.permutation(np.vstack([distinct, distinct[:8].repeat(80, axis=0)]))
    index, ids = build(vectors, metric), rng.permutation(len(vectors))
    for _ in range(3):
        index.start_maintenance(list)
        assert np.mean([index.nearest(vectors[each], 1).distances[0] < 1e-5 for each in ids[:300]]) > 0.98
        for vector in distinct[:8]:
            for candidates in None, ids[::2]:
                equal = {*index.within(vector, 1e-5, candidates=candidates, exact=True).ids}
                assert {*index.within(vector, 1e-5, candidates=candidates).ids} == equal
                assert {*index.nearest(vector, len(equal), candidates=candidates).ids} == equal
        for vector_id in ids[:300].tolist():
            index.remove(vector_id)
        for vector_id in ids[270:300].tolist():
            index.add(vector_id, vectors[vector_id])
        ids = ids[270:]


def test_graphs_keep_their_points_as_they_grow_and_fill_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "BUFFER_MAX_BYTES", 1 << 18)
    vectors = np.random.default_rng(5).normal(size=(700, 512)).astype(np.float32)
    index = build(vectors)
    index.start_maintenance(list)
    assert index.pending_count == 0
    assert np.mean([index.nearest(vector, 1, ef=40).distances[0] == 0 for vector in vectors[::5]]) > 0.95


@pytest.mark.parametrize("dimension", [2, 64])
@pytest.mark.parametrize(("metric", "scale", "offset"), [("L2", 30, 1e9), ("L2", 1e-30, 0), ("COSINE", 1, 1e6)])
def test_doubles_that_are_equal_as_floats_are_told_apart(
    dimension: int, metric: str, scale: float, offset: float
) -> None:
    vectors = np.random.default_rng(0).normal(size=(300, dimension)) * scale + offset
    index = build(vectors, metric, "FLOAT64")
    for query in vectors[:20]:
        assert {*index.nearest(query, 3).ids} == {*index.nearest(query, 3, exact=True).ids}


def test_removal_releases_memory() -> None:
    index = build(np.random.default_rng(4).normal(size=(600, 64)))
    index.start_maintenance(list)
    full_bytes = index.size_bytes
    for vector_id in range(600):
        if vector_id % 10:
            index.remove(vector_id)
    index.start_maintenance(list)
    assert index.size_bytes < full_bytes / 5


def test_indexes_take_turns_and_their_tasks_do_not_keep_them_alive() -> None:
    tasks: list[Iterator[None]] = []
    built = [build(np.eye(100)) for _ in range(5)]
    for index in built * 2:
        index.start_maintenance(tasks.append)
    assert len(tasks) == 5
    for task in tasks * 2:
        next(task)
    assert sum(each.pending_count < 100 for each in built) <= 1
    reference = weakref.ref(built.pop(0))
    assert reference() is None


@pytest.mark.parametrize(
    ("element_type", "numbers"),
    [
        *(("FLOAT32", each) for each in ([], [1, 2], [True], ["1"], [[1]], [None], [1e39], [float("nan")], [10**400])),
        *(("FLOAT16", [70000]), ("BFLOAT16", [3.4e38]), ("INT8", [128]), ("INT8", [0.5]), ("UINT8", [-1])),
    ],
)
def test_invalid_numbers_are_rejected(element_type: str, numbers: list[object]) -> None:
    with pytest.raises(InvalidVectorError):
        VectorSpace(1, element_type, "L2").from_numbers(numbers)

"""Measure search indexes and vector sets. Our build of Redis has no FT.SEARCH, so its VSIM is the baseline of both."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from .resources import load_commands
from .servers import Samples, Server, run_server

DOCUMENTS = 100_000
QUERIES = 300
NEIGHBORS = 10
RECALL = 0.95
MATCHES = 10
"""The number of documents with each tag, and with each rare term."""

_EFS = (10, 12, 14, 17, 20, 24, 28, 34, 40, 48, 58, 70, 85, 100, 125, 160, 200, 300, 500, 1000)
_DIMENSION, _LATENT_DIMENSION, _TOPICS = 384, 96, 300
_IDLE_WINDOW_S = 0.5
_IDLE_PING_NS = 500_000
"""A server that uses less CPU time than this between two PINGs has no background work."""
_CREATE = ("FT.CREATE", "index", "PREFIX", 1, "doc:", "SCHEMA")

Command = tuple[Any, ...]
Loads = dict[str, tuple[Server, list[Command]]]


class Embeddings(NamedTuple):
    """Unit vectors, other ones to search for, and the true neighbors of each of those."""

    vectors: NDArray[Any]
    queries: NDArray[Any]
    neighbors: list[set[int]]


class Build(NamedTuple):
    """The CPU time and resident memory of an index, and the longest reply time of a PING while it was built."""

    cpu_s: float
    bytes_per_document: float
    pause_ms: float


class VectorResult(NamedTuple):
    """A build, and the cost of a query with the lowest `ef` that reaches RECALL."""

    build: Build
    ef: int
    recall: float
    query_us: float


def prepare_embeddings(count: int, path: Path | None) -> Embeddings:
    """Read the rows of a .npy file, or generate overlapping clusters whose variance is mostly in a few directions."""
    rng, total = np.random.default_rng(1), count + QUERIES
    if path is None:
        latent = rng.normal(size=(_TOPICS, _LATENT_DIMENSION))[rng.integers(_TOPICS, size=total)] * 0.7
        latent = (latent + rng.normal(size=latent.shape)) / np.sqrt(np.arange(_LATENT_DIMENSION) + 3)
        rows = (latent @ rng.normal(size=(_LATENT_DIMENSION, _DIMENSION))).astype("<f4")
    else:
        rows = rng.permutation(np.load(path))[:total].astype("<f4")
    rows /= np.linalg.norm(rows, axis=1, keepdims=True)
    queries, vectors = rows[:QUERIES], rows[QUERIES:]
    return Embeddings(vectors, queries, [set(row.argsort()[-NEIGHBORS:].tolist()) for row in queries @ vectors.T])


def measure_vectors(
    ours: Sequence[str], redis: Sequence[str], data: Embeddings, rounds: int
) -> dict[str, VectorResult]:
    """Build each kind of index on a server of its own, and then query them in turns."""
    cases = {
        "Redis: VSIM, Q8": (redis, "Q8"),
        "VSIM, Q8": (ours, "Q8"),
        "Redis: VSIM, NOQUANT": (redis, "NOQUANT"),
        "VSIM, NOQUANT": (ours, "NOQUANT"),
        "FT.SEARCH, FLOAT32": (ours, ""),
    }
    settings, loads = {}, {}
    with ExitStack() as stack:
        for label, (program, quantization) in cases.items():
            server = stack.enter_context(run_server(program))
            build = _build_vector_set(server, data, quantization) if quantization else _build_vector_field(server, data)
            ef, recall, commands = _reach_recall(server, data, _vsim if quantization else _knn_search)
            settings[label], loads[label] = (build, ef, recall), (server, commands)
        return {label: VectorResult(*settings[label], cost) for label, cost in _cpu_us(loads, rounds).items()}


def _vsim(blob: bytes, ef: int) -> Command:
    return "VSIM", "set", "FP32", blob, "COUNT", NEIGHBORS, "EF", ef, "NOTHREAD"


def _knn_search(blob: bytes, ef: int) -> Command:
    query = f"*=>[KNN {NEIGHBORS} @v $v EF_RUNTIME {ef}]"
    return "FT.SEARCH", "index", query, "NOCONTENT", "PARAMS", 2, "v", blob, "DIALECT", 2


def _build_vector_set(server: Server, data: Embeddings, quantization: str) -> Build:
    server.link.call("VADD", "first", "VALUES", 1, 1, "x")
    additions = (("VADD", "set", "FP32", row.tobytes(), f"doc:{n}", quantization) for n, row in enumerate(data.vectors))
    return _measure_build(server, lambda: load_commands(server, additions), len(data.vectors))


def _build_vector_field(server: Server, data: Embeddings) -> Build:
    field = f"v VECTOR HNSW 6 TYPE FLOAT32 DIM {data.vectors.shape[1]} DISTANCE_METRIC COSINE".split()
    _load_libraries(server)
    load_commands(server, (("HSET", f"doc:{n}", "v", row.tobytes()) for n, row in enumerate(data.vectors)))
    return _measure_build(server, lambda: server.link.call(*_CREATE, *field), len(data.vectors))


def measure_text(program: Sequence[str], count: int, rounds: int) -> tuple[Build, dict[str, float]]:
    """Return the build of a text index, and the CPU time of some commands in microseconds."""
    groups = [number * 7919 % (count // MATCHES) for number in range(QUERIES)]
    writes = [("HSET", f"other:{number}", "tag", "x") for number in range(10 * QUERIES)]
    with run_server(program) as server, run_server(program) as unused, run_server(program) as dropped:
        load_commands(server, _generate_documents(count))
        _load_libraries(server)
        _load_libraries(dropped)
        build = _measure_build(server, lambda: server.link.call(*_CREATE, "tag", "TAG", "body", "TEXT"), count)
        loads: Loads = {
            "HGETALL": (server, [("HGETALL", f"doc:{group}") for group in groups] * 10),
            "HSET on a node that never had an index": (unused, writes),
            "HSET on a node whose index was dropped": (dropped, writes),
            "HSET outside the index's prefix": (server, writes),
        }
        for label, query in {"a tag": "@tag:{tag%d}", "a term": "rare%d"}.items():
            searches = [("FT.SEARCH", "index", query % group) for group in groups]
            assert server.link.call(*searches[0])[0] == MATCHES
            loads[f"FT.SEARCH for {label}"] = server, searches
        return build, _cpu_us(loads, rounds)


def measure_first_use(program: Sequence[str]) -> tuple[float, int]:
    """Return the seconds and the bytes that loading the libraries takes."""
    with run_server(program) as server:
        before_s, before_bytes = time.monotonic(), server.rss_bytes()
        _load_libraries(server)
        return time.monotonic() - before_s, server.rss_bytes() - before_bytes


def _load_libraries(server: Server) -> None:
    field = ("v", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", 1, "DISTANCE_METRIC", "L2")
    create = ("FT.CREATE", "index", "PREFIX", 1, "none:", "SCHEMA", "t", "TEXT", *field)
    for command in (create, ("FT.SEARCH", "index", "word"), ("FT.DROPINDEX", "index")):
        server.link.call(*command)


def _generate_documents(count: int) -> Iterator[Command]:
    for number, words in enumerate(np.random.default_rng(1).zipf(1.2, (count, 15)) % 30_000):
        body = " ".join(f"word{word}" for word in words)
        yield "HSET", f"doc:{number}", "tag", f"tag{number // MATCHES}", "body", f"{body} rare{number // MATCHES}"


def _measure_build(server: Server, start: Callable[[], object], count: int) -> Build:
    server.link.call("MEMORY", "PURGE")
    before_ns, before_bytes = server.cpu_ns(), server.rss_bytes()
    start()
    pause_ms = _ping_until_idle(server)
    server.link.call("MEMORY", "PURGE")
    return Build((server.cpu_ns() - before_ns) / 1e9, (server.rss_bytes() - before_bytes) / count, pause_ms)


def _ping_until_idle(server: Server) -> float:
    """Return the longest reply time in milliseconds."""
    longest_s = 0.0
    while True:
        before_ns, ends_s, pings = server.cpu_ns(), time.monotonic() + _IDLE_WINDOW_S, 0
        while (sent_s := time.monotonic()) < ends_s:
            server.link.call("PING")
            longest_s, pings = max(longest_s, time.monotonic() - sent_s), pings + 1
            time.sleep(0.001)
        if (server.cpu_ns() - before_ns) / pings < _IDLE_PING_NS:
            return longest_s * 1000


def _reach_recall(
    server: Server, data: Embeddings, query: Callable[[bytes, int], Command]
) -> tuple[int, float, list[Command]]:
    for ef in _EFS:
        commands = [query(vector.tobytes(), ef) for vector in data.queries]
        found = [{int(name[len("doc:") :]) for name in server.link.call(*each)[-NEIGHBORS:]} for each in commands]
        recall = sum(map(len, map(set.intersection, found, data.neighbors))) / NEIGHBORS / len(found)
        if recall >= RECALL:
            break
    return ef, recall, commands


def _cpu_us(loads: Loads, rounds: int) -> dict[str, float]:
    samples: Samples = {label: [] for label in loads}
    for label, (server, commands) in [*loads.items()] * rounds:
        before_ns = server.cpu_ns()
        for command in commands:
            server.link.call(*command)
        samples[label].append((server.cpu_ns() - before_ns) / len(commands) / 1000)
    return {label: median(each) for label, each in samples.items()}

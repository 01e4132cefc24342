"""Measure time series. Our build of Redis has none, so the baselines are our own XADD and the decoder."""

import time
from collections import defaultdict
from collections.abc import Sequence
from itertools import count, islice
from typing import NamedTuple

import numpy as np
from pyredis_cluster.node.modules.builtin.timeseries.engine.series import Series, Settings

from .resources import WORKLOAD_COMMANDS, load_commands
from .servers import Samples, Server, run_server
from .workloads import Command

SAMPLES = 1_000_000
BUCKETS = 1000
AGGREGATORS = ("avg", "max", "std.p", "twa")
DECODING = "decoding"

_KEYS = 4
_START_MS, _INTERVAL_MS = 1_700_000_000_000, 1000
_QUERIES = 5


class Results(NamedTuple):
    """The CPU time of writes by pipeline depth, and that of queries and the memory by data set."""

    add_us: dict[int, Samples]
    query_ms: dict[str, Samples]
    bytes_per_sample: dict[str, float]


def measure_time_series(program: Sequence[str], rounds: int, samples: int = SAMPLES) -> Results:
    rng = np.random.default_rng(1)
    regular = _START_MS + _INTERVAL_MS * np.arange(samples)
    data_sets = {
        "A regular counter, rising by 0 to 99": (regular, rng.integers(100, size=samples).cumsum()),
        "A gauge with two decimals and 10 ms of jitter": (
            regular + rng.integers(10, size=samples),
            rng.normal(size=samples).cumsum().round(2),
        ),
    }
    query_ms, sizes = {}, {}
    with run_server(program) as server:
        for key, (times, values) in data_sets.items():
            query_ms[key] = _measure_queries(server, key, [*zip(times.tolist(), values.tolist(), strict=True)], rounds)
            sizes[key] = server.link.call("MEMORY", "USAGE", key) / samples
        add_us = {depth: _measure_writes(server, depth, samples // 120, rounds) for depth in WORKLOAD_COMMANDS}
    return Results(add_us, query_ms, sizes)


def _measure_writes(server: Server, depth: int, size: int, rounds: int) -> Samples:
    """Write to so few keys that the cost includes compression."""
    writes = {
        "XADD": (("XADD", f"x:{depth}:{n % _KEYS}", "*", "value", str(n * n % 997 / 10)) for n in count()),
        "TS.ADD": (("TS.ADD", f"t:{depth}:{n % _KEYS}", _START_MS + n, str(n * n % 997 / 10)) for n in count()),
    }
    results: Samples = defaultdict(list)
    for name, commands in [*writes.items()] * rounds:
        results[name].append(_time_ns(server, [*islice(commands, size)], depth) / 1000)
    return results


def _measure_queries(server: Server, key: str, samples: list[tuple[int, float]], rounds: int) -> Samples:
    load_commands(server, (("TS.ADD", key, time_ms, str(value)) for time_ms, value in samples))
    local = Series(Settings()).samples
    for sample in samples:
        local.append(*sample)
    results: Samples = defaultdict(list)
    for _ in range(rounds):
        began_ns = time.thread_time_ns()
        for _ in range(_QUERIES):
            assert sum(len(times) for times, _ in local.scan(0, local.last_ms)) == len(samples)
        results[DECODING].append((time.thread_time_ns() - began_ns) / _QUERIES / 1e6)
        for name in AGGREGATORS:
            query = "TS.RANGE", key, "-", "+", "AGGREGATION", name, len(samples) * _INTERVAL_MS // BUCKETS
            results[name].append(_time_ns(server, [query] * _QUERIES, 1) / 1e6)
    return results


def _time_ns(server: Server, commands: Sequence[Command], depth: int) -> float:
    before_ns = server.cpu_ns()
    for start in range(0, len(commands), depth):
        load_commands(server, commands[start : start + depth])
    return (server.cpu_ns() - before_ns) / len(commands)

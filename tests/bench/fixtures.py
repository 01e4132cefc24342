"""Measure what the `redis_cluster` fixture costs once its nodes are running."""

import time
from collections.abc import Callable

import psutil
from pyredis_cluster.node.server.data_node import IDLE_AFTER_MS
from pyredis_cluster.testing import LocalCluster
from redis import RedisCluster

from .servers import read_cpu_ns

TESTS = 30
"""Tests per round."""
KEYS = 10
IDLE_S = 3.0


def measure_fixture(rounds: int) -> tuple[list[float], list[float]]:
    """Return each round's CPU milliseconds per test, and the share of a core that the idle cluster uses."""
    with LocalCluster() as cluster:
        _run_tests(cluster)
        tests_ms = [1000 * _measure_cpu_s(lambda: _run_tests(cluster)) / TESTS for _ in range(rounds)]
        time.sleep(IDLE_AFTER_MS / 1000 + IDLE_S)
        return tests_ms, [_measure_cpu_s(lambda: time.sleep(IDLE_S)) / IDLE_S for _ in range(rounds)]


def _run_tests(cluster: LocalCluster) -> None:
    for _ in range(TESTS):
        cluster.reset()
        with RedisCluster.from_url(cluster.url) as client:
            for key in range(KEYS):
                client.set(f"key:{key}", "value")
                client.get(f"key:{key}")
        cluster.assert_failures_used()


def _measure_cpu_s(work: Callable[[], None]) -> float:
    """Return the CPU time that this process and its descendants use during `work`."""
    pids = [each.pid for each in (psutil.Process(), *psutil.Process().children(recursive=True))]
    before_ns = sum(map(read_cpu_ns, pids))
    work()
    return (sum(map(read_cpu_ns, pids)) - before_ns) / 1e9

"""Measure how long the fault sweep takes for a test of five commands."""

import time
from collections.abc import Iterator
from functools import partial

from pyredis_cluster import ClusterClient
from pyredis_cluster.testing import FaultBlock, LocalCluster, LocalNode, sweep_faults

CLIENT_WAIT_MS = 20
"""How long the client waits for what a fault withholds."""


def _run_test(url: str, faults: FaultBlock) -> None:
    timeout_ms = CLIENT_WAIT_MS if faults.fault in ("silence", "hold-request", "hold-reply") else 10_000
    retry_ms = CLIENT_WAIT_MS if faults.fault == "unreachable" else 10_000
    with ClusterClient.from_url(url, socket_timeout=timeout_ms / 1000, retry_timeout_ms=retry_ms) as client, faults:
        client.set("session", "ada", ex=60)
        client.incr("hits")
        client.expire("hits", 60)
        client.get("session")
        client.get("hits")


def measure_fault_sweeps(rounds: int) -> Iterator[tuple[str, int, list[float]]]:
    """Yield each sweep's description, its number of runs, and its durations in seconds."""
    with LocalNode() as node:
        yield "Connection faults on a node", *_time_sweeps(node, ["connection"], rounds)
    with LocalCluster() as cluster:
        yield "All faults on a cluster of six nodes", *_time_sweeps(cluster, None, rounds)


def _time_sweeps(servers: LocalNode | LocalCluster, faults: list[str] | None, rounds: int) -> tuple[int, list[float]]:
    durations_s = []
    for _ in range(rounds):
        began_s = time.monotonic()
        result = sweep_faults(partial(_run_test, servers.url), servers, faults=faults)
        durations_s.append(time.monotonic() - began_s)
    return len(result.tried), durations_s

"""Measure a cluster that has many more nodes than the machine has cores."""

import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.admin.durability import durability_settings
from pyredis_cluster.admin.plan import plan_layout
from pyredis_cluster.admin.waiting import wait_for
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.local import processes
from pyredis_cluster.local.launcher import LaunchedCluster, LaunchedNode, NodeCommand, prepare
from pyredis_cluster.local.ports import PortClaims

from .servers import DEFAULT_USER, HOST, connect, read_cpu_ns

NODES = 100
READY_TIMEOUT_S = 180.0
DOWN_S = 5.0
"""How long killed nodes stay down."""
IDLE_S = 15.0


def measure_large_cluster(command: NodeCommand, nodes: int = NODES) -> Iterator[tuple[str, float]]:
    """Yield the label and the result of each step, for a cluster with one replica per primary."""
    with _prepare(command, nodes) as cluster:
        start_s = time.monotonic()
        cluster.start(cluster.nodes, DEFAULT_USER)
        create_cluster(cluster.addresses, 1, DEFAULT_USER, lambda step: None)
        _wait_until_healthy(cluster)
        yield "Form with CLUSTER MEET, seconds", time.monotonic() - start_s

    with _prepare(command, nodes) as cluster:
        cluster.lay_out(plan_layout(cluster.addresses, 1))
        yield "Form from prepared files, as `create --nodes` does, seconds", _time_start(cluster, cluster.nodes)

        time.sleep(DOWN_S)
        before_ns = _read_cpu_ns(cluster)
        time.sleep(IDLE_S)
        yield "Idle CPU, % of the machine", (_read_cpu_ns(cluster) - before_ns) / 1e7 / IDLE_S / (os.cpu_count() or 1)

        cluster.stop(cluster.nodes)
        yield "Start all after a shutdown, seconds", _time_start(cluster, cluster.nodes)

        half = cluster.nodes[::2]
        processes.kill([node.process for node in half if node.process])
        time.sleep(DOWN_S)
        yield "Start half after killing them, seconds", _time_start(cluster, half)


@contextmanager
def _prepare(command: NodeCommand, nodes: int) -> Iterator[LaunchedCluster]:
    with tempfile.TemporaryDirectory(prefix="pyredis-bench-") as directory, PortClaims(HOST) as claims:
        as_in_redis = [*durability_settings("async", 1).items()] if command.takes_secret else []
        cluster = prepare(Path(directory, "cluster"), claims.choose(nodes), HOST, as_in_redis, command)
        try:
            yield cluster
        finally:
            cluster.destroy()


def _read_cpu_ns(cluster: LaunchedCluster) -> int:
    return sum(read_cpu_ns(node.process.pid) for node in cluster.nodes if node.process)


def _time_start(cluster: LaunchedCluster, nodes: Sequence[LaunchedNode]) -> float:
    start_s = time.monotonic()
    cluster.start(nodes, DEFAULT_USER)
    _wait_until_healthy(cluster)
    return time.monotonic() - start_s


def _wait_until_healthy(cluster: LaunchedCluster) -> None:
    """Wait until one pass over the nodes finds nothing wrong. Polling all at once would take much of the CPU."""
    with ExitStack() as stack:
        links = [stack.enter_context(closing(connect(node.port))) for node in cluster.nodes]
        for link in links:
            wait_for(partial(_describe_unhealthy, link), READY_TIMEOUT_S)
        wait_for(lambda: next(filter(None, map(_describe_unhealthy, links)), None), READY_TIMEOUT_S)


def _describe_unhealthy(link: AdminConnection) -> str | None:
    with suppress(OperatorError):
        is_linked = "master_link_status:down" not in link.text("INFO", "replication")
        if is_linked and "cluster_state:ok" in link.text("CLUSTER", "INFO"):
            return f"{link.address} considers a node failed" if ",fail" in link.text("CLUSTER", "NODES") else None
    return f"{link.address} is not ready"

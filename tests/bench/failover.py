"""Measure how long a shard rejects writes after its primary fails."""

import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from pyredis_cluster.admin.topology import Member
from pyredis_cluster.admin.waiting import describe_unready, wait_until_members
from pyredis_cluster.errors import ClusterUnready, NodeRefused

from .servers import HOST, TIMEOUT_S, Programs, Server, run_server

PRIMARIES = 3
POLL_S = 0.002
_KEY = "b"  # Slot 3300, which redis-cli assigns to the first node.
_STABILIZE_S = 2.0


@dataclass(frozen=True, slots=True)
class Fault:
    """A signal that is sent to a primary, in a cluster with the given directives."""

    name: str
    signal: signal.Signals
    directives: Mapping[str, str]


FAULTS = (
    Fault("Killed, default timeout", signal.SIGKILL, {}),
    Fault("Frozen, default timeout", signal.SIGSTOP, {}),
    Fault("Frozen, `cluster-node-timeout 2000`", signal.SIGSTOP, {"cluster-node-timeout": "2000"}),
    Fault("Frozen, `cluster-node-timeout 500`", signal.SIGSTOP, {"cluster-node-timeout": "500"}),
)


def measure_failover(programs: Programs, redis_cli: str, fault: Fault) -> dict[str, float]:
    """Return the outage in seconds of a new cluster of each server. They are mostly idle, so they run concurrently."""
    directives = {"cluster-enabled": "yes", **fault.directives}
    with ThreadPoolExecutor(len(programs)) as pool, ExitStack() as stack:
        clusters = [
            [stack.enter_context(run_server(program, directives)) for _ in range(2 * PRIMARIES)]
            for program in programs.values()
        ]
        replicas = list(pool.map(partial(_create_cluster, redis_cli), clusters))
        time.sleep(_STABILIZE_S)
        outages = pool.map(lambda nodes, replica: time_until_write(nodes[0], fault.signal, replica), clusters, replicas)
        return dict(zip(programs, outages, strict=True))


def _create_cluster(redis_cli: str, nodes: Sequence[Server]) -> Server:
    """Form a cluster, wait until it is ready, and return the first node's replica."""
    addresses = [f"{HOST}:{node.port}" for node in nodes]
    command = [redis_cli, "--cluster", "create", *addresses, "--cluster-replicas", "1", "--cluster-yes"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)

    def describe_problem(members: list[Member]) -> str | None:
        for member in members:
            if sum("slave" in view.flags for view in member.views.values()) < PRIMARIES:
                return f"{member.address} does not know all the replicas yet"
        return describe_unready(members)

    wait_until_members([node.link for node in nodes], describe_problem)
    nodes[0].link.call("SET", _KEY, "before")
    nodes[0].link.call("WAIT", 1, 0)
    return next(node for node in nodes if node.info().get("master_port") == str(nodes[0].port))


def time_until_write(failing: Server, number: signal.Signals, remaining: Server) -> float:
    """Send a signal to one node, and return the seconds until another acknowledges a write."""
    start_s = time.monotonic()
    failing.process.send_signal(number)
    while time.monotonic() - start_s < TIMEOUT_S:
        try:
            remaining.link.call("SET", _KEY, "after")
        except NodeRefused:
            time.sleep(POLL_S)
        else:
            return time.monotonic() - start_s
    raise ClusterUnready(f"the node on port {remaining.port} accepted no write within {TIMEOUT_S:.0f} s")

"""Every operation of a cluster finishes when each fsync and each round trip is slow."""

import signal
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import pytest
from pyredis_cluster.admin.connections import CALL_TIMEOUT_MS
from pyredis_cluster.admin.membership import promote
from pyredis_cluster.admin.topology import read_member
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.findings.kinds import Kind
from pyredis_cluster.node.findings.reports import examine_node
from pyredis_cluster.resharding.reshard import Goal, Resharder

from tests.simulator.nodes.faults.membership import add
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

KEY = b"b"
"""A key of the first shard."""
DEFAULTS = {"cluster-busy-timeout": 15_000, "repl-timeout": 60, "repl-ping-replica-period": 10, "tcp-keepalive": 300}


def slow_down(world: World, delay_s: float) -> None:
    """Make every fsync, and every round trip between nodes, take the whole delay. The seeds only draw up to it."""
    tools = world.operator.machine
    for node in world.nodes:
        node.machine.disk.sync_s, node.machine.disk.rng.random = delay_s + 0.001, lambda: 1
    world.network.draw_delay_s = lambda *ends: 0.0002 + (0 if tools in ends else delay_s / 2)
    world.network.buffer_bytes, world.network.reports_refusals = 1 << 16, True
    world.access, world.recovery_timeout_s = replace(world.access, timeout_ms=CALL_TIMEOUT_MS), 60
    world.scheduler.sleep(3)


def kill(world: World, primary: Node, replica: Node) -> Node:
    primary.process.terminate(signal.SIGKILL)
    return replica


def freeze(world: World, primary: Node, replica: Node) -> Node:
    primary.process.freeze()
    return replica


def fail_over(world: World, primary: Node, replica: Node) -> Node:
    with replica.connect() as connection:
        promote(read_member(connection), None)
    return replica


def shut_down(world: World, primary: Node, replica: Node) -> Node:
    primary.is_supervised = False
    with suppress(OperatorError):
        primary.call("SHUTDOWN", "FAILOVER", timeout_ms=60_000)
    assert not primary.core.myself.is_primary
    return replica


def restart_all(world: World, primary: Node, replica: Node) -> Node:
    for node in world.nodes:
        node.process.terminate(signal.SIGKILL)
    wait_for(world, lambda: not any(node.is_running for node in world.nodes))
    for node in world.nodes:
        node.start()
    settle(world)
    return primary if primary.core.myself.is_primary else replica


def reshard(world: World, primary: Node, replica: Node) -> Node:
    target = world.list_primaries()[1]
    goal = Goal(frozenset([target.core.myself.id]), (key_slot(KEY),))
    Resharder([primary.address], world.access, [goal], lambda _: None).run()
    return target


def join(world: World, primary: Node, replica: Node) -> Node:
    node = world.create_data_node()
    node.machine.disk.sync_s, node.machine.disk.rng = primary.machine.disk.sync_s, primary.machine.disk.rng
    node.start()
    wait_for(world, lambda: node.is_ready)
    add(world, node, [primary])
    settle(world)
    return primary


OPERATIONS: dict[str, Callable[[World, Node, Node], Node]] = {
    each.__name__: each for each in (kill, freeze, fail_over, shut_down, restart_all, reshard, join)
}
"""Each returns the node that has to serve `KEY` afterwards."""


def can_write(node: Node) -> bool:
    with suppress(OperatorError):
        return node.call("APPEND", KEY, "", timeout_ms=10_000) == len("kept")
    return False


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize(
    ("directives", "delay_s"),
    [(DEFAULTS | {"cluster-node-timeout": 5000}, 0.15), (DEFAULTS | {"cluster-node-timeout": 2000}, 1)],
    ids=["150ms", "1s"],
)
@pytest.mark.parametrize("is_sync", [False, True], ids=["async", "sync"])
@simulated(topology="cluster", shards=2, replicas=1, persistence="always")
def test_operation_finishes(world: World, is_sync: bool, directives: object, delay_s: float, operation: str) -> None:
    primary, replica = world.list_shards()[0]
    primary.call("SET", KEY, "kept")
    settle(world)
    slow_down(world, delay_s)
    owner = OPERATIONS[operation](world, primary, replica)
    wait_for(world, lambda: owner.core.myself.is_primary and can_write(owner))
    assert replica.core.stats.elections <= 2


@simulated(topology="cluster", shards=1, replicas=0)
def test_slow_disk_is_named_until_it_is_fast_again(world: World) -> None:
    [node] = world.nodes
    for node.machine.disk.sync_s, expected in ((2, [Kind.SLOW_DISK]), (0.001, [])):
        with node.connect() as connection:
            connection.pipeline([("CLUSTER", "SAVECONFIG")] * 2, timeout_ms=10_000)
            info = read_member(connection).cluster_info
        assert [found.kind for found in examine_node("n0", info, has_slots=True, is_replica=False)] == expected

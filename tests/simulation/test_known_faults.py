"""One history for each entry of tests/simulator/nodes/known_faults.py. A test that passes has to lose its mark."""

from __future__ import annotations

import signal

import pytest
from pyredis_cluster.resharding.reshard import Goal, Resharder

from tests.simulator.nodes.known_faults import KNOWN_FAULTS
from tests.simulator.nodes.machine.disk import PAGE_BYTES
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive  # The default tier has no place for a test that does not pass.


def known(name: str) -> pytest.MarkDecorator:
    return pytest.mark.xfail(reason=f"{name}: {KNOWN_FAULTS[name].summary}", strict=True)


@known("lost-page-counts-as-damage")
@pytest.mark.parametrize("page", [0, 1], ids=["first", "middle"])
@simulated(topology="standalone", replicas=0, persistence="no")
def test_server_starts_after_losing_a_page_of_its_last_write(world: World, page: int) -> None:
    [node] = world.nodes
    node.call("SET", "synced", 1)
    node.call("BGREWRITEAOF")
    world.scheduler.sleep(1)
    node.machine.disk.sync_all()
    node.call("SET", "unsynced", "x" * 3 * PAGE_BYTES)
    [file] = (file for name, file in node.machine.disk.root.walk() if name.endswith("incr.aof"))
    file.lose_page(page * PAGE_BYTES, PAGE_BYTES)
    node.machine.disk.sync_all()
    node.machine.cut_power()
    node.start()
    settle(world)
    assert node.call("MGET", "synced", "unsynced") == [b"1", None]


slow_cluster = simulated(topology="cluster", shards=2, replicas=1, slow_s=1.0)


@known("failover-needs-fast-disks")
@slow_cluster
def test_killed_primary_is_replaced_on_slow_machines(world: World) -> None:
    primary, replica = world.list_shards()[0]
    primary.process.terminate(signal.SIGKILL)
    assert world.timeline.wait_for_line("Failover election won", 3 * world.settings.timeout_ms / 1000)
    wait_for(world, lambda: replica in world.list_primaries())


@known("reshard-needs-fast-disks")
@slow_cluster
def test_reshard_finishes_on_slow_machines(world: World) -> None:
    source, target = world.list_primaries()
    goal = Goal(frozenset([target.core.myself.id]), (0,))
    Resharder([source.address], world.access, [goal], lambda _: None).run()
    assert target.data.cluster.owns_all([0])


@known("catalog-needs-fast-disks")
@slow_cluster
def test_catalog_changes_on_slow_machines(world: World) -> None:
    for version, node in enumerate(world.data_nodes, start=1):
        assert node.call("CATALOG", "SET", "slowlog-max-len", version, timeout_ms=60_000) == version

"""Moving a slot with CLUSTER SETSLOT and MIGRATE, in situations that random seeds do not create."""

import signal

import pytest
from pyredis_cluster.gossip.model.slots import key_slot

from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World
from tests.support.simulated import simulated

SLOT = key_slot(b"b")


def move_key(source: Node, target: Node) -> None:
    source.call("SET", "b", "moved")
    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.core.myself.id)
    source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.core.myself.id)
    source.call("MIGRATE", target.address.host, target.address.port, "b", 0, 1000)


def close_slot(source: Node, target: Node) -> None:
    for node in (target, source):
        if not node.data.state.is_replica:
            node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.core.myself.id)


@pytest.mark.parametrize("is_closed", [False, True])
@pytest.mark.parametrize("index", [0, 1], ids=["source", "target"])
@simulated(topology="cluster", shards=2, replicas=0, persistence="always")
def test_moved_key_survives_a_restart_with_an_old_nodes_conf(world: World, index: int, is_closed: bool) -> None:
    (source, target), node, path = world.nodes, world.nodes[index], f"{DATA_DIRECTORY}/nodes.conf"
    node.call("CLUSTER", "SAVECONFIG")
    old_config = bytes(node.machine.disk.find(path).data)
    move_key(source, target)
    if is_closed:
        close_slot(source, target)
        settle(world)
    node.process.terminate(signal.SIGKILL)
    node.machine.disk.find(path).data[:] = old_config
    node.start()
    wait_for(world, lambda: node.is_ready and node.core.health.ok)
    world.scheduler.sleep(1)  # A purge would have run by now.
    if not is_closed:
        assert SLOT in source.core.slot_map.migrating and SLOT in target.core.slot_map.importing
        close_slot(source, target)
    settle(world)
    assert target.call("GET", "b") == b"moved"


@simulated(topology="cluster", shards=2, replicas=0)
def test_source_of_a_slot_keeps_it_when_it_replaces_the_target(world: World) -> None:
    source, target = world.nodes
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, SLOT - 1, SLOT + 1, 8191, "NODE", target.core.myself.id)
    wait_for(world, lambda: source.core.myself.owned == 1 << SLOT)
    move_key(source, target)
    source.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.core.myself.id)
    close_slot(source, target)
    wait_for(world, lambda: source.data.state.is_replica)
    settle(world)
    source.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: target.data.state.is_replica)
    assert source.call("GET", "b") == b"moved"


@simulated(topology="cluster", shards=2, replicas=0, persistence="rdb")
def test_import_does_not_adopt_the_keys_of_an_earlier_ownership(world: World) -> None:
    first, second = world.nodes
    first.call("SET", "b", "old")
    first.call("SAVE")
    move_key(first, second)
    close_slot(first, second)
    settle(world)
    second.call("DEL", "b")
    second.call("SAVE")
    first.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", second.core.myself.id)
    second.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", first.core.myself.id)
    first.process.terminate(signal.SIGKILL)
    first.start()
    settle(world)
    close_slot(second, first)
    settle(world)
    assert first.call("GET", "b") is None

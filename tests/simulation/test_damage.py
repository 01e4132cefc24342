"""A damaged, empty or duplicated disk never costs the good copy. Random seeds add every kind of damage."""

from __future__ import annotations

from copy import deepcopy

import pytest
from pyredis_cluster.errors import NodeRefused

from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

KEY = "b"


def crash_shard(world: World) -> list[Node]:
    shard = world.list_shards()[0]
    shard[0].call("SET", KEY, 1000000)
    settle(world)
    for node in shard:
        node.machine.disk.sync_all()
        node.machine.cut_power()
    return shard


def flip_bit(node: Node) -> None:
    [file] = (file for name, file in node.machine.disk.root.walk() if name.endswith("incr.aof"))
    file.data[file.data.index(b"\n1000000") + 1] ^= 8


def erase_data(node: Node) -> None:
    node.machine.disk.remove(f"{DATA_DIRECTORY}/appendonlydir")


def assert_stays_down(world: World, node: Node) -> None:
    world.scheduler.sleep(3)
    with pytest.raises(NodeRefused, match="DOWN"):
        node.call("GET", KEY)


@pytest.mark.parametrize("mode", ["sync", "async"])
@pytest.mark.parametrize("is_damaged", [True, False], ids=["damaged", "empty"])
@simulated(topology="cluster", shards=2, persistence="always")
def test_primary_that_returns_first_waits_for_the_good_copy(world: World, is_damaged: bool, mode: str) -> None:
    world.nodes[0].call("CONFIG", "SET", "cluster-durability", mode)
    settle(world)
    primary, replica = crash_shard(world)
    (flip_bit if is_damaged else erase_data)(primary)
    primary.start()
    assert_stays_down(world, primary)
    replica.start()
    settle(world)
    assert replica.call("GET", KEY) == b"1000000"
    assert (b"set-aside-damaged" in primary.call("INFO", "cluster")) == is_damaged


@simulated(topology="cluster", shards=2, persistence="always")
def test_empty_copy_does_not_replace_a_damaged_one(world: World) -> None:
    primary, replica = crash_shard(world)
    flip_bit(primary)
    erase_data(replica)
    primary.start()
    replica.start()
    assert_stays_down(world, primary)


@simulated(topology="cluster", shards=2)
def test_cache_comes_back_without_its_replica(world: World) -> None:
    primary, _ = crash_shard(world)
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.core.health.ok)


@pytest.mark.parametrize("has_moved", [False, True])
@simulated(topology="cluster", shards=3, replicas=0, persistence="always")
def test_copy_of_a_directory_starts_only_if_the_original_is_gone(world: World, has_moved: bool) -> None:
    original, copy = world.nodes[0], Node(world, "copy")
    original.call("SET", KEY, 1)
    copy.install(*world.settings.directives.items(), ("cluster-enabled", "yes"))
    copy.machine.disk.root.change({"data": deepcopy(original.machine.disk.find(DATA_DIRECTORY))})
    copy.may_exit, copy.is_supervised = True, False
    if has_moved:
        original.machine.cut_power()
    copy.start()
    wait_for(world, lambda: not copy.is_running or (copy.is_ready and copy.core.health.ok))
    assert copy.is_running == has_moved
    assert (copy if has_moved else original).call("GET", KEY) == b"1"

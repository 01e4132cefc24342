"""What a node makes of its files when they were written at an awkward moment, or do not belong together."""

from __future__ import annotations

from contextlib import suppress

import pytest
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import key_slot

from tests.simulator.nodes.faults.state_files import put_file, read_file
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

RDB_FILE = f"{DATA_DIRECTORY}/dump.rdb"


def restart(world: World, node: Node) -> None:
    node.machine.cut_power()
    node.start()
    settle(world)


@pytest.mark.parametrize("victim", [0, 1], ids=["primary", "replica"])
@simulated(topology="standalone", persistence="rdb")
def test_snapshot_of_a_flush_has_its_whole_transaction_and_the_offset_after_it(world: World, victim: int) -> None:
    primary, node = world.nodes[0], world.nodes[victim]
    primary.call("SET", "old", 1)
    settle(world)
    with primary.connect() as connection:
        connection.pipeline([["MULTI"], ["RENAME", "old", "renamed"], ["FLUSHALL"], ["INCR", "new"], ["EXEC"]])
    settle(world)
    restart(world, node)
    assert node.call("MGET", "old", "renamed", "new") == [None, None, b"1"]


@simulated(topology="standalone", replicas=0, persistence="rdb", directives={"busy-reply-threshold": 1})
def test_script_that_flushes_and_is_aborted_saves_nothing(world: World) -> None:
    [node] = world.nodes
    node.call("SET", "old", 1)
    node.call("SAVE")
    with node.connect() as connection, suppress(OperatorError):
        connection.begin([["EVAL", "redis.call('FLUSHALL') while true do redis.call('INCR', 'new') end", 0]])
        world.scheduler.sleep(0.01)
        node.call("SHUTDOWN", "NOSAVE")
    wait_for(world, lambda: not node.is_running)
    restart(world, node)
    assert node.call("KEYS", "*") == [b"old"]


@pytest.mark.parametrize("preamble", ["yes", "no"])
@simulated(topology="standalone", persistence="always")
def test_snapshot_of_another_node_does_not_replace_the_aof(world: World, preamble: str) -> None:
    node, other = world.nodes
    node.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble)
    for each in (node, other, other):
        each.call("BGREWRITEAOF")
        world.scheduler.sleep(1)
    other.call("REPLICAOF", "NO", "ONE")
    node.call("SET", "own", 1)
    world.scheduler.sleep(2)
    other.call("SAVE")
    node.machine.cut_power()
    put_file(node.machine.disk, RDB_FILE, read_file(other.machine.disk, RDB_FILE))
    node.start()
    wait_for(world, lambda: node.is_ready)
    assert node.call("GET", "own") == b"1"


@pytest.mark.parametrize("has_owner", [True, False])
@simulated(topology="cluster", shards=3, replicas=0, persistence="rdb")
def test_loaded_keys_claim_a_slot_only_if_the_cluster_confirms_that_it_is_free(world: World, has_owner: bool) -> None:
    owner, _, node = world.nodes  # The last one has the highest epoch, so its claim would win.
    slot = key_slot(b"a")
    node.call("SET", "a", "old")
    node.call("SAVE")
    node.call("CLUSTER", "DELSLOTS", slot)
    wait_for(world, lambda: owner.core.slot_map.owners[slot] is None)
    node.machine.cut_power()
    if has_owner:
        owner.call("CLUSTER", "ADDSLOTS", slot)
    node.start()
    settle(world)
    assert (owner if has_owner else node).call("GET", "a") == (None if has_owner else b"old")


@simulated(topology="cluster", replicas=2, persistence="always")
def test_primary_that_returns_without_a_quorum_is_flushed_only_on_purpose(world: World) -> None:
    primary = world.nodes[0]
    primary.call("SET", "key", 1)
    for node in world.nodes:
        node.machine.cut_power()
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.core.health.is_isolated)
    with pytest.raises(OperatorError, match="cluster-allow-data-loss"):
        primary.call("FLUSHALL")
    primary.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    assert primary.call("FLUSHALL") == primary.call("CLUSTER", "RESET") == b"OK"

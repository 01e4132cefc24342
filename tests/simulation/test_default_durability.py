"""A cluster with the default settings keeps its writes, and comes back, when disks are old, full or missing."""

import pytest
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import key_slot

from tests.simulator.nodes.faults.drills.durability import copy_volume, restore_volume, stop_cleanly
from tests.simulator.nodes.faults.state_files import put_file, read_file
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import NODES_FILE, Node, World
from tests.support.simulated import simulated

DEFAULTS = {"topology": "cluster", "is_sync": True, "persistence": "always"}
KEY = "b"
"""A key of the first shard."""


def can_commit(node: Node) -> bool:
    return node.is_ready and node.core.health.ok and node.core.myself.is_primary and node.core.leadership.can_commit()


def wait_until_alone(world: World, node: Node) -> None:
    wait_for(world, lambda: can_commit(node) and len(node.core.leadership.chosen.members) == 1)


def require_down(world: World, node: Node) -> None:
    world.scheduler.sleep(5)
    with pytest.raises(OperatorError, match="CLUSTERDOWN"):
        node.call("GET", KEY)


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_sync", [True, False])
@pytest.mark.parametrize("event", ["restart", "failover"])
@simulated(topology="cluster", shards=3, persistence="always")
def test_majority_with_old_nodes_conf_files_wins_no_slot_back(world: World, is_sync: bool, event: str) -> None:
    source, _, target, successor, bystander, target_replica = world.nodes
    majority = [node for node in world.nodes if node not in (target, target_replica)]
    bystander.call("CLUSTER", "FAILOVER")  # From now on, a restarted voter may have forgotten a vote.
    wait_for(world, lambda: bystander.core.myself.is_primary)
    settle(world)
    old = {node: read_file(node.machine.disk, NODES_FILE) for node in majority}
    source.call("SET", KEY, "moved")
    slot = key_slot(KEY.encode())
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)
    wait_for(world, lambda: not source.call("DBSIZE"))
    settle(world)
    stop_cleanly(world, *world.nodes)
    for node, content in old.items():
        put_file(node.machine.disk, NODES_FILE, content)
        node.start()
    world.scheduler.sleep(4)
    if is_sync:
        assert not source.data.cluster.owns_all([slot])
    if event == "failover":
        successor.call("CLUSTER", "FAILOVER")
        wait_for(world, lambda: successor.core.myself.is_primary)
    for node in (target, target_replica):
        node.start()
    settle(world)
    assert target.call("GET", KEY) == b"moved"


@pytest.mark.parametrize("victim", ["replica", "primary"])
@pytest.mark.parametrize("is_stopped_again", [False, True])
@simulated(shards=3, **DEFAULTS)
def test_primary_on_an_older_volume_waits_for_the_dropped_node(
    world: World, victim: str, is_stopped_again: bool
) -> None:
    primary, replica = world.nodes[::3]
    survivor, dropped = (primary, replica) if victim == "replica" else (replica, primary)
    volume = copy_volume(survivor)
    primary.call("SET", KEY, "acknowledged")
    dropped.machine.cut_power()
    wait_until_alone(world, survivor)
    restore_volume(survivor, volume)
    survivor.start()
    require_down(world, survivor)
    if is_stopped_again:
        stop_cleanly(world, survivor)
        survivor.start()
        require_down(world, survivor)
    dropped.start()
    settle(world)
    assert dropped.call("GET", KEY) == b"acknowledged"


@pytest.mark.exhaustive
@pytest.mark.parametrize("idle_s", [0, 3])
@pytest.mark.parametrize("victim", [0, 3], ids=["primary", "replica"])
@simulated(shards=3, **DEFAULTS)
def test_primary_on_its_own_volume_does_not_wait_for_the_dropped_node(world: World, victim: int, idle_s: int) -> None:
    survivor = world.nodes[3 - victim]
    world.nodes[0].call("SET", KEY, "acknowledged")
    world.scheduler.sleep(idle_s)
    world.nodes[victim].machine.cut_power()
    wait_until_alone(world, survivor)
    survivor.machine.cut_power()
    survivor.start()
    wait_until_alone(world, survivor)
    assert survivor.call("GET", KEY) == b"acknowledged"


@pytest.mark.parametrize("missing", [0, 3], ids=["primary", "replica"])
@simulated(shards=3, **DEFAULTS)
def test_one_copy_is_enough_after_all_nodes_have_stopped_cleanly(world: World, missing: int) -> None:
    survivor = world.nodes[3 - missing]
    world.nodes[0].call("SET", KEY, "acknowledged")
    stop_cleanly(world, *world.nodes)
    for node in world.nodes:
        if node is not world.nodes[missing]:
            node.start()
    wait_until_alone(world, survivor)
    assert survivor.call("GET", KEY) == b"acknowledged"


@pytest.mark.exhaustive
@pytest.mark.parametrize("volume_was", ["running", "stopped"])
@pytest.mark.parametrize("end", ["stop", "crash"])
@simulated(shards=3, **DEFAULTS)
def test_older_volume_does_not_pass_for_a_clean_restart(world: World, volume_was: str, end: str) -> None:
    primary, replica = world.nodes[::3]
    if volume_was == "stopped":
        stop_cleanly(world, *world.nodes)
    volume = copy_volume(primary)
    for node in world.nodes:
        node.start()
    settle(world)
    primary.call("SET", KEY, "acknowledged")
    if end == "stop":
        stop_cleanly(world, *world.nodes)
    for node in world.nodes:
        node.machine.cut_power()
    restore_volume(primary, volume)
    for node in world.nodes:
        if node is not replica:
            node.start()
    require_down(world, primary)
    stop_cleanly(world, primary)
    primary.start()
    require_down(world, primary)
    replica.start()
    settle(world)
    assert replica.call("GET", KEY) == b"acknowledged"


@pytest.mark.exhaustive
@pytest.mark.parametrize("down_s", [3, 0])
@pytest.mark.parametrize("full_s", [0, 0.1, 0.7, 4])
@pytest.mark.parametrize("is_idle", [False, True])
@simulated(shards=3, **DEFAULTS)
def test_copy_that_can_write_leads_after_a_crash(world: World, is_idle: bool, full_s: float, down_s: int) -> None:
    primary, replica = world.nodes[::3]
    primary.call("SET", KEY, "acknowledged")
    replica.machine.disk.free_bytes = 0
    with primary.connect() as connection:
        if not is_idle:
            connection.begin([["SET", f"{{{KEY}}}more", 1]])
        world.scheduler.sleep(full_s)
        primary.machine.cut_power()
    world.scheduler.sleep(down_s)
    primary.start()
    wait_until_alone(world, primary)
    assert primary.call("GET", KEY) == b"acknowledged"
    assert primary.call("SET", KEY, "later") == b"OK"


@simulated(shards=3, **DEFAULTS, directives={"cluster-node-timeout": 2000})
def test_frozen_replica_stops_its_shard_for_half_a_second_at_most(world: World) -> None:
    primary, replica = world.nodes[::3]
    for command, idle_s in ("INCR", 0), ("GET", 0.03), ("INCR", 1.07), ("GET", 1.01):
        replica.process.freeze()
        world.scheduler.sleep(idle_s)
        started_s = world.scheduler.now_s
        primary.call(command, KEY)
        assert world.scheduler.now_s - started_s < 0.5
        replica.process.thaw()
        settle(world)


@simulated(shards=3, **DEFAULTS, directives={"cluster-node-timeout": 2000})
def test_replica_that_waits_for_its_disk_stays_in_sync(world: World) -> None:
    primary, replica = world.nodes[::3]
    chosen = primary.core.leadership.chosen
    replica.machine.disk.sync_s = 1
    for _ in range(10):
        primary.call("INCR", KEY, timeout_ms=3000)
    assert primary.core.leadership.chosen == chosen


@simulated(shards=1, replicas=2, **DEFAULTS, directives={"min-sync-replicas": 1, "repl-backlog-size": 16384})
def test_write_above_the_output_limit_of_replicas_keeps_them_in_sync(world: World) -> None:
    primary = world.nodes[0]
    primary.call("CONFIG", "SET", "client-output-buffer-limit", "replica 100kb 0 0")
    chosen = primary.core.leadership.chosen
    assert primary.call("SET", KEY, bytes(3 << 20)) == b"OK"
    assert primary.core.leadership.chosen == chosen
    assert b"client_output_buffer_limit_disconnections:0" in primary.call("INFO", "stats")


@simulated(shards=3, **DEFAULTS, directives={"cluster-busy-timeout": 5000})
def test_slow_command_on_the_primary_does_not_count_against_its_replica(world: World) -> None:
    primary = world.nodes[0]
    chosen = primary.core.leadership.chosen
    primary.call("DEBUG", "SLEEP", 2, timeout_ms=5000)
    primary.call("INCR", KEY)
    assert primary.core.leadership.chosen == chosen


@pytest.mark.parametrize("fault", ["busy replica", "full replica", "full primary"])
@simulated(shards=3, **DEFAULTS, directives={"cluster-node-timeout": 2000, "cluster-busy-timeout": 20_000})
def test_node_that_stays_stuck_holds_no_write_up_for_long(world: World, fault: str) -> None:
    leader, stuck = world.nodes[::3]
    if fault == "full primary":
        leader, stuck = stuck, leader
    if fault == "busy replica":
        world.operator.spawn("sleep", lambda: stuck.call("DEBUG", "SLEEP", 8, timeout_ms=10_000))
    else:
        stuck.machine.disk.free_bytes = 0
    wait_for(world, lambda: can_commit(leader))
    for _ in range(60):
        world.scheduler.sleep(0.1)
        leader.call("INCR", KEY, timeout_ms=500)
    assert leader.core.leadership.followers.ids() == []


@simulated(shards=3, **DEFAULTS)
def test_data_files_correct_old_nodes_conf_files_on_all_nodes(world: World) -> None:
    source, _, target, *_ = world.nodes
    old = {node: read_file(node.machine.disk, NODES_FILE) for node in world.nodes}
    source.call("SET", KEY, "moved")
    slot = key_slot(KEY.encode())
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)
    wait_for(world, lambda: not source.call("DBSIZE"))
    settle(world)
    for node in world.nodes:
        node.machine.cut_power()
    for node, content in old.items():
        put_file(node.machine.disk, NODES_FILE, content)
        node.start()
    settle(world)
    assert target.call("GET", KEY) == b"moved"

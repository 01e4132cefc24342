"""A primary sets the keys of a slot aside before it deletes them, unless it has handed them off."""

import itertools

import pytest
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.slot_set import ranges
from pyredis_cluster.gossip.model.slots import key_slot

from tests.simulator.nodes.datagrams import drop_kinds
from tests.simulator.nodes.script import read_set_aside, settle, wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

SLOT = key_slot(b"b")


def count_keys(node: Node) -> int:
    """Unlike DBSIZE, also count the keys that await their purge."""
    return sum(map(len, node.data.keyspace.databases))


def list_forced_claim(slot: int) -> list[tuple[str | int, ...]]:
    return [("CLUSTER", "DELSLOTS", slot), ("CLUSTER", "ADDSLOTS", slot), ("CLUSTER", "BUMPEPOCH")]


def take_by_force(node: Node, slot: int) -> None:
    """Send the commands with which `redis-cli --cluster fix` assigns a slot."""
    with node.connect() as connection:
        connection.pipeline([("MULTI",), *list_forced_claim(slot), ("EXEC",)])


def strand_key(source: Node, target: Node) -> None:
    for node in (source, target):
        node.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.core.myself.id)
    source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.core.myself.id)
    source.call("MIGRATE", target.address.host, target.address.port, "b", 0, 1000)
    for node in (source, target):
        node.call("CLUSTER", "SETSLOT", SLOT, "STABLE")


@pytest.mark.parametrize("persistence", ["none", "always"])
@simulated(topology="cluster", shards=2)
def test_keys_of_a_slot_that_is_taken_by_force_are_set_aside(world: World, persistence: str) -> None:
    owner, taker = world.nodes[:2]
    owner.call("SET", "b", "precious")
    owner.call("SET", "c", "still served")
    take_by_force(taker, SLOT)
    wait_for(world, lambda: count_keys(owner) == 1)
    (copy,) = read_set_aside(owner)
    assert b"precious" in copy and b"still served" not in copy
    assert b"set-aside-slots-" in owner.call("INFO", "cluster")


@pytest.mark.parametrize("event", ["restart", "failover"])
@simulated(topology="cluster", shards=2, persistence="always")
def test_stranded_keys_are_set_aside(world: World, event: str) -> None:
    source, target = world.nodes[:2]
    (replica,) = (node for node in world.nodes if node.core.myself.primary_id == target.core.myself.id)
    source.call("SET", "b", "precious")
    strand_key(source, target)
    settle(world)
    if event == "restart":
        target.machine.cut_power()
        target.start()
    else:
        replica.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: count_keys(replica) == 0)
    assert any(b"precious" in copy for node in (target, replica) for copy in read_set_aside(node))


@simulated(topology="cluster", shards=2, replicas=0)
def test_keys_stay_until_they_can_be_set_aside(world: World) -> None:
    owner, taker = world.nodes[:2]
    owner.call("SET", "b", "precious")
    owner.machine.can_fork = False
    take_by_force(taker, SLOT)
    world.scheduler.sleep(5)
    assert count_keys(owner) == 1 and b"cluster_set_aside_error:\r\n" not in owner.call("INFO", "cluster")
    owner.machine.can_fork = True
    wait_for(world, lambda: count_keys(owner) == 0)
    assert b"precious" in read_set_aside(owner)[0] and b"cluster_set_aside_error:\r\n" in owner.call("INFO", "cluster")


@simulated(topology="cluster", shards=2, replicas=0)
def test_slots_that_are_taken_one_by_one_share_a_few_copies(world: World) -> None:
    owner, taker = world.nodes[:2]
    names = (b"key-%d-" % number for number in itertools.count())
    keys = [*itertools.islice((key for key in names if owner.data.cluster.is_ours(key_slot(key))), 40)]
    for key in keys:
        owner.call("SET", key, "")
    for slot in {*map(key_slot, keys)}:
        take_by_force(taker, slot)
        world.scheduler.sleep(0.2)
    wait_for(world, lambda: count_keys(owner) == 0)
    saved = b"".join(read_set_aside(owner))
    assert [key for key in keys if key not in saved] == []


@pytest.mark.parametrize("is_sync", [False, True])
@simulated(topology="cluster", shards=2)
def test_migration_sets_nothing_aside(world: World, is_sync: bool) -> None:
    source, target = world.nodes[:2]
    source.call("SET", "b", "moved")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.core.myself.id)
    wait_for(world, lambda: count_keys(source) == 0)
    world.scheduler.sleep(1)
    assert not any(map(read_set_aside, world.nodes))


@pytest.mark.parametrize("slot_was", ["taken", "stranded", "empty"])
@simulated(topology="cluster", shards=2, replicas=0)
def test_primary_that_hands_off_its_last_slots_sets_its_other_keys_aside(world: World, slot_was: str) -> None:
    first, second = world.nodes
    leaving, staying = (second, first) if slot_was == "stranded" else (first, second)
    if slot_was != "empty":
        first.call("SET", "b", "precious")
    if slot_was == "stranded":
        strand_key(first, second)
    else:
        first.machine.can_fork = False
        take_by_force(second, SLOT)
        world.scheduler.sleep(3.5)  # The next attempt to save is seconds away.
        first.machine.can_fork = True
    leaving.call("SET", "a" if leaving is second else "c", "moved")
    bounds = itertools.chain.from_iterable(ranges(leaving.core.myself.owned))
    leaving.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *bounds, "NODE", staying.core.myself.id)
    wait_for(world, lambda: leaving.data.replication.link_up)
    assert [b"precious" in copy for copy in read_set_aside(leaving)] == [True] * (slot_was != "empty")


def plan_forced_claim(world: World) -> tuple[Node, Node, int]:
    """Return the primary with the lower epoch, the other primary, and a slot of the latter."""
    taker, owner = sorted(world.list_primaries(), key=lambda node: node.core.myself.config_epoch)
    return taker, owner, next(ranges(owner.core.myself.owned))[0]


@pytest.mark.parametrize("form", ["commands", "transaction", "slow transaction"])
@simulated(topology="cluster", shards=2, replicas=1)
def test_forced_claim_gets_a_voted_epoch(world: World, form: str) -> None:
    taker, owner, slot = plan_forced_claim(world)
    with taker.connect() as connection:
        if form == "commands":
            replies = connection.pipeline(list_forced_claim(slot))
        else:
            connection.pipeline([("MULTI",), *list_forced_claim(slot)])
            world.scheduler.sleep(5 if form == "slow transaction" else 0.1)
            replies = connection.call("EXEC")
    epoch = taker.core.myself.config_epoch
    assert replies == [b"OK", b"OK", b"%b %d" % (b"STILL" if form == "commands" else b"BUMPED", epoch)]
    assert owner.core.voter.voted_for(epoch) == taker.core.myself.id
    settle(world)
    assert all(node.core.slot_map.owners[slot].id == taker.core.myself.id for node in world.nodes)


@simulated(topology="cluster", shards=2, replicas=1)
def test_forced_claim_without_votes_is_discarded_as_a_whole(world: World) -> None:
    taker, _, slot = plan_forced_claim(world)
    with world.network.filter_datagrams(drop_kinds([Kind.EPOCH_REQUEST])), taker.connect() as connection:
        *_, bumped, executed, pong = connection.pipeline(
            [("MULTI",), *list_forced_claim(slot), ("EXEC",), ("PING",)], 10_000
        )
    assert (executed.code, pong) == ("EXECABORT", b"PONG") and "majority" in bumped.message
    assert not taker.core.myself.record.slots >> slot & 1


@simulated(topology="cluster", shards=2, replicas=1)
def test_other_nodes_see_no_gap_when_a_transaction_adds_a_slot_again(world: World) -> None:
    owner, other = world.nodes[:2]
    gaps = []
    other.interrupt_when(lambda: other.core.slot_map.owners[SLOT] is None, lambda: gaps.append(SLOT))
    take_by_force(owner, SLOT)
    world.scheduler.sleep(1)
    assert not gaps
    with owner.connect() as connection:
        *_, (_, read) = connection.pipeline([("MULTI",), ("CLUSTER", "DELSLOTS", SLOT), ("GET", "b"), ("EXEC",)])
    assert read.code == "CLUSTERDOWN"
    wait_for(world, lambda: gaps)


@pytest.mark.parametrize("sync_s", [0.1, 0.8])
@simulated(topology="cluster", shards=2, replicas=1)
def test_forced_claim_stays_whole_if_the_disk_slows_down_during_it(world: World, sync_s: float) -> None:
    taker, _, slot = plan_forced_claim(world)
    disk = taker.machine.disk
    taker.interrupt_when(lambda: taker.core.slot_map.hints, lambda: setattr(disk, "sync_s", sync_s))
    with taker.connect() as connection:
        *_, replies = connection.pipeline([("MULTI",), *list_forced_claim(slot), ("EXEC",)], 60_000)
    assert disk.sync_s == sync_s
    assert replies == [b"OK", b"OK", b"BUMPED %d" % taker.core.myself.config_epoch]


@simulated(topology="cluster", shards=2, replicas=1)
def test_forced_claim_fails_if_the_node_has_been_replaced(world: World) -> None:
    taker, _, slot = plan_forced_claim(world)
    (replica,) = (node for node in world.nodes if node.core.myself.primary_id == taker.core.myself.id)
    with taker.connect() as connection:
        connection.pipeline([("MULTI",), *list_forced_claim(slot)])
        replica.call("CLUSTER", "FAILOVER")
        wait_for(world, lambda: taker.data.state.is_replica)
        assert "has taken a later epoch" in connection.call("EXEC")[1].message
    assert not taker.core.myself.record.slots


@simulated(topology="cluster", shards=2, replicas=1)
def test_monitor_shows_an_exec_that_waits_for_votes_once(world: World) -> None:
    taker, _, slot = plan_forced_claim(world)
    with taker.connect() as monitor:
        monitor.call("MONITOR")
        take_by_force(taker, slot)
        taker.call("ECHO", "end")
        lines = monitor.pipeline([("PING",)] * 3)
    assert [line.split(b'"')[1] for line in lines] == [b"MULTI", b"EXEC", b"ECHO"]

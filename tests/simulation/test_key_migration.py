"""Moving a slot with CLUSTER SETSLOT and MIGRATE, in situations that random seeds do not create."""

import signal
from contextlib import suppress

import pytest
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.slots import key_slot

from tests.simulator.nodes.datagrams import between, drop_kinds, drop_rumors
from tests.simulator.nodes.script import KEY_BY_KEY, settle, wait_for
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
@simulated(topology="cluster", shards=2, replicas=0, persistence="always", directives=KEY_BY_KEY)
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


@simulated(topology="cluster", shards=2, replicas=0, directives=KEY_BY_KEY)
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


def crash(world: World, node: Node) -> None:
    node.machine.cut_power()
    node.start()
    settle(world)


def start_moving_back(owner: Node, target: Node) -> None:
    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", owner.core.myself.id)
    owner.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.core.myself.id)


@pytest.mark.parametrize("route", ["importing", "node", "job"])
@pytest.mark.parametrize("persistence", ["rdb", "no"])
@simulated(topology="cluster", shards=2, replicas=0, directives=KEY_BY_KEY)
def test_returning_slot_does_not_bring_back_deleted_keys(world: World, persistence: str, route: str) -> None:
    first, second = world.nodes
    first.call("SET", "b", "old")
    first.call("SAVE")
    first.machine.disk.sync_all()
    first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", second.core.myself.id)
    settle(world)
    second.call("DEL", "b")
    second.call("SAVE")
    second.machine.disk.sync_all()
    if route == "importing":
        start_moving_back(second, first)
        crash(world, first)
    if route == "job":
        second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", first.core.myself.id)
    else:
        close_slot(second, first)
    settle(world)
    crash(world, first)
    assert first.call("GET", "b") is None


@simulated(topology="cluster", shards=2, replicas=0, persistence="rdb", directives=KEY_BY_KEY)
def test_import_does_not_adopt_the_keys_of_an_abandoned_one(world: World) -> None:
    owner, target = world.nodes
    move_key(owner, target)
    target.call("SAVE")
    with target.connect() as connection:
        connection.call("ASKING")
        connection.call("DEL", "b")
    for node in world.nodes:
        node.call("CLUSTER", "SETSLOT", SLOT, "STABLE")
    start_moving_back(owner, target)
    crash(world, target)
    assert not target.data.keyspace.count_in_slot(SLOT)


@simulated(topology="cluster", shards=2, replicas=0, persistence="rdb", directives=KEY_BY_KEY)
def test_empty_slots_need_no_snapshot_if_the_last_one_has_none_of_their_keys(world: World) -> None:
    source, target = world.nodes
    target.call("SAVE")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 99, "NODE", target.core.myself.id)
    settle(world)  # SETSLOT NODE is refused during the handoff.
    start_moving_back(source, target)
    close_slot(source, target)
    settle(world)
    assert target.data.cluster.owns_all([0, SLOT])
    assert target.data.persistence.saves == 1


@simulated(topology="cluster", shards=2, replicas=0, persistence="rdb", directives=KEY_BY_KEY)
def test_import_inside_a_transaction_is_rejected_until_the_old_keys_are_off_the_disk(world: World) -> None:
    first, second = world.nodes
    first.call("SET", "b", "old")
    first.call("SAVE")
    first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", second.core.myself.id)
    settle(world)
    with first.connect() as connection:
        for expected in ("TRYAGAIN", "OK"):
            connection.call("MULTI")
            connection.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", second.core.myself.id)
            assert expected in str(connection.call("EXEC"))
            world.scheduler.sleep(0.5)


@simulated(topology="cluster", shards=2, replicas=0, persistence="rdb", directives=KEY_BY_KEY)
def test_target_saves_again_if_a_flush_cancels_its_snapshot(world: World) -> None:
    first, second = world.nodes
    first.call("MSET", "b", "old", "{b}2", "old")
    first.call("SET", "f", "kept")
    first.call("SAVE")
    first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", second.core.myself.id)
    settle(world)
    first.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)

    def flush() -> None:
        wait_for(world, lambda: first.data.persistence.child_active)
        first.call("FLUSHALL")

    world.operator.spawn("flush", flush)
    start_moving_back(second, first)
    assert any("Background saving error" in line for line in world.timeline.lines)


@pytest.mark.parametrize("then", ["CLUSTER BUMPEPOCH", "MULTI, CLUSTER BUMPEPOCH, EXEC"])
@simulated(topology="cluster", shards=2, replicas=1, directives=KEY_BY_KEY)
def test_replaced_target_does_not_override_its_successor(world: World, then: str) -> None:
    def take_slot() -> None:
        with suppress(NodeRefused):
            target.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.core.myself.id, timeout_ms=10_000)

    source, target, _, successor = world.nodes
    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.core.myself.id)
    with (
        world.network.filter_datagrams(between(world.nodes, [target], drop_rumors)),
        world.stall_exchanges([target], world.nodes),
    ):
        with world.network.filter_datagrams(between(world.nodes, [target], drop_kinds([Kind.AUTH_REQUEST]))):
            successor.call("CLUSTER", "FAILOVER", "FORCE")
            wait_for(world, lambda: not successor.data.state.is_replica)
        successor.call("SET", "a", "acknowledged")
        # The source's answer tells the target of the election's epoch, but not who won.
        world.operator.spawn("take the slot", take_slot)
        wait_for(world, lambda: target.core.current_epoch >= successor.core.myself.config_epoch)
        with target.connect() as connection:
            connection.pipeline([command.split() for command in then.split(",")], 10_000)
    wait_for(world, lambda: target.data.state.is_replica or successor.data.state.is_replica)
    assert successor.call("GET", "a") == b"acknowledged"


@simulated(topology="cluster", shards=3, replicas=1, directives=KEY_BY_KEY)
def test_target_takes_a_slot_although_the_other_primaries_were_told_first(world: World) -> None:
    source, target, bystander, *replicas = world.nodes
    for replica in replicas[::2]:
        replica.process.terminate(signal.SIGKILL)
    wait_for(world, lambda: len(target.core.failed) == 2)
    move_key(source, target)
    for node in (bystander, source, target):
        node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.core.myself.id)
    assert target.call("GET", "b") == b"moved"


@simulated(topology="cluster", shards=2, replicas=1, directives=KEY_BY_KEY)
def test_target_with_a_replica_takes_no_slot_without_a_majority(world: World) -> None:
    source, target, *replicas = world.nodes
    move_key(source, target)
    for replica in replicas:
        replica.process.terminate(signal.SIGKILL)
    world.scheduler.sleep(1)
    with pytest.raises(NodeRefused, match="majority"):
        target.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.core.myself.id, timeout_ms=10_000)
    replicas[0].start()
    wait_for(world, lambda: replicas[0].is_ready and replicas[0].core.health.confirmed)
    close_slot(source, target)
    assert target.call("GET", "b") == b"moved"

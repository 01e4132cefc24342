"""The commit barrier between nodes: what waits for a replica or a slow disk, and what a restart then finds."""

import signal
from contextlib import closing, nullcontext
from dataclasses import replace

import pytest
from pyredis_cluster.errors import NodeRefused, NodeUnreachable
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from tests.simulator.nodes.script import read_set_aside, run_inside, settle, wait_for
from tests.simulator.nodes.world import World
from tests.support.simulated import simulated


@simulated(topology="cluster", shards=1, replicas=1, is_sync=True)
def test_invalidation_of_a_lost_slot_is_sent_at_once_and_not_held(world: World) -> None:
    primary = world.data_nodes[0]

    def lose_slots() -> int:
        primary.data.journal.append_control([b"PING"])  # No replica has this yet, so all output is held.
        primary.data.tracking.invalidate_slots(range(SLOT_COUNT))
        return primary.data.barrier.held_bytes

    settle(world)
    with closing(world.access.connect(primary.address)) as reader:
        reader.call("HELLO", 3)
        reader.call("CLIENT", "TRACKING", "ON")
        reader.call("GET", "cached")
        assert run_inside(world, primary, lose_slots) == 0
        assert "cached" in str(reader.receive())


def begin_write(world, node, *args):
    connection = node.connect()
    connection.begin([args])
    world.scheduler.sleep(0.01)
    return connection


@pytest.mark.parametrize("slow", [0, 1], ids=["primary", "replica"])
@simulated(topology="cluster", shards=1, replicas=2, is_sync=True, persistence="always")
def test_slow_disk_delays_only_the_write_and_its_readers(world: World, slow: int) -> None:
    settle(world)
    primary, scheduler = (nodes := world.list_shards()[0])[0], world.scheduler
    nodes[slow].machine.disk.sync_s, began_s = 0.3, scheduler.now_s
    with begin_write(world, primary, "SET", "{a}written", 1) as writer:
        assert primary.call("GET", "{a}other") is None
        assert scheduler.now_s - began_s < 0.02
        assert primary.call("GET", "{a}written") == b"1"
        assert nodes[slow].data.append_only.synced_offset == primary.data.journal.offset
        assert writer.finish() == [b"OK"]


@simulated(topology="cluster", shards=1, replicas=1, is_sync=True, persistence="always")
def test_write_to_an_idle_shard_needs_no_lease(world: World) -> None:
    settle(world)
    world.scheduler.sleep(0.2)
    primary = world.list_primaries()[0]
    assert primary.call("SET", "a", 1) == b"OK"
    assert primary.core.leadership.followers.lease_until_ms() < primary.core.now_ms


@pytest.mark.parametrize("has_lost_power", [False, True])
@simulated(topology="standalone", replicas=1, persistence="always")
def test_replica_is_ahead_of_its_primary_only_after_a_power_cut(world: World, has_lost_power: bool) -> None:
    primary, replica = world.data_nodes
    primary.call("SET", "acknowledged", 1)
    settle(world)
    normal_s, primary.machine.disk.sync_s = primary.machine.disk.sync_s, 100
    with begin_write(world, primary, "SET", "first", 1), begin_write(world, primary, "SET", "second", 1):
        assert (replica.call("EXISTS", "first"), replica.call("EXISTS", "second")) == (1, 0)
        primary.machine.cut_power() if has_lost_power else primary.process.terminate(signal.SIGKILL)
    primary.machine.disk.sync_s = normal_s
    primary.start()
    settle(world)
    keys = sorted(primary.call("KEYS", "*"))
    assert keys == sorted(replica.call("KEYS", "*")) == [b"acknowledged", b"first"][: 2 - has_lost_power]
    assert primary.data.replication.primary.partial_syncs == (not has_lost_power)
    assert len(read_set_aside(replica)) == has_lost_power


@pytest.mark.parametrize("is_sync", [False, True])
@simulated(topology="cluster", shards=1, replicas=2, persistence="always")
def test_primary_with_a_hung_disk_is_replaced(world: World, is_sync: bool) -> None:
    settle(world)
    primary, *replicas = world.list_shards()[0]
    primary.call("CONFIG", "SET", "cluster-durability", "sync" if is_sync else "async")
    settle(world)
    primary.machine.disk.sync_s = 1e6
    with begin_write(world, primary, "SET", "a", 1):
        world.scheduler.sleep(10)
        assert primary.call("PING") == b"PONG"
        world.scheduler.sleep(20)
        wait_for(world, lambda: any(node.core.myself.is_primary for node in replicas))


@simulated(topology="standalone", replicas=1, persistence="always")
def test_full_sync_discards_the_replies_to_the_writes_that_it_has_replaced(world: World) -> None:
    other, node = world.data_nodes
    node.call("REPLICAOF", "NO", "ONE")
    node.machine.disk.sync_s, normal_s = 0.5, node.machine.disk.sync_s
    with begin_write(world, node, "SET", "a", 1) as writer:
        node.machine.disk.sync_s = normal_s
        with begin_write(world, node, "REPLICAOF", other.address.host, other.address.port):
            wait_for(world, lambda: node.data.replication.link_up)
        other.call("SET", "b", bytes(500))
        with pytest.raises(NodeUnreachable, match=r"closed|reset"):
            writer.finish()


@simulated(topology="standalone", replicas=1, persistence="always")
def test_migrate_sends_only_synced_values(world: World) -> None:
    source, target = world.data_nodes
    target.call("REPLICAOF", "NO", "ONE")
    source.machine.disk.sync_s = 0.5
    migrate = "MIGRATE", target.address.host, target.address.port, "a", 0, 1000, "COPY"
    with begin_write(world, source, "SET", "a", 1), begin_write(world, source, *migrate):
        wait_for(world, lambda: target.call("GET", "a"))
        assert source.data.append_only.synced_offset == source.data.journal.offset


@simulated(topology="cluster", shards=2, replicas=1, is_sync=True, persistence="always")
def test_new_client_of_a_gateway_reads_beside_an_uncommitted_write(world: World) -> None:
    settle(world)
    owner = next(node for node in world.list_primaries() if node.data.cluster.owns_all([0]))
    owner.machine.disk.sync_s, began_s = 0.5, world.scheduler.now_s
    gateway = replace(owner.address, port=owner.data.config.gateway_port)
    with begin_write(world, owner, "SET", "{b}written", 1), closing(world.access.connect(gateway)) as reader:
        assert (reader.call("PING"), reader.call("GET", "{b}other")) == (b"PONG", None)
        assert world.scheduler.now_s - began_s < 0.05
        assert reader.call("GET", "{b}written") == b"1"


@pytest.mark.parametrize("is_forced", [False, True])
@simulated(topology="standalone", replicas=1, persistence="always", directives={"repl-diskless-sync-delay": 2})
def test_failover_answers_the_held_writes_only_if_the_successor_has_them(world: World, is_forced: bool) -> None:
    primary, replica = world.data_nodes
    settle(world)
    primary.machine.disk.sync_s, address = 0.6, replica.address
    force = ("TO", address.host, address.port, "FORCE", "TIMEOUT", 1) if is_forced else ()
    with (
        begin_write(world, primary, "SET", "first", 1),
        begin_write(world, primary, "SET", "second", 1) as writer,
        begin_write(world, primary, "FAILOVER", *force),
    ):
        wait_for(world, lambda: not replica.data.state.is_replica)
        assert replica.call("EXISTS", "second") == (not is_forced)
        with pytest.raises(NodeUnreachable) if is_forced else nullcontext():
            assert writer.finish() == [b"OK"]


@pytest.mark.parametrize("policy", ["always", "everysec"])
@simulated(topology="standalone", replicas=1, persistence="always")
def test_failover_rejects_a_replica_until_its_aof_is_complete(world: World, policy: str) -> None:
    primary, replica = world.data_nodes
    replica.call("CONFIG", "SET", "appendfsync", policy)
    replica.machine.can_fork = False
    primary.call("DEBUG", "CHANGE-REPL-ID")
    primary.call("CLIENT", "KILL", "TYPE", "replica")
    primary.call("SET", "a", 1)
    wait_for(world, lambda: replica.data.append_only.is_waiting and replica.data.replication.link_up)
    world.scheduler.sleep(0.01)
    with pytest.raises(NodeRefused, match="no complete AOF"):
        primary.call("FAILOVER")
    replica.machine.can_fork = True
    wait_for(world, lambda: replica.data.append_only.is_on)
    world.scheduler.sleep(0.02)  # The replica reports that at once, and not with its next cron.
    primary.call("FAILOVER")
    wait_for(world, lambda: not replica.data.state.is_replica)


@simulated(topology="standalone", replicas=0, persistence="always")
def test_write_without_an_effect_waits_for_earlier_writes(world: World) -> None:
    (node,) = world.data_nodes
    node.call("RPUSH", "list", 1)
    node.machine.disk.sync_s = 0.3
    with begin_write(world, node, "SET", "other", 1):
        assert node.call("LTRIM", "list", 0, 10) == b"OK"
        assert node.data.append_only.synced_offset == node.data.journal.offset


@simulated(topology="cluster", shards=1, replicas=2, is_sync=True, persistence="always")
def test_ack_of_an_earlier_write_does_not_confirm_the_role_for_a_read(world: World) -> None:
    """The ACK may have been under way since before a failover."""
    settle(world)
    primary, replica, _ = world.list_shards()[0]
    world.scheduler.sleep(0.1)  # Any lease ends.
    replica.machine.disk.sync_s = 0.05
    replica.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -2)  # It grants no lease.
    with begin_write(world, primary, "SET", "key", 1) as writer, begin_write(world, primary, "GET", "key") as reader:
        assert writer.finish() == [b"OK"]
        world.scheduler.sleep(0.05)
        assert primary.data.barrier.is_holding
        replica.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -1)
        assert reader.finish() == [b"1"]

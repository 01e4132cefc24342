"""Orders of events that random seeds have found. A seed changes its meaning with the code, so each is a script."""

import signal
from contextlib import ExitStack
from functools import partial
from random import Random

import pytest
from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.admin.membership import add_node, forget_node
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.errors import NodeRefused, NodeUnreachable
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.slots import key_slot

from tests.simulator.nodes.datagrams import drop_kinds
from tests.simulator.nodes.faults.state_files import put_file
from tests.simulator.nodes.machine.network import StreamSocket
from tests.simulator.nodes.script import KEY_BY_KEY, settle, wait_for
from tests.simulator.nodes.truth import Truth
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World
from tests.support.simulated import simulated


@simulated(topology="cluster", shards=2, replicas=0, directives=KEY_BY_KEY)
def test_setslot_is_rejected_while_a_job_moves_the_slot(world: World) -> None:
    (source, target), slot = world.nodes, key_slot(b"b")
    source_id, target_id = (node.core.myself.id for node in world.nodes)
    source.call("SET", "b", "x" * 1000)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target_id, "MAXRATE", 1000)
    wait_for(world, lambda: target.data.keyspace.count_in_slot(slot))
    for node, *action in (
        (target, "IMPORTING", source_id),
        (source, "MIGRATING", target_id),
        (target, "NODE", target_id),
    ):
        with pytest.raises(NodeRefused, match="already an active migration"):
            node.call("CLUSTER", "SETSLOT", slot, *action)
    settle(world)
    assert target.call("STRLEN", "b") == 1000


@simulated(topology="cluster", shards=2, replicas=0, directives={"user": "default on nopass ~* &* +@all -command"})
def test_pipeline_keeps_its_order_when_the_client_cannot_look_up_a_command(world: World) -> None:
    with ClusterClient(world.nodes[0].address.host, world.nodes[0].address.port) as client:
        for key in "abcdefgh":
            pipeline = client.pipeline()
            pipeline.execute_command("TOPK.RESERVE", key, 1)
            assert pipeline.delete(key).execute()[1] == 1


@simulated(topology="standalone", replicas=0)
def test_first_postponed_command_needs_no_descriptor(world: World) -> None:
    [node] = world.nodes
    with world.access.connect(node.address) as connection:
        connection.call("PING")
        node.process.exhaust_descriptors(spare=0)
        assert connection.pipeline([("BLPOP", "k", 0.01), ("ECHO", "a")]) == [None, b"a"]


@pytest.mark.exhaustive
@simulated(topology="cluster", shards=2, replicas=2, is_sync=True)
def test_node_can_be_removed_twice_within_a_minute(world: World) -> None:
    primary, *_, node = world.data_nodes
    for _ in range(2):
        with read_topology([primary.address], world.access) as topology:
            forget_node(topology, node.core.myself.id)
        with read_topology([primary.address], world.access) as topology:
            add_node(topology, AdminConnection(node.address, world.access), topology.members[primary.core.myself.id])
        settle(world)
    events = [event.text for event in primary.data.cluster.driver.events.after(0) if "User default at" in event.text]
    assert sum(f"removed node {node.core.myself.id}" in text for text in events) == 2


@simulated(topology="cluster", shards=3, replicas=0, directives=KEY_BY_KEY)
def test_migrating_slot_cannot_be_sent_to_a_second_target(world: World) -> None:
    source, first, second = world.nodes
    for _ in range(2):
        source.call("CLUSTER", "SETSLOT", 0, "MIGRATING", first.core.myself.id)
    with pytest.raises(NodeRefused, match="already migrating"):
        source.call("CLUSTER", "SETSLOT", 0, "MIGRATING", second.core.myself.id)


@simulated(topology="cluster", shards=2, directives=KEY_BY_KEY)
def test_slot_cannot_be_opened_once_a_manual_failover_has_fixed_its_offset(world: World) -> None:
    primary, other, replica, _ = world.nodes
    replica.call("DEBUG", "DROP-CLUSTER-PACKET-FILTER", 6)  # votes
    replica.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: primary.data.blocking.pauses.active)
    for slot, action in ((0, "MIGRATING"), (16383, "IMPORTING")):
        with pytest.raises(NodeRefused, match="failover or a shutdown is in progress"):
            primary.call("CLUSTER", "SETSLOT", slot, action, other.core.myself.id)


@simulated(topology="standalone", replicas=1, directives={"repl-diskless-sync": "no"})
def test_wait_does_not_count_a_replica_that_has_not_loaded_its_snapshot(world: World) -> None:
    primary, replica = world.data_nodes
    world.network.buffer_bytes = 1 << 20
    replica.call("REPLICAOF", "NO", "ONE")
    with AdminConnection(primary.address, world.access) as connection:
        connection.call("SET", "k", "v")
        replica.call("REPLICAOF", primary.address.host, primary.address.port)
        assert world.timeline.wait_for_line("Starting BGSAVE for SYNC", 1)
        replica.process.freeze()
        assert world.timeline.wait_for_line("Synchronization with replica", 1)
        assert connection.call("WAIT", 1, 50) == 0
        replica.process.thaw()
        assert connection.call("WAIT", 1, 500) == 1


def reconnect_unnoticed(world: World, primary: Node, replica: Node) -> int:
    """Give a replica a new link, and return the client ID of the old link, which the primary keeps open."""
    links = primary.data.replication.primary.links
    [old], count = (link for link in links.values() if link.address[1] == replica.address.port), len(links)
    for sock in replica.process.descriptors.values():
        if isinstance(sock, StreamSocket) and sock.peer and sock.peer.address == primary.client_endpoint:
            sock.release = lambda: None  # Its FIN is lost.
    replica.call("CLIENT", "KILL", "TYPE", "master")
    wait_for(world, lambda: sum(link.has_acknowledged for link in links.values()) > count)
    return old.client.id


@pytest.mark.exhaustive
@pytest.mark.parametrize("topology", ["standalone", "cluster"])
@simulated(replicas=1)
def test_wait_counts_a_replica_once_although_its_old_link_is_still_open(world: World, topology: str) -> None:
    primary, replica = world.data_nodes
    with primary.connect() as connection:
        assert connection.pipeline([["SET", "k", "v"], ["WAIT", 1, 0]]) == [b"OK", 1]
        reconnect_unnoticed(world, primary, replica)
        assert connection.call("WAIT", 2, 50) == 1


@pytest.mark.exhaustive
@simulated(topology="cluster", replicas=2, is_sync=True, persistence="always")
def test_replica_stays_in_sync_when_its_old_link_ends(world: World) -> None:
    primary, replica, _ = world.data_nodes
    old_id, chosen = reconnect_unnoticed(world, primary, replica), primary.core.leadership.chosen
    primary.call("CLIENT", "KILL", "ID", old_id)
    world.scheduler.sleep(2)
    assert primary.core.leadership.chosen == chosen


@pytest.mark.exhaustive
@simulated(topology="cluster", replicas=2, is_sync=True, persistence="always")
def test_replica_rejoins_after_a_full_sync_while_its_old_link_is_open(world: World) -> None:
    primary, replica, _ = world.data_nodes
    replica.call("DEBUG", "CHANGE-REPL-ID")
    reconnect_unnoticed(world, primary, replica)
    primary.call("SET", "k", "v")
    world.scheduler.sleep(0.3)
    assert replica.core.myself.id in primary.core.leadership.chosen.in_sync_ids()


@pytest.mark.exhaustive
@simulated(topology="cluster", replicas=2, persistence="always")
def test_removed_node_neither_counts_for_wait_nor_keeps_replicating(world: World) -> None:
    primary, _, removed = world.data_nodes
    with primary.connect() as connection:
        assert connection.pipeline([["SET", "k", "v"], ["WAIT", 2, 0], ["WAITAOF", 0, 2, 0]]) == [b"OK", 2, [1, 2]]
        primary.call("CLUSTER", "FORGET", removed.core.myself.id)
        assert connection.pipeline([["WAIT", 2, 50], ["WAITAOF", 0, 2, 50]]) == [1, [1, 1]]
    assert len(primary.data.replication.primary.links) == 2
    world.scheduler.sleep(3.5)
    primary.call("SET", "later", "secret")
    world.scheduler.sleep(3)
    assert removed.call("DBSIZE") == 1
    assert any("The cluster has removed this replica" in line for line in world.timeline.lines)


@pytest.mark.exhaustive
@simulated(topology="standalone", replicas=1)
def test_waitaof_does_not_count_a_replica_without_an_aof_at_offset_0(world: World) -> None:
    assert world.data_nodes[0].call("WAITAOF", 0, 1, 50) == [0, 0]


@simulated(topology="cluster", shards=2)
def test_switch_to_async_does_not_acknowledge_a_write_from_before_the_epoch(world: World) -> None:
    _, other, replica, _ = world.nodes
    other.call("CONFIG", "SET", "cluster-durability", "sync")
    settle(world)
    with world.network.filter_datagrams(drop_kinds([Kind.PROMISE])), replica.connect() as connection:
        replica.call("CLUSTER", "FAILOVER")
        wait_for(world, lambda: not replica.data.state.is_replica)
        connection.begin([("SET", "b", 1)])
        wait_for(world, lambda: replica.data.keyspace.count_in_slot(key_slot(b"b")))
        other.call("CONFIG", "SET", "cluster-durability", "async")
        with pytest.raises(NodeUnreachable):
            connection.finish()
    assert replica.call("SET", "b", 2) == b"OK"


@pytest.mark.parametrize("is_source", [True, False])
@simulated(topology="cluster", shards=2)
def test_slot_can_move_right_after_a_primary_has_got_its_role_back(world: World, is_source: bool) -> None:
    primary, other, replica, _ = world.nodes
    for node in (replica, primary):
        node.call("CLUSTER", "FAILOVER")
        wait_for(world, lambda node=node: node.core.myself.is_primary)
        settle(world)
    source, target, slot = (primary, other, 0) if is_source else (other, primary, 16383)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)
    settle(world)
    assert target.data.cluster.owns_all([slot])


@simulated(topology="cluster", replicas=2, is_sync=True)
def test_ground_truth_sees_a_former_primary_apply_writes_that_cancel_out(world: World) -> None:
    Truth(world)
    primary, replica, _ = world.nodes
    primary.call("SET", "k", "v")
    replica.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: primary.data.state.is_replica)
    settle(world)
    with replica.connect() as connection:
        connection.begin([("BLPOP", "list", 0)])
        wait_for(world, lambda: replica.data.blocking.clients)
        assert replica.call("RPUSH", "list", "a") == 1
        assert connection.finish() == [[b"list", b"a"]]


@simulated(topology="cluster", shards=2, is_sync=True, persistence="always", directives={"min-sync-replicas": 1})
def test_unreplicated_write_stays_hidden_after_its_primary_has_restarted_alone(world: World) -> None:
    primary, _, replica, _ = world.nodes
    replica_id = replica.core.myself.id
    replica.process.freeze()
    with pytest.raises(NodeUnreachable):
        primary.call("SET", "b", 1)
    world.scheduler.sleep(1)
    primary.call("CLUSTER", "FORGET", replica_id)
    primary.machine.cut_power()
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.core.leadership.can_commit() and primary.core.health.ok)
    with pytest.raises(NodeRefused, match="not on enough replicas"):
        primary.call("GET", "b")
    primary.call("CONFIG", "SET", "min-sync-replicas", 0)
    assert primary.call("GET", "b") == b"1"


@simulated(topology="cluster", shards=2, is_sync=True, directives={"min-sync-replicas": 1})
def test_new_node_without_slots_has_no_unreplicated_writes_to_hide(world: World) -> None:
    """The node takes the cluster's index, which is a change of its data, and has no replica to confirm that."""
    primary = world.nodes[0]
    primary.call("FT.CREATE", "documents", "SCHEMA", "title", "TAG")
    node = world.create_data_node()
    node.start()
    wait_for(world, lambda: node.is_ready)
    primary.call("CLUSTER", "MEET", node.address.host, node.address.port)
    wait_for(world, lambda: node.data.keyspace.dirty and node.core.leadership.can_commit())
    with world.partition([node]):
        wait_for(world, lambda: node.core.leadership.halt_reason)
    wait_for(world, lambda: node.core.leadership.can_commit() and node.core.health.ok)
    assert node.call("KEYS", "*") == []


@simulated(topology="cluster", shards=2)
def test_new_replica_follows_a_shard_that_has_failed_over_since_it_was_chosen(world: World) -> None:
    primary, _, successor, _ = world.nodes
    node = world.create_data_node()
    node.start()
    wait_for(world, lambda: node.is_ready)
    with read_topology([primary.address], world.access) as topology, node.connect() as connection:
        successor.call("CLUSTER", "FAILOVER")
        wait_for(world, lambda: not primary.core.myself.is_primary)
        added = add_node(topology, connection, topology.members[primary.core.myself.id])
    assert added.myself.primary_id == successor.core.myself.id


@pytest.mark.parametrize("is_on_at_start", [False, True])
@simulated(topology="standalone", replicas=0, persistence="always")
def test_synced_size_of_a_deleted_aof_file_does_not_return(world: World, is_on_at_start: bool) -> None:
    (node,), record = world.nodes, f"{DATA_DIRECTORY}/appendonlydir/appendonly.aof.synced"

    def rewrite(*command: str) -> None:
        node.call(*command)
        wait_for(world, lambda: not (node.process.children or node.data.append_only.rewriting.active))

    def restart(*arguments: str) -> None:
        synced = node.machine.disk.read_synced(record)
        node.machine.cut_power()
        put_file(node.machine.disk, record, synced)
        node.arguments += arguments
        node.start()
        settle(world)

    rewrite("BGREWRITEAOF")
    node.call("SET", "k", "x" * 1000)
    node.call("CONFIG", "SET", "appendonly", "no")
    rewrite("BGREWRITEAOF")
    rewrite("BGREWRITEAOF")
    node.machine.disk.sync_all()
    restart("--appendonly", "yes" if is_on_at_start else "no")
    rewrite("CONFIG", "SET", "appendonly", "yes")
    rewrite("BGREWRITEAOF")
    assert [each.number for each in node.data.append_only.files.manifest.increments] == [2]
    restart("--appendonly", "yes")
    assert node.call("STRLEN", "k") == 1000


@pytest.mark.parametrize("is_released", [False, True])
@simulated(topology="cluster", shards=3, replicas=0)
def test_target_answers_no_read_before_the_source_has_released_the_slot(world: World, is_released: bool) -> None:
    source, target, other = world.nodes
    slot = key_slot(b"b")
    source.call("SET", "b", "old")
    with ExitStack() as faults, target.connect() as reader:
        target.interrupt_when(
            lambda: target.core.slot_map.unreleased,
            lambda: faults.enter_context(world.partition([target], [source, other])),
        )
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)
        wait_for(world, lambda: target.core.slot_map.unreleased)
        reader.begin([("GET", "b")])
        world.scheduler.sleep(0.01)
        assert target.data.blocking.clients
        if is_released:
            faults.close()
            assert reader.finish() == [b"old"]
        else:
            [reply] = reader.finish()
            assert reply.code == "CLUSTERDOWN"


@simulated(topology="standalone", limits={"replication.replica_link.SNAPSHOT_OUTPUT_HIGH_BYTES": 100})
def test_full_sync_ends_if_its_replica_leaves_after_the_child(world: World) -> None:
    primary, _ = world.nodes
    primary.call("SET", "k", Random(0).randbytes(700))  # The socket, the output and the pipe together can hold it.
    world.network.buffer_bytes = 500
    with primary.connect() as stalled:
        stalled.call("REPLCONF", "capa", "eof")
        stalled.begin([("PSYNC", "?", -1)])
        wait_for(world, lambda: primary.data.replication.primary.full_sync and not primary.process.children)
        world.scheduler.sleep(0.3)
        primary.call("BGSAVE")
    world.scheduler.sleep(0.3)
    assert primary.data.replication.primary.full_sync is None
    assert primary.data.persistence.changes == 0


@simulated(topology="standalone")
def test_full_sync_ends_if_its_replica_leaves_as_the_child_exits(world: World) -> None:
    primary, _ = world.nodes
    replication = primary.data.replication.primary
    primary.data.persistence.kill_child = lambda: None  # The signal comes too late.

    def drop_congested_replica() -> None:
        if (sync := replication.full_sync) and sync.links:
            sync._watch(False)
            sync.links[0].close("dropped")

    primary.data.reactor.before_send.append(drop_congested_replica)
    with primary.connect() as stalled:
        stalled.call("REPLCONF", "capa", "eof")
        stalled.begin([("PSYNC", "?", -1)])
        assert world.timeline.wait_for_line("last replica dropped", 1)
    world.scheduler.sleep(1)
    assert replication.full_sync is None


@simulated(topology="cluster", shards=2, replicas=1, directives=KEY_BY_KEY)
def test_source_deletes_an_expired_key_before_it_answers_ask(world: World) -> None:
    """Otherwise the key returns on a node whose clock is behind, and hides the target's value."""
    source, target, replica, _ = world.nodes
    source.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    source.call("SET", "b", "old", "PX", 10)
    target.call("CLUSTER", "SETSLOT", key_slot(b"b"), "IMPORTING", source.core.myself.id)
    source.call("CLUSTER", "SETSLOT", key_slot(b"b"), "MIGRATING", target.core.myself.id)
    source.call("CLIENT", "PAUSE", 100, "WRITE")
    world.scheduler.sleep(0.02)
    with pytest.raises(NodeRefused, match="TRYAGAIN"):  # A paused node cannot delete.
        source.call("SET", "b", "new")
    with ClusterClient(source.address.host, source.address.port) as client:
        client.set("b", "new")
    source.machine.clock_error_ns = -60 * 10**9
    with pytest.raises(NodeRefused, match="ASK"):
        source.call("GET", "b")
    wait_for(world, lambda: not replica.data.keyspace.count_in_slot(key_slot(b"b")))


@simulated(topology="cluster", shards=2, replicas=2)
def test_manual_failover_that_has_not_caught_up_ends_with_its_primary(world: World) -> None:
    """The replica collects its votes while it catches up. They must not promote it over a sibling with more."""
    primary, lagging, sibling = world.list_shards()[0]
    with world.stall_streams([lagging], [primary]):
        primary.call("SET", "b", 1)
        lagging.call("CLUSTER", "FAILOVER")
        wait_for(world, lambda: lagging.core.election.is_standing)
        world.scheduler.sleep(0.05)
        primary.process.terminate(signal.SIGKILL)
        wait_for(world, lambda: not (lagging.data.state.is_replica and sibling.data.state.is_replica))
    assert sibling.call("GET", "b") == b"1"


@simulated(topology="standalone", replicas=2, directives={"busy-reply-threshold": 1, "repl-diskless-sync": "yes"})
def test_full_sync_does_not_start_inside_a_busy_script(world: World) -> None:
    primary, *replicas = world.nodes
    for node in replicas:
        node.call("REPLICAOF", "NO", "ONE")
        node.call("SET", "own", 1)
    primary.call("SET", "count", 0)
    primary.call("CONFIG", "SET", "rdb-key-save-delay", 100_000, "repl-timeout", 60)
    for count, node in enumerate(replicas):
        node.call("REPLICAOF", primary.address.host, primary.address.port)
        wait_for(world, lambda: primary.data.replication.primary.full_sync)
        wait_for(world, lambda: len(primary.data.replication.primary.waiting_replicas()) == count)  # noqa: B023
    primary.machine.call_cost_ns *= 3000
    script = "for i = 1, 20 do redis.call('INCR', KEYS[1]) for j = 1, 100000 do end end"
    primary.call("EVAL", script, 1, "count", timeout_ms=60_000)
    primary.machine.call_cost_ns //= 3000
    settle(world)
    assert [node.call("GET", "count") for node in world.nodes] == [b"20"] * 3


@simulated(topology="cluster", shards=3, replicas=0, persistence="always")
def test_restarted_primary_lists_no_keys_until_it_has_won(world: World) -> None:
    node = world.nodes[0]
    node.call("SET", "b", 1)
    with world.partition([node], world.nodes[1:]):
        node.machine.cut_power()
        node.start()
        wait_for(world, lambda: node.is_ready)
        for command in ("DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "CLUSTER GETKEYSINSLOT 3300 1", "FUNCTION LIST"):
            with pytest.raises(NodeRefused, match="CLUSTERDOWN"):
                node.call(*command.split())
        with pytest.raises(NodeRefused, match="the cluster is down"):
            node.call("EVAL", "return redis.call('KEYS', '*')", 0)
        node.call("CONFIG", "SET", "cluster-allow-reads-when-down", "yes")
        assert node.call("KEYS", "*") == [b"b"]
    settle(world)
    assert node.call("KEYS", "*") == [b"b"]


@pytest.mark.parametrize("mode", [(), ("FORCE",)])
@simulated(topology="cluster", shards=1, replicas=2)
def test_paused_primary_answers_no_read_once_it_has_voted_for_its_successor(world: World, mode: tuple[str]) -> None:
    primary, successor, _ = world.nodes
    primary.call("SET", "k", "old")
    with ExitStack() as stack:
        if mode:  # The primary pauses, but no election starts.
            with world.network.filter_datagrams(drop_kinds([Kind.MF_OFFSET, Kind.MF_CANCEL])):
                successor.call("CLUSTER", "FAILOVER")
                wait_for(world, lambda: primary.core.election.pause.is_active)
                assert primary.call("GET", "k") == b"old"
        cut_off = partial(stack.enter_context, world.partition([successor]))
        successor.interrupt_when(lambda: successor.core.myself.is_primary, cut_off)
        stack.enter_context(world.network.filter_datagrams(drop_kinds([Kind.MF_CANCEL])))
        successor.call("CLUSTER", "FAILOVER", *mode)
        wait_for(world, lambda: not successor.data.state.is_replica)
        successor.call("SET", "k", "new")
        assert primary.call("PING") == b"PONG"
        with pytest.raises(NodeUnreachable):
            primary.call("GET", "k", timeout_ms=500)
    settle(world)
    assert primary.data.state.is_replica and not primary.data.blocking.read_pauses

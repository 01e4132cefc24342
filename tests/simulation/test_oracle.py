"""Histories at the edge of what the documentation allows. The oracle must put each one on the correct side."""

from contextlib import closing

import pytest
from pyredis_cluster.errors import NodeRefused, NodeUnreachable
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.protocol.reply import OK

from tests.node.sentinel.group import kill, request_failover
from tests.simulator.nodes import checks
from tests.simulator.nodes.edits import intercept
from tests.simulator.nodes.faults.state_files import put_file, read_file
from tests.simulator.nodes.machine.disk import File
from tests.simulator.nodes.script import KEY_BY_KEY, read_set_aside, settle, wait_for
from tests.simulator.nodes.stage import Stage
from tests.simulator.nodes.truth import Truth
from tests.simulator.nodes.truth.copies import Reply
from tests.simulator.nodes.world import DATA_DIRECTORY, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive


def record_replies(truth: Truth) -> list[Reply]:
    """Return a list that gets each reply which the oracle checks."""
    replies: list[Reply] = []
    intercept(truth.replies, "check", lambda check, copy, reply: (replies.append(reply), check(copy, reply)))
    return replies


@pytest.mark.parametrize(
    ("commands", "depth"),
    [
        ("GET missing", 0),
        ("GET a", 1),
        ("MGET a b", 2),
        ("SETNX b 9", 2),
        ("LLEN b", 2),
        ("EXISTS deleted", 5),
        ("SORT_RO names BY nosort GET *", 5),
        ("MULTI; GET b; GET a; EXEC", 2),
        ("MULTI; SELECT 1; GET a; EXEC", 0),
        ("WATCH b; MULTI; GET a; EXEC", 1),
        ("EVAL return(redis.call('GET','b')) 1 a", 2),
        ("EVAL return(redis.call('DBSIZE')) 1 a", 6),
        ("MULTI; GET a; RANDOMKEY; EXEC", 6),
        ("SCAN 0", 6),
        ("SET a 1", 6),
        ("SET a 2", 7),
        ("FLUSHDB; GET a", 7),
        ("SWAPDB 0 1; GET a", 7),
        ("SWAPDB 0 1; GET missing", 0),
    ],
)
@simulated(topology="standalone", replicas=0, persistence="always")
def test_reply_reveals_the_last_change_of_what_it_has_looked_at(world: World, commands: str, depth: int) -> None:
    replies, [node] = record_replies(Truth(world)), world.data_nodes
    for write in ("SET a 1", "SET b 1", "SADD names deleted", "SET deleted 1", "DEL deleted", "SET latest 1"):
        node.call(*write.split())
    with node.connect() as connection:
        connection.pipeline([each.split() for each in commands.split("; ")])
    assert replies[-1].revealed.depth == depth


@simulated(topology="standalone", replicas=0, persistence="always")
def test_failed_watch_and_expiry_are_revealed_by_each_reply_of_a_pipeline(world: World) -> None:
    replies, [node] = record_replies(Truth(world)), world.data_nodes
    with node.connect() as connection:
        connection.call("WATCH", "watched")
        node.call("SET", "watched", 1)
        node.call("SET", "expiring", 1, "PX", 1)
        wait_for(world, lambda: node.data.keyspace.expired_keys)
        node.call("SET", "latest", 1)
        connection.pipeline([["GET", "expiring"], ["MULTI"], ["EXEC"], ["GET", "missing"]])
    assert [(each.command, each.revealed.depth) for each in replies[-3:]] == [("get", 3), ("exec", 1), ("get", 0)]


@simulated(topology="standalone", replicas=0, persistence="always")
def test_read_may_not_reveal_an_unsynced_expiry(world: World) -> None:
    _, [node], failures = Truth(world), world.data_nodes, []
    node.call("MSET", "quiet", 1, "expiring", 1)
    node.call("PEXPIRE", "expiring", 50)
    world.timeline.fail = lambda kind, text: failures.append(text) if "answered" in text else None
    File.prepare_sync = lambda file: lambda: None
    wait_for(world, lambda: node.data.keyspace.expired_keys)
    node.call("GET", "quiet")
    assert not failures
    node.call("GET", "expiring")
    assert "but its disk has only" in failures[0]


@simulated(topology="cluster", shards=3, persistence="always", directives={"save": "3600 1"})
def test_replica_that_loses_power_during_a_reset_may_load_nothing(world: World) -> None:
    Truth(world)
    primary, replica = world.list_shards()[0]
    primary.call("SET", "b", 1)
    settle(world)
    lines, first = world.timeline.lines, len(world.timeline.lines)
    replica.interrupt_when(lambda: any("DB saved on disk" in line for line in lines[first:]), replica.machine.cut_power)
    with pytest.raises(NodeUnreachable):
        replica.call("CLUSTER", "RESET")
    replica.start()
    wait_for(world, lambda: replica.is_ready)
    replica.call("PING")


@simulated(topology="cluster", shards=3, replicas=0, persistence="rdb")
def test_source_that_takes_a_slot_back_need_not_have_saved_it(world: World) -> None:
    stage = Stage(world)
    source, target, _ = stage.nodes
    stage.set_requests("reads", source)
    stage.migrate_until_handoff(source, target, lambda: stage.cut([target], stage.nodes))
    stage.wait_for(lambda: target.core.myself.owned >> stage.slot & 1)
    stage.wait_for(lambda: source.core.myself.config_epoch > target.core.myself.config_epoch)
    stage.sleep(0.1)
    source.machine.cut_power()
    stage.finish()


@pytest.mark.parametrize("persistence", ["none", "rdb"])
@simulated(topology="cluster", shards=3, replicas=0)
def test_source_that_restarts_before_its_release_may_lose_its_tail(world: World, persistence: str) -> None:
    stage = Stage(world)
    source, target, _ = stage.nodes
    stage.set_requests("writes", source)
    stage.sleep(0.1)
    stage.migrate_until_handoff(source, target, lambda: stage.cut([target], stage.nodes))
    stage.wait_for(lambda: target.core.myself.owned >> stage.slot & 1)
    source.machine.cut_power()
    stage.start(source)
    stage.wait_for(lambda: source.is_ready and source.core.myself.config_epoch > target.core.myself.config_epoch)
    stage.finish()
    stage.wait_for(lambda: read_set_aside(target))


@simulated(topology="cluster", shards=2, slow_s=1.0)
def test_forced_failover_may_take_longer_on_slow_machines(world: World) -> None:
    stage = Stage(world)
    replica = stage.nodes[2]
    stage.hold_stream(replica)
    stage.force_failover(replica)
    assert world.timeline.wait_for_line("Starting a failover election", 10)
    replica.process.freeze()
    stage.sleep(5)
    replica.process.thaw()
    stage.wait_for(lambda: replica.core.myself.is_primary)
    stage.finish()


@simulated(topology="sentinel", replicas=1, persistence="rdb")
def test_primary_that_expires_keys_as_it_starts_has_only_the_version_of_its_file(world: World) -> None:
    """An expiry counts as a write, so a replica's file with one of these expiries would be the later one."""
    truth, (primary, replica) = Truth(world), world.data_nodes
    for key, ttl_ms in ("first", 500), ("second", 1500):
        primary.call("SET", key, 1, "PX", ttl_ms)
    primary.call("SAVE")
    saved = truth._latest[primary].settle()
    kill(replica)
    wait_for(world, lambda: not primary.call("DBSIZE"))
    kill(primary)
    primary.start()
    wait_for(world, lambda: primary.is_ready)
    assert not primary.call("DBSIZE")
    assert truth._latest[primary].settle().parent is saved


@simulated(topology="sentinel", replicas=2)
def test_operator_chooses_a_lagging_copy_for_one_sync(world: World) -> None:
    truth, (primary, lagging, replica) = Truth(world), world.data_nodes
    for sentinel in world.sentinels:
        sentinel.process.freeze()
    with world.stall_streams([lagging], [primary]):
        primary.call("SET", "later", 1)
        wait_for(world, lambda: replica.call("GET", "later"))
        replica.call("REPLICAOF", lagging.address.host, lagging.address.port)
        wait_for(world, lambda: replica.data.replication.link_up)
        assert replica.call("GET", "later") is None
    assert truth._latest[replica].chosen_link is None


@simulated(topology="sentinel")
def test_error_about_a_missing_key_is_a_read(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    primary.call("TS.ADD", "series", 1, 1)
    settle(world)
    kill(primary)
    wait_for(world, lambda: truth.is_leader(replica))
    primary.start()
    wait_for(world, lambda: primary.is_ready)
    with pytest.raises(NodeRefused, match="wrong number"):
        primary.call("TS.RANGE")
    assert not truth.replies.losses
    with pytest.raises(NodeRefused, match="does not exist"):
        primary.call("TS.RANGE", "series", "-", "+")
    assert [window.node for window in truth.replies.losses] == [primary.address.port]


@simulated(topology="cluster", shards=3, replicas=0, slow_s=0.4)
def test_queued_changes_of_indexes_may_outlast_a_recovery(world: World) -> None:
    node, started_s = world.nodes[0], world.scheduler.now_s
    with closing(world.access.connect(node.address)) as connection:
        for number in range(20):
            connection.send("FT.CREATE", f"index{number}", "SCHEMA", "n", "NUMERIC")
        world.scheduler.sleep(1)
        checks._wait_for_queued_changes(world)
    assert world.scheduler.now_s - started_s > world.recovery_timeout_s
    settle(world)
    assert len(node.call("FT._LIST")) == 20


@simulated(topology="cluster", shards=3, replicas=0, slow_s=0.4)
def test_queued_changes_of_settings_are_awaited(world: World) -> None:
    node = world.nodes[0]
    for number in range(10):
        with closing(world.access.connect(node.address)) as connection:
            connection.send("CATALOG", "SET", "hz", 11 + number)
            world.scheduler.sleep(0.01)
    world.scheduler.sleep(2)
    checks._wait_for_queued_changes(world)
    assert node.data.catalog.catalog.stamp.version >= 10


@simulated(topology="sentinel")
def test_repeated_replicaof_chooses_nothing_without_a_conflict(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    with world.stall_streams([replica], [primary]):
        replica.call("CLIENT", "KILL", "TYPE", "master")
        replica.call("REPLICAOF", primary.address.host, primary.address.port)
        assert truth._latest[replica].chosen_link is None


@simulated(topology="standalone", replicas=0, persistence="rdb")
def test_dropped_writes_may_return_with_a_later_file(world: World) -> None:
    truth, [node], path = Truth(world), world.data_nodes, f"{DATA_DIRECTORY}/dump.rdb"
    files = []
    for value in range(3):
        node.call("SET", "key", value)
        node.call("SAVE")
        files.append(read_file(node.machine.disk, path))
    for value in range(2):
        node.machine.cut_power()
        put_file(node.machine.disk, path, files[value])
        truth.on_files_changed(node)
        node.start()
        settle(world)
        assert int(node.call("GET", "key")) == value
    truth.check()


@simulated(topology="standalone", persistence="always")
def test_replica_that_cannot_rebuild_its_aof_stops_only_once_it_can(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    replica.machine.can_fork = False
    primary.call("DEBUG", "CHANGE-REPL-ID")
    primary.call("CLIENT", "KILL", "TYPE", "replica")
    primary.call("SET", "later", 1)
    wait_for(world, lambda: replica.data.append_only.is_waiting and replica.data.replication.link_up)
    with pytest.raises(NodeRefused, match="Errors trying to SHUTDOWN"):
        replica.call("SHUTDOWN")
    replica.machine.can_fork = True
    with pytest.raises(NodeUnreachable):
        replica.call("SHUTDOWN")
    wait_for(world, lambda: not replica.process.is_alive)
    replica.start()
    settle(world)
    truth.check()


@simulated(topology="sentinel", persistence="always")
def test_restart_at_the_announcement_does_not_undo_a_promotion(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    primary.call("SET", "key", "shared")
    settle(world)
    with world.partition([primary], [replica, *world.sentinels]):
        kill(primary)
        primary.start()
        wait_for(world, lambda: primary.is_ready)
        primary.call("SET", "key", "tail")
        assert world.timeline.wait_for_line("+promoted-slave", 10)
        kill(replica)
        replica.start()
        wait_for(world, lambda: truth.is_leader(replica))
    settle(world)
    assert primary.call("GET", "key") == b"shared"
    truth.check()


@simulated(topology="sentinel", persistence="always")
def test_handover_to_a_replica_that_restarts_promotes_its_new_process(world: World) -> None:
    truth, (primary, replica), leader = Truth(world), world.data_nodes, world.sentinels[0]
    with world.stall_streams([replica], [primary]):
        primary.call("SET", "key", "tail")
        request_failover(leader)
        wait_for(world, lambda: leader.monitor.failover.selected)
        leader.process.freeze()
        kill(replica)
    replica.start()
    wait_for(world, lambda: replica.is_ready and replica.data.replication.link_up)
    leader.process.thaw()
    wait_for(world, lambda: truth.is_leader(replica))
    assert replica.call("GET", "key") == b"tail"
    settle(world)
    truth.check()


@simulated(topology="cluster", shards=2, replicas=0, directives=KEY_BY_KEY)
def test_repeated_migrate_changes_nothing_after_a_field_has_expired_on_both_sides(world: World) -> None:
    truth, (source, target), slot = Truth(world), world.nodes, key_slot(b"b")
    source.call("HSET", "b", "kept", 1, "expired", 2)
    source.call("HPEXPIRE", "b", 200, "FIELDS", 1, "expired")
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.core.myself.id)
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.core.myself.id)
    for option in ("COPY", "REPLACE"):
        source.call("MIGRATE", target.address.host, target.address.port, "b", 0, 1000, option)
        world.scheduler.sleep(1)
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", target.core.myself.id)
    settle(world)
    assert target.call("HKEYS", "b") == [b"kept"]
    truth.check()


@pytest.mark.parametrize("is_stored", [True, False])
@simulated(topology="cluster", shards=2, replicas=0, directives=KEY_BY_KEY)
def test_migrate_may_find_its_value_on_the_target_but_not_leave_another(world: World, is_stored: bool) -> None:
    truth, (source, target), slot = Truth(world), world.nodes, key_slot(b"b")
    source.call("SET", "b", "moved")
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.core.myself.id)
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.core.myself.id)
    with target.connect() as connection:
        connection.pipeline([["ASKING"], ["SET", "b", "moved" if is_stored else "other"]])
    if not is_stored:
        target.data.context.table.find([b"restore-asking"]).function = lambda client, args: OK
    failures: list[str] = []
    truth._keys._fail = lambda kind, text: failures.append(text)
    source.call("MIGRATE", target.address.host, target.address.port, "b", 0, 1000, "REPLACE")
    assert any("has arrived as" in text for text in failures) != is_stored


@simulated(topology="sentinel", persistence="always", slow_s=0.15)
def test_promotion_that_no_sentinel_has_saved_makes_no_leader(world: World) -> None:
    truth, (primary, replica) = Truth(world), world.data_nodes
    kill(primary)
    assert world.timeline.wait_for_line("+failover-state-wait-promotion", 60)
    [leader] = (each for each in world.sentinels if each.machine is world.timeline.last_writer)
    wait_for(world, lambda: leader.monitor.group.config_epoch)
    leader.process.freeze()
    replica.call("SET", "key", "stray")
    assert not truth.is_leader(replica)
    leader.process.thaw()
    assert world.timeline.wait_for_line("+switch-master", 10)
    replica.call("SET", "key", "announced")
    assert truth.is_leader(replica)

"""The target's side of a slot migration against a scripted source, and the purge of foreign keys."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import hiredis
import pytest
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.cluster.migration.incoming import CLAIM_TIMEOUT_MS, RELEASE_WAIT_MS
from pyredis_cluster.node.cluster.migration.migrations import PURGE_TIMEOUT_MS, REPLICA_SILENCE_MS
from pyredis_cluster.node.execution.pausing import FOREVER_MS, PausePurpose
from pyredis_cluster.node.protocol.errors import CommandError

from tests.support.batches import batch_of

from .fakes import ME, OTHER, THIRD, FakeCluster, ScriptedSource, with_cluster

Node = Any

SLOT = key_slot(b"{a}")
OTHER_SLOT = key_slot(b"{b}")


@pytest.fixture
def cluster(node: Node) -> FakeCluster:
    made = with_cluster(node)
    made.give([SLOT], OTHER)
    made.give([OTHER_SLOT], ME)
    return made


@pytest.fixture
def connect(node: Node, cluster: FakeCluster) -> Iterator[Callable[[], ScriptedSource]]:
    """Provide a function that returns a source that has not sent ESTABLISH yet."""
    made: list[ScriptedSource] = []

    def start() -> ScriptedSource:
        made.append(ScriptedSource(node.server))
        return made[-1]

    yield start
    for source in made:
        source.close()


@pytest.fixture
def source(connect: Callable[[], ScriptedSource]) -> ScriptedSource:
    """Provide a source whose import has begun."""
    made = connect()
    assert made.establish([SLOT]) == [b"OK"]
    return made


def last_message(node: Node) -> str:
    return str(node.server.migrations.jobs()[0].message)


def purge(node: Node) -> None:
    while node.server.migrations.purge.run_slice():
        pass
    node.server.migrations.on_purge_progress()


def test_imported_commands_are_run_and_propagated(node: Node, source: ScriptedSource) -> None:
    node.propagated()
    source.send([b"MSET", b"{a}k", b"1"], [b"HSET", b"{a}h", b"f", b"v"])
    assert node.ask("GET", "{a}k") == b"1"
    assert node.propagated() == [[b"MSET", b"{a}k", b"1"], [b"HSET", b"{a}h", b"f", b"v"]]


def test_imported_command_means_the_same_if_another_has_taken_its_name(node: Node, source: ScriptedSource) -> None:
    node.server.table.rename(b"INCR", b"")
    node.server.table.rename(b"DECR", b"INCR")
    source.send([b"INCR", b"{a}k"])
    assert node.ask("GET", "{a}k") == b"1"


def test_pfcount_is_accepted_as_a_write(node: Node, source: ScriptedSource) -> None:
    sent = [[b"PFADD", b"{a}k", b"x"], [b"PFCOUNT", b"{a}k"]]
    node.propagated()
    source.send(*sent)
    assert not source.connection.closed
    assert node.propagated() == sent


def test_finish_claims_the_slots_under_the_reserved_epoch(cluster: FakeCluster, source: ScriptedSource) -> None:
    source.send([b"SET", b"{a}k", b"1"])
    source.finish(11)
    assert cluster.done == ["claim under 11"]


def test_the_connection_is_an_ordinary_one_after_the_claim(node: Node, source: ScriptedSource) -> None:
    source.finish(11)
    assert not node.server.keyspace.importing_slots
    assert source.connection.client.flags == 0
    source.send([b"PING"])
    assert not source.connection.closed


def test_writes_wait_until_the_source_releases_the_slots(
    node: Node, cluster: FakeCluster, source: ScriptedSource
) -> None:
    cluster.claim_awaits_release = True
    source.finish(11)
    client = node.connect()
    assert node.run(b"SET", b"{a}k", b"1", client=client) == b""
    source.send([b"CLUSTER", b"SYNCSLOTS", b"CEDED", OTHER.encode()])
    node.server.migrations.on_slot_map_changed()
    assert client.blocked is None


def test_write_pause_times_out_for_a_silent_source(node: Node, cluster: FakeCluster, source: ScriptedSource) -> None:
    cluster.claim_awaits_release = True
    source.finish(11)
    client = node.connect()
    assert node.run(b"SET", b"{b}k", b"1", client=client) == b""
    node.advance(RELEASE_WAIT_MS)
    node.server.blocking.expire(node.server.clock.monotonic_ms)
    assert client.blocked is None


def test_late_rejection_of_a_claim_is_answered_and_resumes_writes(
    node: Node, cluster: FakeCluster, source: ScriptedSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(slots: object, epoch: int) -> None:
        raise CommandError("Slots are being handed off, try again later")

    monkeypatch.setattr(cluster, "claim_slots", refuse)
    cluster.is_releasing = True
    source.finish(11)
    node.advance(CLAIM_TIMEOUT_MS)
    node.server.blocking.expire(node.server.clock.monotonic_ms)
    source.connection.flush()
    assert "try again later" in str(source.replies()[0])
    assert not node.server.blocking.pauses.active


def test_claim_waits_for_another_handoff(node: Node, cluster: FakeCluster, source: ScriptedSource) -> None:
    cluster.is_releasing = True
    source.finish(11)
    assert cluster.done == []
    cluster.is_releasing = False
    node.server.blocking.check_conditions()
    assert cluster.done == ["claim under 11"]


def test_target_claims_nothing_after_its_final_save(node: Node, cluster: FakeCluster, source: ScriptedSource) -> None:
    node.server.stop(0)
    source.finish(11)
    assert cluster.done == []


def test_target_claims_nothing_while_it_shuts_down(
    node: Node, cluster: FakeCluster, source: ScriptedSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.server.state, "is_shutting_down", True)
    replies = source.finish(11) or source.replies()
    assert "The target is shutting down" in str(replies[-1])
    assert cluster.done == []


def test_claim_waits_for_a_commit(node: Node, cluster: FakeCluster, source: ScriptedSource) -> None:
    cluster.durability.can_commit = False
    source.finish(11)
    assert cluster.done == []
    cluster.durability.can_commit = True
    node.server.blocking.check_conditions()
    assert cluster.done == ["claim under 11"]


@pytest.mark.parametrize(
    ("reason", "hinder"),
    [
        ("STALEEPOCH", lambda cluster: setattr(cluster, "stale_epoch", 11)),
        ("The source does not own the slots", lambda cluster: cluster.give([SLOT], THIRD)),
        ("I can't take over slots now", lambda cluster: setattr(cluster, "up", False)),
    ],
)
def test_claim_is_rejected_when_not_possible(
    cluster: FakeCluster, source: ScriptedSource, reason: str, hinder: Callable[[FakeCluster], None]
) -> None:
    hinder(cluster)
    replies = source.finish(11) or source.replies()
    assert isinstance(replies[-1], hiredis.ReplyError)
    assert reason in str(replies[-1])
    assert cluster.done == []


@pytest.mark.parametrize("replica", ["acknowledges", "falls silent"])
def test_a_write_is_answered_when_the_replicas_have_it(node: Node, source: ScriptedSource, replica: str) -> None:
    link = Mock(in_sync=True, ack_offset=0, ack_time_ms=node.server.clock.monotonic_ms)
    primary = node.server.replication.primary
    primary.links[node.connect()] = link
    assert source.send([b"SET", b"{a}k", b"1"]) == []
    assert source.send([b"DEL", b"{a}missing"]) == []
    if replica == "acknowledges":
        link.ack_offset = node.server.journal.offset
    else:
        node.advance(REPLICA_SILENCE_MS)
    node.server.migrations.cron()
    assert source.replies() == [b"OK", 0]
    primary.links.clear()


def test_command_of_a_missing_module_fails_the_import(node: Node, source: ScriptedSource) -> None:
    source.send([b"TALLY.ADD", b"{a}k", b"1"])
    assert "load the same modules on all nodes" in last_message(node)


@pytest.mark.parametrize(
    "stray",
    [
        [b"SET", b"{b}k", b"1"],
        [b"MSET", b"{a}k", b"1", b"{b}k", b"2"],
        [b"GET", b"{a}k"],
        [b"FLUSHALL"],
        [b"FUNCTION", b"FLUSH"],
        [b"CLUSTER", b"FLUSHSLOTS"],
    ],
)
def test_source_may_write_only_to_the_imported_slots(node: Node, source: ScriptedSource, stray: list[bytes]) -> None:
    source.send([b"SET", b"{a}k", b"1"], stray)
    assert source.connection.closed
    assert "unexpected command" in last_message(node)
    assert node.ask("EXISTS", "{b}k") == 0


def test_batch_may_hold_only_keys_of_the_imported_slots(node: Node, source: ScriptedSource) -> None:
    keys = [(b"{a}k", b"1", 0), (b"{a}l", b"1", None), (b"{b}k", b"1", None)]
    assert "outside the slots of this migration" in str(source.send(batch_of(*keys)))
    assert source.send(batch_of(*keys[:2])) == [b"OK"]
    assert node.propagated() == [[b"SET", b"{a}k", b"1", b"PXAT", b"1"], [b"MSET", b"{a}l", b"1"]]
    assert node.server.migrations.jobs()[0].keys_moved == 2


def test_protocol_error_ends_the_import(node: Node, source: ScriptedSource) -> None:
    source.sock.sendall(b"*1\r\n$-5\r\n")
    node.server.reactor._handlers[source.connection.fd].on_readable()
    assert source.connection.closed
    assert not node.server.keyspace.importing_slots


def test_lost_connection_purges_the_imported_keys(node: Node, source: ScriptedSource) -> None:
    source.send([b"SET", b"{a}k", b"1"])
    source.connection.close("lost")
    purge(node)
    assert node.ask("EXISTS", "{a}k") == 0
    assert last_message(node) == "the source's connection was closed"


def test_a_flush_ends_the_import(node: Node, source: ScriptedSource) -> None:
    source.send([b"SET", b"{a}k", b"1"])
    node.run(b"FLUSHALL")
    assert source.connection.closed
    assert last_message(node) == "the database was flushed"


def test_an_import_ends_when_the_source_loses_the_slots(
    node: Node, cluster: FakeCluster, source: ScriptedSource
) -> None:
    cluster.give([SLOT], THIRD)
    node.server.migrations.cron()
    assert source.connection.closed


@pytest.mark.parametrize("reason", ["a manual failover has started", "this node is a replica now"])
def test_jobs_end_when_the_role_changes(node: Node, source: ScriptedSource, reason: str) -> None:
    node.server.migrations.abort_for_role_change(reason)
    assert source.connection.closed
    assert last_message(node) == reason


def test_imported_keys_do_not_expire_before_the_claim(node: Node, source: ScriptedSource) -> None:
    when = b"%d" % (node.server.clock.unix_ms + 10)
    source.send([b"SET", b"{a}k", b"1", b"PXAT", when])
    node.advance(1000)
    assert node.server.reclaimer.slice() is False
    source.send([b"INCR", b"{a}k"], [b"PERSIST", b"{a}k"])
    assert node.ask("GET", "{a}k") == b"2"


def test_an_import_begins_when_the_slots_are_empty(
    node: Node, cluster: FakeCluster, connect: Callable[[], ScriptedSource]
) -> None:
    node.run(b"SET", b"{a}old", b"1")
    node.server.migrations.purge.add([SLOT])
    source = connect()
    assert source.establish([SLOT]) == []
    assert not node.server.keyspace.importing_slots
    purge(node)
    assert node.server.keyspace.importing_slots
    assert node.ask("EXISTS", "{a}old") == 0


def test_an_import_leaves_the_keys_of_an_open_setslot_migration_alone(
    node: Node, cluster: FakeCluster, connect: Callable[[], ScriptedSource]
) -> None:
    cluster.importing = {SLOT}
    node.run(b"SET", b"{a}moved", b"1")
    assert "CLUSTER SETSLOT" in str(connect().establish([SLOT])[0])
    purge(node)
    assert node.ask("EXISTS", "{a}moved") == 1


def test_wait_for_empty_slots_times_out(
    node: Node, cluster: FakeCluster, connect: Callable[[], ScriptedSource]
) -> None:
    cluster.unconfirmed = {SLOT}
    node.run(b"SET", b"{a}old", b"1")
    node.server.migrations.purge.add([SLOT])
    source = connect()
    source.establish([SLOT])
    purge(node)
    node.advance(PURGE_TIMEOUT_MS)
    node.server.blocking.expire(node.server.clock.monotonic_ms)
    source.connection.flush()
    assert "Keys of the slots are still being removed" in str(source.replies()[0])
    assert node.ask("GET", "{a}old") == b"1"


@pytest.mark.parametrize(
    ("reason", "slots", "hinder"),
    [
        ("The source does not own the slots", [OTHER_SLOT], lambda node, cluster: None),
        ("I can't take over slots now", [SLOT], lambda node, cluster: setattr(cluster, "up", False)),
        ("Only a master can import", [SLOT], lambda node, cluster: node.server.replication.follow("127.0.0.1", 1)),
    ],
)
def test_import_is_rejected_when_not_possible(
    node: Node,
    cluster: FakeCluster,
    connect: Callable[[], ScriptedSource],
    reason: str,
    slots: list[int],
    hinder: Callable[[Node, FakeCluster], None],
) -> None:
    hinder(node, cluster)
    source = connect()
    replies = source.establish(slots)
    source.connection.flush()
    assert reason in str((replies or source.replies())[0])


def test_slot_cannot_be_imported_twice_at_once(
    node: Node, source: ScriptedSource, connect: Callable[[], ScriptedSource]
) -> None:
    second = connect()
    replies = second.establish([SLOT])
    assert "already an active migration" in str((replies or second.replies())[0])


# Purging keys


def test_keys_of_foreign_slots_are_removed_and_propagated(node: Node, cluster: FakeCluster) -> None:
    for number in range(100):
        node.run(b"SET", b"{a}%d" % number, b"1")
    node.run(b"SET", b"{b}k", b"1")
    node.propagated()
    node.server.migrations.purge.add([SLOT, OTHER_SLOT])
    assert node.ask("KEYS", "*") == [b"{b}k"]
    purge(node)
    assert node.server.keyspace.count_in_slot(SLOT) == 0
    assert [args[0] for args in node.propagated()] == [b"DEL", b"DEL"]


def test_keys_stay_until_the_new_owner_announces_its_claim(node: Node, cluster: FakeCluster) -> None:
    node.run(b"SET", b"{a}k", b"1")
    cluster.unconfirmed = {SLOT}
    node.server.migrations.purge.add([SLOT])
    purge(node)
    assert node.ask("EXISTS", "{a}k") == 1
    assert node.server.migrations.purge.has_pending([SLOT])
    cluster.unconfirmed = set()
    purge(node)
    assert node.ask("EXISTS", "{a}k") == 0
    assert not node.server.migrations.purge.has_pending([SLOT])


def test_regained_slot_keeps_its_keys(node: Node, cluster: FakeCluster) -> None:
    node.run(b"SET", b"{a}k", b"1")
    node.server.migrations.purge.add([SLOT])
    cluster.give([SLOT], ME)
    purge(node)
    assert node.ask("EXISTS", "{a}k") == 1
    assert not node.server.migrations.purge.has_pending([SLOT])


def test_nothing_is_purged_while_the_dataset_is_loading(node: Node, cluster: FakeCluster) -> None:
    node.run(b"HSET", b"{a}k", b"loaded first", b"1")
    node.server.migrations.purge.add([SLOT])
    node.server.loader._set_loading(Mock())
    purge(node)
    node.server.loader._set_loading(None)
    assert node.ask("HLEN", "{a}k") == 1
    purge(node)
    assert node.ask("HLEN", "{a}k") == 0


def test_a_promoted_replica_removes_foreign_keys_once_the_others_agree(node: Node, cluster: FakeCluster) -> None:
    node.run(b"SET", b"{a}k", b"1")
    node.run(b"SET", b"{b}k", b"1")
    migrations = node.server.migrations
    migrations.on_promotion()
    migrations.cron()
    purge(node)
    assert (node.server.keyspace.count_in_slot(SLOT), node.ask("DBSIZE")) == (1, 1)
    cluster.agreed = True
    migrations.cron()
    purge(node)
    assert node.server.keyspace.count_in_slot(SLOT) == 0
    assert node.ask("EXISTS", "{b}k") == 1


def test_keys_are_hidden_until_the_slots_are_claimed(node: Node, source: ScriptedSource) -> None:
    def visible() -> list[object]:
        return [node.ask("DBSIZE"), node.ask("KEYS", "*"), node.ask("SCAN", 0)[1], node.ask("RANDOMKEY")]

    source.send([b"SET", b"{a}k", b"1"])
    assert visible() == [0, [], [], None]
    source.finish(11)
    assert visible() == [1, [b"{a}k"], [b"{a}k"], b"{a}k"]


def test_source_keeps_its_own_permissions_around_the_import(node: Node, connect: Callable[[], ScriptedSource]) -> None:
    node.ask("ACL", "SETUSER", "peer", "on", "nopass", "+cluster|syncslots")
    source, forbidden = connect(), [b"ACL", b"SETUSER", b"peer", b"+@all"]
    source.send([b"AUTH", b"peer", b""])
    establish = [b"CLUSTER", b"SYNCSLOTS", b"ESTABLISH", OTHER.encode(), b"job", b"SLOTSRANGE", *[b"%d" % SLOT] * 2]
    assert "NOPERM" in str(source.send(establish, forbidden)[1])
    assert source.send([b"SET", b"{a}k", b"1"]) == [b"OK"]
    assert isinstance(source.finish(9)[0], bytes)
    assert "NOPERM" in str(source.send(forbidden))


def test_nothing_may_follow_finish_in_a_pipeline(node: Node, source: ScriptedSource) -> None:
    source.send([b"CLUSTER", b"SYNCSLOTS", b"FINISH", b"job", b"9"], [b"FUNCTION", b"LOAD", b"REPLACE", b""])
    assert "unexpected command" in last_message(node)


@pytest.mark.parametrize("subcommand", ["RELOAD", "LOADAOF"])
def test_reload_is_rejected_during_an_import(node: Node, source: ScriptedSource, subcommand: str) -> None:
    node.server.config.enable_debug_command = "yes"
    assert "incoming slot migration" in node.error("DEBUG", subcommand)


@pytest.mark.parametrize("purpose", [PausePurpose.FAILOVER, PausePurpose.SHUTDOWN])
def test_purge_waits_for_a_planned_failover(node: Node, source: ScriptedSource, purpose: PausePurpose) -> None:
    source.send([b"SET", b"{a}k", b"1"])
    node.propagated()
    node.server.blocking.pause(purpose, FOREVER_MS, writes_only=True)
    node.server.migrations.abort_for_role_change("a manual failover has started")
    purge(node)
    assert node.propagated() == []
    node.server.blocking.unpause(purpose)
    purge(node)
    assert node.propagated() == [[b"DEL", b"{a}k"]]

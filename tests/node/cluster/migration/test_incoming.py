"""The target's side of a slot migration, with the test speaking for the source, and the purge of foreign keys."""

import signal
import socket
from functools import partial

import pytest
from pyredis_cluster.node.cluster.migration import migrations
from pyredis_cluster.node.cluster.migration.incoming import CLAIM_TIMEOUT_MS, RELEASE_WAIT_MS
from pyredis_cluster.node.execution.pausing import FOREVER_MS, PausePurpose
from pyredis_cluster.node.protocol.errors import CommandError

from tests.simulator.nodes.script import run_inside, wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.batches import batch_of
from tests.support.node import Recorder

from .wires import CRON_S, SLOT, TARGET_SLOT, Caller, begin_import, is_owner, is_paused, last_job, on_cluster


def record_journal(node: Node) -> list[list[bytes]]:
    node.data.journal.subscribe(recorder := Recorder())
    return recorder.commands


def count_keys(node: Node) -> int:
    return node.data.keyspace.count_in_slot(SLOT)


def subscribe_to_events(world: World, node: Node) -> Caller:
    subscriber = Caller(world, node)
    subscriber.send("CONFIG SET notify-keyspace-events EAnm", "PSUBSCRIBE __keyevent@0__:*")
    return subscriber


@on_cluster()
def test_imported_commands_are_run_and_propagated_whatever_has_taken_their_names(world: World) -> None:
    target, _ = world.nodes
    target.data.table.rename(b"INCR", b"")
    target.data.table.rename(b"DECR", b"INCR")
    journal, sent = record_journal(target), ["MSET {a}k 1", "INCR {a}k", "PFADD {a}p x", "PFCOUNT {a}p"]
    assert begin_import(world, target).send(*sent) == [b"OK", 2, 1, 1]
    assert journal == [command.encode().split() for command in sent]


@on_cluster()
def test_keys_are_hidden_and_do_not_expire_until_the_slots_are_claimed(world: World) -> None:
    target, _ = world.nodes
    list_visible = partial(Caller(world, target).send, "DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY")
    wire = begin_import(world, target, f"SET {{a}}k 1 PXAT {target.data.clock.unix_ms + 200}")
    world.scheduler.sleep(1)
    assert wire.send("INCR {a}k", "PERSIST {a}k") == [2, 1]
    assert list_visible() == [0, [], [b"0", []], None]
    wire.finish()
    assert list_visible() == [1, [b"{a}k"], [b"0", [b"{a}k"]], b"{a}k"]
    assert not target.data.keyspace.importing_slots
    assert wire.send("PING") == [b"PONG"]
    assert "MOVED" in str(wire.send("SET d 1")), "the connection is an ordinary one again"


@on_cluster()
def test_write_pause_times_out_for_a_silent_source(world: World) -> None:
    target, _ = world.nodes
    with world.partition([target]):
        begin_import(world, target).finish()
        writer = Caller(world, target)
        assert writer.send("SET {b}k 1") == []
        assert writer.read(RELEASE_WAIT_MS / 1000 + CRON_S) == [b"OK"]


@pytest.mark.parametrize("is_released", [True, False])
@on_cluster()
def test_claim_waits_for_another_handoff(world: World, is_released: bool) -> None:
    target, source = world.nodes
    first, second = begin_import(world, target, slot=SLOT + 1), begin_import(world, target)
    world.network.cuts[source.machine, target.machine] += 1
    first.finish()
    assert second.finish(101) == []
    if is_released:
        wait_for(world, lambda: not is_owner(source, SLOT + 1))
        first.send([b"CLUSTER", b"SYNCSLOTS", b"CEDED", source.core.myself.record.packed])
    else:
        assert "try again later" in str(second.read(CLAIM_TIMEOUT_MS / 1000 + CRON_S))
        assert not is_paused(target)
    assert is_owner(target) == is_released


@on_cluster()
def test_target_claims_nothing_after_its_final_save(world: World) -> None:
    target, _ = world.nodes
    begin_import(world, target)
    [incoming] = target.data.migrations._incoming.values()

    def finish_in_the_last_iteration() -> None:
        target.data.stop(0)
        with pytest.raises(CommandError, match="The target is shutting down"):
            incoming.finish([], 100)

    run_inside(world, target, finish_in_the_last_iteration)


@on_cluster()
def test_import_and_claim_are_rejected_when_not_possible(world: World) -> None:
    target, source = world.nodes
    wire, other = begin_import(world, target), Caller(world, target)
    assert "already an active migration" in str(other.establish())
    wrong_owner = f"CLUSTER SYNCSLOTS ESTABLISH {source.core.myself.id} job SLOTSRANGE 0 0"
    assert "The source does not own the slots" in str(other.send(wrong_owner))
    for subcommand in ("RELOAD", "LOADAOF"):
        assert "incoming slot migration" in str(other.send(f"DEBUG {subcommand}"))
    assert "STALEEPOCH" in str(wire.finish(source.core.myself.config_epoch))
    other.send("CONFIG SET cluster-require-full-coverage yes", "CLUSTER DELSLOTS 0")
    wait_for(world, lambda: not target.core.health.ok)
    assert "The target can't take over slots now" in str(other.establish(slot=SLOT + 1))
    assert "The target can't take over slots now" in str(wire.finish())
    target.data.state.is_shutting_down = True
    assert "The target is shutting down" in str(wire.finish())
    assert not is_owner(target)


@on_cluster()
def test_anything_but_writes_to_the_imported_slots_ends_the_import(world: World) -> None:
    target, _ = world.nodes
    strays = "SET {b}k 1", "MSET {a}k 1 {b}k 2", "GET {a}k", "FLUSHALL", "FUNCTION FLUSH", "CLUSTER FLUSHSLOTS"
    after_finish = "CLUSTER SYNCSLOTS FINISH job 100", "FUNCTION LOAD REPLACE x"
    for pipeline in (*(("SET {a}k 1", stray) for stray in strays), after_finish):
        wire = begin_import(world, target)
        assert wire.send(*pipeline) == [] and wire.sock.is_dead
        assert "unexpected command" in last_job(target).message
        assert target.call("EXISTS", "{b}k") == 0


@on_cluster()
def test_failed_import_leaves_no_keys(world: World) -> None:
    target, _ = world.nodes
    faults = {
        "load the same modules on all nodes": lambda wire: wire.send("TALLY.ADD {a}k 1"),
        "the source's stream is broken": lambda wire: wire.sock.send(b"*1\r\n$-5\r\n"),
        "the source's connection was closed": lambda wire: wire.sock.shutdown(socket.SHUT_WR),
        "the database was flushed": lambda wire: target.call("FLUSHALL"),
    }
    for reason, inject in faults.items():
        inject(wire := begin_import(world, target, "SET {a}k 1"))
        wire.read()
        assert reason in last_job(target).message
        assert wire.sock.is_dead or "modules" in reason
        assert not (count_keys(target) or target.data.keyspace.importing_slots)


@on_cluster()
def test_batch_may_hold_only_keys_of_the_imported_slots(world: World) -> None:
    target, _ = world.nodes
    wire, journal = begin_import(world, target), record_journal(target)
    keys = [(b"{a}k", b"1", 0), (b"{a}l", b"1", None), (b"{b}k", b"1", None)]
    assert "outside the slots of this migration" in str(wire.send(batch_of(*keys)))
    assert wire.send(batch_of(*keys[:2])) == [b"OK"]
    writes = [args for args in journal if args not in ([b"MULTI"], [b"EXEC"])]
    assert writes == [[b"SET", b"{a}k", b"1", b"PXAT", b"1"], [b"MSET", b"{a}l", b"1"]]
    assert last_job(target).keys_moved == 2


@on_cluster()
def test_an_import_leaves_the_keys_of_an_open_setslot_migration_alone(world: World) -> None:
    target, source = world.nodes
    target.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.core.myself.id)
    wire = Caller(world, target)
    wire.send("ASKING", "SET {a}moved 1")
    assert "CLUSTER SETSLOT" in str(wire.establish())
    assert count_keys(target) == 1


@on_cluster()
def test_source_keeps_its_own_permissions_around_the_import(world: World) -> None:
    target, _ = world.nodes
    target.call("ACL", "SETUSER", "peer", "on", "nopass", "+cluster|syncslots")
    wire, forbidden = Caller(world, target), "ACL SETUSER peer +@all"
    wire.send("AUTH peer x")
    assert "NOPERM" in str(wire.establish(forbidden)[1])
    assert wire.send("SET {a}k 1") == [b"OK"]
    assert isinstance(wire.finish()[0], bytes)
    assert "NOPERM" in str(wire.send(forbidden))


@on_cluster()
def test_purge_is_propagated_without_events_and_spares_own_slots(world: World) -> None:
    target, _ = world.nodes
    target.call("SET", "{b}k", 1)
    wire = begin_import(world, target, *(f"SET {{a}}{number} 1" for number in range(100)))
    subscriber, journal = subscribe_to_events(world, target), record_journal(target)
    run_inside(world, target, partial(target.data.migrations.purge.add, [TARGET_SLOT]))
    wire.close()
    assert not (subscriber.read(CRON_S) or count_keys(target) or target.data.migrations.purge.is_active)
    assert [args[0] for args in journal] == [b"DEL", b"DEL"]
    assert target.call("GET", "{b}k") == b"1"


@pytest.mark.parametrize("purpose", [PausePurpose.FAILOVER, PausePurpose.SHUTDOWN])
@on_cluster()
def test_purge_waits_for_a_planned_failover(world: World, purpose: PausePurpose) -> None:
    target, _ = world.nodes
    wire, journal = begin_import(world, target, "SET {a}k 1"), record_journal(target)
    run_inside(world, target, partial(target.data.blocking.pause, purpose, FOREVER_MS, writes_only=True))
    wire.close()
    world.scheduler.sleep(CRON_S)
    assert journal == []
    run_inside(world, target, partial(target.data.blocking.unpause, purpose))
    wait_for(world, lambda: journal == [[b"DEL", b"{a}k"]])


@on_cluster()
def test_nothing_is_purged_while_the_dataset_is_loading(world: World) -> None:
    target, _ = world.nodes
    wire = begin_import(world, target, "SET {a}k 1")
    target.data.state.is_loading = True
    wire.close()
    world.scheduler.sleep(CRON_S)
    assert target.data.migrations.purge.is_active and count_keys(target)
    target.data.state.is_loading = False
    wait_for(world, lambda: not count_keys(target))


# With a third primary


@on_cluster(shards=3)
def test_an_import_ends_when_the_source_loses_the_slots(world: World) -> None:
    target, third, _ = world.nodes
    wire = begin_import(world, target)
    target.data.cron.remove(target.data.migrations.cron)  # Let FINISH come first.
    begin_import(world, third).finish()
    wait_for(world, lambda: not world.find_disagreement())
    assert "The source does not own the slots" in str(wire.finish(101))
    target.data.cron.append(target.data.migrations.cron)
    wait_for(world, lambda: wire.sock.is_dead)


def leave_keys_behind(world: World, *commands: str) -> None:
    """Fail an import whose keys cannot be purged, because their owner is down."""
    target, _, source = world.nodes
    wire, world.network.reports_refusals = begin_import(world, target, *commands), True
    source.process.terminate(signal.SIGKILL)
    wait_for(world, lambda: target.core.slot_map.owners[SLOT].failed)
    wire.close()


@on_cluster(shards=3)
def test_an_import_waits_for_the_purge_which_waits_for_a_live_owner(world: World) -> None:
    target, _, source = world.nodes
    leave_keys_behind(world, "SET {a}old 1")
    wire, migrations.PURGE_TIMEOUT_MS = Caller(world, target), 100
    assert wire.establish() == []
    assert "Keys of the slots are still being removed" in str(wire.read(CRON_S))
    assert (count_keys(target), target.call("KEYS", "*")) == (1, [])
    migrations.PURGE_TIMEOUT_MS = 60_000
    assert wire.establish() == [] and not target.data.keyspace.importing_slots
    source.start()
    wait_for(world, lambda: wire.read() == [b"OK"])
    assert target.data.keyspace.importing_slots and not count_keys(target)


@on_cluster(shards=3)
def test_copies_that_a_migration_left_behind_expire_silently(world: World) -> None:
    target, ttl = world.nodes[0], "EX 100 FIELDS 1 f 1"
    writes = "SET {a}key 1 EX 100", f"HSETEX {{a}}emptied {ttl}", f"HSETEX {{a}}shrunk {ttl}", "HSET {a}shrunk g 1"
    Caller(world, target).send(*(command.replace("{a}", "{b}") for command in writes))
    leave_keys_behind(world, *writes)
    subscriber = subscribe_to_events(world, target)
    target.machine.clock_error_ns += 200 * 10**9
    events = sorted(b"%b %b" % (channel.split(b":")[1], key) for *_, channel, key in subscriber.read(1))
    assert events == [b"del {b}emptied", b"expired {b}key", b"hexpired {b}emptied", b"hexpired {b}shrunk"]
    assert count_keys(target) == 1


# With replicas


@pytest.mark.parametrize("is_silent", [False, True])
@on_cluster(replicas=1)
def test_a_write_is_answered_when_the_responsive_replicas_have_it(world: World, is_silent: bool) -> None:
    target, _, replica, _ = world.nodes
    wire = begin_import(world, target)
    replica.process.freeze()
    assert wire.send("SET {a}k 1") == wire.send("DEL {a}missing") == []
    if not is_silent:
        replica.process.thaw()
    assert wire.read(2 * migrations.REPLICA_SILENCE_MS / 1000 if is_silent else CRON_S) == [b"OK", 0]


@on_cluster(replicas=1)
def test_a_write_does_not_wait_for_a_replica_that_is_loading_its_snapshot(world: World) -> None:
    target, _, replica, _ = world.nodes
    target.call("DEBUG", "CHANGE-REPL-ID")
    target.call("CLIENT", "KILL", "TYPE", "replica")
    assert world.timeline.wait_for_line("Starting BGSAVE for SYNC", 5)
    replica.process.freeze()
    wait_for(world, lambda: any(link.in_sync for link in target.data.replication.primary.links.values()))
    wire = begin_import(world, target)
    assert wire.send("SET {a}k 1") + wire.read(CRON_S) == [b"OK"]


@on_cluster(replicas=1)
def test_manual_failover_ends_the_import(world: World) -> None:
    target, _, replica, _ = world.nodes
    wire = begin_import(world, target)
    assert "Only a master can import" in str(Caller(world, replica).establish())
    replica.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: wire.sock.is_dead)
    assert last_job(target).message == "a manual failover has started"


@on_cluster(replicas=1)
def test_a_promoted_replica_removes_foreign_keys_once_the_others_agree(world: World) -> None:
    target, _, replica, _ = world.nodes
    target.call("SET", "{b}k", 1)
    wire = begin_import(world, target, "SET {a}k 1")
    with world.partition([replica]):
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
        world.scheduler.sleep(CRON_S)
        assert (count_keys(replica), replica.call("DBSIZE")) == (1, 1)
    wait_for(world, lambda: wire.sock.is_dead and not count_keys(replica))
    assert last_job(target).message == "this node is a replica now"
    assert replica.call("KEYS", "*") == [b"{b}k"]


@on_cluster(replicas=1, is_sync=True)
def test_claim_waits_for_a_commit(world: World) -> None:
    target, _, replica, _ = world.nodes
    wire = begin_import(world, target)
    replica.process.freeze()
    assert wire.send("SET {a}k 1") == wire.finish() == []
    assert not is_owner(target)
    replica.process.thaw()
    wait_for(world, lambda: is_owner(target))

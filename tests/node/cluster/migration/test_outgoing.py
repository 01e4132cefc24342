"""The source's side of a slot migration, with a proxy that withholds or replaces the messages."""

import signal
from functools import partial

import pytest
from hiredis import ReplyError
from pyredis_cluster.node.cluster.migration import migrations, outgoing, tail
from pyredis_cluster.node.cluster.migration.job import JobState
from pyredis_cluster.node.execution.pausing import FOREVER_MS, PausePurpose
from pyredis_cluster.node.persistence.rdb.batch import batch_command

from tests.simulator.nodes.script import run_inside, wait_for
from tests.simulator.nodes.world import World
from tests.support.node import Recorder

from .wires import CRON_S, SLOT, TARGET_SLOT, Caller, Proxy, begin_import, is_owner, is_paused, migrate, on_cluster

STALE = ReplyError("STALEEPOCH a later configEpoch")


def assert_no_handoff(world: World, proxy: Proxy) -> None:
    """Let a job send everything, and check that it then waits without pausing writes."""
    proxy.forward()
    world.scheduler.sleep(CRON_S)
    assert proxy.job.state is JobState.STREAMING
    assert not is_paused(world.nodes[1])


@on_cluster()
def test_messages_of_a_migration(world: World) -> None:
    target, source = world.nodes
    source.call("SET", "{a}k", 1)
    proxy = Proxy(world)
    [establish] = proxy.read()
    expected = f"CLUSTER SYNCSLOTS ESTABLISH {source.core.myself.id} {proxy.job.name} SLOTSRANGE {SLOT} {SLOT}"
    assert establish == expected.encode().split()
    proxy.forward(establish)
    wait_for(world, lambda: is_paused(source))
    [batch] = proxy.read()
    assert batch == batch_command(b"\x00\x04{a}k\xc0\x01")
    assert not source.data.migrations.is_handing_off
    proxy.forward(batch)
    finish = proxy.forward_until()
    with world.partition([source]):
        source.call("CLUSTER", "CANCELSLOTMIGRATIONS")  # It is too late for that.
        [claim] = proxy.to_target.send(finish)
        assert target.core.myself.config_epoch == int(finish[-1])
        assert is_owner(source) and is_paused(source) and source.data.migrations.is_handing_off
        proxy.answer(claim)
        assert not (is_owner(source) or is_paused(source) or source.data.migrations.is_handing_off)
        [ceded] = proxy.read()
        assert ceded == [b"CLUSTER", b"SYNCSLOTS", b"CEDED", source.core.myself.record.packed]
        writer = Caller(world, target)
        assert writer.send("INCR {a}k") == []
        proxy.to_target.send(ceded)
        assert writer.read() == [2]
    assert proxy.job.state is JobState.SUCCESS


@pytest.mark.parametrize("outcome", ["saves", "no answer in time", "did not save the keys in time"])
@on_cluster()
def test_persistent_source_serves_writes_until_the_target_has_saved(world: World, outcome: str) -> None:
    outgoing.SAVE_REPEAT_MS, outgoing.SILENCE_TIMEOUT_MS, outgoing.CHECKPOINT_TIMEOUT_MS = 100, 300, 1500
    _, source = world.nodes
    source.call("CONFIG", "SET", "save", "3600 1")
    source.call("SET", "{a}k", 1)
    proxy = Proxy(world)
    save = proxy.forward_until(b"SAVE")
    for _ in range(5):
        proxy.answer(b"OK")
        assert proxy.forward_until(b"SAVE") == save
        assert not is_paused(source)
    proxy.answer(b"OK")
    if outcome == "saves":
        proxy.answer(save[-1])
        proxy.forward_until()
        return
    for _ in range(150):
        if proxy.read() and outcome != "no answer in time":
            proxy.answer(b"OK")
    assert outcome in proxy.job.message


@on_cluster()
def test_save_does_not_overtake_queued_writes(world: World) -> None:
    outgoing.HANDOFF_BACKLOG_BYTES, outgoing.WINDOW_BYTES, tail.PIPELINE_BYTES = 200, 1, 1
    target, source = world.nodes
    source.call("CONFIG", "SET", "save", "3600 1")
    source.call("SET", "{a}large", bytes(range(256)))
    proxy = Proxy(world)
    proxy.forward()
    snapshot = proxy.read()
    for name in "{a}first", "{a}second":
        source.call("SET", name, 1)
    proxy.forward(*snapshot)
    proxy.forward_until(b"SAVE")
    assert target.data.keyspace.count_in_slot(SLOT) == 3


@on_cluster()
def test_rejected_claim_resumes_writes_without_a_new_epoch(world: World) -> None:
    _, source = world.nodes
    epoch, writer = source.core.myself.config_epoch, Caller(world, source)
    first, second = Proxy(world), Proxy(world, SLOT + 1)
    first.forward_until()
    second.forward_until()
    assert writer.send("SET {a}k 1") == []
    first.answer(ReplyError("ERR not now"))
    assert (first.job.state, first.job.message) == (JobState.FAILED, "the target refused: ERR not now")
    assert source.call("GET", "{a}k") is None, "the other job still pauses writes"
    second.answer(ReplyError("ERR not now"))
    assert (writer.read(), source.core.myself.config_epoch) == ([b"OK"], epoch)


@pytest.mark.parametrize("reply", ["on its way", "lost", "overdue"])
@on_cluster()
def test_claim_may_arrive_over_the_bus_first(world: World, reply: str) -> None:
    outgoing.HANDOFF_TIMEOUT_MS = 200 if reply == "overdue" else 60_000
    target, source = world.nodes
    source.call("SET", "{a}k", 1)
    proxy = Proxy(world)
    finish = proxy.forward_until()
    with world.partition([source]):
        proxy.to_target.send(finish)
        if reply == "lost":
            proxy.close()
        world.scheduler.sleep(CRON_S)
        assert proxy.job.state is JobState.HANDOFF and is_paused(source)
    source.data.cron.remove(source.data.migrations.cron)  # Let the purge run before the job notices the claim.
    wait_for(world, lambda: not source.data.keyspace.count_in_slot(SLOT))
    source.data.cron.append(source.data.migrations.cron)
    wait_for(world, lambda: proxy.job.state is JobState.SUCCESS)
    assert [b"DEL", b"{a}k"] not in proxy.read(), "the purge must not reach the target"
    assert is_owner(target) and not is_paused(source)


@on_cluster()
def test_stale_epoch_is_retried_with_a_new_one(world: World) -> None:
    proxy = Proxy(world)
    first = proxy.forward_until()
    proxy.answer(STALE)
    second = proxy.forward_until()
    assert int(second[-1]) > int(first[-1])
    proxy.forward(second)
    assert proxy.job.state is JobState.SUCCESS


@on_cluster()
def test_epoch_that_the_source_has_passed_is_not_offered(world: World) -> None:
    _, source = world.nodes
    source.call("SET", "{a}k", 1)
    proxy = Proxy(world)
    proxy.forward()
    wait_for(world, lambda: is_paused(source))
    assert source.call("CLUSTER", "BUMPEPOCH").startswith(b"BUMPED")
    assert int(proxy.forward_until()[-1]) > source.core.myself.config_epoch


@pytest.mark.parametrize("reply", ["none", "stale epoch", "no claim", "disconnect"])
@on_cluster()
def test_writes_stay_paused_until_the_slots_are_taken_back(world: World, reply: str) -> None:
    outgoing.HANDOFF_TIMEOUT_MS = 200 if reply in ("none", "stale epoch") else 600_000
    _, source = world.nodes
    proxy = Proxy(world)
    offered = int(proxy.forward_until()[-1])
    with world.partition([source]):
        if reply == "disconnect":
            proxy.close()
        elif reply == "none":
            source.machine.uptime_ns += 100 * 10**9  # The pause must not end by itself, even in a stall.
        else:
            proxy.answer(STALE if reply == "stale epoch" else b"OK")
        world.scheduler.sleep(2 * CRON_S)
        assert is_paused(source) and not proxy.read()
    wait_for(world, lambda: not is_paused(source))
    assert source.core.myself.config_epoch > offered
    assert proxy.job.state is JobState.FAILED and is_owner(source)


@on_cluster()
def test_taking_slots_back_fails_the_other_handoffs(world: World) -> None:
    first, second = Proxy(world), Proxy(world, SLOT + 1)
    first.forward_until()
    second.forward_until()
    first.close()
    wait_for(world, lambda: not is_paused(world.nodes[1]))
    assert "another migration failed" in second.job.message


@on_cluster()
def test_taking_slots_back_spares_a_handoff_whose_claim_has_arrived(world: World) -> None:
    target, source = world.nodes
    source.data.cron.remove(source.data.migrations.cron)  # It would notice the claim first.
    failing, claimed = Proxy(world, SLOT + 1), Proxy(world)
    failing.forward_until()
    [claim] = claimed.to_target.send(claimed.forward_until())
    wait_for(world, lambda: not is_owner(source))
    failing.close()
    wait_for(world, lambda: failing.job.state is JobState.FAILED)
    claimed.answer(claim)
    assert claimed.job.state is JobState.SUCCESS and is_owner(target) and not is_paused(source)


@on_cluster()
def test_job_times_out_without_an_epoch(world: World) -> None:
    outgoing.VOTES_TIMEOUT_MS = 500
    proxy = Proxy(world)
    with world.partition(world.nodes[:1]):
        assert_no_handoff(world, proxy)
        wait_for(world, lambda: proxy.job.state.is_final)
    assert "no majority" in proxy.job.message


@on_cluster()
def test_unreleased_slots_are_not_handed_off(world: World) -> None:
    _, source = world.nodes
    proxy = Proxy(world)
    with world.partition([source]):
        begin_import(world, source, slot=TARGET_SLOT).finish()
        wait_for(world, lambda: not is_paused(source))
        assert_no_handoff(world, proxy)
        assert source.core.current_epoch == source.core.myself.config_epoch, "no epoch may be requested"
    proxy.forward_until()


@on_cluster()
def test_handoff_waits_for_a_failover(world: World) -> None:
    _, source = world.nodes
    blocking = source.data.blocking
    run_inside(world, source, partial(blocking.pause, PausePurpose.FAILOVER, FOREVER_MS, writes_only=True))
    assert_no_handoff(world, proxy := Proxy(world))
    run_inside(world, source, partial(blocking.unpause, PausePurpose.FAILOVER))
    proxy.forward_until()


@on_cluster()
def test_handoff_waits_for_an_open_transaction(world: World) -> None:
    _, source = world.nodes
    outgoing.HANDOFF_BACKLOG_BYTES = 0
    proxy, server = Proxy(world), source.data
    assert_no_handoff(world, proxy)
    assert run_inside(world, source, partial(server.cluster.reserve_epoch, proxy.job.target_id)) == 0
    proxy.read()  # The votes arrive.

    def wake_in_a_transaction() -> None:
        outgoing.HANDOFF_BACKLOG_BYTES = 1000
        server.journal.begin()
        server.journal.append(0, [b"SET", b"{a}k", b"1"])
        server.migrations.advance_outgoing()
        server.journal.commit()

    run_inside(world, source, wake_in_a_transaction)
    assert (proxy.read()[-1], proxy.job.state) == ([b"SET", b"{a}k", b"1"], JobState.PAUSED)


@pytest.mark.parametrize("reason", ["the target: ", "does not own the slots any more", "the database was flushed"])
@on_cluster()
def test_job_that_fails_before_the_handoff_needs_no_votes(world: World, reason: str) -> None:
    _, source = world.nodes
    proxy = Proxy(world)
    with world.partition([source]):
        assert_no_handoff(world, proxy)
        if "flushed" in reason:
            source.call("SET", "{a}k", 1)
            source.data.journal.subscribe(later_subscriber := Recorder())
            source.call("FLUSHALL")
            assert [b"FLUSHALL"] in later_subscriber.commands
        elif "slots" in reason:
            source.call("CLUSTER", "DELSLOTS", SLOT)
        else:
            proxy.close()
        world.scheduler.sleep(CRON_S)
    assert reason in proxy.job.message
    assert proxy.job.state is JobState.FAILED and not is_paused(source)


@pytest.mark.parametrize("step_s", [10_000, -10_000])
@on_cluster()
def test_silent_target_ends_the_job_whatever_the_wall_clock_does(world: World, step_s: int) -> None:
    outgoing.SILENCE_TIMEOUT_MS = 500
    proxy = Proxy(world)
    assert proxy.read()
    world.nodes[1].machine.clock_error_ns += step_s * 10**9
    world.scheduler.sleep(0.45)
    assert not proxy.job.state.is_final
    world.scheduler.sleep(CRON_S)
    assert proxy.job.message == "the target: no answer in time"


@on_cluster()
def test_a_tail_that_grows_too_long_ends_the_job(world: World) -> None:
    outgoing.TAIL_MAX_BYTES, outgoing.WINDOW_BYTES, outgoing.HANDOFF_BACKLOG_BYTES = 1000, 1, 0
    assert_no_handoff(world, proxy := Proxy(world))
    size = outgoing.PIPELINE_BYTES
    for count in range(1, 4):
        assert world.nodes[1].call("APPEND", "{a}k", "x" * size) == size * count
    assert "of writes behind" in proxy.job.message


@on_cluster()
def test_writers_that_outpace_the_target_are_slowed_until_it_catches_up(world: World) -> None:
    outgoing.HANDOFF_BACKLOG_BYTES = outgoing.PIPELINE_BYTES = 1
    _, source = world.nodes
    source.call("SET", "{a}k", 1)
    proxy, writer, idle_steps = Proxy(world), Caller(world, source), 0
    proxy.forward()
    unanswered = len(proxy.read())
    for _ in range(1000):
        replies = writer.read() if idle_steps else writer.send("INCR {a}k", "INCR {a}k")
        idle_steps = 0 if replies else idle_steps + 1
        assert idle_steps < 10
        unanswered += len(proxy.read(wait_s=0))
        if proxy.job.state is JobState.HANDOFF:
            break
        if unanswered:
            unanswered -= 1
            proxy.sock.send(b"+OK\r\n")
    assert proxy.job.state is JobState.HANDOFF


@on_cluster()
def test_a_snapshot_child_that_dies_fails_the_job(world: World) -> None:
    _, source = world.nodes
    source.call("SETRANGE", "{a}k", 16 << 20, "x")
    proxy = Proxy(world)
    proxy.forward()
    [child] = source.process.children.values()
    child.terminate(signal.SIGKILL)
    wait_for(world, lambda: proxy.job.state.is_final)
    assert proxy.job.message == "the snapshot failed: terminated by signal 9"
    assert not source.data.state.shares_memory


@on_cluster(replicas=1)
def test_role_change_ends_queued_jobs(world: World) -> None:
    migrations.OUTGOING_ACTIVE_MAX = 1
    target, source, _, replica = world.nodes
    jobs = Proxy(world).job, migrate(source, target, SLOT + 1)
    replica.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: is_owner(replica))
    assert [job.message for job in jobs] == ["a manual failover has started"] * 2


@on_cluster(replicas=1)
def test_a_node_that_became_a_replica_takes_no_epoch(world: World) -> None:
    _, source, _, replica = world.nodes
    proxy = Proxy(world)
    proxy.forward_until()
    replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
    wait_for(world, lambda: source.data.state.is_replica)
    world.scheduler.sleep(CRON_S)
    assert proxy.job.state is JobState.FAILED and is_owner(replica) and not is_paused(source)


@on_cluster(replicas=1, is_sync=True)
def test_handoff_waits_until_the_sources_own_epoch_is_confirmed(world: World) -> None:
    def bump_epoch() -> None:
        with source.data.cluster.driver.changing() as core:
            core.config_epoch.raise_epoch(core.current_epoch + 1, 0)

    source = world.nodes[1]
    source.call("SET", "{a}k", 1)
    proxy = Proxy(world)
    proxy.forward()
    wait_for(world, lambda: is_paused(source))
    with world.partition([source]):
        run_inside(world, source, bump_epoch)  # The command would be paused.
        proxy.forward()
        assert (proxy.read(), proxy.job.state) == ([], JobState.PAUSED)
    proxy.forward_until()


@on_cluster()
def test_crossing_handoffs_do_not_wait_for_each_other(world: World) -> None:
    target, source = world.nodes
    assert source.core.myself.id > target.core.myself.id
    proxy = Proxy(world)
    finish = proxy.forward_until()
    target.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", TARGET_SLOT, TARGET_SLOT, "NODE", source.core.myself.id)
    assert world.timeline.wait_for_line("The target is handing slots to the source", 0.5)
    assert not is_paused(target)
    proxy.answer(*proxy.to_target.send(finish))
    assert not (is_owner(source) or is_paused(source))

"""The source's side of a slot migration, against a scripted target."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio.testing
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.cluster.migration import migrations as migrations_module
from pyredis_cluster.node.cluster.migration import outgoing as export_module
from pyredis_cluster.node.cluster.migration.job import Job, JobState
from pyredis_cluster.node.cluster.migration.outgoing import HANDOFF_TIMEOUT_MS, SILENCE_TIMEOUT_MS, VOTES_TIMEOUT_MS
from pyredis_cluster.node.execution.pausing import PausePurpose
from pyredis_cluster.node.persistence.rdb.batch import batch_command

from tests.support.node import settle

from .fakes import CLAIM, ME, OTHER, THIRD, FakeCluster, ScriptedTarget, with_cluster

Node = Any

SLOT = key_slot(b"{a}")
OTHER_SLOT = key_slot(b"{b}")


@pytest.fixture
def cluster(node: Node) -> FakeCluster:
    made = with_cluster(node)
    made.give([SLOT, OTHER_SLOT], ME)
    return made


@pytest.fixture
async def begin(node: Node, cluster: FakeCluster, nursery: trio.Nursery) -> AsyncIterator[Any]:
    """Provide a function that starts an export of some slots and returns its target."""
    made: list[ScriptedTarget] = []
    node.serve(nursery)

    async def start(slots: tuple[int, ...] = (SLOT,)) -> ScriptedTarget:
        made.append(ScriptedTarget(node.server, slots))
        await made[-1].start()
        return made[-1]

    yield start
    for target in made:
        target.close()


async def advance(node: Node, duration_ms: int) -> None:
    node.advance(duration_ms)
    trio.lowlevel.current_clock().jump(duration_ms / 1000)
    await settle()


def writes_are_held(node: Node) -> bool:
    return node.server.blocking.pauses.has(PausePurpose.SLOT_MIGRATION)


async def test_finish_is_sent_after_all_keys_are_acknowledged(node: Node, begin: Any) -> None:
    node.run(b"SET", b"{a}k", b"1")
    target = await begin()
    introduction = await target.answer_all()
    assert introduction[0][:4] == [b"CLUSTER", b"SYNCSLOTS", b"ESTABLISH", ME.encode()]
    assert introduction[0][5:] == [b"SLOTSRANGE", b"%d" % SLOT, b"%d" % SLOT]
    assert await target.received() == [batch_command(b"\x00\x04{a}k\xc0\x01")]
    assert writes_are_held(node)
    assert await target.received() == []
    await target.answer(b"+OK")
    assert await target.received() == [[b"CLUSTER", b"SYNCSLOTS", b"FINISH", target.job.name.encode(), b"11"]]


@pytest.mark.parametrize("outcome", ["saves", "falls silent", "never ends"])
async def test_persistent_source_serves_writes_until_the_target_has_saved(
    node: Node, begin: Any, mock_clock: Any, outcome: str
) -> None:
    node.ask("CONFIG", "SET", "save", "3600 1")
    node.ask("SET", "{a}k", 1)
    target = await begin()
    await target.answer_all()
    *_, save = await target.answer_all()
    await advance(node, 60_000)
    await target.cron()
    assert await target.answer_all() == [save]
    assert not writes_are_held(node)
    if outcome == "saves":
        await target.answer(b"+" + save[-1])
        assert await target.until_finish()
        return
    for _ in range(2 if outcome == "falls silent" else 30):
        await advance(node, 60_000)
        await target.cron()
        if outcome == "never ends":
            await target.answer_all()
    assert target.job.state is JobState.FAILED


async def test_slots_are_released_after_the_targets_claim(node: Node, cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    assert writes_are_held(node)
    assert cluster.done == []
    await target.answer(CLAIM)
    assert cluster.done == ["cede"]
    assert not writes_are_held(node)
    assert target.job.state is JobState.CLEANUP
    assert target.ended == [target.export]
    assert await target.received() == [[b"CLUSTER", b"SYNCSLOTS", b"CEDED", cluster.my_record()]]


async def test_paused_write_runs_when_the_handoff_fails(node: Node, begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    client = node.connect()
    assert node.run(b"SET", b"{a}k", b"1", client=client) == b""
    assert client.blocked is not None
    assert node.ask("GET", "{a}k") is None
    await target.answer(b"-ERR no")
    assert client.blocked is None


async def test_purge_is_not_forwarded_to_the_target(node: Node, cluster: FakeCluster, begin: Any) -> None:
    """The claim can arrive over the bus before the reply to FINISH."""
    node.run(b"SET", b"{a}k", b"1")
    target = await begin()
    await target.until_finish()
    cluster.give([SLOT], OTHER)
    node.server.migrations.purge.add([SLOT])
    assert node.server.migrations.purge.run_slice()
    assert [b"DEL", b"{a}k"] in node.propagated()
    assert await target.received() == []


async def test_claim_may_arrive_over_the_bus_first(node: Node, cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    cluster.give([SLOT], OTHER)
    await target.cron()
    assert target.job.state is JobState.CLEANUP
    assert not writes_are_held(node)


async def test_stale_epoch_is_retried_with_a_new_one(cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    assert (await target.until_finish())[-1] == b"11"
    await target.answer(b"-STALEEPOCH a configEpoch above 11")
    assert (await target.received())[0][-1] == b"12"
    await target.answer(CLAIM)
    assert cluster.done == ["cede"]


async def test_epoch_that_the_source_has_passed_is_not_offered(cluster: FakeCluster, begin: Any) -> None:
    cluster.config_epoch = 11
    target = await begin()
    assert (await target.until_finish())[-1] == b"12"


async def test_rejected_claim_ends_the_job_without_a_new_epoch(node: Node, cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    await target.answer(b"-ERR I can't take over slots now")
    assert target.job.state is JobState.FAILED
    assert "I can't take over slots now" in target.job.message
    assert cluster.done == []
    assert not writes_are_held(node)


async def test_wait_for_a_new_epoch_has_the_handoff_timeout(
    node: Node, cluster: FakeCluster, begin: Any, mock_clock: Any
) -> None:
    target = await begin()
    await target.until_finish()
    cluster.votes = False
    await target.answer(b"-STALEEPOCH a configEpoch above 11")
    assert await target.received() == []
    assert writes_are_held(node)
    await advance(node, HANDOFF_TIMEOUT_MS)
    await target.cron()
    cluster.agreed = True
    await target.cron()
    assert target.job.state is JobState.FAILED
    assert not writes_are_held(node)


async def begin_and_wait(node: Node, begin: Any) -> ScriptedTarget:
    """Return the target of a job that has sent everything but cannot start its handoff."""
    target: ScriptedTarget = await begin()
    await target.answer_all()
    await target.answer_all()
    assert target.job.state is JobState.STREAMING
    assert not writes_are_held(node)
    return target


async def test_writes_are_not_paused_before_an_epoch_is_reserved(node: Node, cluster: FakeCluster, begin: Any) -> None:
    cluster.votes = False
    target = await begin_and_wait(node, begin)
    cluster.votes = True
    node.server.migrations._outgoing["j"] = target.export
    node.server.migrations.advance_outgoing()
    await settle()
    assert (await target.received())[0][2] == b"FINISH"


async def test_handoff_waits_until_the_sources_own_epoch_is_confirmed(cluster: FakeCluster, begin: Any) -> None:
    cluster.is_confirmed = False
    target = await begin()
    await target.answer_all()
    assert (target.job.state, await target.received()) == (JobState.PAUSED, [])
    cluster.is_confirmed = True
    target.export.wake()
    assert (await target.received())[0][2] == b"FINISH"


async def test_job_times_out_without_an_epoch(node: Node, cluster: FakeCluster, begin: Any, mock_clock: Any) -> None:
    cluster.votes = False
    target = await begin_and_wait(node, begin)
    await advance(node, VOTES_TIMEOUT_MS - 1)
    await target.cron()
    assert target.job.state is JobState.STREAMING
    await advance(node, 1)
    await target.cron()
    assert target.job.state is JobState.FAILED
    assert "no majority" in target.job.message


async def test_writes_stay_paused_when_the_connection_is_lost_in_the_handoff(
    node: Node, cluster: FakeCluster, begin: Any
) -> None:
    target = await begin()
    await target.until_finish()
    target.sock.close()
    await settle()
    assert target.job.state is JobState.HANDOFF
    assert writes_are_held(node)
    cluster.give([SLOT], OTHER)
    await target.cron()
    assert target.job.state is JobState.CLEANUP


async def test_source_takes_slots_back_as_soon_as_the_target_is_lost(
    node: Node, cluster: FakeCluster, begin: Any
) -> None:
    target = await begin()
    await target.until_finish()
    node.server.migrations._outgoing["j"] = target.export
    target.sock.close()
    await settle()
    cluster.agreed = True
    node.server.migrations.advance_outgoing()
    await settle()
    assert cluster.done == ["take back"]
    assert target.job.state is JobState.FAILED
    assert not writes_are_held(node)


async def test_writes_stay_paused_until_the_slots_are_taken_back(
    node: Node, cluster: FakeCluster, begin: Any, mock_clock: Any
) -> None:
    target = await begin()
    await target.until_finish()
    for _ in range(3):
        await advance(node, 10 * HANDOFF_TIMEOUT_MS)
        node.server.blocking.expire(node.server.clock.monotonic_ms)
        assert writes_are_held(node), "the pause must not end by itself, even in a stall"
        await target.cron()
    assert cluster.done == []
    cluster.agreed = True
    released: list[list[str]] = []
    release = node.server.migrations.resume_writes
    node.server.migrations.resume_writes = lambda job: (released.append([*cluster.done]), release(job))
    await target.cron()
    assert target.job.state is JobState.FAILED
    assert released == [["take back"]]
    assert not writes_are_held(node)


async def test_claim_that_arrives_in_time_is_not_overridden(
    node: Node, cluster: FakeCluster, begin: Any, mock_clock: Any
) -> None:
    target = await begin()
    await target.until_finish()
    await advance(node, HANDOFF_TIMEOUT_MS)
    await target.cron()
    cluster.give([SLOT], OTHER)
    cluster.agreed = True
    await target.cron()
    assert target.job.state is JobState.CLEANUP
    assert cluster.done == []


async def test_unreleased_slots_are_not_handed_off(node: Node, cluster: FakeCluster, begin: Any) -> None:
    cluster.is_releasing = True
    target = await begin()
    await target.answer_all()
    await target.answer_all()
    assert target.job.state is JobState.STREAMING
    cluster.is_releasing = False
    await target.cron()
    assert (await target.received())[0][2] == b"FINISH"


async def test_a_node_that_became_a_replica_takes_no_epoch(node: Node, cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    node.server.replication.follow("127.0.0.1", 1)
    target.export.fail("this node is a replica now")
    assert target.job.state is JobState.FAILED
    assert cluster.done == []


async def test_handoff_cannot_be_cancelled(begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    target.export.cancel()
    assert target.job.state is JobState.HANDOFF


async def test_lost_connection_before_the_handoff_ends_the_job(node: Node, cluster: FakeCluster, begin: Any) -> None:
    cluster.up = False
    target = await begin()
    await target.answer_all()
    target.sock.close()
    await settle()
    assert target.job.state is JobState.FAILED
    assert cluster.done == []
    assert not writes_are_held(node)


@pytest.mark.parametrize("step_ms", [10**7, -(10**7)])
async def test_silent_target_ends_the_job_whatever_the_wall_clock_does(
    node: Node, begin: Any, mock_clock: Any, step_ms: int
) -> None:
    target = await begin()
    await target.received()
    node.server.clock.unix_ms += step_ms
    await advance(node, SILENCE_TIMEOUT_MS)
    await target.cron()
    assert not target.ended
    await advance(node, 1)
    await target.cron()
    assert target.job.message == "the target: no answer in time"


async def test_slots_that_were_lost_meanwhile_end_the_job(cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    await target.answer_all()
    cluster.give([SLOT], THIRD)
    await target.cron()
    cluster.agreed = True
    await target.cron()
    assert target.job.message == "this node does not own the slots any more"


async def test_a_tail_that_grows_too_long_ends_the_job(node: Node, begin: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export_module, "TAIL_MAX_BYTES", 1000)
    monkeypatch.setattr(export_module, "HANDOFF_BACKLOG_BYTES", 0)
    node.run(b"SET", b"{a}k", b"1")
    target = await begin()
    await target.answer_all()
    for _ in range(30):
        node.run(b"APPEND", b"{a}k", b"x" * (1 << 20))
    assert "of writes behind" in target.job.message
    assert node.ask("STRLEN", "{a}k") == 30 * (1 << 20) + 1


async def test_writers_that_outpace_the_target_are_slowed_until_it_catches_up(
    node: Node, begin: Any, mock_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(export_module, "HANDOFF_BACKLOG_BYTES", 1)
    monkeypatch.setattr(export_module, "PIPELINE_BYTES", 1)
    node.run(b"SET", b"{a}k", b"1")
    target, blocking = await begin(), node.server.blocking
    await target.answer_all()
    last_write_ms = 0
    for now_ms in range(0, 10_000, 10):
        for _ in range(0 if blocking.pauses.active else 2):
            node.run(b"INCR", b"{a}k")
            last_write_ms = now_ms
        assert now_ms - last_write_ms < 100
        await target.received()
        await target.answer(b"+OK")
        if target.job.state is not JobState.STREAMING:
            break
        await advance(node, 10)
        blocking.expire(node.server.clock.monotonic_ms)
    assert target.job.state is JobState.HANDOFF


async def test_handoff_waits_for_an_open_transaction(node: Node, cluster: FakeCluster, begin: Any) -> None:
    cluster.votes = False
    target = await begin_and_wait(node, begin)
    cluster.votes = True
    node.server.journal.begin()
    node.ask("SET", "{a}k", 1)
    target.export.wake()
    node.server.journal.commit()
    assert (await target.received())[-1] == [b"SET", b"{a}k", b"1"]
    assert target.job.state is JobState.PAUSED


async def test_a_snapshot_child_that_dies_fails_the_job(node: Node, begin: Any) -> None:
    node.ask("SET", "{a}k", b"x" * (16 << 20))
    target = await begin()
    await target.answer_all()
    child = target.export._snapshot._child
    os.kill(child.pid, signal.SIGKILL)
    child.wait()
    await settle()
    assert target.job.message == "the snapshot failed: terminated by signal 9"
    assert not node.server.state.shares_memory


async def test_handoff_waits_for_a_failover(node: Node, cluster: FakeCluster, begin: Any) -> None:
    cluster.up = False
    target = await begin_and_wait(node, begin)
    cluster.up = True
    await target.cron()
    assert (await target.received())[0][2] == b"FINISH"


async def test_flush_that_ends_the_job_still_reaches_later_subscribers(
    node: Node, cluster: FakeCluster, begin: Any
) -> None:
    cluster.up = False
    node.run(b"SET", b"{a}k", b"1")
    target = await begin()
    await target.answer_all()
    journal = node.server.journal
    journal.unsubscribe(node.recorder)
    journal.subscribe(node.recorder)  # Subscribed after the export.
    node.propagated()
    node.run(b"FLUSHALL")
    assert target.job.message == "the database was flushed"
    assert node.propagated() == [[b"FLUSHALL"]]


def test_writes_stay_paused_until_the_last_of_two_jobs_ends(node: Node, cluster: FakeCluster) -> None:
    migrations = node.server.migrations
    first, second = (Job(name, True, (SLOT,), ME, OTHER, 0, 0) for name in "xy")
    migrations.pause_writes(first)
    migrations.pause_writes(second)
    migrations.resume_writes(first)
    assert writes_are_held(node)
    migrations.resume_writes(second)
    assert not writes_are_held(node)


async def test_invalid_reply_to_finish_keeps_the_slots(cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    await target.answer(b"+OK")
    cluster.agreed = True
    await target.cron()
    assert target.job.state is JobState.FAILED
    assert cluster.done == ["take back"]


async def test_taking_slots_back_fails_the_other_handoffs(node: Node, cluster: FakeCluster, begin: Any) -> None:
    target = await begin()
    await target.until_finish()
    node.server.migrations._outgoing["other"] = target.export
    node.server.migrations.fail_overridden_handoffs()
    assert target.job.state is JobState.FAILED
    assert not writes_are_held(node)


async def test_claim_is_possible_only_during_the_handoff(node: Node, begin: Any) -> None:
    target = await begin()
    assert not node.server.migrations.is_handing_off
    await target.until_finish()
    assert node.server.migrations.is_handing_off
    await target.answer(CLAIM)
    assert not node.server.migrations.is_handing_off


def test_role_change_ends_queued_jobs(node: Node, monkeypatch: pytest.MonkeyPatch, cluster: FakeCluster) -> None:
    monkeypatch.setattr(migrations_module, "OUTGOING_ACTIVE_MAX", 1)
    migrations = node.server.migrations
    with socket.create_server(("127.0.0.1", 0)) as target:
        monkeypatch.setattr(cluster, "primary_address", lambda node_id: target.getsockname())
        jobs = [migrations.start([slot], OTHER) for slot in (SLOT, OTHER_SLOT)]
        migrations.abort_for_role_change("a manual failover has started")
    assert [job.state for job in jobs] == [JobState.FAILED] * 2

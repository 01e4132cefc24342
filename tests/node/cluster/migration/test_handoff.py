"""Slot migration between real nodes under load loses and duplicates nothing, whichever stage is disrupted."""

import os
import signal
import threading
from collections.abc import Callable

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.client.protocol.errors import ResponseError

from tests.support.processes import wait_until

from .lab import HEAL_TIMEOUT_S, SOCKET_TIMEOUT_S, TAG_OF_SLOT, Lab

pytestmark = pytest.mark.system

ENDED = ("success", "failed", "cancelled")
# The most acknowledged writes of the three writers that a killed node may not have replicated.
LOST_AT_A_KILL_MAX = 30

STAGES = [(b"ESTABLISH", False), (b"RESTOREBATCH", False), (b"FINISH", False), (b"FINISH", True)]
STAGE_NAMES = ["at the introduction", "in the snapshot", "before the claim", "after the claim"]
EARLY_STAGES = 2
"""The number of stages before the handoff."""

at_each_stage = pytest.mark.parametrize(
    "stage",
    [
        pytest.param(stage, id=name, marks=[pytest.mark.long] if number < EARLY_STAGES else [])
        for number, (stage, name) in enumerate(zip(STAGES, STAGE_NAMES, strict=True))
    ],
)


def disturb(
    lab: Lab, stage: tuple[bytes, bool], act: Callable[[], bool | None], socket_timeout_s: float = SOCKET_TIMEOUT_S
) -> None:
    """Migrate under load, and call `act` when the stage is reached."""
    acted = threading.Event()

    def run() -> bool | None:
        try:
            return act()
        finally:
            acted.set()

    marker, answer = stage
    lab.tap(lab.target).on(marker, run, answer=answer)
    lab.load(socket_timeout_s)
    lab.migrate()
    wait_until(acted.is_set, "the stage is reached")


def test_slots_move_with_all_keys_while_clients_write(lab: Lab) -> None:
    lab.load()
    lab.migrate()
    assert lab.wait_until_state(*ENDED) == "success"
    lab.assert_sound()
    lab.assert_no_failed_request()
    assert lab.owner() == lab.target


def test_slots_move_back_and_forth_without_a_pause(lab: Lab) -> None:
    lab.load()
    ways = [(lab.source, lab.target), (lab.target, lab.third), (lab.third, lab.source)]
    for source, target in ways * 3:
        lab.migrate(source, target)
        assert lab.wait_until_state("success", "failed", "cancelled", "cleaning-up", port=source) in (
            "success",
            "cleaning-up",
        ), lab.jobs(source)[0]
        wait_until(lambda at=target: lab.nodes.owners(at)[lab.slots[0]] == at, "the target serves")
    lab.assert_sound()
    lab.assert_no_failed_request()
    assert lab.owner() == lab.source


def test_two_jobs_run_at_the_same_time(lab: Lab) -> None:
    lab.load()
    middle = len(lab.slots) // 2
    lab.migrate(slots=lab.slots[:middle])
    lab.migrate(target=lab.third, slots=lab.slots[middle:])
    wait_until(lambda: all(job["state"] in (b"success", b"failed") for job in lab.jobs(lab.source)), "both ended")
    assert [job["state"] for job in lab.jobs(lab.source)[:2]] == [b"success"] * 2
    lab.migrate(lab.third, lab.target, lab.slots[middle:])
    assert lab.wait_until_state(*ENDED, port=lab.third) == "success"
    lab.assert_sound()
    lab.assert_no_failed_request()


def test_cancelled_job_leaves_the_slots_on_the_source(lab: Lab) -> None:
    disturb(
        lab, (b"RESTOREBATCH", False), lambda: lab.nodes.call(lab.source, "CLUSTER", "CANCELSLOTMIGRATIONS") and None
    )
    assert lab.wait_until_state(*ENDED) == "cancelled"
    lab.assert_sound()
    lab.assert_no_failed_request()
    assert lab.owner() == lab.source


@pytest.mark.parametrize("flushed", ["source", "target"])
def test_a_flush_ends_the_job(lab: Lab, flushed: str) -> None:
    port = getattr(lab, flushed)
    own = next(slot for slot, owner in lab.nodes.owners(lab.target).items() if owner == lab.target)
    lab.nodes.call(lab.target, "SET", TAG_OF_SLOT[own], "x")
    disturb(lab, (b"RESTOREBATCH", False), lambda: lab.nodes.call(port, "FLUSHALL") and None)
    assert lab.wait_until_state(*ENDED) == "failed"
    lab.stop_load()
    assert lab.owner() == lab.source
    if flushed == "target":
        lab.assert_sound()


@at_each_stage
def test_lost_connection_loses_no_write(lab: Lab, stage: tuple[bytes, bool]) -> None:
    disturb(lab, stage, lambda: False)
    state = lab.wait_until_state(*ENDED)
    lab.assert_sound()
    lab.assert_no_failed_request()
    claimed = stage == (b"FINISH", True)
    assert (state, lab.owner()) == (("success", lab.target) if claimed else ("failed", lab.source))


@at_each_stage
def test_killed_source_loses_only_the_tail(lab: Lab, stage: tuple[bytes, bool]) -> None:
    disturb(lab, stage, lambda: lab.signal(lab.source, signal.SIGKILL) or False)
    wait_until(lambda: lab.replaced(lab.source), "the source was replaced")
    lab.heal()
    lab.assert_sound(lost_max=LOST_AT_A_KILL_MAX)


@at_each_stage
def test_killed_target_loses_only_the_tail(lab: Lab, stage: tuple[bytes, bool]) -> None:
    disturb(lab, stage, lambda: lab.signal(lab.target, signal.SIGKILL) or False)
    lab.wait_until_state(*ENDED)
    lab.heal()
    lab.assert_sound(lost_max=LOST_AT_A_KILL_MAX)


@pytest.mark.parametrize("stage", [(b"FINISH", False), (b"FINISH", True)], ids=["before the claim", "after the claim"])
def test_writes_resume_when_the_target_freezes_in_the_handoff(lab: Lab, stage: tuple[bytes, bool]) -> None:
    disturb(lab, stage, lambda: lab.signal(lab.target, signal.SIGSTOP), socket_timeout_s=0.5)
    lab.wait_until_state(*ENDED)
    before = sum(count.acknowledged for writer in lab.writers for count in writer.counts)
    wait_until(
        lambda: sum(count.acknowledged for writer in lab.writers for count in writer.counts) > before + 100,
        "writes go on",
    )
    lab.signal(lab.target, signal.SIGCONT)
    lab.heal()
    lab.assert_sound(lost_max=LOST_AT_A_KILL_MAX if stage[1] else 0)


@pytest.mark.long
def test_finish_that_arrives_after_the_take_back_has_no_effect(lab: Lab) -> None:
    released = threading.Event()
    lab.tap(lab.target).on(b"FINISH", lambda: released.wait(HEAL_TIMEOUT_S) and None)
    lab.load(HEAL_TIMEOUT_S)  # A busy machine stretches the pause.
    lab.migrate()
    state = lab.wait_until_state(*ENDED)
    released.set()
    assert state == "failed"
    lab.assert_sound()
    lab.assert_no_failed_request()
    assert lab.owner() == lab.source


@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("stage", STAGES[1:3], ids=STAGE_NAMES[1:3])
def test_manual_failover_during_a_migration_loses_no_write(lab: Lab, side: str, stage: tuple[bytes, bool]) -> None:
    done = threading.Thread(target=lab.fail_over, args=(getattr(lab, side),))
    disturb(lab, stage, lambda: done.start())
    done.join()
    lab.assert_sound()
    lab.assert_no_failed_request()


def test_busy_and_foreign_slots_are_rejected(lab: Lab) -> None:
    with pytest.raises(ResponseError, match="Slots are not served by this node"):
        lab.migrate(source=lab.third)
    with pytest.raises(ResponseError, match="Slots are already served by the target node"):
        lab.migrate(target=lab.source)
    lab.nodes.call(lab.source, "CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    lab.nodes.call(lab.source, "CLUSTER", "SETSLOT", lab.slots[0], "MIGRATING", lab.nodes.node_id(lab.target))
    with pytest.raises(ResponseError, match="Slots are being moved with CLUSTER SETSLOT"):
        lab.migrate()
    lab.nodes.call(lab.source, "CLUSTER", "SETSLOT", lab.slots[0], "STABLE")


def test_target_that_returns_empty_with_an_unannounced_claim_loses_no_keys(lab: Lab) -> None:
    others = [port for port in lab.nodes.ports if port != lab.target]
    crashed = threading.Event()

    def crash() -> bool:
        lab.signal(lab.source, signal.SIGSTOP)
        lab.signal(lab.target, signal.SIGKILL)
        crashed.set()
        return False

    tap = lab.tap(lab.target)
    tap.on(b"FINISH", lambda: lab.nodes.call(lab.target, "DEBUG", "CUT-OFF", "OUTBOUND", *others) and None)
    tap.on(b"FINISH", crash, answer=True)
    lab.migrate()
    wait_until(crashed.is_set, "the target has claimed the slots")
    lab.nodes.local.start([lab.nodes.local.node_at(lab.target)], Access())
    target_id = lab.nodes.node_id(lab.target)

    def is_back() -> bool:
        return any(words[0] == target_id and f":{lab.target}@" in words[1] for words in lab.nodes.nodes(lab.third))

    wait_until(is_back, "the others have heard from the target")
    lab.heal()
    lab.assert_sound()


@pytest.mark.parametrize("in_transaction", [False, True])
def test_script_on_an_unreleased_slot_gets_a_retryable_error(lab: Lab, in_transaction: bool) -> None:
    tap = lab.tap(lab.target)
    tap.on(b"FINISH", lambda: lab.signal(lab.source, signal.SIGSTOP))
    lab.migrate()
    wait_until(lambda: lab.nodes.owners(lab.target)[lab.slots[0]] == tap.port, "the target has claimed the slots")
    script = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, lab.key(0, "counter"))
    replies = lab.nodes.pipeline(lab.target, [("MULTI",), script, ("EXEC",)] if in_transaction else [script])
    assert any("Hash slot not served" in str(reply) for reply in replies), replies
    lab.heal()
    lab.assert_sound()


@pytest.mark.exhaustive
@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("delay", ["rdb-key-save-delay", "key-load-delay"])
def test_slots_move_while_a_replica_is_in_a_full_sync(lab: Lab, side: str, delay: str) -> None:
    primary = getattr(lab, side)
    replica = lab.nodes.replica_of(primary)
    slowed = primary if delay == "rdb-key-save-delay" else replica
    own = max(slot for slot, owner in lab.nodes.owners(primary).items() if owner == primary)
    lab.nodes.pipeline(primary, [("SET", f"{{{TAG_OF_SLOT[own]}}}{n}", os.urandom(2000)) for n in range(1000)])

    def is_syncing() -> bool:
        return b"master_sync_in_progress:1" in lab.nodes.call(replica, "INFO", "replication")

    lab.load()
    lab.nodes.call(slowed, "CONFIG", "SET", delay, 2000)
    try:
        lab.nodes.call(primary, "DEBUG", "CHANGE-REPL-ID")
        lab.nodes.call(primary, "CLIENT", "KILL", "TYPE", "replica")
        wait_until(is_syncing, "the full sync has begun")
        lab.migrate()
        assert lab.wait_until_state(*ENDED) == "success", lab.jobs(lab.source)[0]["message"]
    finally:
        lab.nodes.call(slowed, "CONFIG", "SET", delay, 0)
    lab.assert_sound()
    lab.assert_no_failed_request()
    assert lab.owner() == lab.target

"""The source's side of a slot migration: send a snapshot, then the journal tail, then hand off the slots.

The source releases the slots only after the target has claimed them, under an epoch that the voters have reserved.
Writes are paused from the request for that claim until the reply. Without a reply, the source obtains a later epoch
before it serves the slots again, so that a late claim loses.

If the source has data files, the target saves the keys before it may claim them. Otherwise: 1. The source has saved a
key. 2. The target claims it. 3. Both crash. The target returns without the key, and the source purges its own copy.
"""

import logging
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, NoReturn

import trio
from pyredis_cluster.client.protocol.error_texts import ALREADY_EXISTS
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import encode_command

from ...execution.pausing import PausePurpose
from ...host.allocated import buffer_bytes
from ...host.logging import user_data
from ...host.system import HOST
from ...networking.link import Link, LinkError
from ...networking.outgoing import Address, Connector, DisconnectReason
from ...persistence.checkpoints import CHECKPOINT_TIMEOUT_MS
from ...protocol.errors import CommandError
from ..driver import STALE_EPOCH
from .job import Job, JobState
from .pacing import RateLimit, WriteThrottle
from .snapshot import PIPELINE_BYTES, ForkedSnapshot, Pipeline, take_small_snapshot
from .tail import JournalTail

if TYPE_CHECKING:
    from .migrations import Migrations

log = logging.getLogger("pyredis")

WINDOW_BYTES = 4 << 20
"""Nothing more is sent while this much is unanswered."""

HANDOFF_BACKLOG_BYTES = 128 * 1024
"""Writes are paused for the handoff once the target is less than this far behind."""

FAST_ROUND_TRIP_MS = 50
"""With longer round trips, more writes are on the wire. The backlog and the throttle's period grow in proportion."""

TAIL_MAX_BYTES = 256 << 20
"""The job fails if more writes than this are waiting to be sent."""

SNAPSHOT_TIMEOUT_MS = 60_000
"""The job fails if the snapshot's child produces nothing for this long."""


SILENCE_TIMEOUT_MS = 10_000
"""The job fails if the target takes this long to accept the connection or to send an expected reply."""
HANDOFF_TIMEOUT_MS = 3_000
"""How long writes stay paused for a silent target before the source takes the slots back."""

VOTES_TIMEOUT_MS = 10_000
"""How long a job that is ready for the handoff waits for a reserved epoch."""

SAVE_REPEAT_MS = 1_000
"""How often SAVE is repeated while the target is saving, so that a silent target is noticed."""

PAUSED_SAVE_WAIT_MS = 1_000
"""How long writes stay paused for the target's second snapshot. After that, the handoff is postponed."""

SETSLOT_INLINE_SCALE = 8
"""CLUSTER SETSLOT runs a job for every slot. Encoding for about 10 ms is cheaper than a fork for each."""

HANDOFF_ATTEMPTS_MAX = 3
COMMIT_POLL_MS = 1


@dataclass
class _SaveRequest:
    """A SAVE for the target, with the size of the tail and the number of this shard's snapshots at that time."""

    tail_bytes: int
    shard_saves: int
    token: bytes = field(default_factory=lambda: HOST.random_hex(16).encode())
    is_done: bool = False


class _JobError(Exception):
    """The job cannot continue."""


class _Timeout(NamedTuple):
    """Fails the job with the reason from `explain`, once the stretched `duration_ms` has passed."""

    since_ms: float
    duration_ms: int
    explain: Callable[[], str]


class _TargetLink(Link):
    """Shows replies to the job as they arrive, whatever its task is waiting for."""

    def __init__(self, migration: OutgoingMigration, connector: Connector, address: Address) -> None:
        self._migration: OutgoingMigration = weakref.proxy(migration)
        super().__init__(connector, address, tls=connector.config.tls_cluster, output_max_bytes=TAIL_MAX_BYTES)

    def on_replies(self, replies: list[object]) -> None:
        self._migration.check_replies(replies)
        if self.loss is None:
            super().on_replies(replies)
            self._migration.on_answered()

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        super().on_lost(why, detail)
        self._migration.fail(f"the target: {LinkError(why, detail)}")


class OutgoingMigration:
    """An outgoing job, which owns a task and a link, and subscribes to the journal. `on_end` is called once."""

    def __init__(
        self, migrations: Migrations, job: Job, address: Address, on_end: Callable[[OutgoingMigration], None]
    ) -> None:
        self._context = migrations.context
        self._blocking = migrations.blocking
        self._clock = migrations.context.clock
        self.job = job
        self._migrations = migrations
        self._cluster = migrations.cluster
        self._on_end = on_end
        self._reactor = migrations.reactor
        self._address = address
        self._link: Link | None = None
        self._task = trio.CancelScope()
        self._changed = trio.Event()
        self._snapshot: ForkedSnapshot | None = None
        self._tail = JournalTail(
            self._context.keyspace.databases,
            job.slots,
            self._context.table,
            self._on_tail_data,
            lambda: self.fail("the database was flushed"),
        )
        self._rate_limit = RateLimit(job.max_bytes_per_s)
        self._throttle = WriteThrottle()
        self._save: _SaveRequest | None = None
        self._paused_since_ms = self._answered_at_ms = 0
        self._epoch = 0
        """The epoch reserved for the target's claim."""
        self._is_taking_back = False

    @property
    def is_forked(self) -> bool:
        """Whether a child is writing this job's snapshot."""
        return self._snapshot is not None

    @property
    def buffered_bytes(self) -> int:
        """The memory taken by data that has not been sent yet."""
        return self._tail.size_bytes + (buffer_bytes(self._link.connection.output) if self._link else 0)

    @property
    def _unanswered_bytes(self) -> int:
        return self._link.unanswered_bytes if self._link else 0

    @property
    def _behind_bytes(self) -> int:
        return self._unanswered_bytes + self._tail.size_bytes

    @property
    def _slowdown(self) -> int:
        return max(1, int(self._cluster.core.clock.round_trip_ms / FAST_ROUND_TRIP_MS))

    @property
    def _excess_bytes(self) -> int:
        """By how much the target is too far behind for the handoff."""
        return self._behind_bytes - self._slowdown * HANDOFF_BACKLOG_BYTES

    @property
    def _is_rate_limited(self) -> bool:
        return self._clock.monotonic_ms < self._rate_limit.due_ms

    @property
    def _shard_saves(self) -> int:
        replication = self._migrations.replication
        return replication.persistence.saves + replication.primary.replica_saves

    def start(self) -> None:
        self.job.transition(JobState.CONNECTING, self._clock.real_unix_ms)
        self._task = self._reactor.start_task(self, self._run)

    async def _run(self) -> None:
        """Go through the phases. `check_replies` ends the last one, and with it this task."""
        try:
            await self._establish()
            await self._send_snapshot()
            for _ in range(HANDOFF_ATTEMPTS_MAX):
                await self._catch_up()
                self._pause_writes()
                timeout = self._start_timeout(HANDOFF_TIMEOUT_MS, lambda: "the target did not answer in time")
                await self._wait_for_held_replies(timeout._replace(explain=lambda: "the last writes did not commit"))
                if await self._drain(timeout):
                    await self._hand_off(timeout)
                # Resume writes until the target has saved. That suffices unless more reach a disk here meanwhile.
                self.job.transition(JobState.STREAMING, self._clock.real_unix_ms)
                self._resume_writes()
            self.fail("the target's snapshots cannot keep up with the saved writes; set `appendonly yes` on the target")
        except _JobError as error:
            self.fail(str(error))

    def _start_timeout(self, duration_ms: int, explain: Callable[[], str]) -> _Timeout:
        return _Timeout(self._clock.monotonic_ms, duration_ms, explain)

    def _check_timeout(self, timeout: _Timeout) -> float:
        """Return the milliseconds that are left, or raise _JobError. A failed target gets no extra time."""
        core, (since_ms, duration_ms, explain) = self._cluster.core, timeout
        is_alive, ends_ms = self.job.target_id not in core.failed, since_ms + duration_ms
        if is_alive:
            # A target that is working off the backlog is not silent. A new job would only have another backlog.
            silent_at_ms = max(since_ms, self._answered_at_ms) + core.clock.stretch_ms(duration_ms)
            ends_ms = min(silent_at_ms, since_ms + core.clock.stretch_fully_ms(duration_ms))
        if ends_ms > self._clock.monotonic_ms:
            return ends_ms - self._clock.monotonic_ms
        if is_alive:
            core.clock.back_off(HANDOFF_TIMEOUT_MS)
        raise _JobError(explain())

    async def _until(self, condition: Callable[[], object], timeout: _Timeout | None = None) -> None:
        """Check a condition after each `wake`. If the check itself cancels the task, this does not return."""
        task = self._task
        while True:
            self._changed = trio.Event()
            if condition() and not task.cancel_called:
                return
            await self._reactor.wait(self._changed, self._check_timeout(timeout) if timeout else None)

    def wake(self) -> None:
        """Let the task check what it is waiting for."""
        self._reactor.wake(self._changed)

    def cron(self) -> None:
        """Check the slots' owner and the link, and wake the task."""
        if not self._cluster.owns_all(self.job.slots):
            self.fail("this node does not own the slots any more")
        elif self._link is not None:
            self._link.expire(self._cluster.stretch_ms(SILENCE_TIMEOUT_MS))
        self.wake()

    # Phases

    async def _establish(self) -> None:
        self._link = _TargetLink(self, self._migrations.connector, self._address)
        verb = b"DELIVER" if self.job.is_requested else b"ESTABLISH"
        source, name = self.job.source_id.encode(), self.job.name.encode()
        await self._call(verb, source, name, b"SLOTSRANGE", *self.job.slot_bounds)

    async def _send_snapshot(self) -> None:
        job, migrations, databases = self.job, self._migrations, self._context.keyspace.databases
        scale = SETSLOT_INLINE_SCALE if job.slots[0] in self._cluster.core.slot_map.leaving else 1
        if (small := take_small_snapshot(databases, job.slots, scale=scale)) is None:
            await self._until(lambda: not migrations.has_snapshot_child)  # Each child can copy much of the memory.
            persistence = migrations.replication.persistence
            try:
                self._snapshot = ForkedSnapshot(self._reactor, persistence, databases, job.slots, self.wake)
            except OSError as error:
                raise _JobError(f"cannot fork for the snapshot: {error.strerror}") from None
        elif small.commands:
            self._send_keys(small)
        self._context.journal.subscribe(self._tail)
        job.transition(JobState.SNAPSHOT, self._clock.real_unix_ms)
        for code in migrations.scripting.functions.codes:
            self._send_command(b"FUNCTION", b"LOAD", code)
        if self._snapshot is not None:
            await self._forward(self._snapshot)
            self._snapshot = None
        job.transition(JobState.STREAMING, self._clock.real_unix_ms)
        self._send_tail()

    async def _forward(self, snapshot: ForkedSnapshot) -> None:
        def may_send() -> bool:
            return self._unanswered_bytes < WINDOW_BYTES and not self._is_rate_limited

        while not snapshot.is_finished:
            await self._until(lambda: snapshot.error or may_send())
            timeout = self._start_timeout(SNAPSHOT_TIMEOUT_MS, lambda: "the snapshot's child process makes no progress")
            await self._until(lambda: snapshot.error or snapshot.pipelines or snapshot.is_finished, timeout)
            if snapshot.error is not None:
                raise _JobError(f"the snapshot failed: {snapshot.error}")
            if pipeline := snapshot.pop():
                self._send_keys(pipeline)

    async def _catch_up(self) -> None:
        """Wait until the target has nearly all writes and has saved the snapshot, and an epoch is reserved."""

        def is_near() -> bool:
            return self._excess_bytes < 0 and not self._is_rate_limited

        await self._until(is_near)
        if self._needs_first_save():
            self._request_save()
        if self._save is not None:
            await self._wait_for_save(self._save)
            await self._until(is_near)
        await self._until(self._reserve_epoch, self._start_timeout(VOTES_TIMEOUT_MS, self._explain_missing_votes))

    def _explain_missing_votes(self) -> str:
        core = self._cluster.core
        voters = core.view.voters()
        reachable = sum(not voter.failed and not core.detector.evidence(voter) for voter in voters)
        if reachable < core.view.majority():
            return f"no majority approved the handoff, because only {reachable} of {len(voters)} voters are reachable"
        cause = core.health.reason or "the voters are slow, or busy with a failover or another handoff"
        return f"no majority approved the handoff in time ({cause}); run `pyredis-cluster check`"

    async def _wait_for_held_replies(self, timeout: _Timeout) -> None:
        """Let the last writes be answered, because a node that loses its last slot discards its held replies."""
        paused_ms = self._cluster.driver.now_ms()
        while self._cluster.durability.barrier.held_since_ms <= paused_ms:
            self._check_timeout(timeout)
            await self._reactor.sleep(COMMIT_POLL_MS)

    async def _drain(self, timeout: _Timeout) -> bool:
        """Wait until the target has every write, as durably as this shard. Return False if it saves too slowly."""
        save_deadline = trio.current_time() + self._cluster.stretch_ms(PAUSED_SAVE_WAIT_MS) / 1000
        while True:
            # Losing slots under an epoch that is not confirmed yet would disconnect the clients with held replies.
            await self._until(lambda: not self._behind_bytes and self._cluster.is_claim_confirmed(), timeout)
            if not (self._needs_first_save() or self._needs_another_save()):
                return True
            self._request_save()
            await self._until(lambda: not self._behind_bytes, timeout)
            with trio.move_on_at(save_deadline):
                await self._until(self._is_saved)
            if not self._is_saved():
                return False

    async def _hand_off(self, timeout: _Timeout) -> NoReturn:
        job = self.job
        if not self._cluster.owns_all(job.slots):
            raise _JobError("this node does not own the slots any more")
        if self._cluster.has_open_slots(job.slots):
            raise _JobError("the slots are being moved with CLUSTER SETSLOT")
        self._check_timeout(timeout)  # After a long stall, the voters may have dropped their offers.
        job.transition(JobState.HANDOFF, self._clock.real_unix_ms)
        # The bus may report the claim before the answer arrives. The purge's DELs must not reach the target.
        self._context.journal.unsubscribe(self._tail)
        while True:
            if self._epoch > self._cluster.config_epoch:  # The target may not have heard of a new one yet.
                await self._call(b"FINISH", job.name.encode(), b"%d" % self._epoch, timeout=timeout)
            await self._until(self._reserve_epoch, timeout)  # The epoch was stale: any other reply ends this task.

    async def _take_back(self, reason: str) -> None:
        """Override a claim that the target may have made, unless it becomes known first."""
        await self._until(lambda: self._is_claimed() or self._cluster.take_back_slots())
        if self._is_claimed():
            self._complete_handoff()
        else:
            self._end(JobState.FAILED, reason)
            self._migrations.fail_overridden_handoffs()

    # Requests and replies

    async def _call(self, *args: bytes, timeout: _Timeout | None = None) -> None:
        self._send_command(b"CLUSTER", b"SYNCSLOTS", *args)
        await self._until(lambda: not self._unanswered_bytes, timeout)

    def _send_command(self, *args: bytes) -> None:
        self._send(Pipeline(bytearray(encode_command(args)), commands=1))

    def _send_keys(self, pipeline: Pipeline) -> None:
        self._rate_limit.record(len(pipeline.data), self._clock.monotonic_ms)
        self.job.keys_moved += pipeline.keys
        self._send(pipeline)

    def _send(self, pipeline: Pipeline) -> None:
        assert self._link is not None
        self._link.send_encoded(pipeline.data, pipeline.commands)

    def check_replies(self, replies: list[object]) -> None:
        """Act on an error or a claim, and remove the token of a finished SAVE, which answers no command."""
        if self._save is not None and self._save.token in replies:
            replies.remove(self._save.token)
            self._save.is_done = True
        is_handoff = self.job.state is JobState.HANDOFF
        for reply in replies:
            if isinstance(reply, ResponseError):
                may_retry = is_handoff and reply.code == STALE_EPOCH and not self._is_taking_back
                if not (may_retry or reply.message.endswith(ALREADY_EXISTS)):  # The target keeps its own libraries.
                    # After an error reply, the target has not claimed the slots and never will.
                    self._end(JobState.FAILED, f"the target refused: {reply}")
                    return
            elif is_handoff:
                if isinstance(reply, bytes) and self._cluster.apply_claim(reply, self.job.slots, self.job.target_id):
                    self._complete_handoff()
                else:
                    self.fail("the target replied to FINISH without a valid claim")

    def on_answered(self) -> None:
        if self.job.state is JobState.PAUSED:
            self._answered_at_ms = self._clock.monotonic_ms
        self._send_tail()
        self._throttle_writes()  # Only here, so that a target that has stopped answering slows no client.
        self.wake()

    # The tail

    def _send_tail(self) -> None:
        if self.job.state in (JobState.STREAMING, JobState.PAUSED):
            while self._unanswered_bytes < WINDOW_BYTES and (pipeline := self._tail.pop()):
                self._send(pipeline)

    def _throttle_writes(self) -> None:
        """Slow the writers down if they keep the target from catching up, or are about to overflow the tail."""
        blocking, now_ms, state = self._blocking, self._clock.monotonic_ms, self.job.state
        if state not in (JobState.SNAPSHOT, JobState.STREAMING) or blocking.pauses.active:
            return
        excess_bytes = self._excess_bytes if state is JobState.STREAMING else 0
        fill = self._tail.size_bytes / TAIL_MAX_BYTES
        written_bytes = self._tail.written_bytes
        if pause_ms := self._throttle.next_pause_ms(now_ms, written_bytes, excess_bytes, fill, slowdown=self._slowdown):
            blocking.pause(PausePurpose.MIGRATION_THROTTLE, now_ms + pause_ms, writes_only=True)

    def _on_tail_data(self) -> None:
        if not self._unanswered_bytes or self._tail.size_bytes >= PIPELINE_BYTES:  # Otherwise the next reply sends it.
            self._send_tail()
        if self._tail.size_bytes > TAIL_MAX_BYTES:
            self.fail(f"the target is more than {TAIL_MAX_BYTES} bytes of writes behind; retry under a lighter load")

    # Saving on the target

    def _needs_first_save(self) -> bool:
        """Return whether the keys, or their deletion, may be on this shard's disks, and no SAVE has been sent."""
        return self._save is None and self._migrations.is_shard_persistent

    def _needs_another_save(self) -> bool:
        """Return whether writes since the last SAVE may have reached one of this shard's disks."""
        replication, save = self._migrations.replication, self._save
        if save is None or self._tail.written_bytes == save.tail_bytes:
            return False
        has_aof = replication.append_only.is_on or replication.primary.count_synced(1) > 0
        return has_aof or self._shard_saves != save.shard_saves

    def _is_saved(self) -> bool:
        return self._save is None or self._save.is_done

    def _request_save(self) -> None:
        # 1. A write is queued. 2. This shard saves it. 3. SAVE overtakes it, so the target claims it unsaved.
        while pipeline := self._tail.pop():
            self._send(pipeline)
        self._save = _SaveRequest(self._tail.written_bytes, self._shard_saves)
        self._send_save(self._save)

    def _send_save(self, save: _SaveRequest) -> None:
        self._send_command(b"CLUSTER", b"SYNCSLOTS", b"SAVE", self.job.name.encode(), save.token)

    async def _wait_for_save(self, save: _SaveRequest) -> None:
        timeout = self._start_timeout(CHECKPOINT_TIMEOUT_MS, lambda: "the target did not save the keys in time")
        while not save.is_done:
            with trio.move_on_after(SAVE_REPEAT_MS / 1000):
                await self._until(self._is_saved, timeout)
            if not (save.is_done or self._unanswered_bytes):
                self._send_save(save)

    # Handoff

    def _reserve_epoch(self) -> bool:
        """Ask for an epoch for the target's claim, and return whether one is reserved."""
        try:
            self._epoch = self._cluster.reserve_epoch(self.job.target_id)
        except CommandError as error:
            self._end(JobState.FAILED, str(error))
        return self._epoch != 0

    def _pause_writes(self) -> None:
        self.job.transition(JobState.PAUSED, self._clock.real_unix_ms)
        self._paused_since_ms = self._clock.monotonic_ms
        self._migrations.pause_writes(self.job)

    def _resume_writes(self) -> None:
        if self._paused_since_ms:
            self._clock.update_if_stale()
            self.job.paused_ms += self._clock.monotonic_ms - self._paused_since_ms
            self._paused_since_ms = 0
            self._migrations.resume_writes(self.job)

    def _is_claimed(self) -> bool:
        return self._cluster.is_owned_by(self.job.slots, self.job.target_id)

    def _complete_handoff(self) -> None:
        if self._has_ended:
            return  # This node lost its last slot and became a replica, which has already ended the job.
        assert self._link is not None
        self._send_command(b"CLUSTER", b"SYNCSLOTS", b"CEDED", self._cluster.my_record())
        self._link.connection.flush()
        self._end(JobState.CLEANUP)

    # Ending the job. This takes effect at once, and cancels the task.

    @property
    def _has_ended(self) -> bool:
        return self.job.state.is_final or self.job.state is JobState.CLEANUP

    def on_fault(self) -> None:
        self.fail("internal error, see the log")

    def cancel(self) -> None:
        """Cancel the job, unless the handoff has begun."""
        if self.job.state is not JobState.HANDOFF:
            self._end(JobState.CANCELLED, "cancelled by the operator")

    def fail(self, reason: str) -> None:
        """Fail the job. During the handoff, this only starts the vote to take the slots back."""
        if self.job.state is not JobState.HANDOFF:
            self._end(JobState.FAILED, reason)
        elif self._is_claimed():
            self._complete_handoff()
        elif self._context.state.is_replica:
            self._end(JobState.FAILED, reason)
        elif not self._is_taking_back:
            log.warning("Slot migration %s: taking the slots back: %s", self.job.name, user_data(reason))
            self._is_taking_back = True
            self._task.cancel()
            self._task = self._reactor.start_task(self, partial(self._take_back, reason))

    def fail_overridden_handoffs(self) -> None:
        """Fail the handoff, because this node's new epoch overrides the target's claim unless that has arrived."""
        if self.job.state is JobState.HANDOFF and not self._is_claimed():
            self._end(JobState.FAILED, "another migration failed during its handoff, which cancels this one too")

    def _end(self, state: JobState, reason: str = "") -> None:
        if self._has_ended:
            return
        job = self.job
        job.transition(state, self._clock.real_unix_ms, reason)
        self._task.cancel()
        self._context.journal.unsubscribe(self._tail)
        self._tail.close()
        if self._link is not None:
            self._link.close()
        if self._snapshot is not None:
            self._snapshot.close()
            self._snapshot = None
        self._resume_writes()
        if reason:
            log.warning("Slot migration %s to %s %s: %s", job.name, job.target_id, state.value, user_data(reason))
        self._on_end(self)

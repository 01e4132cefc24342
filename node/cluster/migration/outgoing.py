"""The source's side of a slot migration: send a snapshot, then the journal tail, then hand off the slots.

The source releases the slots only after the target has claimed them, under an epoch that the voters have reserved.
Writes are paused from the request for that claim until the reply. Without a reply, the source obtains a later epoch
before it serves the slots again, so that a late claim loses.

If the source has data files, the target saves the keys before it may claim them. Otherwise: 1. The source has saved a
key. 2. The target claims it. 3. Both crash. The target returns without the key, and the source purges its own copy.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import hiredis
from pyredis_cluster.client.protocol.resp import encode_command

from ...execution.pausing import PausePurpose
from ...host.allocated import buffer_bytes
from ...host.logging import user_data
from ...host.system import HOST
from ...networking.outgoing import Address, DisconnectReason
from ...persistence.checkpoints import CHECKPOINT_TIMEOUT_MS
from ...protocol.errors import CommandError
from ...storage.keyspace.metadata import offer_command
from ..bus import STALE_EPOCH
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

TAIL_MAX_BYTES = 256 << 20
"""The job fails if more writes than this are waiting to be sent."""

SNAPSHOT_TIMEOUT_MS = 60_000
"""The job fails if the snapshot's child produces nothing for this long."""

LIBRARY_EXISTS_SUFFIX = "already exists"
"""The end of the FUNCTION LOAD error for a library or function that the target already has. It keeps its own."""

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

HANDOFF_ATTEMPTS_MAX = 3

_INCOMPLETE = object()


@dataclass
class _SaveRequest:
    """A SAVE for the target, with the size of the tail and the number of this shard's snapshots at that time."""

    sent_ms: int
    tail_bytes: int
    shard_saves: int
    token: bytes = field(default_factory=lambda: HOST.random_hex(16).encode())
    is_done: bool = False


class OutgoingMigration:
    """An outgoing job, which owns a connection and subscribes to the journal. `on_end` is called once."""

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
        tls = self._context.config.tls_cluster
        self.connection = self._migrations.connector.create(self, address, tls=tls, output_max_bytes=TAIL_MAX_BYTES)
        self._reader = hiredis.Reader(notEnoughData=_INCOMPLETE)
        self._unanswered: deque[tuple[int, int]] = deque()
        """The commands and bytes of each pipeline that the target has not answered completely, oldest first."""
        self._unanswered_bytes = 0
        self._replies = 0
        """How many commands of the oldest pipeline the target has answered."""
        self._last_sent_ms = 0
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
        self._paused_since_ms = 0
        self._postponements = 0
        self._epoch = 0
        """The epoch reserved for the target's claim, or 0 if there is none or the target has rejected it as stale."""
        self._ready_since_ms = 0
        """Since when the job has been waiting only for the epoch, or 0."""
        self._take_back_reason = ""
        """Why the source is taking the slots back without knowing whether the target has claimed them."""

    @property
    def is_forked(self) -> bool:
        """Whether a child is writing this job's snapshot."""
        return self._snapshot is not None

    @property
    def buffered_bytes(self) -> int:
        """The memory taken by data that has not been sent yet."""
        return self._tail.size_bytes + buffer_bytes(self.connection.output)

    @property
    def _behind_bytes(self) -> int:
        return self._unanswered_bytes + self._tail.size_bytes

    @property
    def _is_rate_limited(self) -> bool:
        return self._clock.monotonic_ms < self._rate_limit.due_ms

    @property
    def _shard_saves(self) -> int:
        replication = self._migrations.replication
        return replication.persistence.saves + replication.primary.replica_saves

    # Connection

    def start(self) -> None:
        """Connect to the target."""
        self.job.transition(JobState.CONNECTING, self._clock.unix_ms)
        self.connection.connect()

    def on_connected(self) -> None:
        verb = b"DELIVER" if self.job.is_requested else b"ESTABLISH"
        source, name = self.job.source_id.encode(), self.job.name.encode()
        self._send_command(b"CLUSTER", b"SYNCSLOTS", verb, source, name, b"SLOTSRANGE", *self.job.slot_bounds)

    def _send_command(self, *args: bytes) -> None:
        self._send(Pipeline(bytearray(encode_command(args)), commands=1))

    def _send(self, pipeline: Pipeline) -> None:
        self._last_sent_ms = self._clock.monotonic_ms
        if not self._unanswered:
            self.connection.last_received_ms = self._last_sent_ms  # No reply was due until now.
        self._unanswered.append((pipeline.commands, len(pipeline.data)))
        self._unanswered_bytes += len(pipeline.data)
        self.job.keys_moved += pipeline.keys
        self.connection.send(bytes(pipeline.data))

    def on_data(self, data: bytes) -> None:
        connection = self.connection
        try:
            self._reader.feed(data)
            replies = [*iter(self._reader.gets, _INCOMPLETE)]
        except hiredis.ProtocolError:
            connection.close()
            self.on_lost(DisconnectReason.CLOSED, "its reply is not valid RESP")
            return
        if self._save is not None and self._save.token in replies:
            replies.remove(self._save.token)
            self._save.is_done = True
        if self.job.state is JobState.HANDOFF or hiredis.ReplyError in {*map(type, replies)}:
            for reply in replies:
                if connection.connected:
                    self._handle_reply(reply)
        elif not self._count_replies(len(replies)):
            self.fail("the target sent an unexpected reply")
        if connection.connected:
            self.proceed()
            self._throttle_writes()  # Only here, so that a target that has stopped answering slows no client.

    def _count_replies(self, count: int) -> bool:
        """Mark the oldest commands as answered, and return whether that many were waiting."""
        self._replies += count
        while self._unanswered and self._replies >= self._unanswered[0][0]:
            commands, size_bytes = self._unanswered.popleft()
            self._replies -= commands
            self._unanswered_bytes -= size_bytes
        return bool(self._unanswered) or not self._replies

    def _handle_reply(self, reply: object) -> None:
        is_expected = self._count_replies(1)
        if isinstance(reply, hiredis.ReplyError) and not str(reply).endswith(LIBRARY_EXISTS_SUFFIX):
            if self.job.state is JobState.HANDOFF and not self._take_back_reason and str(reply).startswith(STALE_EPOCH):
                self._epoch = 0
            else:
                # After an error reply, the target has not claimed the slots and never will.
                self._end(JobState.FAILED, f"the target refused: {reply}")
        elif not is_expected:
            self.fail("the target sent an unexpected reply")
        elif self.job.state is JobState.HANDOFF:
            claim = reply if isinstance(reply, bytes) else b""
            if self._cluster.apply_claim(claim, self.job.slots, self.job.target_id):
                self._complete_handoff()
            else:
                self.fail("the target replied to FINISH without a valid claim")

    def on_fault(self) -> None:
        self.fail("internal error, see the log")

    # Snapshot and tail

    def proceed(self) -> None:
        """Take the job as far as it can go now."""
        job = self.job
        if self._migrations.scripting.running is not None or self._context.journal.held is not None:
            return  # A busy script's writes are not in the journal yet. Cron calls this again.
        if job.state is JobState.CONNECTING and self.connection.connected and not self._unanswered:
            self._start_snapshot()
        if self._snapshot is not None:
            self._send_snapshot(self._snapshot)
        self._send_tail()
        self._advance_handoff()

    def _start_snapshot(self) -> None:
        job = self.job
        databases = self._context.keyspace.databases
        small = take_small_snapshot(databases, job.slots)
        if small is None:
            if self._migrations.has_snapshot_child:
                return  # Each child can copy much of the memory, so jobs take turns.
            try:
                self._snapshot = ForkedSnapshot(
                    self._migrations.reactor,
                    self._migrations.replication.persistence,
                    databases,
                    job.slots,
                    self.proceed,
                )
            except OSError as error:
                self.fail(f"cannot fork for the snapshot: {error.strerror}")
                return
        self._context.journal.subscribe(self._tail)
        job.transition(JobState.SNAPSHOT if small is None else JobState.STREAMING, self._clock.unix_ms)
        self._last_sent_ms = self._clock.monotonic_ms
        if small is not None and small.commands:
            self._rate_limit.record(len(small.data), self._clock.monotonic_ms)
            self._send(small)  # First, because sending can trigger an eviction, whose DEL must follow the snapshot.
        for code in self._migrations.scripting.functions.codes:
            self._send_command(b"FUNCTION", b"LOAD", code)

    def _send_snapshot(self, snapshot: ForkedSnapshot) -> None:
        while self._unanswered_bytes < WINDOW_BYTES and not self._is_rate_limited and (pipeline := snapshot.pop()):
            self._rate_limit.record(len(pipeline.data), self._clock.monotonic_ms)
            self._send(pipeline)
        if snapshot.error is not None:
            self.fail(f"the snapshot failed: {snapshot.error}")
        elif snapshot.is_finished and self.job.state is JobState.SNAPSHOT:
            self._snapshot = None
            self.job.transition(JobState.STREAMING, self._clock.unix_ms)

    def _send_tail(self) -> None:
        if self.job.state in (JobState.STREAMING, JobState.PAUSED):
            while self._unanswered_bytes < WINDOW_BYTES and (pipeline := self._tail.pop()):
                self._send(pipeline)

    def _throttle_writes(self) -> None:
        """Slow the writers down if they keep the target from catching up, or are about to overflow the tail."""
        blocking, now_ms, state = self._blocking, self._clock.monotonic_ms, self.job.state
        if state not in (JobState.SNAPSHOT, JobState.STREAMING) or blocking.pauses.active:
            return
        excess_bytes = self._behind_bytes - HANDOFF_BACKLOG_BYTES if state is JobState.STREAMING else 0
        fill = self._tail.size_bytes / TAIL_MAX_BYTES
        if pause_ms := self._throttle.next_pause_ms(now_ms, self._tail.written_bytes, excess_bytes, fill):
            blocking.pause(PausePurpose.MIGRATION_THROTTLE, now_ms + pause_ms, writes_only=True)

    def _on_tail_data(self) -> None:
        if not self._unanswered or self._tail.size_bytes >= PIPELINE_BYTES:  # Otherwise the next reply sends it.
            self._send_tail()
        if self._tail.size_bytes > TAIL_MAX_BYTES:
            self.fail(f"the target is more than {TAIL_MAX_BYTES} bytes of writes behind; retry under a lighter load")

    # Handoff

    def _advance_handoff(self) -> None:
        job, now_ms = self.job, self._clock.monotonic_ms
        is_streaming = job.state is JobState.STREAMING and not self._is_rate_limited
        is_near = is_streaming and self._behind_bytes < HANDOFF_BACKLOG_BYTES and self._save_on_target()
        self._ready_since_ms = (self._ready_since_ms or now_ms) if is_near else 0
        if is_near and self._reserve_epoch():
            job.transition(JobState.PAUSED, self._clock.unix_ms)
            self._paused_since_ms = now_ms
            self._migrations.pause_writes(job)
            for database in self._context.keyspace.databases:
                if database.metadata.version:
                    is_home = self._cluster.owns_all([database.home_slot])
                    self._send_command(*offer_command(database, is_home=is_home))
        # Losing slots under an epoch that is not confirmed yet would disconnect the clients with held replies.
        is_drained = job.state is JobState.PAUSED and not self._behind_bytes and self._save_tail_on_target()
        if is_drained and self._cluster.is_claim_confirmed():
            if not self._cluster.owns_all(job.slots):
                self.fail("this node does not own the slots any more")
            elif self._cluster.has_open_slots(job.slots):
                self.fail("the slots are being moved with CLUSTER SETSLOT")
            else:
                job.transition(JobState.HANDOFF, self._clock.unix_ms)
                # The bus may report the claim before the answer arrives. The purge's DELs must not reach the target.
                self._context.journal.unsubscribe(self._tail)
                self._request_claim()
        elif job.state is JobState.HANDOFF and not self._epoch and not self._take_back_reason and self._reserve_epoch():
            self._request_claim()

    def _save_on_target(self) -> bool:
        """Ask the target to save the keys if they may be on this shard's disks. Return whether the job may go on."""
        has_keys = self.job.keys_moved or self._tail.written_bytes
        if self._save is None and has_keys and self._migrations.is_shard_persistent:
            self._request_save()
        return self._save is None or self._save.is_done

    def _save_tail_on_target(self) -> bool:
        """Like `_save_on_target`, for the writes that have reached a disk since that request."""
        replication, save = self._migrations.replication, self._save
        if save is None:
            return self._save_on_target()
        has_aof = replication.append_only.is_on or replication.primary.count_synced(1)
        has_saved = has_aof or self._shard_saves != save.shard_saves
        if save.is_done and has_saved and self._tail.written_bytes > save.tail_bytes:
            self._request_save()
            return False
        if not save.is_done and self._clock.monotonic_ms - self._paused_since_ms >= PAUSED_SAVE_WAIT_MS:
            self._postpone_handoff()
        return save.is_done

    def _postpone_handoff(self) -> None:
        """Resume writes until the target has saved. That suffices unless more of them reach a disk here meanwhile."""
        self._postponements += 1
        if self._postponements == HANDOFF_ATTEMPTS_MAX:
            self.fail("the target's snapshots cannot keep up with the saved writes; set `appendonly yes` on the target")
        else:
            self.job.transition(JobState.STREAMING, self._clock.unix_ms)
            self._resume_writes()

    def _request_save(self) -> None:
        self._save = _SaveRequest(self._clock.monotonic_ms, self._tail.written_bytes, self._shard_saves)
        self._send_save(self._save)

    def _send_save(self, save: _SaveRequest) -> None:
        self._send_command(b"CLUSTER", b"SYNCSLOTS", b"SAVE", self.job.name.encode(), save.token)

    def _reserve_epoch(self) -> bool:
        """Ask for an epoch for the target's claim, and return whether one is reserved."""
        try:
            self._epoch = self._cluster.reserve_epoch(self.job.target_id)
        except CommandError as error:
            self._end(JobState.FAILED, str(error))
            return False
        return self._epoch != 0

    def _request_claim(self) -> None:
        self._send_command(b"CLUSTER", b"SYNCSLOTS", b"FINISH", self.job.name.encode(), b"%d" % self._epoch)

    def _complete_handoff(self) -> None:
        if self.job.state is not JobState.HANDOFF:
            return  # This node lost its last slot and became a replica, which has already ended the job.
        self._send_command(b"CLUSTER", b"SYNCSLOTS", b"CEDED", self._cluster.my_record())
        self.connection.flush()
        self._resume_writes()
        self._close()
        self.job.transition(JobState.CLEANUP, self._clock.unix_ms)
        self._on_end(self)

    def _resume_writes(self) -> None:
        if self._paused_since_ms:
            self.job.paused_ms += self._clock.update() - self._paused_since_ms
            self._paused_since_ms = 0
            self._migrations.resume_writes(self.job)

    def cron(self) -> None:
        """Check the timeouts and advance the job."""
        job = self.job
        now_ms = self._clock.monotonic_ms
        idle_ms = now_ms - max(self._last_sent_ms, self._rate_limit.due_ms)
        save = self._save if job.state is JobState.STREAMING and self._save and not self._save.is_done else None
        if job.state is JobState.HANDOFF and self._cluster.is_owned_by(job.slots, job.target_id):
            self._complete_handoff()
        elif self._take_back_reason:
            self._take_back()
        elif self._paused_since_ms and now_ms - self._paused_since_ms >= HANDOFF_TIMEOUT_MS:
            self.fail("the target did not answer in time")
        elif not self._cluster.owns_all(job.slots):
            self.fail("this node does not own the slots any more")
        elif self._ready_since_ms and now_ms - self._ready_since_ms >= VOTES_TIMEOUT_MS:
            self.fail("no majority of the cluster approved the handoff; check that most nodes are reachable")
        elif self.is_forked and not self._unanswered and idle_ms >= SNAPSHOT_TIMEOUT_MS:
            self.fail("the snapshot's child process makes no progress")
        elif save and now_ms - save.sent_ms >= CHECKPOINT_TIMEOUT_MS:
            self.fail("the target did not save the keys in time")
        elif save and not self._unanswered and idle_ms >= SAVE_REPEAT_MS:
            self._send_save(save)
        else:
            if self._unanswered or not self.connection.connected:
                self.connection.expire(SILENCE_TIMEOUT_MS)
            self.proceed()

    # Ending the job

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        reason = f"the target: {why.value}" + f": {detail}" * bool(detail)
        if self.job.state is JobState.HANDOFF:
            # Take the slots back at once. If the target has crashed, its failover is waiting for that.
            log.warning("Slot migration %s: connection lost during the handoff: %s", self.job.name, reason)
            self._close()
        self.fail(reason)
        self.continue_take_back()

    def cancel(self) -> None:
        """Cancel the job, unless the handoff has begun."""
        if self.job.state is not JobState.HANDOFF:
            self._end(JobState.CANCELLED, "cancelled by the operator")

    def fail(self, reason: str) -> None:
        """Fail the job. During the handoff, this only starts the vote to take the slots back."""
        if self.job.state is not JobState.HANDOFF:
            self._end(JobState.FAILED, reason)
        elif self._cluster.is_owned_by(self.job.slots, self.job.target_id):
            self._complete_handoff()
        elif self._context.state.is_replica:
            self._end(JobState.FAILED, reason)
        else:
            self._take_back_reason = self._take_back_reason or reason

    def continue_take_back(self) -> None:
        """Continue taking the slots back, if that has begun, without waiting for the next `cron`."""
        if self._take_back_reason and self.job.state is JobState.HANDOFF:
            self.cron()

    def _take_back(self) -> None:
        if self._cluster.take_back_slots():
            self._end(JobState.FAILED, self._take_back_reason)
            self._migrations.fail_overridden_handoffs()

    def fail_overridden_handoffs(self) -> None:
        """Fail the handoff, because this node's new epoch overrides the target's claim."""
        if self.job.state is JobState.HANDOFF:
            self._end(JobState.FAILED, "another migration failed during its handoff, which cancels this one too")

    def _end(self, state: JobState, reason: str) -> None:
        if self.job.state.is_final or self.job.state is JobState.CLEANUP:
            return
        self.job.transition(state, self._clock.unix_ms, reason)
        self._close()
        self._resume_writes()
        log.warning("Slot migration %s to %s %s: %s", self.job.name, self.job.target_id, state.value, user_data(reason))
        self._on_end(self)

    def _close(self) -> None:
        self._context.journal.unsubscribe(self._tail)
        self.connection.close()
        self._tail.clear()
        if self._snapshot is not None:
            self._snapshot.close()
            self._snapshot = None

"""The source's side of a slot migration: the connection to the target, and the handover at the end.

Laws: a slot is given up only when the target has claimed it, under the epoch that the cluster's voters reserved for
that; from the question until then no write to it is run, and the target runs none before it knows that the slot was
given up. If the target doesn't answer, this node asks the voters for a later epoch, which those give who know of no
claim, and serves the slot again, so that a claim which comes too late loses.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING

import hiredis
from pyredis_cluster.client.resp import encode_command
from pyredis_cluster.gossip.slots import slot_ranges

from ..cluster.cluster import STALE_EPOCH
from ..errors import CommandError
from ..networking.outgoing import Address, Lost
from ..networking.tls_outgoing import outgoing
from .job import Job, JobState
from .stream import SlotStream

if TYPE_CHECKING:
    from ..server import Server
    from .migrations import Migrations

log = logging.getLogger("pyredis")

WINDOW_BYTES = 4 << 20
"""So much of the stream may be unanswered; the snapshot waits beyond it."""

TURN_NS = 2_000_000
"""How long one turn of the snapshot may keep other clients waiting."""

TURN_OUTPUT_BYTES = 256 * 1024
HANDOVER_BACKLOG_BYTES = 64 * 1024
"""Writes are held back for the handover once less than this is unanswered."""

TAIL_MAX_BYTES = 256 << 20
"""A target that falls further behind the writes than this makes the job fail."""

KNOWN_LIBRARY = "already exists"
"""How a target's answer to FUNCTION LOAD ends that has the library, or one with such functions: it keeps its own."""

SILENCE_TIMEOUT_MS = 10_000
HANDOVER_TIMEOUT_MS = 3_000
"""How long writes stay held back for a target that does not answer, before the others are asked."""

VOTES_TIMEOUT_MS = 10_000
"""How long a job that is ready for the handover waits for a majority to agree to it."""

HOLD_MS = 10_000
"""Writes are held back for so long at a time, again and again until the job ends."""


class SlotExport:
    """One outgoing job: owner of its connection, subscriber of the journal; `on_end(self)` is called once."""

    def __init__(
        self,
        server: Server,
        migrations: Migrations,
        job: Job,
        address: Address,
        on_end: Callable[[SlotExport], None],
    ) -> None:
        self.job = job
        self._server = server
        self._migrations = migrations
        self._on_end = on_end
        tls = server.config.tls_cluster
        self.connection = outgoing(server, self, address, tls=tls, output_max_bytes=TAIL_MAX_BYTES)
        self._reader = hiredis.Reader()
        self._unanswered: deque[int] = deque()
        """The sizes of the commands that the target has not answered, oldest first."""
        self._unanswered_bytes = 0
        table = server.dispatcher.table
        self._stream = SlotStream(server.keyspace.databases, job.slots, table, self._put, self._flushed)
        self._held_since_ms = 0
        self._epoch = 0
        """Under which the target may claim the slots; 0 while none is reserved, or the target has left it behind."""
        self._ready_since_ms = 0
        """Since when only the epoch is missing; 0 while more is."""
        self._doubt = ""
        """Why the slots are wanted back without knowing whether the target has claimed them."""

    # -- the connection

    def start(self) -> None:
        """start(): connect to the target and introduce the job."""
        self.job.turn(JobState.CONNECTING, self._server.clock.now_ms)
        self.connection.connect()

    def on_connected(self) -> None:
        bounds = [b"%d" % bound for pair in slot_ranges(self.job.slots) for bound in pair]
        source, name = self.job.source_id.encode(), self.job.name.encode()
        self._ask(b"CLUSTER", b"SYNCSLOTS", b"ESTABLISH", source, name, b"SLOTSRANGE", *bounds)

    def _ask(self, *args: bytes) -> None:
        self._put(encode_command(args))

    def _put(self, data: bytes) -> None:
        self.connection.send(data)
        self._unanswered.append(len(data))
        self._unanswered_bytes += len(data)

    def on_room(self) -> None:
        self._continue_snapshot()
        self._pace()

    def on_data(self, data: bytes) -> None:
        connection = self.connection
        try:
            self._reader.feed(data)
            while connection.connected and (reply := self._reader.gets()) is not False:
                self._answered(reply)
        except hiredis.ProtocolError:
            connection.close()
            self.on_lost(Lost.CLOSED, "it doesn't answer in RESP")
        if connection.connected:
            self.proceed()

    def _answered(self, reply: object) -> None:
        if not self._unanswered:
            self.fail("the target answered what it was not asked")
            return
        self._unanswered_bytes -= self._unanswered.popleft()
        if isinstance(reply, hiredis.ReplyError) and not str(reply).endswith(KNOWN_LIBRARY):
            if self.job.state is JobState.HANDOVER and not self._doubt and str(reply).startswith(STALE_EPOCH):
                self._epoch = 0
            else:
                # A refusal is a clear answer: the target has not claimed the slots and won't.
                self._end(JobState.FAILED, f"the target refused: {reply}")
        elif self.job.state is JobState.HANDOVER:
            claim = reply if isinstance(reply, bytes) else b""
            if self._server.cluster.hear_claim(claim, self.job.slots, self.job.target_id):
                self._handed_over()
            else:
                self.fail("the target answered what is no claim")

    def on_fault(self) -> None:
        self.fail("internal error, see the log")

    def _pace(self) -> None:
        """The snapshot goes on whenever the socket takes more, within the window."""
        self.connection.eager = self._snapshot_may_go_on()
        self.connection.watch()

    # -- snapshot and tail

    def _advance(self) -> None:
        """What the last answers allow: the snapshot begins or ends, writes are held, the target may claim."""
        job, now_ms = self.job, self._server.clock.now_ms
        if job.state is JobState.CONNECTING and not self._unanswered:
            job.turn(JobState.SNAPSHOT, now_ms)
            self._server.journal.subscribe(self)
            for code in self._server.scripting.functions.codes:
                self._ask(b"FUNCTION", b"LOAD", code)
        if job.state is JobState.SNAPSHOT:
            self._continue_snapshot()
        is_near = job.state is JobState.STREAMING and self._unanswered_bytes < HANDOVER_BACKLOG_BYTES
        self._ready_since_ms = (self._ready_since_ms or now_ms) if is_near else 0
        if is_near and self._reserve_epoch():
            job.turn(JobState.PAUSED, now_ms)
            self._held_since_ms = now_ms
            self._migrations.hold_writes(job, HOLD_MS)
        if job.state is JobState.PAUSED and not self._unanswered:
            if not self._server.cluster.serves_all(job.slots):
                self.fail("this node does not own the slots any more")
                return
            job.turn(JobState.HANDOVER, now_ms)
            # From here on the keys may be the target's, and what the journal says of them (our own removal of
            # them, if the bus tells of the claim before the answer comes) is no business of the target's.
            self._server.journal.unsubscribe(self)
            self._ask_to_claim()
        elif job.state is JobState.HANDOVER and not self._epoch and not self._doubt and self._reserve_epoch():
            self._ask_to_claim()

    def proceed(self) -> None:
        """proceed(): what the job waits for may be there, without a word of the target."""
        self._advance()
        self._pace()

    def _snapshot_may_go_on(self) -> bool:
        return self.job.state is JobState.SNAPSHOT and self._unanswered_bytes < WINDOW_BYTES

    def _continue_snapshot(self) -> None:
        stream = self._stream
        ends_ns = perf_counter_ns() + TURN_NS
        connection = self.connection
        while self._snapshot_may_go_on() and connection.unsent_bytes < TURN_OUTPUT_BYTES:
            if perf_counter_ns() >= ends_ns:
                return
            more = stream.step()
            self.job.keys_moved = stream.keys_sent
            if not more:
                self.job.turn(JobState.STREAMING, self._server.clock.now_ms)
                self._advance()

    def journal_entry(self, data: bytes, offset: int, database: int, args: list[bytes]) -> None:
        """The journal's subscriber: what concerns the job's slots goes to the target."""
        if args:
            self._stream.entry(database, data, args)

    def _flushed(self) -> None:
        self.fail("the database was flushed")

    # -- the handover

    def _reserve_epoch(self) -> bool:
        """Whether there is an epoch for the target to claim the slots under."""
        try:
            self._epoch = self._server.cluster.reserve_epoch(self.job.target_id)
        except CommandError as error:
            self._end(JobState.FAILED, str(error))
            return False
        return self._epoch != 0

    def _ask_to_claim(self) -> None:
        self._ask(b"CLUSTER", b"SYNCSLOTS", b"FINISH", self.job.name.encode(), b"%d" % self._epoch)

    def _handed_over(self) -> None:
        if self.job.state is not JobState.HANDOVER:
            return  # with its last slot this node became a replica, which has ended the job already
        self._ask(b"CLUSTER", b"SYNCSLOTS", b"CEDED", self._server.cluster.my_record())
        self.connection.flush()
        self._release_writes()
        self._close()
        self.job.turn(JobState.CLEANUP, self._server.clock.now_ms)
        self._on_end(self)

    def _release_writes(self) -> None:
        if self._held_since_ms:
            self.job.paused_ms = self._server.clock.update() - self._held_since_ms
            self._held_since_ms = 0
            self._migrations.release_writes(self.job)

    def cron(self) -> None:
        """cron(): a target that is silent for too long, or a handover whose answer does not come."""
        server, job = self._server, self.job
        now_ms = server.clock.now_ms
        if self._held_since_ms:
            self._migrations.hold_writes(job, HOLD_MS)
        if job.state is JobState.HANDOVER and server.cluster.owned_by(job.slots, job.target_id):
            self._handed_over()
        elif self._doubt:
            self._take_back()
        elif self._held_since_ms and now_ms - self._held_since_ms >= HANDOVER_TIMEOUT_MS:
            self.fail("the target did not answer in time")
        elif not server.cluster.serves_all(job.slots):
            self.fail("this node does not own the slots any more")
        elif self._ready_since_ms and now_ms - self._ready_since_ms >= VOTES_TIMEOUT_MS:
            self.fail("no majority of the cluster agrees to the claim: is half of it out of reach?")
        else:
            if self._unanswered or job.state is JobState.CONNECTING:
                self.connection.expire(SILENCE_TIMEOUT_MS)
            if job.state in (JobState.STREAMING, JobState.HANDOVER) and not self._epoch:
                self.proceed()

    # -- the end

    def on_lost(self, why: Lost, detail: str) -> None:
        reason = f"the target: {why.value}" + f": {detail}" * bool(detail)
        if self.job.state is JobState.HANDOVER:
            # The target may have claimed the slots and serve them already: the bus will tell, or the time-out decides.
            log.warning("Slot migration %s: connection lost in the handover: %s", self.job.name, reason)
            self._close()
        else:
            self.fail(reason)

    def cancel(self) -> None:
        """cancel(): CLUSTER CANCELSLOTMIGRATIONS; a handover under way can't be called back."""
        if self.job.state is not JobState.HANDOVER:
            self._end(JobState.CANCELLED, "cancelled by the operator")

    def fail(self, reason: str) -> None:
        """fail(reason): the slots stay here. In the handover that takes votes of who knows of no claim."""
        if self.job.state is not JobState.HANDOVER:
            self._end(JobState.FAILED, reason)
        elif self._server.cluster.owned_by(self.job.slots, self.job.target_id):
            self._handed_over()
        elif self._server.is_replica:
            self._end(JobState.FAILED, reason)
        else:
            self._doubt = self._doubt or reason

    def _take_back(self) -> None:
        """The slots are served here again, if the others know of no claim."""
        if self._server.cluster.take_back_slots():
            self._end(JobState.FAILED, self._doubt)
            self._migrations.outbid()

    def outbid(self) -> None:
        """outbid(): a new epoch of this node takes back whatever the target claims now."""
        if self.job.state is JobState.HANDOVER:
            self._end(JobState.FAILED, "another migration's slots were taken back, and with them these")

    def _end(self, state: JobState, reason: str) -> None:
        if self.job.state.ended or self.job.state is JobState.CLEANUP:
            return
        self.job.turn(state, self._server.clock.now_ms, reason)
        self._close()
        self._release_writes()
        log.warning("Slot migration %s to %s %s: %s", self.job.name, self.job.target_id, state.value, reason)
        self._on_end(self)

    def _close(self) -> None:
        self._server.journal.unsubscribe(self)
        self.connection.close()

"""The target's side of a slot migration: apply the source's commands to slots that this node does not own yet.

Only the incoming job changes the keys of those slots: they are neither expired nor evicted. It ends with FINISH, which
claims all slots at once, or its keys are purged. After the claim, writes wait until the source has released the slots.

A command is answered only once this node's replicas have it. That paces the source to the slowest replica, and the
source sends FINISH only when every command has been answered.
"""

import logging
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from ...execution.client import CLIENT_BLOCKED, CLIENT_MIGRATION, Client
from ...execution.connection import Connection
from ...host.logging import user_data
from ...persistence.checkpoints import NOT_SAVED, Checkpoint
from ...protocol.arguments.numbers import integer_or_none
from ...protocol.errors import CommandError
from ...protocol.parser import RequestParser
from ...protocol.reply import NO_REPLY, bulk
from ...storage.keyspace.slots import key_slot, slot_flags
from .job import Job, JobState

if TYPE_CHECKING:
    from .migrations import Migrations

log = logging.getLogger("pyredis")

READ_BYTES = 32 * 1024
"""The most data applied per event, which bounds the delay for other clients."""

BULK_MAX_BYTES = 1 << 40
"""Effectively unlimited, because the source has already applied its own limit."""

CLAIM_TIMEOUT_MS = 1_000
"""How long FINISH waits for another handoff to end. The source waits longer (HANDOFF_TIMEOUT_MS)."""

CANNOT_CLAIM = "The target can't take over slots now: it is failing over or sees the cluster down. Run `check`"
SLOTS_ARE_OPEN = "Slots are being moved with CLUSTER SETSLOT. Finish that migration, or run `pyredis-cluster fix`"
_CROSSED = CommandError("The target is handing slots to the source. Try again later")
_CLAIM_TIMED_OUT = CommandError(
    "The target can't take over slots now: it waits for a script or for its replicas. Try again later"
)

CONTROL_COMMANDS = frozenset({"cluster|syncslots", "cluster|restorebatch", "function|load", "select"})
"""The commands that the source may send besides writes to keys. CLUSTER RESTOREBATCH checks its own slots."""

RELEASE_WAIT_MS = 500
"""How long commands wait for the source to release the slots. After that, those for these slots are rejected."""
FSYNCS_PER_RELEASE = 8
"""Before the release arrives, both sides save nodes.conf up to twice."""


class IncomingMigration:
    """An incoming job, which takes over reading from the source's `Connection`. `on_end` is called once."""

    def __init__(
        self, migrations: Migrations, connection: Connection, job: Job, on_end: Callable[[IncomingMigration], None]
    ) -> None:
        self._migrations = migrations
        self._context = migrations.context
        self._blocking = migrations.blocking
        self._dispatcher = migrations.dispatcher
        self.job = job
        self.slots = frozenset(job.slots)
        self._is_imported = slot_flags(job.slots)
        self._connection = connection
        self._cluster = migrations.cluster
        self._primary = migrations.replication.primary
        self._on_end = on_end
        self._parser = RequestParser(BULK_MAX_BYTES)
        self._single_key_writes = self._context.table.single_key_writes()
        self._database = connection.client.db
        """The database selected by the last validated command, which may not have run yet."""
        self._replies: deque[tuple[int, bytearray]] = deque()
        """Withheld replies, each with the journal offset that the replicas must reach first."""
        self._replicas = [link for link in self._primary.links.values() if link.in_sync]
        """The links of the replicas that were in sync at the start."""
        self._checkpoint: Checkpoint | None = None
        self._save_token = b""
        self._context.keyspace.importing_slots |= self.slots
        self._listen(self)
        job.transition(JobState.SNAPSHOT, self._context.clock.real_unix_ms)

    @property
    def client(self) -> Client:
        """The client that runs the source's commands."""
        return self._connection.client

    def _listen(self, handler: IncomingMigration | Connection) -> None:
        reactor, fd = self._migrations.reactor, self._connection.fd
        reactor.remove(fd)
        reactor.add(fd, handler, self._connection.watching)

    # Connection

    def on_readable(self) -> None:
        connection = self._connection
        try:
            data = connection.sock.recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            connection.close(f"read error: {error.strerror}")
            return
        if not data:
            connection.close("closed by peer")
            return
        if self.job.state.is_final:
            return  # Rejected: the source disconnects when it reads the error.
        connection.client.last_interaction_ms = self._context.clock.monotonic_ms
        self._migrations.stats.net_input_bytes += len(data)
        self._migrations.stats.reads_processed += 1
        commands = self._parser.feed(data)
        connection.client.count_read(len(data), len(commands))
        if self._parser.error is not None:
            self.abort(f"the source's stream is broken: {self._parser.error}")
        elif commands:
            self._apply(commands)
        if connection.client.out and not connection.closed:
            self._migrations.reactor.schedule(connection)

    def on_writable(self) -> None:
        self._connection.on_writable()

    def on_fault(self) -> None:
        self.abort("internal error, see the log")

    def _apply(self, commands: list[list[bytes]]) -> None:
        stray = self._find_stray(commands)
        if stray is not None and self._context.table.find_for_replay(stray) is None:
            self.reject(
                CommandError(f"The target has no command {stray[0][:64]!r}: load the same modules on all nodes")
            )
            return
        if stray is not None or self.client.flags & CLIENT_BLOCKED:
            self.abort(f"the source sent an unexpected command: {stray[0]!r}" if stray else "data after FINISH")
            return
        out = self.client.out
        offset, start = self._context.journal.offset, len(out)
        keys_before = self._count_keys()
        self._run_trusted(commands)
        self.job.keys_moved += self._count_keys() - keys_before
        if not self.job.state.is_final and (self._replies or self._context.journal.offset != offset):
            self._replies.append((self._context.journal.offset, out[start:]))
            del out[start:]
            self._primary.request_acks()
        if not self.job.state.is_final:
            self.release_replies()

    def _run_trusted(self, commands: list[list[bytes]]) -> None:
        """Run checked commands without ACL checks. Those that came with ESTABLISH, or come after FINISH, have them."""
        client, user = self.client, self.client.user
        client.flags |= CLIENT_MIGRATION
        client.user = self._migrations.superuser
        try:
            with self._context.expiry_rule.applying():
                self._dispatcher.run(client, commands)
        finally:
            client.user = user

    def _count_keys(self) -> int:
        return sum(map(len, self._context.keyspace.databases))

    def save(self, token: bytes) -> None:
        """Handle SAVE: put the keys on disk, and then send `token` between two replies. A repeated token is ignored."""
        if token != self._save_token:
            self._save_token, self._checkpoint = token, self._start_save()

    def _start_save(self) -> Checkpoint:
        migrations = self._migrations
        if not any(map(self._context.keyspace.count_in_slot, self.job.slots)):
            return migrations.save_empty_slots(self.job.slots)
        # Writes are paused during a later SAVE, so that one is for this node only.
        return migrations.checkpoints.request() if self._save_token else migrations.save_shard()

    def _report_checkpoint(self) -> None:
        if self._checkpoint is None or self._checkpoint.is_saved is None:
            return
        is_saved, self._checkpoint = self._checkpoint.is_saved, None
        if is_saved:
            self.client.out += bulk(self._save_token)
            self._migrations.reactor.schedule(self._connection)
        else:
            self.reject(NOT_SAVED)

    def release_replies(self) -> None:
        """Send the replies to the commands that all responsive replicas have acknowledged."""
        self._report_checkpoint()
        replies = self._replies
        if not replies:
            return
        offsets = [link.ack_offset for link in self._migrations.responsive_replicas()]
        replicated = min(offsets, default=self._context.journal.offset)
        while replies and replies[0][0] <= replicated:
            self.client.out += replies.popleft()[1]
        if self.client.out:
            self._migrations.reactor.schedule(self._connection)

    def _find_stray(self, commands: list[list[bytes]]) -> list[bytes] | None:
        """Return the first command that may not run."""
        names, is_imported = self._single_key_writes, self._is_imported
        for args in commands:
            is_simple = args[0] in names and len(args) > 1 and self._database.pinned_slot is None
            if not (is_imported[key_slot(args[1])] if is_simple else self._may_run(args, is_last=args is commands[-1])):
                return args
        return None

    def _may_run(self, args: list[bytes], *, is_last: bool) -> bool:
        """Return whether `args` is a control command or a write to the imported slots only."""
        name, databases = args[0].upper(), self._context.keyspace.databases
        if name == b"SELECT" and len(args) == 2 and integer_or_none(args[1]) in range(len(databases)):
            self._database = databases[int(args[1])]
        command = self._context.table.find_for_replay(args)
        if command is None:
            return False
        if command.name in CONTROL_COMMANDS:
            # FINISH ends the incoming job, and with it the trust.
            return is_last or command.name != "cluster|syncslots" or args[2:3] == [b"SAVE"]
        positions = command.key_positions(args)
        for position in positions:
            if self._database.slot_of(args[position]) not in self.slots:
                return False
        return command.changes_data and bool(positions)

    # Ending the job

    def finish(self, args: list[bytes], epoch: int) -> bytes:
        """Claim the slots and return the reply to FINISH, or block the client for a commit or another handoff."""
        self._require_claimable()

        durability = self._cluster.durability
        offset = durability.start_commit()

        def is_ready() -> bool:
            return durability.is_committed(offset) and self._migrations.scripting.running is None

        def claim_when_possible() -> bytes | None:
            # Two nodes that hand slots to each other would both wait, with their writes paused. One gives way.
            if self._migrations.is_handing_off_to(self.job.source_id) and self.job.target_id > self.job.source_id:
                return _CROSSED.encode()
            return self._claim(epoch) if is_ready() and not self._cluster.is_handoff_in_progress() else None

        def give_up(client: Client) -> bytes:
            self._cluster.core.clock.back_off(CLAIM_TIMEOUT_MS)
            return self._claim(epoch) if is_ready() else _CLAIM_TIMED_OUT.encode()

        reply = claim_when_possible()
        if reply is None:
            timeout_ms = self._cluster.stretch_ms(CLAIM_TIMEOUT_MS)
            self._blocking.block_until(self.client, args, timeout_ms, claim_when_possible, give_up)
            return NO_REPLY
        return reply

    def _require_claimable(self) -> None:
        # If the process was stalled, the core must notice that before the claim.
        self._migrations.reactor.update_clock()
        cluster = self._cluster
        if self.job.state.is_final:
            raise CommandError("The slot migration has ended")
        # Incoming jobs are not paused, so the final save may lack their keys.
        if self._context.state.is_stopping or self._context.state.is_shutting_down:
            raise CommandError("The target is shutting down")
        if self._context.state.is_replica or not cluster.can_hand_off():
            raise CommandError(CANNOT_CLAIM)
        if not cluster.is_owned_by(self.job.slots, self.job.source_id):
            raise CommandError("The source does not own the slots")
        if cluster.has_open_slots(self.job.slots):
            raise CommandError(SLOTS_ARE_OPEN)
        # A replica that rejects a module's data would never catch up, which would leave the slots with a single copy.
        links = self._primary.links.values()
        if self._context.config.modules and not all(link in links for link in self._replicas):
            raise CommandError("A replica of the target dropped out: check that it has the same modules, and retry")

    def _claim(self, epoch: int) -> bytes:
        migrations = self._migrations
        try:
            self._require_claimable()
            core = self._cluster.core  # A single recent stall is no reason to hold up the writes to all other slots.
            usual_ms = FSYNCS_PER_RELEASE * core.stats.fsync_ms + int(2 * core.clock.round_trip_ms)
            migrations.pause_writes(self.job, RELEASE_WAIT_MS + usual_ms)
            self._cluster.claim_slots(self.job.slots, epoch)
            self._cluster.durability.journal_slots()
        except CommandError as error:
            migrations.resume_writes(self.job)
            return error.encode()
        self.job.transition(JobState.SUCCESS, self._context.clock.real_unix_ms)
        self._leave()
        if not self._connection.closed:
            self._listen(self._connection)
        record = self._cluster.my_record()
        return b"$%d\r\n%b\r\n" % (len(record), record)

    def abort(self, reason: str, state: JobState = JobState.FAILED) -> None:
        """End the job and close the connection."""
        self._fail(reason, state)
        self._connection.close("the slot migration failed")

    def reject(self, error: CommandError) -> None:
        """Fail the job and report why to the source. Closing the connection could discard that reply."""
        self._fail(str(error))
        self.client.out += error.encode()
        self._migrations.reactor.schedule(self._connection)

    def _fail(self, reason: str, state: JobState = JobState.FAILED) -> None:
        if not self.job.state.is_final:
            self.job.transition(state, self._context.clock.real_unix_ms, reason)
            log.warning("Slot migration %s from %s failed: %s", self.job.name, self.job.source_id, user_data(reason))
            self._leave()

    def _leave(self) -> None:
        self._context.keyspace.importing_slots -= self.slots
        self.client.flags &= ~CLIENT_MIGRATION
        self._on_end(self)

"""The registry of this node's incoming and outgoing slot migrations.

A slot is in at most one active job, and a role change ends every job. The keys of slots that were handed off, or whose
incoming job failed, are purged.
"""

from collections import deque
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass

from pyredis_cluster.gossip.detection.convergence import ConvergenceCheck
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.slot_map import drop_moves

from ...execution.acl.user import User
from ...execution.blocking import Blocking
from ...execution.client import Client
from ...execution.context import NodeContext
from ...execution.dispatch.dispatcher import Dispatcher
from ...execution.dispatch.replay import SAVE
from ...execution.pausing import FOREVER_MS, PausePurpose
from ...host.system import HOST
from ...modules.services import Shards
from ...networking.outgoing import Connector
from ...networking.reactor import Reactor
from ...networking.traffic import Stats
from ...persistence.checkpoints import Checkpoint, Checkpoints
from ...protocol.errors import CommandError
from ...protocol.reply import NO_REPLY, OK
from ...replication.replica_link import ReplicaLink
from ...replication.replication import Replication
from ...scripting.scripting import Scripting
from ..cluster import Cluster
from .incoming import CANNOT_CLAIM, SLOTS_ARE_OPEN, IncomingMigration
from .job import JOBS_KEPT_MAX, Job, JobState
from .moved_keys import MovedKeys
from .outgoing import OutgoingMigration
from .purge import SlotPurge
from .requests import MigrationRequests

OUTGOING_ACTIVE_MAX = 4
"""How many outgoing jobs run at a time. The others are queued."""

OUTGOING_WAITING_MAX = 1024
PURGE_TIMEOUT_MS = 5_000
"""How long an incoming job waits for the keys of an earlier migration to be purged from its slots."""

REPLICA_SILENCE_MS = 2_500
"""A replica that has not acknowledged anything for this long is not waited for. A healthy one does so every second."""

_NO_MEMORY = CommandError("the slots do not fit within the target's maxmemory: raise it or move fewer slots", "OOM")
_NOT_PURGED = CommandError("Keys of the slots are still being removed. Try again later")


@dataclass(eq=False)
class Migrations:
    """Starts, tracks and cleans up after slot migrations."""

    context: NodeContext
    blocking: Blocking
    dispatcher: Dispatcher
    reactor: Reactor
    connector: Connector
    stats: Stats
    cluster: Cluster
    scripting: Scripting
    replication: Replication
    superuser: User
    shards: Shards

    def __post_init__(self) -> None:
        self._keyspace = self.context.keyspace
        self._state = self.context.state
        self._outgoing: dict[str, OutgoingMigration] = {}
        self._waiting: deque[OutgoingMigration] = deque()
        self._incoming: dict[Client, IncomingMigration] = {}
        self._requests = MigrationRequests(self.context, self.reactor, self.cluster, self.shards)
        self._ended: deque[Job] = deque(maxlen=JOBS_KEPT_MAX)
        self._cleaning: list[Job] = []
        self._pausing: dict[Job, int] = {}
        """The jobs for which writes are paused."""
        self._promotion_check: ConvergenceCheck | None = None
        """After a promotion, leftover keys are purged once this check has confirmed the slot map."""
        self.purge = SlotPurge(
            self.context, self.blocking, self.reactor, self.cluster, self.replication.set_aside, self.on_purge_progress
        )
        self.checkpoints = Checkpoints(self.replication.persistence, self.replication.append_only, self._on_checkpoint)
        self._save_after_loss: Checkpoint | None = None
        """A save that began after this shard last lost a slot."""
        self._shard_saves: dict[Checkpoint, tuple[Checkpoint, int]] = {}
        """For each running `save_shard`, this node's own checkpoint and the offset of the request to the replicas."""
        self.moved_keys = MovedKeys(self.context.config.dbfilename)
        self._keyspace.on_flush.append(lambda: self._abort_incoming("the database was flushed"))

    # Admin commands

    def start(self, slots: Sequence[int], target_id: str, max_bytes_per_s: int = 0) -> Job:
        """Queue an outgoing job (CLUSTER MIGRATESLOTS), or raise CommandError."""
        unix_ms = self.context.clock.real_unix_ms
        job = Job(HOST.random_hex(20), True, tuple(sorted(slots)), self.cluster.my_id, target_id, unix_ms, unix_ms)
        job.max_bytes_per_s = max_bytes_per_s
        self._queue(job)
        return job

    def find_outgoing(self, slot: int) -> Job | None:
        """Return the job that is moving `slot` away or purging its keys, if any."""
        jobs = (*self._active_jobs(), *self._cleaning)
        return next((job for job in jobs if job.exporting and slot in job.slots), None)

    def start_requested(self, job: Job) -> None:
        """Queue an outgoing job for the target's request, once. Raise CommandError if that attempt has failed."""
        known = next((each for each in self.jobs() if (each.name, each.retries) == (job.name, job.retries)), None)
        if known is None:
            self._queue(job)
        elif known.state.is_final:
            raise CommandError(f"The slot migration has ended: {known.message}")

    def request_migration(self, slots: Sequence[int]) -> Job:
        """Ask the owner of `slots` to migrate them to this node (CLUSTER MIGRATION IMPORT), or raise CommandError."""
        return self._requests.start(slots, self._active_jobs())

    def _queue(self, job: Job) -> None:
        cluster = self.cluster
        address = cluster.primary_address(job.target_id)
        if job.target_id == cluster.my_id:
            raise CommandError("Slots are already served by the target node")
        if not cluster.owns_all(job.slots):
            raise CommandError("Slots are not served by this node")
        self._require_not_migrating(job.slots)
        if len(self._waiting) >= OUTGOING_WAITING_MAX:
            raise CommandError("Too many slot migrations are waiting. Try again when some have finished")
        self._log_event(job, "notice", "started")
        self._waiting.append(OutgoingMigration(self, job, address, self._on_outgoing_end))
        self._start_waiting()

    def _require_not_migrating(self, slots: Sequence[int]) -> None:
        if self.cluster.has_open_slots(slots):
            raise CommandError(SLOTS_ARE_OPEN)
        self.require_no_job(slots)

    def require_no_job(self, slots: Sequence[int]) -> None:
        """Raise CommandError if a job is moving any of these slots, so that CLUSTER SETSLOT must leave them alone."""
        # 1. MIGRATE moves a key, and deletes it on the source. 2. The job forwards that deletion to the target.
        wanted = set(slots)
        if not wanted.isdisjoint(slot for job in self._active_jobs() for slot in job.slots):
            raise CommandError("There is already an active migration of these slots")

    def _start_waiting(self) -> None:
        while self._waiting and len(self._outgoing) < OUTGOING_ACTIVE_MAX:
            outgoing = self._waiting.popleft()
            self._outgoing[outgoing.job.name] = outgoing
            outgoing.start()

    def cancel_all(self) -> None:
        """Cancel every outgoing job whose handoff has not begun (CLUSTER CANCELSLOTMIGRATIONS)."""
        for outgoing in self._outgoing_to_end():
            outgoing.cancel()

    def cancel(self, names: Container[str]) -> None:
        """Cancel the named jobs and request, unless their handoff has begun (CLUSTER MIGRATION CANCEL)."""
        if (task := self._requests.active) and task.name in names:
            self._requests.cancel("user request")
        for found in [each for each in self._incoming.values() if each.job.name in names]:
            found.abort("cancelled by the operator", JobState.CANCELLED)
        sending = [each for each in (*self._waiting, *self._outgoing.values()) if each.job.name in names]
        self._waiting = deque(each for each in self._waiting if each.job.name not in names)
        for outgoing in sending:
            outgoing.cancel()

    def _outgoing_to_end(self) -> list[OutgoingMigration]:
        """Return all outgoing jobs, and empty the queue so that ending one does not start another."""
        waiting, self._waiting = self._waiting, deque()
        return [*waiting, *self._outgoing.values()]

    def _active_jobs(self) -> list[Job]:
        sending = [outgoing.job for outgoing in [*self._outgoing.values(), *self._waiting]]
        return sending + [item.job for item in self._incoming.values()]

    def jobs(self) -> list[Job]:
        """Return the active and the recently ended jobs, newest first."""
        every = [*self._active_jobs(), *self._cleaning, *self._ended]
        return sorted(every, key=lambda job: job.created_unix_ms, reverse=True)

    def tasks(self) -> list[Job]:
        """Like `jobs`, but with one entry for all attempts of a request: the task, or on its source the latest."""
        tasks = self._requests
        tasks.update()
        by_name: dict[str, Job] = {}
        for job in filter(None, (tasks.active, *tasks.ended, *self.jobs())):
            by_name.setdefault(job.name, job)
        return sorted(by_name.values(), key=lambda job: job.created_unix_ms, reverse=True)

    def hidden_slots(self) -> int:
        """Return the bitmap of slots that KEYS, SCAN and related commands skip, because another shard has their keys.

        Local keys of those slots are half imported or about to be purged. A replica cannot know when that is the case.
        """
        is_moving_keys = self._incoming or self.purge.is_active or self._promotion_check is not None
        return self.cluster.slots_of_other_shards() if self._state.is_replica or is_moving_keys else 0

    @property
    def is_shard_persistent(self) -> bool:
        """Whether this node or a connected replica keeps the shard's keys on disk."""
        if self.replication.append_only.is_node_persistent:
            return True
        return any(link.is_saving is not None for link in self.replication.primary.links.values())

    # Source side

    def _on_outgoing_end(self, outgoing: OutgoingMigration) -> None:
        self._outgoing.pop(outgoing.job.name, None)
        if outgoing.job.state is JobState.CLEANUP:
            self._log_event(outgoing.job, "notice", f"moved {outgoing.job.keys_moved} keys")
            self._cleaning.append(outgoing.job)
            self.purge.add(outgoing.job.slots)
            self.on_purge_progress()
        else:
            # The job's message may quote a key, which not every reader of the events may see.
            self._log_event(outgoing.job, "warning", f"ended as {outgoing.job.state.value}")
            self._ended.append(outgoing.job)
            drop_moves(self.cluster.core.slot_map.leaving, slot_set.mask_of(outgoing.job.slots))
            self.blocking.check_conditions()
        self._start_waiting()

    def _log_event(self, job: Job, kind: str, outcome: str) -> None:
        text = f"Migration of {len(job.slots)} slots (first: {job.slots[0]}) to node {job.target_id} {outcome}."
        self.cluster.driver.events.add(kind, text)

    @property
    def has_snapshot_child(self) -> bool:
        """Whether a forked child is writing the snapshot of an outgoing job."""
        return any(outgoing.is_forked for outgoing in self._outgoing.values())

    @property
    def buffered_bytes(self) -> int:
        """The memory taken by data that outgoing jobs have not sent yet."""
        return sum(outgoing.buffered_bytes for outgoing in self._outgoing.values())

    def pause_writes(self, job: Job, duration_ms: int = FOREVER_MS) -> None:
        """Pause client writes for `duration_ms`, or until every job that paused them has resumed them."""
        self._pausing[job] = until_ms = self.context.clock.monotonic_ms + duration_ms
        # A target that believes this node to have failed serves the slots without waiting for their release.
        if job.exporting and self._state.is_synchronous:
            self.blocking.read_pauses.add(PausePurpose.SLOT_MIGRATION)
        self.blocking.pause(PausePurpose.SLOT_MIGRATION, until_ms, writes_only=True)

    def resume_writes(self, job: Job) -> None:
        """End the write pause of `job`."""
        self._pausing.pop(job, None)
        blocking = self.blocking
        if not any(other.exporting for other in self._pausing):
            blocking.read_pauses.discard(PausePurpose.SLOT_MIGRATION)
        if self._pausing:
            blocking.pauses.drop(PausePurpose.SLOT_MIGRATION)
            blocking.pause(PausePurpose.SLOT_MIGRATION, max(self._pausing.values()), writes_only=True)
        else:
            blocking.unpause(PausePurpose.SLOT_MIGRATION)

    @property
    def is_handing_off(self) -> bool:
        """Whether a target may be claiming slots of this node right now."""
        return any(job.state is JobState.HANDOFF for job in self._pausing)

    def is_handing_off_to(self, node_id: str) -> bool:
        return any(job.state is JobState.HANDOFF and job.target_id == node_id for job in self._pausing)

    @property
    def has_stranded_keys(self) -> bool:
        """Whether a slot outside the current handoffs has keys that may exist nowhere else."""
        moving = {slot for job in self._pausing if job.state is JobState.HANDOFF for slot in job.slots}
        return not all(slot in moving or self.purge.has_copy(slot) for slot in self._keyspace.list_used_slots())

    def on_slot_map_changed(self) -> None:
        """Resume writes and waiting claims if the claimed slots have been released."""
        self._requests.update()
        claimed = [job for job in self._pausing if not job.exporting]
        if claimed and not self.cluster.is_awaiting_release():
            for job in claimed:
                self.resume_writes(job)
            self.blocking.check_conditions()

    def on_slots_lost(self, slots: Iterable[int]) -> None:
        """Purge the keys of slots that this node no longer owns. Only a handoff shows that they are elsewhere."""
        self._save_after_loss = None
        moved = self._find_handed_off_slots()
        self.purge.add_lost(slot for slot in slots if slot not in moved)
        self.purge.add(sorted(moved))

    def _find_handed_off_slots(self) -> set[int]:
        handoffs = (each.job for each in self._outgoing.values() if each.job.state is JobState.HANDOFF)
        return {slot for job in handoffs if self.cluster.is_owned_by(job.slots, job.target_id) for slot in job.slots}

    def advance_outgoing(self) -> None:
        """Wake the outgoing jobs that were waiting for the voters to reserve or confirm an epoch."""
        for outgoing in [*self._outgoing.values()]:
            outgoing.wake()

    def fail_overridden_handoffs(self) -> None:
        """Fail the undecided handoffs, because this node has taken an epoch above their reserved ones."""
        for outgoing in [*self._outgoing.values()]:
            outgoing.fail_overridden_handoffs()

    def on_purge_progress(self) -> None:
        """Complete the jobs whose keys are gone, and wake incoming jobs that wait for empty slots."""
        for job in [*self._cleaning]:
            if not self.purge.has_pending(job.slots):
                self._cleaning.remove(job)
                job.transition(JobState.SUCCESS, self.context.clock.real_unix_ms)
                self._ended.append(job)
        self.blocking.check_conditions()

    # Target side

    def establish(self, client: Client, args: list[bytes], job: Job) -> bytes:
        """Start an incoming job or raise CommandError. The client blocks until the slots are empty."""
        self._require_importable(client, job)
        count = self._keyspace.count_in_slot
        if stray := [slot for slot in job.slots if count(slot) and not self._is_purge_due(slot)]:
            raise CommandError(f"The target holds stray keys of slot {stray[0]}. Run `pyredis-cluster fix` first")

        def start_when_empty() -> bytes | None:
            if any(map(count, job.slots)):
                return None
            try:
                self._require_importable(client, job)
                if job.is_requested:
                    self._requests.accept(job)
            except CommandError as error:
                return error.encode()
            assert client.connection is not None
            self._incoming[client] = IncomingMigration(self, client.connection, job, self._on_incoming_end)
            return OK

        reply = start_when_empty()
        if reply is None:
            self.purge.add_lost(slot for slot in job.slots if not self.purge.has_pending([slot]))
            self.blocking.block_until(client, args, PURGE_TIMEOUT_MS, start_when_empty, lambda _: _NOT_PURGED.encode())
            return NO_REPLY
        return reply

    def require_no_leftovers(self, slot: int) -> None:
        """Raise CommandError if `slot` has keys that await a purge. They may be stale, so no job may adopt them."""
        if self.is_leftover(slot) and self._keyspace.count_in_slot(slot):
            raise _NOT_PURGED

    def is_leftover(self, slot: int) -> bool:
        return self._is_purge_due(slot) and not self.cluster.is_ours(slot)

    def _is_purge_due(self, slot: int) -> bool:
        return self._promotion_check is not None or self.purge.has_pending([slot])

    def _require_importable(self, client: Client, job: Job) -> None:
        if self._state.is_replica:
            raise CommandError("Only a master can import slots")
        if client.connection is None or client in self._incoming or not client.may_block:
            raise CommandError("This connection can't import slots")
        if not self.cluster.is_owned_by(job.slots, job.source_id):
            raise CommandError("The source does not own the slots")
        if not self.cluster.can_hand_off():
            raise CommandError(CANNOT_CLAIM)
        self._require_not_migrating(job.slots)

    def find_incoming(self, client: Client, name: bytes) -> IncomingMigration:
        """Return the incoming job that `client` is sending, or raise CommandError."""
        found = self._incoming.get(client)
        if found is None or found.job.name.encode() != name:
            raise CommandError("No such slot migration")
        return found

    def save_empty_slots(self, slots: Sequence[int], *, awaits_replicas: bool = True) -> Checkpoint:
        """Start saving that arriving slots have no keys, on each node of the shard whose files may have old ones."""
        # 1. A saves a key, and moves its slot to B. 2. B deletes the key, and saves. 3. The slot returns to A.
        # 4. A crashes, loads the key, and takes it for one that it has imported.
        replication, own = self.replication, Checkpoint(is_saved=True)
        if not (empty := slot_set.mask_of(slot for slot in slots if not self._keyspace.count_in_slot(slot))):
            return own
        if replication.append_only.is_on:
            own.is_saved = replication.append_only.sync()
        elif replication.persistence.may_have_saved(empty):
            own = self.checkpoints.request()
        elif replication.append_only.is_node_persistent and self._has_absent_replica():
            # That replica may have the old keys in its snapshot, which must not be the latest one of the shard.
            if self._save_after_loss is None or self._save_after_loss.is_saved is False:
                self._save_after_loss = self.checkpoints.request()
            own = self._save_after_loss
        self.ask_replicas_to_save(slot_set.encode(empty))
        return self._include_replicas(own) if awaits_replicas else own

    def _has_absent_replica(self) -> bool:
        core = self.cluster.core
        present = {core.myself.id, *(link.node_id for link in self.responsive_replicas())}
        return any(node.id not in present for node in core.copies.holders(core.myself))

    def save_shard(self) -> Checkpoint:
        """Return a checkpoint that also waits for the snapshots of the responsive replicas."""
        # 1. This node claims the slots and crashes. 2. A replica takes over, and crashes before it has saved.
        # 3. It returns first, and leads without the keys.
        self.ask_replicas_to_save()
        return self._include_replicas(self.checkpoints.request())

    def _include_replicas(self, own: Checkpoint) -> Checkpoint:
        checkpoint = Checkpoint()
        self._shard_saves[checkpoint] = own, self.context.journal.offset
        self._end_shard_saves()
        return checkpoint

    def _end_shard_saves(self) -> None:
        for checkpoint, (own, offset) in [*self._shard_saves.items()]:
            links = self.responsive_replicas()
            if own.is_saved is not None and not any(link.is_saving or link.ack_offset < offset for link in links):
                checkpoint.is_saved = own.is_saved
                del self._shard_saves[checkpoint]

    def responsive_replicas(self) -> list[ReplicaLink]:
        """Return the links of the replicas that an incoming job waits for."""
        oldest_ms = self.context.clock.monotonic_ms - self.cluster.stretch_ms(REPLICA_SILENCE_MS)
        # A replica is online once its snapshot has been sent, but acknowledges nothing until it has loaded that.
        loaded = (link for link in self.replication.primary.links.values() if link.has_acknowledged or link.ack_offset)
        return [link for link in loaded if link.in_sync and link.ack_time_ms > oldest_ms]

    def ask_replicas_to_save(self, *args: bytes) -> None:
        """Make the replicas that keep snapshots take one, because the source's replicas drop the imported keys."""
        if self.replication.primary.links:
            self.context.journal.append_control([b"REPLCONF", b"GETACK", b"*", SAVE, *args])
            self.replication.primary.request_acks()

    def _on_checkpoint(self) -> None:
        self.release_replies()
        self.blocking.check_conditions()

    def slots_sent_by(self, client: Client) -> frozenset[int]:
        """Return the slots that `client` is filling. There are none unless it is the source of a migration."""
        return self._incoming[client].slots if client in self._incoming else frozenset()

    def _abort_incoming(self, reason: str) -> None:
        for found in [*self._incoming.values()]:
            found.abort(reason)

    def _on_incoming_end(self, ended: IncomingMigration) -> None:
        del self._incoming[ended.client]
        self._ended.append(ended.job)
        if ended.job.state is not JobState.SUCCESS:
            self.purge.add(ended.job.slots)
        elif ended.job.keys_moved:
            self.ask_replicas_to_save()

    def forget(self, client: Client) -> None:
        """Abort the incoming job of a client that has disconnected."""
        found = self._incoming.get(client)
        if found is not None:
            found.abort("the source's connection was closed")

    def release_replies(self) -> None:
        """Let incoming jobs answer the commands that the replicas have now acknowledged."""
        if self._shard_saves:
            self._end_shard_saves()
            self.blocking.check_conditions()
        for found in [*self._incoming.values()]:
            found.release_replies()

    def has_foreign_keys(self) -> bool:
        """Return whether keys of other nodes' slots are arriving or being purged."""
        return bool(self._incoming) or self.purge.is_active

    def reject_incoming(self) -> None:
        """Fail all incoming jobs, because memory is over the limit and no other key can be evicted."""
        for found in [*self._incoming.values()]:
            found.reject(_NO_MEMORY)
            if found.job.is_requested:  # Every retry would evict this node's own keys again.
                self._requests.cancel(str(_NO_MEMORY))

    # Role changes and timers

    def on_promotion(self) -> None:
        """Schedule a purge of the keys that the old primary had from unfinished or completed migrations."""
        self._save_after_loss = None
        self._promotion_check = self.cluster.start_convergence_check()

    def abort_for_role_change(self, reason: str) -> None:
        """End all jobs that can still be ended, because this node's role is changing."""
        for outgoing in self._outgoing_to_end():
            if outgoing.job.state is not JobState.HANDOFF or self._state.is_replica:
                outgoing.fail(reason)
        self._abort_incoming(reason)
        if self._state.is_replica:
            self._promotion_check = None  # A replica owns no slot, so the purge would delete all of its data.
            self.purge.clear()
            self.on_purge_progress()

    def cron(self) -> None:
        """Check timeouts and slot ownership, and start a purge that is due after a promotion."""
        for outgoing in [*self._outgoing.values()]:
            outgoing.cron()
        for found in [*self._incoming.values()]:
            if not self.cluster.is_owned_by(found.job.slots, found.job.source_id):
                found.abort("the source does not own the slots any more")
        self.checkpoints.start_waiting()
        self.release_replies()
        self._requests.cron()
        if self._promotion_check is not None and self._promotion_check.is_reached():
            self._promotion_check = None
            self.purge.add_lost(self._keyspace.list_used_slots())

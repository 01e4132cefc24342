"""Migrate slots in batches while the cluster serves clients.

The topology is read again before each batch, and a slot is done when its target owns it. If a source or target dies,
the migration waits for its shard to have a primary again.
"""

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.connections import Access
from ..admin.evictions import hold_eviction, require_no_evictions
from ..admin.libraries import copy_functions
from ..admin.plan import Address, Move
from ..admin.topology import ClusterIdentity, Member, Topology, read_member, read_topology
from ..admin.waiting import describe_disagreement, wait_for
from ..errors import ClusterUnready, MigrationFailed, NodeRefused, NodeUnreachable
from .migrate_keys import move_slot
from .migrate_slots import MigrationJob, cancel_jobs, list_jobs, start_job, supports_atomic
from .slot_keys import count_keys, describe_stray_keys

# An interruption repeats at most one batch.
BATCH_SLOTS_MAX = 512
BATCH_KEYS_MAX = 100_000
# Consecutive failures without progress.
FAILED_BATCHES_MAX = 10
# The longest time without progress. It must be long enough for a failover.
STALL_TIMEOUT_S = 60.0
AGREEMENT_TIMEOUT_S = 10.0
_STRAY_KEYS_RECHECK_S = 1.0
_RETRY_PAUSE_S = 0.25
_POLL_S = 0.02


@dataclass(slots=True)
class Progress:
    """The progress of a reshard, updated in place. `events` are messages for the user."""

    slots_total: int
    slots_done_before: int = 0
    slots_moved: int = 0
    keys_moved: int = 0
    batches: int = 0
    elapsed_s: float = 0.0
    retries: int = 0
    events: list[str] = field(default_factory=list)

    @property
    def keys_per_s(self) -> float:
        return self.keys_moved / self.elapsed_s if self.elapsed_s > 0 else 0.0


@dataclass(frozen=True, slots=True)
class Goal:
    """Slots and their destination: the current primary of the shard that contained the nodes in `shard_ids`."""

    shard_ids: frozenset[str]
    slots: tuple[int, ...]


def plan_goals(moves: Iterable[Move], topology: Topology) -> list[Goal]:
    """Convert moves to one goal per target. A goal stays valid if its target fails over."""
    by_target: dict[str, list[int]] = {}
    for move in moves:
        by_target.setdefault(move.target, []).extend(move.slots)
    return [
        Goal(
            frozenset({target, *(replica.node_id for replica in topology.replicas_of(target))}),
            tuple(sorted(slots)),
        )
        for target, slots in by_target.items()
    ]


@dataclass(frozen=True, slots=True)
class Batch:
    """Slots that move from one source to one target together."""

    source: Member
    target: Member
    slots: list[int]
    key_count: int


class Resharder:
    """Migrates slots until all goals are met, calling `on_progress` with each progress update."""

    def __init__(
        self,
        seeds: Sequence[Address],
        access: Access,
        goals: Sequence[Goal],
        on_progress: Callable[[Progress], None],
        max_bytes_per_s: int = 0,
        *,
        allows_eviction: bool = False,
    ) -> None:
        self._allows_eviction = allows_eviction
        self._guarded_targets: dict[str, Member] = {}
        """The targets that must not evict, as they were before their first batch."""
        self._max_bytes_per_s = max_bytes_per_s
        self._seeds = list(seeds)
        self._access = access
        self._identity = ClusterIdentity()
        self._goals = goals
        self._on_progress = on_progress
        self.progress = Progress(slots_total=sum(len(goal.slots) for goal in goals))
        self._started = self._last_progress = time.monotonic()
        self._failed_batches = 0
        self._checked_goals: set[Goal] = set()

    def run(self) -> Progress:
        """Migrate all slots, then wait briefly for the nodes to agree.

        Raises:
            MigrationFailed: After too many failures or too long without progress, or if stray keys would be lost.
            OperatorError: If a target evicts keys or runs out of memory, unless that is allowed.
        """
        with self._read() as topology:
            self.progress.slots_done_before = self.progress.slots_total - len(self._remaining(topology))
        while not self._advance():
            pass
        self._wait_for_agreement()
        require_no_evictions(self._guarded_targets.values())
        return self.progress

    def _advance(self) -> bool:
        """Read the topology and migrate one batch. Return whether all slots were already done."""
        with self._read() as topology:
            remaining = self._remaining(topology)
            self._update_progress(len(remaining))
            if remaining:
                self._move_next_batch(topology, remaining)
        return not remaining

    def _wait_for_agreement(self) -> None:
        """Wait for all nodes to learn the new owners. A timeout is harmless, because clients follow redirects."""

        def problem() -> str | None:
            with read_topology(self._seeds, self._access, self._identity) as topology:
                return describe_disagreement(list(topology.members.values()))

        with suppress(ClusterUnready, NodeUnreachable):
            wait_for(problem, AGREEMENT_TIMEOUT_S)

    def _read(self) -> Topology:
        """Read the topology, waiting until a node responds."""
        while True:
            try:
                return read_topology(self._seeds, self._access, self._identity)
            except NodeUnreachable as error:
                self._wait_for(str(error))

    def _remaining(self, topology: Topology) -> dict[int, Goal]:
        """Return the slots that have not reached their target."""
        return {
            slot: goal for goal in self._goals for slot in goal.slots if topology.owners.get(slot) not in goal.shard_ids
        }

    def _update_progress(self, remaining_count: int) -> None:
        now = time.monotonic()
        progress = self.progress
        moved = progress.slots_total - progress.slots_done_before - remaining_count
        if moved > progress.slots_moved:
            self._last_progress = now
            self._failed_batches = 0
        progress.slots_moved = moved
        progress.elapsed_s = now - self._started
        self._on_progress(progress)

    def _move_next_batch(self, topology: Topology, remaining: dict[int, Goal]) -> None:
        """Migrate one batch, or wait briefly if no source and target are both reachable."""
        targets = {
            goal: next((m for m in topology.primaries if m.node_id in goal.shard_ids), None) for goal in self._goals
        }
        for slot, goal in remaining.items():
            target, source = targets[goal], topology.members.get(topology.owners.get(slot, ""))
            if target is not None and source is not None:
                break
        else:
            problem = "the target has no reachable primary" if target is None else f"slot {slot} has no reachable owner"
            self._wait_for(problem)
            return
        if not self._allows_eviction:
            self._guarded_targets.setdefault(target.node_id, target)
            if not target.is_pyredis:
                require_no_evictions([self._guarded_targets[target.node_id]])
        try:
            self._check_target(topology, target, goal)
            batch = self._choose_batch(topology, source, target, goal)
            if len(batch.slots) == source.myself.slot_count and not source.myself.importing:
                self._reject_stray_keys(source, range(SLOT_COUNT))  # It is about to become a replica and lose them.
            if not target.myself.ranges:  # Clients have not sent it their changes to the libraries.
                copy_functions(source.connection, target.connection)
            hold_eviction(topology, [target], allows_eviction=self._allows_eviction)
            self._move(topology, batch)
        except (NodeUnreachable, NodeRefused) as error:
            self._on_batch_failed(str(error))

    def _check_target(self, topology: Topology, target: Member, goal: Goal) -> None:
        """Raise MigrationFailed if the target holds keys of a slot that it is about to receive.

        A goal is checked only once. After a failover, the new target deletes the keys of a partly imported batch.
        """
        if goal in self._checked_goals:
            return
        slots = set(goal.slots)
        if not supports_atomic(target.connection):
            # An interrupted key-by-key migration resumes with the keys that it has already moved.
            slots.difference_update(*(primary.myself.migrating for primary in topology.primaries))
        self._reject_stray_keys(target, slots)
        self._checked_goals.add(goal)

    def _reject_stray_keys(self, primary: Member, slots: Collection[int]) -> None:
        """Wait while the primary deletes stray keys, and raise MigrationFailed if any remain."""
        previous = None
        while problem := describe_stray_keys(primary, slots):
            if problem == previous:
                raise MigrationFailed(self._summary(f"{problem}. Run `fix`, then try again."))
            previous = problem
            self._wait_for(f"{primary.address} may be deleting stray keys", _STRAY_KEYS_RECHECK_S)
            if not (primary := read_member(primary.connection)).is_primary:
                return  # The node now has its primary's keys, and will refuse the migration.

    def _choose_batch(self, topology: Topology, source: Member, target: Member, goal: Goal) -> Batch:
        slots = [slot for slot in goal.slots if topology.owners.get(slot) == source.node_id][:BATCH_SLOTS_MAX]
        keys_max = max(BATCH_KEYS_MAX, target.key_count)  # The target may save all of its keys for each batch.
        taken = key_count = 0
        for count in count_keys(source.connection, slots):
            if taken and key_count + count > keys_max:
                break
            taken += 1
            key_count += count
        return Batch(source, target, slots[:taken], key_count)

    def _move(self, topology: Topology, batch: Batch) -> None:
        if self._max_bytes_per_s and not batch.source.is_pyredis:
            raise MigrationFailed(self._summary(f"{batch.source.address} cannot limit the rate. Omit --max-rate."))
        if supports_atomic(batch.source.connection):
            self._move_atomically(batch)
        else:
            self._move_by_key(topology, batch)

    def _move_atomically(self, batch: Batch) -> None:
        connection = batch.source.connection
        seen = list_jobs(connection)
        running = [job for job in seen if job.exporting and job.active]
        if running:
            # The job may be from an interrupted run or from another operator. Either way it must finish first.
            job = running[0]
            self._report_event(
                f"{batch.source.address} is already migrating {len(job.slots)} slots: waiting for it to finish"
            )
            self._watch(batch, job.name, set())
            return
        start_job(connection, batch.slots, batch.target.node_id, self._max_bytes_per_s)
        self.progress.batches += 1
        self._watch(batch, None, {job.name for job in seen})
        self.progress.keys_moved += batch.key_count

    def _watch(self, batch: Batch, name: str | None, before: set[str]) -> None:
        """Poll the named job, or a new one that is not in `before`, until it ends. Raise NodeRefused if it fails."""
        try:
            while True:
                job = self._find_job(list_jobs(batch.source.connection), name, before, batch)
                if job is None:
                    raise NodeRefused(batch.source.address, "CLUSTER MIGRATESLOTS", "the job has disappeared")
                if job.succeeded:
                    return
                if job.failed:
                    text = f"{job.state}: {job.message}" if job.message else job.state
                    raise NodeRefused(batch.source.address, "CLUSTER MIGRATESLOTS", text)
                self._last_progress = time.monotonic()
                self.progress.elapsed_s = self._last_progress - self._started
                self._on_progress(self.progress)
                time.sleep(_POLL_S)
        except KeyboardInterrupt:
            if name is None:  # Otherwise the job may be another operator's.
                cancel_jobs(batch.source.connection)
            raise

    @staticmethod
    def _find_job(
        jobs: Sequence[MigrationJob], name: str | None, before: set[str], batch: Batch
    ) -> MigrationJob | None:
        for job in jobs:
            if name is not None and job.name == name:
                return job
            if name is None and job.name not in before and job.slots == frozenset(batch.slots):
                return job
        return None

    def _move_by_key(self, topology: Topology, batch: Batch) -> None:
        """Migrate slot by slot, for nodes without atomic migration such as Redis."""
        others = [member for member in topology.primaries if member not in (batch.source, batch.target)]

        def count_keys(number: int) -> None:
            self.progress.keys_moved += number

        self.progress.batches += 1

        for slot in batch.slots:
            move_slot(slot, batch.source, batch.target, others, count_keys)
            self._last_progress, self._failed_batches = time.monotonic(), 0
            self.progress.slots_moved += 1
            self.progress.elapsed_s = self._last_progress - self._started
            self._on_progress(self.progress)

    def _on_batch_failed(self, text: str) -> None:
        self.progress.retries += 1
        self._failed_batches += 1
        if self._failed_batches >= FAILED_BATCHES_MAX:
            raise MigrationFailed(self._summary(f"{FAILED_BATCHES_MAX} attempts failed. Last error: {text}"))
        self._wait_for(text)

    def _wait_for(self, text: str, pause_s: float = _RETRY_PAUSE_S) -> None:
        self._report_event(text)
        if time.monotonic() - self._last_progress >= STALL_TIMEOUT_S:
            raise MigrationFailed(self._summary(f"no progress for {STALL_TIMEOUT_S:.0f} s: {text}"))
        time.sleep(pause_s)

    def _summary(self, text: str) -> str:
        progress = self.progress
        done = progress.slots_done_before + progress.slots_moved
        return f"{done} of {progress.slots_total} slots are at their target; {text}"

    def _report_event(self, text: str) -> None:
        if not self.progress.events or self.progress.events[-1] != text:
            self.progress.events.append(text)
            self._on_progress(self.progress)

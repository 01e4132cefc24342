"""Slot migrations that the target starts, with Redis's CLUSTER MIGRATION IMPORT.

A task moves no data. It asks the slots' owner for an ordinary migration under the task's name, and asks again after
each failure. The target accepts such a migration only while the task is active, so a cancelled task never moves a slot.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial

import trio
from pyredis_cluster.gossip.model.slots import slot_ranges

from ...execution.context import NodeContext
from ...host.system import HOST
from ...modules.services import Shards
from ...networking.reactor import Reactor
from ...protocol.errors import CommandError
from ..cluster import Cluster
from .job import JOBS_KEPT_MAX, Job, JobState

POLL_INTERVAL_MS = 1_000
"""How often a request is repeated until the source connects. The reply reports an attempt that has failed."""

RETRY_STEP_MS = 1_000
RETRY_DELAY_MAX_MS = 30_000
"""Each attempt may fork the source, so the delay grows with every failure."""


class MigrationRequests:
    """The active task, of which there is at most one, and the recently ended ones."""

    def __init__(self, context: NodeContext, reactor: Reactor, cluster: Cluster, shards: Shards) -> None:
        self._clock = context.clock
        self._state = context.state
        self._reactor = reactor
        self._cluster = cluster
        self._shards = shards
        self.active: Job | None = None
        self.ended: deque[Job] = deque(maxlen=JOBS_KEPT_MAX)
        self._attempt: Job | None = None
        """The incoming job of the active task, once the source has connected."""
        self._asking = trio.CancelScope()

    def start(self, slots: Sequence[int], running: Sequence[Job]) -> Job:
        """Start a task unless a job is `running`, or raise Redis's error. It replaces one that waits for a retry."""
        cluster, ordered = self._cluster, tuple(sorted(slots))
        self.update()
        if self._state.is_replica:
            raise CommandError("slot migration not allowed on replica.")
        cluster.primary_address(cluster.my_id)  # This rejects a witness.
        if cluster.has_open_slots(ordered):
            raise CommandError("all slot states must be STABLE to start a slot migration task.")
        importing = set(self.active.slots if self.active else ())
        for first, last in slot_ranges(ordered):
            if not importing.isdisjoint(range(first, last + 1)):
                raise CommandError(f"overlapping import exists for slot range: {first}-{last}")
        source_id = self._find_source(ordered)
        if running or (self.active and self.active.state is not JobState.RETRYING):
            raise CommandError("another ASM task is already in progress")
        self.cancel("new import requested")
        unix_ms = self._clock.real_unix_ms
        self.active = task = Job(HOST.random_hex(20), False, ordered, source_id, cluster.my_id, unix_ms, unix_ms)
        task.transition(JobState.CONNECTING, unix_ms)
        self._asking = self._reactor.start_task(self, partial(self._ask_source, task))
        return task

    def _find_source(self, slots: Sequence[int]) -> str:
        owners = [*map(self._cluster.owner_id, slots)]
        if "" in owners:
            raise CommandError(f"slot has no owner: {slots[owners.index('')]}")
        if len(set(owners)) > 1:
            raise CommandError("slots belong to different source nodes")
        if owners[0] == self._cluster.my_id:
            raise CommandError("this node is already the owner of the slot range")
        return owners[0]

    async def _ask_source(self, task: Job) -> None:
        """Request one attempt until it fails, or until `accept` cancels this."""
        if task.state is JobState.RETRYING:
            await self._reactor.sleep(min((task.retries + 1) * RETRY_STEP_MS, RETRY_DELAY_MAX_MS))
            task.retries += 1
            task.transition(JobState.CONNECTING, self._clock.real_unix_ms)
        words = f"CLUSTER SYNCSLOTS REQUEST {task.target_id} {task.name} {task.retries}".encode().split()
        while True:
            try:
                task.source_id = self._find_source(task.slots)
            except CommandError as error:
                self.cancel(f"a change of ownership: {error.message}")
                return
            reply = await self._shards.call(task.source_id, [*words, *task.slot_bounds])
            if reply != b"OK":
                break
            await self._reactor.sleep(POLL_INTERVAL_MS)
        self._retry_later(task, reply.message if isinstance(reply, CommandError) else "the source did not answer")

    def _retry_later(self, task: Job, reason: str) -> None:
        task.transition(JobState.RETRYING, self._clock.real_unix_ms, reason)
        self._attempt = None
        self._asking = self._reactor.start_task(self, partial(self._ask_source, task))

    def accept(self, attempt: Job) -> None:
        """Make an incoming job the attempt of the active task, or raise CommandError if that did not request it."""
        task = self.active
        if task is None or (task.name, task.slots) != (attempt.name, attempt.slots):
            raise CommandError("The import task has ended")
        self._attempt = attempt
        self._asking.cancel()
        task.transition(JobState.SNAPSHOT, self._clock.real_unix_ms)

    def update(self) -> None:
        """Apply the outcome of the attempt. A claim counts only once the source can no longer take the slots back."""
        task, attempt = self.active, self._attempt
        if task is None or attempt is None or not attempt.state.is_final:
            return
        if attempt.state is not JobState.SUCCESS:
            self._retry_later(task, attempt.message)
        elif self._cluster.is_awaiting_release():
            task.transition(JobState.HANDOFF, self._clock.real_unix_ms)
        elif self._cluster.owns_all(task.slots):
            self._end(task, JobState.SUCCESS, "")
        else:
            self._retry_later(task, "the source took the slots back")

    def cancel(self, reason: str) -> None:
        """End the active task, unless it has claimed the slots. The caller must end its incoming job."""
        self.update()
        if self.active is not None and self.active.state is not JobState.HANDOFF:
            self._end(self.active, JobState.CANCELLED, f"Cancelled due to {reason}")

    def _end(self, task: Job, state: JobState, message: str) -> None:
        task.transition(state, self._clock.real_unix_ms)
        task.message = message
        self.ended.appendleft(task)
        self.active = self._attempt = None
        self._asking.cancel()

    def cron(self) -> None:
        """Follow the attempt and this node's role."""
        self.update()
        if self._state.is_replica:
            self.cancel("switching to replica")

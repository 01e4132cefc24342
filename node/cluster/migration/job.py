"""The state of a slot migration, as CLUSTER GETSLOTMIGRATIONS reports it."""

import enum
from dataclasses import dataclass
from functools import cached_property

from pyredis_cluster.gossip.model.slots import slot_ranges
from pyredis_cluster.gossip.model.transitions import Transitions

JOBS_KEPT_MAX = 128
"""How many ended jobs are still reported."""


class JobState(enum.Enum):
    """The states of a job. The values are Valkey's."""

    WAITING = "waiting-to-start"
    RETRYING = "waiting-to-retry"
    """Only for a request, which Valkey does not have."""
    CONNECTING = "connecting"
    SNAPSHOT = "snapshotting"
    STREAMING = "streaming-buffer"
    PAUSED = "paused"
    HANDOFF = "failover-granted"
    CLEANUP = "cleaning-up"
    SUCCESS = "success"
    FAILED = "failed"
    CANCELLED = "cancelled"

    @property
    def is_final(self) -> bool:
        """Whether the job has ended."""
        return self in (JobState.SUCCESS, JobState.FAILED, JobState.CANCELLED)


_ABORTED = {JobState.FAILED, JobState.CANCELLED}
_ENDED: dict[JobState, set[JobState]] = {JobState.SUCCESS: set(), JobState.FAILED: set(), JobState.CANCELLED: set()}
_SOURCE_TRANSITIONS = Transitions(
    {
        JobState.WAITING: {JobState.CONNECTING, *_ABORTED},
        JobState.CONNECTING: {JobState.SNAPSHOT, *_ABORTED},
        JobState.SNAPSHOT: {JobState.STREAMING, *_ABORTED},
        JobState.STREAMING: {JobState.PAUSED, *_ABORTED},
        JobState.PAUSED: {JobState.HANDOFF, JobState.STREAMING, *_ABORTED},  # A slow save postpones the handoff.
        JobState.HANDOFF: {JobState.CLEANUP, JobState.FAILED},
        JobState.CLEANUP: {JobState.SUCCESS},
        **_ENDED,
    }
)
_TARGET_TRANSITIONS = Transitions(
    {
        # An incoming job goes from WAITING to SNAPSHOT, and ends. The other states are those of a request.
        # A request returns to SNAPSHOT whenever the source starts another attempt.
        JobState.WAITING: {JobState.SNAPSHOT, JobState.CONNECTING},
        JobState.CONNECTING: {JobState.SNAPSHOT, JobState.RETRYING, JobState.CANCELLED},
        JobState.RETRYING: {JobState.SNAPSHOT, JobState.CONNECTING, JobState.CANCELLED},
        JobState.SNAPSHOT: {JobState.SNAPSHOT, JobState.HANDOFF, JobState.RETRYING, *_ENDED},
        JobState.HANDOFF: {JobState.SNAPSHOT, JobState.HANDOFF, JobState.RETRYING, JobState.SUCCESS},
        **_ENDED,
    }
)


@dataclass(eq=False)
class Job:
    """One migration, on either side. `slots` is in ascending order."""

    name: str
    exporting: bool
    slots: tuple[int, ...]
    source_id: str
    target_id: str
    created_unix_ms: int
    updated_unix_ms: int
    state: JobState = JobState.WAITING
    message: str = ""
    max_bytes_per_s: int = 0
    """The rate limit for the snapshot, or 0."""
    keys_moved: int = 0
    paused_ms: int = 0
    """How long writes were paused for the handoff."""
    is_requested: bool = False
    """Whether it is an attempt of the target's request, whose name it has."""
    retries: int = 0
    """The number of that task's earlier attempts."""
    started_unix_ms: int = -1
    ended_unix_ms: int = -1
    """When the outcome was decided, which is before the cleanup."""

    def transition(self, state: JobState, unix_ms: int, message: str = "") -> None:
        """Move to `state`, and record the time."""
        (_SOURCE_TRANSITIONS if self.exporting else _TARGET_TRANSITIONS).move(self.state, state)
        if self.state in (JobState.WAITING, JobState.RETRYING) and not state.is_final:
            self.started_unix_ms = unix_ms
        if self.ended_unix_ms < 0 and (state.is_final or state is JobState.CLEANUP):
            self.ended_unix_ms = unix_ms
        self.state = state
        self.updated_unix_ms = unix_ms
        self.message = message or self.message

    @cached_property
    def slot_ranges(self) -> str:
        """The slots in the format of CLUSTER NODES, such as "0-99 200"."""
        return " ".join(f"{first}-{last}" if first != last else f"{first}" for first, last in slot_ranges(self.slots))

    @property
    def slot_bounds(self) -> list[bytes]:
        """The slots as the arguments `start end [start end ...]`."""
        return [b"%d" % bound for pair in slot_ranges(self.slots) for bound in pair]

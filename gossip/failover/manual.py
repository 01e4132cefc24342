"""The primary's side of a manual failover: let the replica catch up, then pause writes until it takes over.

A replica that reaches the offset at which writes were paused has every acknowledged write. It also needs the primary's
own vote, which the primary casts only during that pause. A primary that has voted resumes only under a later epoch.
"""

from dataclasses import dataclass
from math import inf
from types import NoneType
from typing import Final

from ..detection.cluster_state import Health
from ..durability.leadership import Leadership
from ..model.effects import PauseWrites, ResumeWrites
from ..model.interfaces import LocalReplication
from ..model.member import ClusterNode
from ..model.messages import Kind, Message
from ..model.transitions import Transitions
from ..model.view import ClusterView
from ..ownership.slot_handoff import SlotHandoff
from ..ownership.voting import Voter
from ..recovery.copies import Copies
from ..state.clock import Clock
from ..state.outbox import Outbox

MANUAL_TIMEOUT_MS = 5000
"""How long the replica tries (Redis: CLUSTER_MF_TIMEOUT)."""
MANUAL_PAUSE_MS = 2 * MANUAL_TIMEOUT_MS
"""How long the primary pauses writes if the replica neither takes over nor cancels."""
CATCH_UP_MS = 3500
"""How long the primary throttles writes for a lagging replica before it pauses them anyway.

Clients wait for whatever lag remains at the pause. The rest of MANUAL_TIMEOUT_MS covers that and the election.
"""
CATCH_UP_LAG_BYTES = 128 * 1024
"""The lag at which writes are paused. A replica applies this much in a few milliseconds."""
THROTTLE_PAUSE_MS = 40
"""Writes are throttled by pausing them repeatedly for this long, with THROTTLE_GAP_MS in between."""
THROTTLE_GAP_MS = 10
"""Long enough to run the waiting writes, but too short for the replica to fall far behind again."""


@dataclass(slots=True)
class _Pause:
    """The phase in which writes are paused."""

    replica_id: str
    nonce: int
    since_ms: float


@dataclass(slots=True)
class _CatchUp:
    """The phase before the pause, in which writes are throttled."""

    replica_id: str
    nonce: int
    until_ms: float
    phase_ends_ms: float
    is_pausing: bool = False


_TRANSITIONS: Final = Transitions[type](
    {
        NoneType: {NoneType, _CatchUp},
        _CatchUp: {NoneType, _CatchUp, _Pause},
        _Pause: {NoneType, _Pause},  # A new attempt of the same replica continues the pause.
    }
)


class FailoverPause:
    """Throttles and pauses a primary's writes for a manual failover."""

    def __init__(
        self, replication: LocalReplication, clock: Clock, view: ClusterView, outbox: Outbox, health: Health,
        copies: Copies, handoff: SlotHandoff, voter: Voter, leadership: Leadership,
    ) -> None:  # fmt: skip
        self._replication = replication
        self._clock = clock
        self._outbox = outbox
        self._health = health
        self._copies = copies
        self._handoff = handoff
        self._voter = voter
        self._leadership = leadership
        self._myself = view.myself
        self._state: _CatchUp | _Pause | None = None

    def _enter(self, state: _CatchUp | _Pause | None) -> None:
        _TRANSITIONS.move(type(self._state), type(state))
        self._state = state

    @property
    def is_active(self) -> bool:
        """Whether writes are paused for a replica."""
        return isinstance(self._state, _Pause)

    @property
    def nonce(self) -> int:
        """The nonce of the attempt for which writes are paused, or 0."""
        return self._state.nonce if isinstance(self._state, _Pause) else 0

    def deadline_ms(self) -> float:
        state = self._state
        return state.since_ms + self._clock.stretch_ms(MANUAL_PAUSE_MS) if isinstance(state, _Pause) else inf

    def tick(self) -> None:
        if self._clock.now_ms >= self.deadline_ms():
            self.end()

    def on_start(self, sender: ClusterNode, message: Message) -> None:
        if not self._myself.is_primary or sender.primary_id != self._myself.id:
            return
        if self._leadership.is_recovering:
            return  # Its offset and even its role are not final yet.
        if not (self._health.confirmed or self._health.is_isolated or self.is_active):
            return  # After a stall, its last replies wait for the confirmation, and a demotion would discard them.
        if self._handoff.is_in_progress():
            return  # The replica's new epoch would decide who owns the slots. It will retry.
        if self._is_busy_with_other_replica(sender):
            return  # The other replica's pause must last until it has taken over or given up.
        nonce = message.body[0]
        if self.nonce != nonce:
            lag_bytes = self._replication.offset() - self._copies.offset_of(sender)
            if not self.is_active and self._continue_catch_up(sender.id, nonce, lag_bytes):
                return  # The replica will retry.
            self._enter(_Pause(sender.id, nonce, self._clock.now_ms))
            self._outbox.log("notice", f"Manual failover requested by replica {sender.label}.")
            self._outbox.emit(PauseWrites(self.deadline_ms(), is_final=True))
        offset = self._replication.offset()
        # A demotion would disconnect the clients whose replies are still waiting for a commit.
        if self._leadership.followers.acknowledged_offset(offset) == offset == self._replication.durable_offset():
            self._outbox.send_to(sender, Kind.MF_OFFSET, (nonce, offset, self._myself.config_epoch))

    def _is_busy_with_other_replica(self, replica: ClusterNode) -> bool:
        state = self._state
        if state is None or state.replica_id == replica.id:
            return False
        return isinstance(state, _Pause) or self._clock.now_ms < state.until_ms

    def _continue_catch_up(self, replica_id: str, nonce: int, lag_bytes: int) -> bool:
        """Throttle writes and return True while the replica is too far behind for a pause."""
        now_ms = self._clock.now_ms
        catch_up = self._state
        if not isinstance(catch_up, _CatchUp) or catch_up.nonce != nonce:
            catch_up = _CatchUp(replica_id, nonce, now_ms + CATCH_UP_MS, now_ms)
            self._enter(catch_up)
        if lag_bytes <= CATCH_UP_LAG_BYTES or now_ms >= catch_up.until_ms:
            return False
        if now_ms >= catch_up.phase_ends_ms:
            catch_up.is_pausing = not catch_up.is_pausing
            phase_ms = THROTTLE_PAUSE_MS if catch_up.is_pausing else THROTTLE_GAP_MS
            catch_up.phase_ends_ms = now_ms + phase_ms  # Counted from now, because a starved node ends a phase late.
            if catch_up.is_pausing:
                self._outbox.emit(PauseWrites(catch_up.phase_ends_ms))
        return True

    def on_cancel(self, sender: ClusterNode, message: Message) -> None:
        state = self._state
        if state is not None and (state.replica_id, state.nonce) == (sender.id, message.body[0]):
            if self.is_active:
                self._voter.successors.dismiss()
            self.end()

    def end(self) -> None:
        """Resume writes if they are paused."""
        if self.is_active:
            self._outbox.emit(ResumeWrites())
        self._enter(None)

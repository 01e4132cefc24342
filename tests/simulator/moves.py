"""Drive the cores through the handoff of an atomic slot migration, to check the ownership rules of `gossip/`.

The source sends FINISH, the target claims the slots under a new epoch, and the source releases them. These messages
depend on the simulated network's reachability. No keys move: the code that moves them runs in `tests.simulator.nodes`.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.errors import ClusterError, StaleEpoch

if TYPE_CHECKING:
    from pyredis_cluster.gossip.core import ClusterCore
    from pyredis_cluster.gossip.model.member import NodeRecord

    from .cluster import Simulation
    from .hosts import SimNode

POLL_MS = 100.0
EPOCH_POLL_MS = 2.0
"""How often the source checks whether a majority has granted the epoch for the target's claim."""
HANDOFF_TIMEOUT_MS = 3000.0
"""How long writes stay paused for a silent target."""
STREAM_TIMEOUT_MS = 10_000.0
STEP_MS = (0.1, 20.0)
"""The range of the delay of each handoff message, including the target's wait for its replicas."""


class SlotMove:
    """One migration job, which removes itself from `simulation.moves` when it ends."""

    def __init__(self, simulation: Simulation, source: SimNode, target: SimNode, slots: int) -> None:
        self._simulation = simulation
        self.source = source
        self.target = target
        self.slots = slots
        self._source_core = source.core
        self._target_core = target.core
        self.is_handing_off = False
        self._deadline_ms = 0.0
        self._is_taking_back = False
        """Whether the source is taking the slots back."""
        self._target_role_changes = target.role_changes

    def start(self, stream_ms: float) -> bool:
        """Start the job, whose snapshot takes `stream_ms`, and return whether that was possible."""
        if not self._is_source_alive() or not self._is_connected() or not self._owns_all():
            return False
        if any(move.slots & self.slots for move in self._simulation.moves):
            return False
        self._simulation.moves.append(self)
        self._deadline_ms = self._simulation.now_ms + stream_ms + STREAM_TIMEOUT_MS
        self._simulation.at(self._simulation.now_ms + stream_ms, self._start_handoff)
        return True

    def _is_source_alive(self) -> bool:
        """Return whether the source's original process is running."""
        return self.source.running and self.source.core is self._source_core

    def _is_connected(self) -> bool:
        network = self._simulation.network
        target = self.target
        is_target_alive = target.running and target.core is self._target_core
        is_reachable = network.reachable(self.source, target) and network.reachable(target, self.source)
        return is_target_alive and is_reachable and not network.refused(self.source, target)

    def _owns_all(self) -> bool:
        core = self._source_core
        return core is not None and core.myself.is_primary and core.myself.owned & self.slots == self.slots

    def _send(self, handler: Callable[..., None], *args: Any) -> None:
        """Deliver a handoff message after a random delay."""
        simulation = self._simulation
        simulation.at(simulation.now_ms + simulation.rng.uniform(*simulation.move_step_ms), handler, *args)

    def _start_handoff(self) -> None:
        """Reserve an epoch, pause writes and ask the target to claim the slots."""
        core, now_ms = self._source_core, self._simulation.now_ms
        if self not in self._simulation.moves:
            return
        if self.source.core is not core or core is None:
            self._end()
        elif not self.source.running:
            self._simulation.at(now_ms + POLL_MS, self._start_handoff)
        elif not self._owns_all() or not self._is_connected() or now_ms > self._deadline_ms:
            self._end()
        elif not (epoch := self._reserve(core)):
            self._simulation.at(now_ms + (EPOCH_POLL_MS if core.health.ok else POLL_MS), self._start_handoff)
        else:
            self.is_handing_off = True
            self._deadline_ms = now_ms + HANDOFF_TIMEOUT_MS
            self.source.hold(self.slots)
            self._send(self._claim, epoch)
            self._simulation.at(now_ms + POLL_MS, self._watch)

    def _reserve(self, core: ClusterCore) -> int:
        """Return the epoch for the claim, or 0 if there is none yet."""
        if not core.health.ok or self.source.failover_paused():
            return 0
        try:
            return admin.reserve_epoch(core, self.target.id, self.source.clock())
        except ClusterError:
            return 0
        finally:
            self.source.apply()

    def _claim(self, epoch: int) -> None:
        """Handle FINISH on the target."""
        target, core = self.target, self._target_core
        if core is None or target.core is not core:
            return
        if target.stopped:
            self._simulation.at(target.paused_until_ms + POLL_MS / 100, self._claim, epoch)
            return
        if not self._simulation.reachable(self.source, target):
            return
        core.advance(target.clock())
        target.apply()
        answer: NodeRecord | ClusterError
        try:
            self._require_claimable()
            admin.claim_slots(core, self.slots, epoch, target.clock())
            answer = core.myself.record
            self._simulation.trace_event(
                target, "claims", f"{self.slots.bit_count()} slots of {self.source.index} in {epoch}"
            )
        except ClusterError as rejection:
            answer = rejection
        target.apply()
        self._send(self._on_reply, answer)

    def _require_claimable(self) -> None:
        core = self._target_core
        assert core is not None
        source = core.nodes.get(self.source.id)
        if not core.myself.is_primary or not core.health.ok or self.target.failover_paused():
            raise ClusterError("I can't take over slots now")
        if self.target.role_changes != self._target_role_changes:
            raise ClusterError("The slot migration has ended")
        if source is None or source.owned & self.slots != self.slots:
            raise ClusterError("The source does not own the slots")

    def _on_reply(self, answer: NodeRecord | ClusterError) -> None:
        """Handle the target's reply on the source."""
        core = self._source_core
        network = self._simulation.network
        if not self.is_handing_off or core is None or self.source.core is not core:
            return
        if not network.reachable(self.target, self.source):
            return
        if self.source.stopped:
            self._simulation.at(self.source.paused_until_ms + POLL_MS / 100, self._on_reply, answer)
        elif isinstance(answer, StaleEpoch):
            self._retry_claim()
        elif isinstance(answer, ClusterError):
            self._end()
        else:
            self._release(answer)

    def _retry_claim(self) -> None:
        """Retry with a later epoch while writes stay paused."""
        core = self._source_core
        if not self.is_handing_off or core is None or self.source.core is not core or self._is_taking_back:
            return
        epoch = self._reserve(core) if self.source.running else 0
        if epoch:
            self._send(self._claim, epoch)
        else:
            self._simulation.at(self._simulation.now_ms + EPOCH_POLL_MS, self._retry_claim)

    def _watch(self) -> None:
        """Run the source's periodic checks."""
        core = self._source_core
        if not self.is_handing_off or core is None:
            return
        if self.source.core is not core:
            self._end()
            return
        if self.source.running:
            owner = core.nodes.get(self.target.id)
            if owner is not None and owner.owned & self.slots == self.slots:
                self._end()
                return
            if self._is_taking_back and self._take_back(core):
                return
            if self._simulation.now_ms >= self._deadline_ms or not self._owns_all():
                self.fail()
        self._simulation.at(self._simulation.now_ms + POLL_MS, self._watch)

    def _release(self, claim: NodeRecord) -> None:
        core = self._source_core
        assert core is not None
        admin.apply_claim(core, claim, self.source.clock())
        self._end()
        self.source.apply()
        self._send(self._on_release, core.myself.record)

    def _on_release(self, record: NodeRecord) -> None:
        """Handle the source's release on the target."""
        target, core = self.target, self._target_core
        if core is None or target.core is not core or not self._simulation.network.reachable(self.source, target):
            return
        if target.stopped:
            self._simulation.at(target.paused_until_ms + POLL_MS / 100, self._on_release, record)
            return
        admin.apply_release(core, record, target.clock())
        target.apply()

    def abort_for_role_change(self) -> None:
        """Fail the job if a role change of the source requires that."""
        core = self._source_core
        if self.source.core is core and core is not None and (not self.is_handing_off or not core.myself.is_primary):
            self.fail()

    def fail(self) -> None:
        """End the job or, during the handoff, start taking the slots back."""
        core = self._source_core
        if not self.is_handing_off or core is None or not core.myself.is_primary or self.source.core is not core:
            self._end()
        else:
            self._is_taking_back = True

    def _take_back(self, core: ClusterCore) -> bool:
        taken = admin.take_back_slots(core, self.source.clock())
        if taken:
            for other in list(self._simulation.moves):
                if other.source is self.source and other.is_handing_off:
                    other._end()  # The new epoch overrides every handoff of this source.
        self.source.apply()
        return taken

    def _end(self) -> None:
        self.is_handing_off = False
        if self in self._simulation.moves:
            self._simulation.moves.remove(self)
            self.source.release(self.slots)

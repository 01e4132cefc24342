"""Compute `cluster_state`, which decides whether this node serves clients.

The state is `fail` if a slot has no live owner (`cluster-require-full-coverage`), or if so many voters are unreachable
that they could form a majority and elect a successor. After a start, a stall or an isolation, a primary must first be
confirmed by a majority. A restarted primary also waits until its copy of the data has been chosen.
"""

from collections.abc import Callable

from ..model.config import ClusterConfig
from ..model.effects import StateChanged
from ..model.member import LEARNER, NEVER, ClusterNode
from ..model.protocol import PROTOCOL_VERSION_MIN
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records
from .convergence import ConvergenceCheck
from .detector import Detector

SPARE_PROBES = 3
"""How many more voters of a large cluster are probed in each period than a majority needs."""


class Health:
    """The cluster state as this node sees it. If `ok` is False, `reason` says why."""

    def __init__(
        self, config: ClusterConfig, clock: Clock, view: ClusterView, outbox: Outbox, records: Records,
        detector: Detector, start_check: Callable[[], ConvergenceCheck], *, confirmed: bool,
    ) -> None:  # fmt: skip
        self._config = config
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._records = records
        self._detector = detector
        self._start_check = start_check
        self._myself = view.myself
        self._slot_map = view.slot_map
        self.ok = False
        self.reason = "starting"
        self.is_isolated = False
        """Whether the unreachable voters could form a majority, or the cluster has gone on without this primary."""
        self.may_be_replaced = False
        """Whether this is a primary that one of its replicas may have replaced, or may have to replace."""
        self.is_catching_up = False
        """Whether this node has been away, and has yet to fetch a later catalog."""
        self._was_away = not confirmed
        self._disowned_until_ms = NEVER
        self._convergence = None if confirmed else start_check()
        """The pending confirmation, if any."""

    @property
    def confirmed(self) -> bool:
        return self._convergence is None

    def common_protocol(self) -> int:
        """Return the highest protocol version that all members are known to have, including failed ones. O(members).

        Check it before each use of a feature, because it falls when a member is rolled back or an older one joins.
        """
        if not self.confirmed:  # There may be members that this node has not heard of.
            return PROTOCOL_VERSION_MIN
        return min(node.record.protocol or PROTOCOL_VERSION_MIN for node in self._view.nodes.values())

    def require_confirmation(self) -> None:
        """Stop trusting the local view until a majority confirms it, because updates may have been missed."""
        self._convergence, self._was_away = self._start_check(), True

    def on_disowned(self, member: ClusterNode) -> None:
        """Handle a member's reply that it has removed this node, and that every slot has another owner."""
        # 1. Half or more of the voters are down, and the operator forgets them. 2. The others take over their slots.
        # 3. They return together, and are a quorum of the members that they know.
        if self._myself.owned:
            if self._clock.now_ms >= self._disowned_until_ms:
                self._outbox.log("warning", f"{member.label} has removed this node, and its slots have other owners.")
            self._disowned_until_ms = self._clock.now_ms + self._config.report_window_ms
            self._clock.mark_dirty()

    def on_confirmed(self) -> None:
        """Mark this node as confirmed. A learner becomes a voter."""
        self._clock.mark_dirty()
        self._convergence = None
        if self._myself.is_learner:
            self._records.change_self(flags=self._myself.record.flags & ~LEARNER)

    def probe_for_confirmation(self) -> None:
        """Probe the members that a pending confirmation is waiting for."""
        if self._convergence is None:
            return
        if not self._view.is_large():
            self._detector.probe_voters()
        elif not self.is_isolated:
            missing, detector = self._convergence.find_missing(), self._detector
            needed = len(missing) - len(self._view.voter_ids()) + self._view.majority()
            expected = len(detector.unanswered) - len(detector.silent_for(self._config.quorum_timeout_ms))
            detector.probe_some([node for node in missing if not node.failed], max(0, needed - expected) + SPARE_PROBES)

    def deadline_ms(self) -> float:
        due_ms = self._detector.first_deadline_ms(self._config.quorum_timeout_ms)
        return due_ms if self._convergence is None else min(due_ms, self._convergence.deadline_ms())

    def check_quorum(self) -> bool:
        """Update `is_isolated`, and return whether a pending confirmation has found its majority. O(suspects)."""
        voters, learners = self._unreachable()
        self.is_isolated = voters > 0 and len(self._view.voter_ids()) - voters < self._view.blocking_quorum(learners)
        self.is_isolated |= self._clock.now_ms < self._disowned_until_ms and self._myself.owned != 0
        if self.is_isolated:
            self.require_confirmation()
            return False
        return self._convergence is not None and self._convergence.is_reached()

    def update_state(self, reason: str, *, has_caught_up: bool) -> None:
        """Recompute the state after `check_quorum`.

        `reason` says why this primary cannot lead its shard, or is "". `has_caught_up` is that of `CatalogAgreement`.
        """
        if self.is_isolated:
            reason = "no quorum"
        elif (self._myself.is_primary or self._myself.record.catalog.version) and not self.confirmed:
            reason = "not confirmed by a majority yet"
        self.may_be_replaced = bool(reason) and self._myself.is_primary and self._view.has_other_copies()
        if self._was_away:
            self._compare_catalogs(has_caught_up=has_caught_up)
        reason = reason or ("catching up with the catalog" if self.is_catching_up else self._coverage_failure())
        self.reason = reason
        ok = not reason
        if ok != self.ok:
            self.ok = ok
            self._outbox.log("notice" if ok else "warning", f"Cluster state changed: {'ok' if ok else 'fail'}")
            self._outbox.emit(StateChanged(ok))

    def _compare_catalogs(self, *, has_caught_up: bool) -> None:
        # The majority that confirms this node includes a member that has saved every acknowledged change,
        # unless such members have since been removed, reset or outnumbered.
        may_lack_change = not has_caught_up and any(node.record.catalog.version for node in self._view.nodes.values())
        later = self._view.find_later_catalogs(self._myself.record.catalog)
        self.is_catching_up = may_lack_change or any(not node.failed for node in later)
        self._was_away = self.is_catching_up or not self.confirmed

    def _coverage_failure(self) -> str:
        if self._config.require_full_coverage:
            if self._slot_map.unassigned:
                return "slots not covered"
            if any(node.owned for node in self._view.failed.values()):
                return "slots of failed nodes"
        return ""

    def _unreachable(self) -> tuple[int, int]:
        """Return the numbers of unreachable voters and learners."""
        detector = self._detector
        if not self._view.failed and not detector.unanswered:
            return 0, 0
        silent = [node for node in detector.silent_for(self._config.quorum_timeout_ms) if node.refused_at_ms == NEVER]
        voters = self._view.voter_ids()
        if len(voters) == len(self._view.nodes):
            return len(self._view.failed) + len(detector.refused) + len(silent), 0
        found = (*self._view.failed.values(), *detector.refused.values(), *silent)
        voter_count = sum(node.id in voters for node in found)
        return voter_count, len(found) - voter_count

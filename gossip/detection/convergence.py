"""Check that this node's view of the cluster is current, before it acts on a view that may be stale."""

from collections.abc import Callable
from math import inf

from ..model.config import ClusterConfig
from ..model.member import ClusterNode
from ..model.position import LOADING, OUTDATED, CopyStatus
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.registry import Registry
from .detector import Detector


class ConvergenceCheck:
    """A check that succeeds once a majority has answered later probes with this node's state digest.

    Earlier probes do not count, because a stopped process finds stale replies in its socket. If this node is the only
    voter, another member must agree too, because the learners may have become voters and replaced it.

    Exactly half of the voters is enough once the other half has been silent for the rejoin delay, because that half
    cannot elect a successor.

    A reply with another digest never counts, however long this node has waited: 1. B replaces A. 2. A returns, and its
    state exchanges fail. 3. If A served, it would lose those writes as soon as it heard of B.

    A primary that may have an outdated nodes.conf counts only if all voters agree: 1. A hands a slot to B. 2. Both
    restart with old files while C is cut off. 3. If they confirmed each other, A would serve the slot without its keys.

    A learner needs the same digest as one voter, so that it knows all members, and replies from a majority, which
    show that they know it. In sync mode it needs the same digest as a majority, so that it knows every in-sync set.
    """

    def __init__(
        self, config: ClusterConfig, clock: Clock, view: ClusterView, registry: Registry, detector: Detector,
        get_own_copy: Callable[[], CopyStatus],
    ) -> None:  # fmt: skip
        self._config = config
        self._clock = clock
        self._view = view
        self._registry = registry
        self._get_own_copy = get_own_copy
        self._myself = view.myself
        self._last_probe_before = detector.last_probe
        self._quorum_since_ms: float | None = None

    def deadline_ms(self) -> float:
        """Return when the check will succeed through the rejoin delay, or infinity if that is not pending."""
        due_ms = self._due_ms()
        return due_ms if due_ms > self._clock.now_ms else inf

    def _due_ms(self) -> float:
        return inf if self._quorum_since_ms is None else self._quorum_since_ms + self._config.rejoin_delay_ms

    def is_reached(self) -> bool:
        """Return whether the check has succeeded. Call it after each input. O(voters)."""
        voters, before = self._view.voters(), self._last_probe_before
        in_reach = [node for node in voters if node.answered > before or node is self._myself]
        supporters = [node for node in in_reach if node.agreed > before or node is self._myself]
        agreeing = len(supporters)
        if self._myself.is_learner:
            needed = self._view.majority() if self._registry.is_sync else 1 + (self._myself in supporters)
            return len(in_reach) >= self._view.majority() and agreeing >= needed
        if agreeing < len(voters):
            agreeing -= sum(map(self._may_be_outdated, supporters))
        learners = self._unheard_learners()  # They may have become voters.
        if agreeing >= self._view.majority(learners) and (agreeing > 1 or self._another_agrees()):
            return True
        if agreeing < self._view.blocking_quorum(learners):
            self._quorum_since_ms = None
        else:
            since_ms = self._clock.now_ms if self._quorum_since_ms is None else self._quorum_since_ms
            objections_ms = [node.disagreed_at_ms for node in self._view.voters() if not self._agrees(node)]
            self._quorum_since_ms = max([since_ms, *objections_ms])
        return self._clock.now_ms >= self._due_ms()

    def find_missing(self) -> list[ClusterNode]:
        """Return the voters whose replies could complete the check.

        Those that have disagreed are left out while the state keeps changing, because they would disagree again.
        """
        voters = [node for node in self._view.voters() if node is not self._myself]
        latest = max(voters, key=lambda node: node.answered, default=self._myself)
        if latest.answered_digest == self._view.digest:
            return [node for node in voters if not self._agrees(node) or self._may_be_outdated(node)]
        unheard = [node for node in voters if node.answered <= self._last_probe_before]
        return unheard if len(unheard) >= self._view.majority() else []

    def _unheard_learners(self) -> int:
        if len(self._view.voter_ids()) == len(self._view.nodes):
            return 0
        return sum(node.is_learner and node.answered <= self._last_probe_before for node in self._view.nodes.values())

    def _agrees(self, node: ClusterNode) -> bool:
        return node.agreed > self._last_probe_before

    def _may_be_outdated(self, node: ClusterNode) -> bool:
        """Return whether a primary knows that its nodes.conf is outdated, or cannot tell before it has loaded."""
        copy = self._get_own_copy() if node is self._myself else node.copy
        is_doubtful = node.is_primary and copy is not None and copy.flags & (LOADING | OUTDATED) != 0
        return is_doubtful and not self._config.allow_data_loss

    def _another_agrees(self) -> bool:
        """Return whether another member agrees, or there is none."""
        others = [node for node in self._view.nodes.values() if node is not self._myself]
        return not others or any(map(self._agrees, others))

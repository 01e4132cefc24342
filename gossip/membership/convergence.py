"""Check that this node's view of the cluster is current, before it acts on a view that may be stale."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..core import ClusterCore
    from ..model.member import Node


class ConvergenceCheck:
    """A check that succeeds once a majority has answered later probes with this node's state digest.

    Earlier probes do not count, because a stopped process finds stale replies in its socket. If this node is the only
    voter, another member must agree too, because a replica may have been promoted.

    Hearing from a majority takes long in a large cluster, so it is also enough to have had a quorum for the rejoin
    delay, in which gossip converges. Voters that are forgotten meanwhile still count towards that quorum, because the
    other side of a partition may have used their votes.

    A learner needs the same digest as one voter, so that it knows all members, and replies from a majority, which
    show that they know it. In sync mode it needs the same digest as a majority, so that it knows every in-sync set.
    """

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._last_probe_before = core.detector.last_probe
        self._in_reach_since_ms: float | None = None
        self._voters_before = len(core.voter_ids())

    def deadline_ms(self) -> float:
        """Return when the check will succeed through the rejoin delay, or infinity if that is not pending."""
        due_ms = self._due_ms()
        return due_ms if due_ms > self._core.now_ms else inf

    def _due_ms(self) -> float:
        return inf if self._in_reach_since_ms is None else self._in_reach_since_ms + self._core.config.rejoin_delay_ms

    def is_reached(self) -> bool:
        """Return whether the check has succeeded. Call it after each input. O(voters)."""
        core = self._core
        agreeing = in_reach = own_vote = 1 if core.myself.id in core.voter_ids() else 0
        for node in core.voters():
            if node is core.myself:
                continue
            agreeing += self._agrees(node)
            in_reach += node.answered > self._last_probe_before
        if core.myself.is_learner:
            needed = core.majority() if core.durability.is_sync else own_vote + 1
            return in_reach >= core.majority() and agreeing >= needed
        if agreeing >= core.majority() and (agreeing > 1 or self._another_agrees()):
            return True
        forgotten = max(0, self._voters_before - len(core.voter_ids()))
        if in_reach < core.blocking_quorum(forgotten + self._unheard_learners()):
            self._in_reach_since_ms = None
        elif self._in_reach_since_ms is None:
            self._in_reach_since_ms = core.now_ms
        return core.now_ms >= self._due_ms()

    def _unheard_learners(self) -> int:
        core = self._core
        if len(core.voter_ids()) == len(core.nodes):
            return 0
        return sum(node.is_learner and node.answered <= self._last_probe_before for node in core.nodes.values())

    def _agrees(self, node: Node) -> bool:
        return node.agreed > self._last_probe_before

    def _another_agrees(self) -> bool:
        """Return whether another member agrees, or there is none."""
        others = [node for node in self._core.nodes.values() if node is not self._core.myself]
        return not others or any(map(self._agrees, others))

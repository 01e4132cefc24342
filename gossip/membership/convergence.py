"""Agreement: whether what this node knows is what the cluster knows.

Whoever has been deaf, or may have been, asks for it before it acts on its own picture of who owns what.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..core import ClusterCore
    from ..model.member import Node


class ConvergenceCheck:
    """Agreement(core): reached once a majority has told that it has this node's picture, asked after this was made.

    What was asked before is no help: a process that was stopped finds in its socket what others told it back then.
    Where primaries vote and this node is the only one, the word of a replica is needed: it may have been promoted.
    In a large cluster it takes long to hear of so many. There it will do to have been in reach for the rejoin delay:
    news gets around in that time. But who was a minority is not made half of the voters by forgetting some: the others
    may have decided with their votes.
    A learner has to know all voters, by what one of them knows, and to be known by a majority, which has answered it:
    only members are answered.
    """

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._last_probe_before = core.detector.last_probe
        self._in_reach_since_ms: float | None = None
        self._voters_before = len(core.voter_ids())

    def deadline_ms(self) -> float:
        """deadline_ms() -> when it will be reached without another word, as things stand; inf once it is."""
        due_ms = self._due_ms()
        return due_ms if due_ms > self._core.now_ms else inf

    def _due_ms(self) -> float:
        return inf if self._in_reach_since_ms is None else self._in_reach_since_ms + self._core.config.rejoin_delay_ms

    def is_reached(self) -> bool:
        """reached() -> whether a majority agrees. O(voters); ask again after each input."""
        core = self._core
        agreeing = in_reach = itself = 1 if core.myself.id in core.voter_ids() else 0
        for node in core.voters():
            if node is core.myself:
                continue
            agreeing += self._agrees(node)
            in_reach += node.answered > self._last_probe_before
        if core.myself.is_learner:
            return in_reach >= core.majority() and agreeing > itself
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
        """Whether any other member has told so, if there are any."""
        others = [node for node in self._core.nodes.values() if node is not self._core.myself]
        return not others or any(map(self._agrees, others))

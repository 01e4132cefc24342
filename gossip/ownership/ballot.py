"""Collect the votes for an election, an epoch reservation, a promise, an in-sync set or a claim."""

from collections.abc import Callable, Iterable
from typing import Final

from ..model.member import ClusterNode
from ..model.view import ClusterView
from ..state.clock import Clock

REPEAT_MS: Final = 20.0
FULL_REPEAT_MS: Final = 100.0
REPEAT_MAX_MS: Final = 400.0
CONTESTED_MS: Final = 500.0
"""How long a ballot that a voter has refused waits for the silent voters. A later epoch may not need their votes."""
SPARE_ONE_IN: Final = 8
"""In a large cluster, the first request goes to a quorum and to this share of the members in addition."""


class Ballot:
    """The answers to one request, which is repeated in rounds until the ballot is won or lost.

    Votes do not expire, because a new ballot would cost every voter another save of nodes.conf.

    Attributes:
        quorum: Returns how many votes it takes to win, which changes with the members.
        digest: A hash of the slots or the members that the votes depend on. They are void if those change.
        overrides_offer: Whether a voter knows that another shard may have claimed some of the slots unannounced.
    """

    def __init__(self, clock: Clock, view: ClusterView, epoch: int, quorum: Callable[[], int], digest: int = 0) -> None:
        self._clock = clock
        self._view = view
        self.epoch = epoch
        self.quorum = quorum
        self.digest = digest
        self.granted: set[str] = set()
        self.refused: set[str] = set()
        self.overrides_offer = False
        self.rounds = 0
        self.started_at_ms = self.repeat_at_ms = clock.now_ms

    def add_vote(self, voter: ClusterNode, *, has_offer: bool) -> None:
        """Count a vote for an epoch under which a primary's slots will be claimed."""
        self.granted.add(voter.id)
        self.overrides_offer |= has_offer

    def count_votes(self) -> int:
        """Return how many of the current voters have granted the request.

        The quorum is computed from the current voters. So the vote of a node that has been removed no longer counts.
        """
        return len(self._view.voter_ids().keys() & self.granted)

    def is_won(self) -> bool:
        # Counting after every vote would take quadratic time.
        return len(self.granted) >= self.quorum() and self.count_votes() >= self.quorum()

    def is_lost(self) -> bool:
        """Return whether the caller should start over with a later epoch.

        Silence alone never loses a ballot, because the silent voters may only be slow. After a rejection, the ballot is
        lost if too few voters remain for a quorum, or if the ballot has been open for CONTESTED_MS.
        """
        if not self.refused or self.is_won():
            return False
        if self._clock.has_waited(self.started_at_ms, CONTESTED_MS):
            return True
        return sum(voter.id not in self.refused and not voter.failed for voter in self._view.voters()) < self.quorum()

    def is_due(self) -> bool:
        return self._clock.now_ms >= self.repeat_at_ms

    def start_full_round(self) -> list[ClusterNode]:
        """Return all other voters that have not answered, and schedule the next round."""
        self._schedule_round(FULL_REPEAT_MS, len(self._view.nodes))
        skipped = {self._view.myself.id, *self.granted, *self.refused}
        return [voter for voter in self._view.voters() if voter.id not in skipped]

    def start_quorum_round(self, always_ask: Iterable[ClusterNode] = ()) -> list[ClusterNode]:
        """Return the other members whose vote is needed or that are in `always_ask`, and schedule the next round."""
        needed = self.quorum() - self.count_votes()
        others = [node for node in self._view.nodes.values() if node is not self._view.myself]
        missing = [node for node in others if node.id not in self.granted] if needed > 0 else []
        if self._view.is_large() and not self.rounds:
            # Each answer costs a save of nodes.conf, so try the members that have been heard from last.
            missing = sorted(missing, key=lambda node: -node.contact_at_ms)[: needed + len(others) // SPARE_ONE_IN]
        wanted = {*missing, *always_ask}
        asked = [node for node in others if node in wanted]
        self._schedule_round(REPEAT_MS, len(asked))
        return asked

    def _schedule_round(self, first_repeat_ms: float, datagrams: int) -> None:
        repeat_ms = min(first_repeat_ms * 2**self.rounds, REPEAT_MAX_MS)
        self.repeat_at_ms = self._clock.now_ms + self._clock.retry_delay_ms(repeat_ms, datagrams)
        self.rounds = min(self.rounds + 1, 16)  # It is used as an exponent.

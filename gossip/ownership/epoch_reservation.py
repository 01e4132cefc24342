"""Obtain new epochs for primaries by majority vote.

An elected replica acknowledges writes before others have heard of its promotion. A later epoch of the old primary,
or of a node that imports its slots, would undo those writes. A primary therefore asks the voters for each new epoch,
and those that agree no longer elect a successor in an earlier one. Half of the voters would not be enough: if one of
them died and was forgotten, the other half would be a majority.
"""

from ..model.effects import EpochReserved
from ..model.interfaces import Rng
from ..model.member import ClusterNode
from ..model.messages import Kind, Message
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox
from .ballot import Ballot
from .slot_handoff import SlotHandoff
from .voting import Voter, slot_rumors, slots_digest

RESERVATION_MS = 2000
"""How long a ballot is kept. Its caller may have given up, and the voters keep their offers for a limited time."""
RETRY_BASE_MS = 50
RETRY_MAX_MS = 1000


class EpochReservation:
    """Requests epochs from the voters. It has no timer and makes progress only when it is polled."""

    def __init__(
        self, rng: Rng, clock: Clock, view: ClusterView, outbox: Outbox, handoff: SlotHandoff, voter: Voter
    ) -> None:
        self._rng = rng
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._handoff = handoff
        self._voter = voter
        self._myself = view.myself
        self._ballots: dict[ClusterNode, Ballot] = {}
        """The open ballots, by the primary that will use the epoch."""
        self._floor = 0
        self._attempts = 0
        self._not_before_ms = 0.0

    def request_epoch(self, node: ClusterNode) -> int:
        """Return the epoch of `request_ballot`, or 0."""
        ballot = self.request_ballot(node)
        return 0 if ballot is None else ballot.epoch

    def request_ballot(self, node: ClusterNode) -> Ballot | None:
        """Return a won ballot for `node`, which is this primary or a migration target, or None if none is ready.

        Poll at least every 200 ms and after `EpochReserved`. Each ballot is returned once. Its voters knew of no
        competing claim on this node's slots.
        """
        self._ballots = {user: ballot for user, ballot in self._ballots.items() if self._is_useful(user, ballot)}
        self._drop_if_lost(node)
        ballot = self._ballots.get(node)
        if ballot is None:
            if self._clock.now_ms < self._not_before_ms:
                return None
            ballot = self._begin(node)
        elif ballot.is_due():
            self._ask(node, ballot)
        if not ballot.is_won():
            return None
        del self._ballots[node]
        self._attempts = 0
        ballot.overrides_offer |= self._voter.has_offer(self._myself)
        return ballot

    def _is_useful(self, node: ClusterNode, ballot: Ballot) -> bool:
        """Return whether a ballot is recent, and its epoch is above all that `node` has to override."""
        floor = max(node.config_epoch, self._myself.config_epoch)
        if node is self._myself:
            floor = max(floor, self._voter.granted_epoch, self._handoff.offered_epoch(node))
        return ballot.epoch > floor and not self._clock.has_waited(ballot.started_at_ms, RESERVATION_MS)

    def _drop_if_lost(self, node: ClusterNode) -> None:
        if node in self._ballots and self._ballots[node].is_lost():
            del self._ballots[node]
            wait_ms = self._clock.retry_delay_ms(min(RETRY_BASE_MS * 2**self._attempts, RETRY_MAX_MS))
            self._attempts = min(self._attempts + 1, 16)
            self._not_before_ms = self._clock.now_ms + wait_ms * (0.5 + self._rng.random())

    def _begin(self, node: ClusterNode) -> Ballot:
        # Primaries whose epochs collide ask for different ones, by the order of their IDs.
        rivals = sum(
            other.is_primary and other.config_epoch == self._myself.config_epoch and other.id > self._myself.id
            for other in self._view.nodes.values()
        )
        self._view.current_epoch = max(self._view.max_epoch(), self._voter.floor, self._floor) + max(1, rivals)
        ballot = Ballot(self._clock, self._view, self._view.current_epoch, self._view.majority)
        agrees = self._voter.can_vote() and self._voter.reserve(ballot.epoch, self._myself, node)
        (ballot.granted if agrees else ballot.refused).add(self._myself.id)
        self._handoff.record_offer(self._myself, node, ballot.epoch)
        self._outbox.persist()
        self._ballots[node] = ballot
        self._ask(node, ballot)
        return ballot

    def _ask(self, node: ClusterNode, ballot: Ballot) -> None:
        # The voters do not see a slot as this node's if it is only about to take that slot by force.
        recorded = self._view.slot_map.owned_without_hints(self._view.nodes.values())[self._myself]
        body = (ballot.epoch, bytes.fromhex(node.id), slots_digest(self._myself.owned & recorded))
        rumors = slot_rumors(self._view, self._myself)
        for voter in ballot.start_full_round():
            self._outbox.send_to(voter, Kind.EPOCH_REQUEST, body, rumors)

    def _ballot(self, epoch: int) -> Ballot | None:
        return next((ballot for ballot in self._ballots.values() if ballot.epoch == epoch), None)

    def has_ballot(self, epoch: int) -> bool:
        return self._ballot(epoch) is not None

    def on_ack(self, sender: ClusterNode, message: Message) -> None:
        """Count a vote."""
        ballot = self._ballot(message.body[0])
        if ballot is not None:
            ballot.add_vote(sender, has_offer=message.body[1])
            if ballot.is_won():
                self._outbox.emit(EpochReserved())

    def on_nack(self, sender: ClusterNode, message: Message) -> None:
        """Count a rejection. If no majority is possible any more, back off and then try a later epoch."""
        epoch, floor, _ = message.body
        self._floor = max(self._floor, floor)
        for node, ballot in [*self._ballots.items()]:
            if ballot.epoch == epoch:
                ballot.refused.add(sender.id)
                self._drop_if_lost(node)

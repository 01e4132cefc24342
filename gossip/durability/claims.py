"""Make a primary's claim on its slots final before it commits anything under it.

A vote or a reservation lets a node claim slots under a new epoch, but it may not have announced that yet. So a primary
with a new epoch or new slots asks the voters to confirm them. A voter confirms only a claim that it has saved, and only
if it has granted no later epoch for any of those slots. From then on it grants none to a node that ignores the claim.
Epochs thus act as Paxos ballots: the vote is the first phase, and the confirmation the second.
"""

from math import inf
from typing import Final

from ..model.member import ClusterNode
from ..model.messages import Kind, Message
from ..model.view import ClusterView
from ..ownership.ballot import Ballot
from ..ownership.config_epoch import ConfigEpoch
from ..ownership.slot_handoff import SlotHandoff
from ..ownership.voting import Voter, slot_rumors, slots_digest
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry

RENEW_AFTER_MS: Final = 100.0
"""How long a primary waits for other voters after one has objected, before it asks for a later epoch."""
RENEW_POLL_MS: Final = 20.0


class ClaimConfirmation:
    """Requests confirmations as a primary, and gives them as a voter."""

    def __init__(
        self, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry, handoff: SlotHandoff, voter: Voter,
        config_epoch: ConfigEpoch,
    ) -> None:  # fmt: skip
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._handoff = handoff
        self._voter = voter
        self._config_epoch = config_epoch
        self._myself = view.myself
        self._confirmed = (-1, 0)
        """The config epoch and the slots that a majority has confirmed."""
        self._ballot: Ballot | None = None
        self._requested_slots = 0

    # The primary

    def is_confirmed(self, slots: int) -> bool:
        """Return whether this primary's claim on `slots` under its current epoch is final."""
        epoch, confirmed = self._confirmed
        return not slots or (epoch == self._myself.config_epoch and (slots == confirmed or not slots & ~confirmed))

    def reset(self) -> None:
        self._confirmed, self._ballot = (-1, 0), None

    def deadline_ms(self) -> float:
        if self._ballot is None:
            return inf
        return min(self._ballot.repeat_at_ms, self._clock.now_ms + RENEW_POLL_MS if self._ballot.refused else inf)

    def tick(self) -> None:
        myself = self._myself
        if self.is_confirmed(myself.owned):
            self._confirmed, self._ballot = (self._confirmed[0], myself.owned), None
            return
        claim = myself.config_epoch, myself.owned
        ballot, membership = self._ballot, self._registry.membership_digest()
        if ballot is None or claim != (ballot.epoch, self._requested_slots) or ballot.digest != membership:
            ballot = Ballot(self._clock, self._view, myself.config_epoch, self._registry.quorum, membership)
            self._ballot, self._requested_slots = ballot, myself.owned
            (ballot.refused if self._voter.has_granted_later(myself) else ballot.granted).add(myself.id)
        if ballot.is_won():
            self._confirmed, self._ballot = claim, None
            return
        if ballot.is_due():
            body, rumors = (ballot.epoch, slots_digest(myself.owned), membership), slot_rumors(self._view, myself)
            for node in ballot.start_quorum_round():
                self._outbox.send_to(node, Kind.CLAIM_REQUEST, body, rumors)
        is_hopeless = len(self._view.nodes) - len(self._view.failed) - len(ballot.refused) < ballot.quorum()
        is_late = self._clock.has_waited(ballot.started_at_ms, RENEW_AFTER_MS)
        needs_epoch = ballot.refused and (is_hopeless or is_late) and not self._handoff.is_in_progress()
        if needs_epoch and self._config_epoch.renew_epoch():
            self.tick()

    def on_answer(self, sender: ClusterNode, message: Message) -> None:
        epoch, digest, is_confirmed = message.body
        if self._ballot is not None and (epoch, digest) == (self._ballot.epoch, slots_digest(self._requested_slots)):
            (self._ballot.granted if is_confirmed else self._ballot.refused).add(sender.id)

    # The voter

    def on_request(self, sender: ClusterNode, message: Message) -> None:
        epoch, digest, membership = message.body
        if (epoch, digest) != (sender.config_epoch, slots_digest(sender.owned)):
            self._outbox.send_to(sender, Kind.GOSSIP, (), slot_rumors(self._view, sender))
        elif membership == self._registry.membership_digest():
            self._outbox.persist_records()
            self._outbox.send_to(
                sender, Kind.CLAIM_ANSWER, (epoch, digest, not self._voter.has_granted_later(sender)), ()
            )

"""Change a primary's config epoch, with or without a vote. Collisions are resolved by Redis's rule."""

from ..model.member import ClusterNode
from ..model.view import ClusterView
from ..state.records import Records
from .epoch_reservation import EpochReservation
from .slot_handoff import SlotHandoff


class ConfigEpoch:
    """Takes new epochs for this primary."""

    def __init__(
        self, view: ClusterView, records: Records, handoff: SlotHandoff, reservation: EpochReservation
    ) -> None:
        self._view = view
        self._records = records
        self._handoff = handoff
        self._reservation = reservation
        self._myself = view.myself
        self._slot_map = view.slot_map
        self._may_collide = False
        """Whether another primary has been seen with this node's config epoch."""

    def tick(self) -> None:
        """Take a new epoch if one is needed."""
        if self._may_collide and not self._handoff.is_in_progress():
            self._may_collide = self._collides() and not self.renew_epoch()
        if self._handoff.blocks_failover() and not self._handoff.is_in_progress():
            self.renew_epoch()

    def check_epoch_collision(self, node: ClusterNode) -> None:
        """Record whether the new record of `node` collides with this node's config epoch."""
        mine = self._myself
        if node.config_epoch == mine.config_epoch and node.is_primary and mine.is_primary:
            self._may_collide = True

    def _collides(self) -> bool:
        """Return whether a primary with a greater ID has the same config epoch, so that this node must change."""
        mine = self._myself
        return mine.is_primary and any(
            node.is_primary and node.config_epoch == mine.config_epoch and node.id > mine.id
            for node in self._view.nodes.values()
        )

    def is_highest(self) -> bool:
        """Return whether this node's config epoch is the highest epoch that it knows of."""
        return 0 < self._myself.config_epoch == self._view.max_epoch()

    def renew_epoch(self) -> bool:
        """Try to take a new config epoch, which overrides unannounced claims. Repeat the call until it returns True."""
        ballot = self._reservation.request_ballot(self._myself)
        if ballot is not None:
            claim_epoch = ballot.epoch if ballot.overrides_offer else self._myself.record.claim_epoch
            self.raise_epoch(ballot.epoch, claim_age=ballot.epoch - claim_epoch)
        return ballot is not None

    def request_claim_epoch(self, slots: int) -> int:
        """Return a new epoch that beats all claims on `slots`, or 0 if there is none yet. Repeat the call then.

        Only a primary that no node could replace takes the epoch without a vote.
        """
        if not self._view.has_other_copies():
            return self._view.max_epoch() + 1
        # 1. B replaces A, and acknowledges writes. 2. A hears of the election's epoch, but not of its winner.
        # 3. A takes the next epoch, which would undo B's writes to all of the shard's slots.
        epoch = self._reservation.request_epoch(self._myself)
        claimants = (node for node in self._view.nodes.values() if node.record.slots & slots)
        return epoch if all(node.config_epoch < epoch for node in claimants) else 0

    def raise_epoch(self, epoch: int, claimed: int = 0, *, claim_age: int = 0) -> None:
        """Announce this primary's slots, plus the `claimed` ones, under a new config epoch.

        Slots given away with CLUSTER SETSLOT are left out, because the new epoch would take them back.
        """
        self._view.current_epoch = max(self._view.current_epoch, epoch)
        slots = self._myself.record.slots & ~self._slot_map.reassigned_slots() | claimed
        self._records.change_self(config_epoch=epoch, claim_age=claim_age, slots=slots)
        self._handoff.advance()

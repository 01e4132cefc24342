"""Slots between two owners: claimed here, and not given up yet by the primary that served them.

Law: they are served by one side at a time, whatever gets lost. The new owner waits until the old one has ceded them,
or is dead by a majority's word; the old one takes them back only under an epoch that it is given by voters who know of
no claim. And no claim undoes what an elected successor has acknowledged: its epoch is reserved (see `reservation`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..membership.convergence import ConvergenceCheck
from ..model.effects import SlotMapChanged
from ..model.member import Node

if TYPE_CHECKING:
    from ..core import ClusterCore


OFFER_TIMEOUT_MS = 10_000
"""A source that still answers this long after reserving an epoch, and has not overridden it, never used it."""


@dataclass(frozen=True, slots=True)
class _Offer:
    """An epoch that a source has reserved for a target, which may have saved a claim under it without announcing it."""

    epoch: int
    slots: int
    """All slots that the source owned at the time. The voters do not know which of them migrate."""
    expires_at_ms: float


class SlotHandoff:
    """The part of a ClusterCore that knows which of its own slots it may not serve yet (`SlotMap.unreleased`)."""

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._claimed: dict[str, int] = {}
        """Whose slots, by the id of who has yet to cede them."""
        self._convergence = ConvergenceCheck(core)
        self._offers: dict[tuple[Node, Node], _Offer] = {}
        """The offers whose outcome is unknown, by source and target."""

    def record_offer(self, source: Node, target: Node, epoch: int) -> None:
        """Remember that `target` may claim slots of `source` under `epoch`."""
        known = self._offers.get((source, target))
        if source is not target and (known is None or known.epoch < epoch):
            self._offers[source, target] = _Offer(epoch, source.owned, self._core.now_ms + OFFER_TIMEOUT_MS)

    def _is_open(self, source: Node, target: Node, offer: _Offer) -> bool:
        """Return whether a claim under the offered epoch could still turn up and win."""
        core = self._core
        return (
            target.is_primary
            and source.id in core.nodes
            and target.id in core.nodes
            and max(source.config_epoch, target.config_epoch) < offer.epoch
            and bool(offer.slots & (source.owned | core.slot_map.unassigned))
            and source.contact_at_ms < offer.expires_at_ms
        )

    def may_have_unseen_claim(self, primary: Node) -> bool:
        """Return whether `primary` may have failed with an unannounced claim, which a successor would not inherit."""
        return primary.failed and any(target is primary for _, target in self._offers)

    def offered_epoch(self) -> int:
        """Return the highest epoch under which a target may still claim slots of this node, or 0."""
        myself = self._core.myself
        return max((offer.epoch for (source, _), offer in self._offers.items() if source is myself), default=0)

    def blocks_failover(self) -> bool:
        """Return whether a failed target cannot be replaced until this node overrides its offer with a later epoch."""
        return any(source is self._core.myself and target.failed for source, target in self._offers)

    def is_in_progress(self) -> bool:
        """under_way() -> whether slots go from or to this node: a new epoch of it would decide whose they are."""
        return self._core.slot_map.unreleased != 0 or self._core.replication.is_handing_off()

    def is_awaiting(self, node_id: str) -> bool:
        """awaits(id) -> whether that node has yet to cede slots."""
        return node_id in self._claimed

    def await_release(self, slots: int, succeeded: Node | None = None) -> None:
        """await_release(slots[, succeeded]): `slots` are this node's now; what other primaries claim of them, too, has
        to wait for their word. The primary that this node has `succeeded` is out of it already.
        """
        core = self._core
        for node in core.nodes.values():
            contested = slots & node.record.slots if node.is_primary else 0
            if contested and node is not core.myself and node is not succeeded:
                self._claimed[node.id] = self._claimed.get(node.id, 0) | contested
        self._convergence = ConvergenceCheck(core)
        self.settle()

    def settle(self) -> None:
        """settle(): serve what has been ceded since, and what nobody is left to cede."""
        if self._offers:
            self._drop_settled_offers()
        slot_map = self._core.slot_map
        if not self._claimed and not slot_map.unreleased:
            return
        agreed = self._convergence.is_reached()
        self._claimed = {
            node_id: left
            for node_id, slots in self._claimed.items()
            if (left := self._still_unreleased(node_id, slots, agreed))
        }
        unreleased = 0
        for slots in self._claimed.values():
            unreleased |= slots
        if unreleased != slot_map.unreleased:
            slot_map.unreleased = unreleased
            self._core.emit(SlotMapChanged())

    def _drop_settled_offers(self) -> None:
        for (source, target), offer in list(self._offers.items()):
            if not self._is_open(source, target, offer):
                del self._offers[source, target]
                self._core.persist_lazily()

    def _still_unreleased(self, node_id: str, slots: int, agreed: bool) -> int:
        """What of `slots` that node may still serve, or take back. Its death counts if others know of the claim."""
        core = self._core
        node = core.nodes.get(node_id)
        if node is None or not node.is_primary or (node.failed and agreed):
            return 0
        return slots & node.record.slots & core.myself.owned

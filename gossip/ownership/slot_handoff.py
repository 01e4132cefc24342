"""The handoff that ends a slot migration: the target claims the slots and the source releases them.

At most one side serves the slots, whichever messages are lost. The target waits until the source has released them,
or has failed and a majority knows of the claim. The source takes them back only under an epoch from voters that know
of no claim.

The target can crash with a claim that is only on its disk. A successor would not inherit those slots and would delete
the imported keys, and the claim would win when the target returned. Voters therefore save each reserved epoch as
an *offer*, and replace a failed target only once they have seen its claim or an epoch that overrides it. A new epoch in
the source's shard overrides the claim only if one of its voters reports the offer. Every majority has such a voter.
"""

from collections.abc import Callable
from dataclasses import dataclass

from ..detection.convergence import ConvergenceCheck
from ..model.effects import SlotMapChanged
from ..model.interfaces import LocalReplication
from ..model.member import ClusterNode
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry

STEP_TIMEOUT_MS = 5000
"""Outlasts a reservation, and also a handoff. A source that still answers after both never used the epoch."""


@dataclass(frozen=True, slots=True)
class _Offer:
    """An epoch that a source has reserved for a target, which may have saved a claim under it without announcing it."""

    epoch: int
    slots: int
    """All slots that the source owned at the time. The voters do not know which of them migrate."""
    made_at_ms: float


class SlotHandoff:
    """Tracks open offers, and the slots that this node has claimed but may not serve yet (`SlotMap.unreleased`)."""

    def __init__(
        self, replication: LocalReplication, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry,
        start_check: Callable[[], ConvergenceCheck],
    ) -> None:  # fmt: skip
        self._replication = replication
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._start_check = start_check
        self._myself = view.myself
        self._slot_map = view.slot_map
        self._claimed: dict[str, int] = {}
        """The claimed slots, by the ID of the node that has yet to release them."""
        self._convergence = start_check()
        self._offers: dict[tuple[ClusterNode, ClusterNode], _Offer] = {}
        """The offers whose outcome is unknown, by source and target."""

    def record_offer(self, source: ClusterNode, target: ClusterNode, epoch: int) -> None:
        """Remember that `target` may claim slots of `source` under `epoch`."""
        known = self._offers.get((source, target))
        if source is not target and (known is None or known.epoch < epoch):
            self._offers[source, target] = _Offer(epoch, source.owned, self._clock.now_ms)
            self._outbox.persist()

    def offers(self) -> list[tuple[str, str, int]]:
        """Return the source ID, target ID and epoch of each open offer."""
        return [(source.id, target.id, offer.epoch) for (source, target), offer in self._offers.items()]

    def restore_offers(self, offers: list[tuple[str, str, int]]) -> None:
        """Restore the value of `offers` that was saved in nodes.conf."""
        nodes = self._view.nodes
        for source_id, target_id, epoch in offers:
            if source_id in nodes and target_id in nodes:
                self.record_offer(nodes[source_id], nodes[target_id], epoch)

    def _is_open(self, source: ClusterNode, target: ClusterNode, offer: _Offer) -> bool:
        """Return whether a claim under the offered epoch could still turn up and win."""
        return (
            target.is_primary
            and source.id in self._view.nodes
            and target.id in self._view.nodes
            and max(source.config_epoch, target.config_epoch) < offer.epoch
            and bool(offer.slots & (source.owned | self._slot_map.unassigned))
            and source.contact_at_ms < offer.made_at_ms + 2 * self._clock.stretch_fully_ms(STEP_TIMEOUT_MS)
        )

    def _has_offer(self, primary: ClusterNode) -> bool:
        return any(target is primary for _, target in self._offers)

    def may_have_unseen_claim(self, primary: ClusterNode) -> bool:
        """Return whether `primary` may have failed with an unannounced claim, which a successor would not inherit."""
        return primary.failed and self._has_offer(primary)

    def blocks_manual_failover(self, primary: ClusterNode) -> bool:
        """Return whether sync mode forbids replacing `primary` even on request, because it may have an unseen claim.

        The source may have deleted its keys by now, and a successor without the claim would delete the imported ones.
        """
        return self._registry.is_sync and self._has_offer(primary)

    def offered_epoch(self, primary: ClusterNode) -> int:
        """Return the highest epoch under which a target may still claim slots of `primary`, or 0."""
        return max((offer.epoch for (source, _), offer in self._offers.items() if source is primary), default=0)

    def blocks_failover(self) -> bool:
        """Return whether a target is waiting to be replaced until this node overrides its offer with a later epoch."""
        return any(
            target.failed or (self._registry.is_sync and target.contested_at_ms > offer.made_at_ms)
            for (source, target), offer in self._offers.items()
            if source is self._myself
        )

    def is_in_progress(self) -> bool:
        """Return whether slots are being handed to or from this node, so that it must not take a new epoch."""
        return self._slot_map.unreleased != 0 or self._replication.is_handing_off()

    def is_awaiting(self, node_id: str) -> bool:
        """Return whether the given node has yet to release slots to this one."""
        return node_id in self._claimed

    def await_release(self, slots: int, succeeded: ClusterNode | None = None) -> None:
        """Withhold newly owned `slots` until all other claimants, except the `succeeded` primary, release them."""
        for node in self._view.nodes.values():
            contested = slots & node.record.slots if node.is_primary else 0
            if contested and node is not self._myself and node is not succeeded:
                self._claimed[node.id] = self._claimed.get(node.id, 0) | contested
        self._convergence = self._start_check()
        self.advance()

    def advance(self) -> None:
        """Drop offers that are decided, and start serving the slots that no other node can serve any more."""
        if self._offers:
            self._drop_decided_offers()
        slot_map = self._slot_map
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
            self._outbox.emit(SlotMapChanged())

    def _drop_decided_offers(self) -> None:
        for (source, target), offer in list(self._offers.items()):
            if not self._is_open(source, target, offer):
                del self._offers[source, target]
                # 1. This voter restarts without the claim. 2. The target stops. 3. The source returns with an old
                # nodes.conf, and takes the slots back with this node's vote, although it has deleted their keys.
                self._outbox.persist()

    def _still_unreleased(self, node_id: str, slots: int, agreed: bool) -> int:
        """Return the `slots` that the node may still serve. Its failure counts only if a majority knows the claim."""
        node = self._view.nodes.get(node_id)
        if node is None or not node.is_primary or (node.failed and agreed):
            return 0
        return slots & node.record.slots & self._myself.owned

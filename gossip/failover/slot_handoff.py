"""Slots between two owners: claimed here, and not given up yet by the primary that served them.

Law: they are served by one side at a time, whatever gets lost. The new owner waits until the old one has ceded them,
or is dead by a majority's word; the old one takes them back only under an epoch that it is given by voters who know of
no claim. And no claim undoes what an elected successor has acknowledged: its epoch is reserved (see `reservation`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..membership.convergence import Agreement
from ..model.effects import SlotMapChanged
from ..model.member import Node

if TYPE_CHECKING:
    from ..core import ClusterCore


class Handover:
    """The part of a ClusterCore that knows which of its own slots it may not serve yet (`SlotMap.unceded`)."""

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._claimed: dict[str, int] = {}
        """Whose slots, by the id of who has yet to cede them."""
        self._agreement = Agreement(core)

    def under_way(self) -> bool:
        """under_way() -> whether slots go from or to this node: a new epoch of it would decide whose they are."""
        return self._core.slot_map.unceded != 0 or self._core.replication.handing_over()

    def awaits(self, node_id: str) -> bool:
        """awaits(id) -> whether that node has yet to cede slots."""
        return node_id in self._claimed

    def await_cession(self, slots: int, succeeded: Node | None = None) -> None:
        """await_cession(slots[, succeeded]): `slots` are this node's now; what other primaries claim of them, too, has
        to wait for their word. The primary that this node has `succeeded` is out of it already.
        """
        core = self._core
        for node in core.nodes.values():
            contested = slots & node.record.slots if node.is_primary else 0
            if contested and node is not core.myself and node is not succeeded:
                self._claimed[node.id] = self._claimed.get(node.id, 0) | contested
        self._agreement = Agreement(core)
        self.settle()

    def settle(self) -> None:
        """settle(): serve what has been ceded since, and what nobody is left to cede."""
        slot_map = self._core.slot_map
        if not self._claimed and not slot_map.unceded:
            return
        agreed = self._agreement.reached()
        self._claimed = {
            node_id: left for node_id, slots in self._claimed.items() if (left := self._left(node_id, slots, agreed))
        }
        unceded = 0
        for slots in self._claimed.values():
            unceded |= slots
        if unceded != slot_map.unceded:
            slot_map.unceded = unceded
            self._core.emit(SlotMapChanged())

    def _left(self, node_id: str, slots: int, agreed: bool) -> int:
        """What of `slots` that node may still serve, or take back. Its death counts if others know of the claim."""
        core = self._core
        node = core.nodes.get(node_id)
        if node is None or not node.is_primary or (node.failed and agreed):
            return 0
        return slots & node.record.slots & core.myself.owned

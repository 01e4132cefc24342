"""The mapping from slots to their owners.

Within a shard, the claimant with the highest config epoch gets a slot. Between shards, the highest *claim epoch* does.
An election raises only the config epoch, so it never wins a slot from another shard, even if its voters have forgotten
that the slot has moved. Ties go to the higher config epoch, and then to the smaller ID.

Nodes with the same records therefore have the same map. The only exception is a *hint*: CLUSTER SETSLOT or DELSLOTS
overrides the records for a short time, in which the owner's own announcement should arrive.
"""

from collections.abc import Collection, Iterable, Mapping

from . import slot_set
from .interfaces import OpenSlot
from .member import ClusterNode
from .slots import SLOT_COUNT

HINT_MAX_MS = 5000
UNBOUND_HINT_MAX_MS = 1000
"""The lifetime of a hint that a slot has no owner (CLUSTER DELSLOTS)."""


class SlotMap:
    """The slot owners as this node knows them.

    Attributes:
        owners: The owner of each slot, or None.
        owned: 1 for each slot of this node.
        leaving: The target of each slot that CLUSTER SETSLOT MIGRATING moves as a whole, until CLUSTER SETSLOT NODE.
            Once the slot has moved, its redirects are ASK.
        arriving: The source that CLUSTER SETSLOT IMPORTING has named for such a move. Neither mark protects any data,
            so neither is saved or replicated.
        migrating: The target of each slot that moves key by key, until this node stops claiming it.
        importing: The source of each slot that arrives key by key.
        unreleased: The slots that this node has claimed, but their previous owner may still serve.
    """

    def __init__(self, myself: ClusterNode) -> None:
        self.myself = myself
        self.owners: list[ClusterNode | None] = [None] * SLOT_COUNT
        self.owned = bytearray(SLOT_COUNT)
        self.leaving: dict[int, ClusterNode] = {}
        self.arriving: dict[int, ClusterNode] = {}
        self.migrating: dict[int, ClusterNode] = {}
        self.importing: dict[int, ClusterNode] = {}
        self.unassigned = slot_set.ALL_SLOTS
        self.unreleased = 0
        self.hints: dict[int, tuple[ClusterNode | None, float]] = {}

    @property
    def marks(self) -> tuple[dict[int, ClusterNode], ...]:
        """All tables that CLUSTER SETSLOT fills."""
        return self.leaving, self.arriving, self.migrating, self.importing

    def restore_moves(
        self, migrating: Mapping[int, str], importing: Mapping[int, str], nodes: Mapping[str, ClusterNode]
    ) -> None:
        """Restore the saved migrating and importing slots, except for those whose peer is unknown."""
        for saved, moves in ((migrating, self.migrating), (importing, self.importing)):
            moves.update((slot, nodes[other]) for slot, other in saved.items() if other in nodes)
        drop_moves(self.migrating, ~self.myself.record.slots)

    def open_slots(self) -> dict[int, OpenSlot]:
        """Return the migrating and importing slots."""
        migrating = {slot: OpenSlot(False, node.id) for slot, node in self.migrating.items()}
        return migrating | {slot: OpenSlot(True, node.id) for slot, node in self.importing.items()}

    def update(self, node: ClusterNode, nodes: Iterable[ClusterNode], claimed_before: int = 0) -> int:
        """Apply a new record of `node`, and return the slots whose owner changed. `nodes` are all members.

        A hint survives a new record of the hinted owner, of this node, or of a node with a weaker claim.
        """
        claims = node.record.slots if node.is_primary else 0
        if claims == node.owned == claimed_before:
            return 0
        disputed = (claims ^ node.owned) | (claimed_before & ~claims)
        won = claims & self.unassigned
        if hinted := self.hinted_slots() & disputed:
            disputed &= ~hinted
            for owner in self.owners_of(hinted & claims) if node is not self.myself else ():
                if _rank(node) < _rank(owner):
                    won |= hinted & claims & owner.owned
        self.assign(won, node)
        disputed &= ~won & ~self.unassigned
        return won | (self.recompute(disputed, nodes) if disputed else 0)

    def recompute(self, slots: int, nodes: Iterable[ClusterNode]) -> int:
        """Give each of `slots` to its strongest claimant, if any, and return those whose owner changed."""
        changed, left = 0, slots
        for node, taken in _strongest_claims(slots, nodes).items():
            changed |= taken & ~node.owned
            self.assign(taken, node)
            left &= ~taken
        changed |= left & ~self.unassigned
        self.assign(left, None)
        return changed

    def assign(self, slots: int, node: ClusterNode | None) -> None:
        """Assign `slots` to `node`, or unassign them if it is None.

        Their hints lose their owner but still expire, because they may have hidden a stronger claim.
        """
        if not slots:
            return
        for owner in self.owners_of(slots):
            owner.owned &= ~slots
        for first, last in slot_set.ranges(slots):
            count = last - first + 1
            self.owners[first : last + 1] = [node] * count
            self.owned[first : last + 1] = (b"\1" if node is self.myself else b"\0") * count
        if node is None:
            self.unassigned |= slots
        else:
            self.unassigned &= ~slots
            node.owned |= slots
        for slot in [slot for slot in self.hints if slots >> slot & 1]:
            self.hints[slot] = (None, self.hints[slot][1])

    def owners_of(self, slots: int) -> list[ClusterNode]:
        """Return the owners of a set of slots, in slot order. O(owners)."""
        found: list[ClusterNode] = []
        left = slots & ~self.unassigned
        while left:
            owner = self.owners[(left & -left).bit_length() - 1]
            assert owner is not None
            found.append(owner)
            left &= ~owner.owned
        return found

    def hint(self, slots: int, node: ClusterNode | None, now_ms: float) -> None:
        """Assign `slots` until the records confirm that or the hint expires."""
        self.assign(slots, node)
        until_ms = now_ms + (UNBOUND_HINT_MAX_MS if node is None else HINT_MAX_MS)
        for slot in slot_set.slots_of(slots):
            self.hints[slot] = (node, until_ms)

    def reassigned_slots(self) -> int:
        """Return the slots that CLUSTER SETSLOT has given to a node whose claim has not arrived yet."""
        if not self.hints:
            return 0
        return slot_set.mask_of(
            slot for slot, (node, _) in self.hints.items() if node is not None and not node.record.slots >> slot & 1
        )

    def hinted_slots(self) -> int:
        """Return the slots that a hint assigns to a node."""
        return slot_set.mask_of(slot for slot, (owner, _) in self.hints.items() if owner is not None)

    def owned_without_hints(self, nodes: Collection[ClusterNode]) -> dict[ClusterNode, int]:
        """Return the slots that each node would own if all hints expired now."""
        if not self.hints:
            return {node: node.owned for node in nodes}
        hinted = slot_set.mask_of(self.hints)
        claims = _strongest_claims(hinted, nodes)
        return {node: node.owned & ~hinted | claims.get(node, 0) for node in nodes}

    def expire_hints(self, now_ms: float, nodes: Iterable[ClusterNode]) -> int:
        """Drop expired hints, and return the slots whose owner changed."""
        due = slot_set.mask_of(slot for slot, (_, until_ms) in self.hints.items() if until_ms <= now_ms)
        if not due:
            return 0
        for slot in slot_set.slots_of(due):
            del self.hints[slot]
        return self.recompute(due, nodes)

    def forget(self, node: ClusterNode, nodes: Iterable[ClusterNode]) -> int:
        """Remove a node that is no longer among `nodes`, and return the slots whose owner changed."""
        for partners in self.marks:
            for slot in [slot for slot, partner in partners.items() if partner is node]:
                del partners[slot]
        return self.recompute(node.owned, nodes)

    def check(self, nodes: Iterable[ClusterNode]) -> None:
        """Assert that the three views of ownership agree. For tests and the simulator. O(slots)."""
        seen = 0
        for node in nodes:
            assert not node.owned & seen, "a slot has two owners"
            seen |= node.owned
            for slot in slot_set.slots_of(node.owned):
                assert self.owners[slot] is node
        assert seen ^ self.unassigned == slot_set.ALL_SLOTS
        assert self.owned == bytes(owner is self.myself for owner in self.owners)


def drop_moves(moves: dict[int, ClusterNode], slots: int) -> bool:
    """Remove `slots` from a table of migrating or importing slots, and return whether it had any."""
    dropped = [slot for slot in moves if slots >> slot & 1]
    for slot in dropped:
        del moves[slot]
    return bool(dropped)


def _strongest_claims(slots: int, nodes: Iterable[ClusterNode]) -> dict[ClusterNode, int]:
    """Divide `slots` among their strongest claimants."""
    claimants = [node for node in nodes if node.is_primary and node.record.slots & slots]
    by_shard: dict[str, int] = {}
    claims = {}
    for node in sorted(claimants, key=lambda node: (-node.config_epoch, node.id)):
        taken = by_shard.get(node.record.shard_id, 0)
        claims[node], by_shard[node.record.shard_id] = node.record.slots & ~taken, node.record.slots | taken
    for node in sorted(claimants, key=_rank):
        claims[node] &= slots
        slots &= ~claims[node]
    return claims


def _rank(node: ClusterNode) -> tuple[int, int, str]:
    """Order the claimants of different shards, the strongest first."""
    return -node.record.claim_epoch, -node.config_epoch, node.id

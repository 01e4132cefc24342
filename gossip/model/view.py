"""The members, epochs and slot owners as one node knows them."""

from typing import Final

from .member import CatalogStamp, ClusterNode, NodeRecord
from .member_index import MemberIndex
from .slot_map import SlotMap

SMALL_CLUSTER_MAX: Final = 16


class ClusterView:
    """The member table and what follows from it. It has no timers and no effects.

    Attributes:
        boot: The random ID of this process.
        failed: The members that are marked FAIL.
        digest: The XOR of the digests of all members and cluster-wide settings. Nodes that agree have the same one.
        member_changes: Counts the joins and removals that this node has learned of.
        pending_removals: How many removed members may still vote among nodes that have not heard of their removal.
            They count against every quorum until this node has caught up. See `CatalogAgreement`.
    """

    def __init__(self, myself: NodeRecord) -> None:
        self.boot = myself.boot
        self.myself = ClusterNode(myself, boot=myself.boot)
        self.nodes: dict[str, ClusterNode] = {myself.id: self.myself}
        self.member_index = MemberIndex(self.nodes)
        self.failed: dict[str, ClusterNode] = {}
        self.slot_map = SlotMap(self.myself)
        self.digest = self.myself.digest
        self.current_epoch = self.last_vote_epoch = self.member_changes = self.pending_removals = 0

    def max_epoch(self) -> int:
        """Return the highest known epoch."""
        return max(self.current_epoch, *(node.config_epoch for node in self.nodes.values()))

    def has_other_copies(self) -> bool:
        """Return whether this primary's shard has another member, which could replace the primary."""
        index = self.member_index  # Just after a failover, the shard's other nodes are not known as replicas yet.
        return len(index.shard(self.myself.record.shard_id)) > 1 or bool(index.replicas_of(self.myself.id))

    def is_large(self) -> bool:
        """Return whether there are too many members for each to probe all the others at once."""
        return len(self.nodes) > SMALL_CLUSTER_MAX

    def is_unassigned(self) -> bool:
        """Return whether this node belongs to no cluster yet: it knows no other node, and has no slots."""
        return len(self.nodes) == 1 and not self.myself.record.slots

    def find_cluster_id(self) -> int:
        """Return the origin of the cluster's catalog, or 0 if it has none. Of two, that of more slots counts."""
        if self.is_unassigned():
            return 0  # This node drops its catalog when it joins a cluster.
        slots: dict[int, int] = {}
        for node in self.nodes.values():
            if node.record.catalog.version:
                slots[node.record.catalog.origin] = slots.get(node.record.catalog.origin, 0) | node.owned
        return max(sorted(slots), key=lambda origin: slots[origin].bit_count(), default=0)

    def find_later_catalogs(self, own: CatalogStamp) -> list[ClusterNode]:
        """Return the other members with a later version of the cluster's catalog."""
        holders, origin = [node for node in self.nodes.values() if node.record.catalog.version], self.find_cluster_id()
        others = [node for node in holders if node is not self.myself and node.record.catalog.origin == origin]
        return [node for node in others if not own.includes(node.record.catalog.chosen)]

    # Voters

    def voters(self) -> list[ClusterNode]:
        """Return the members whose votes and reports count, including failed ones. Do not modify the list."""
        return self.member_index.voters()

    def voter_ids(self) -> dict[str, ClusterNode]:
        return self.member_index.voter_ids()

    def majority(self, others: int = 0) -> int:
        """Return the number of votes needed to mark a node FAIL or to win an election, with `others` more voters."""
        # 1. The cluster splits evenly, so primary A keeps serving. 2. The other half removes a voter of A's half.
        # 3. That half must not elect A's replica, so the removed voter counts until a majority knows of the removal.
        return (len(self.voter_ids()) + self.pending_removals + others) // 2 + 1

    def blocking_quorum(self, others: int) -> int:
        """Return how many voters are needed to prevent a majority, assuming `others` additional voters."""
        # 1. A is cut off from B and C, and removes B. 2. B and C elect a successor. 3. A must not be half of two.
        voters = len(self.voter_ids()) + self.pending_removals + others
        return voters - voters // 2

    # Roles

    def is_serving(self) -> bool:
        """Return whether clients can write to this node, because it is a primary that owns or is importing a slot."""
        return self.myself.serves_slots or bool(self.slot_map.importing)

    def my_primary(self) -> ClusterNode | None:
        """Return this replica's primary, or None if it is unknown or this node is a primary."""
        return self.nodes.get(self.myself.primary_id) if self.myself.primary_id else None

    def successor(self, old_primary: ClusterNode) -> ClusterNode | None:
        """Return the primary that leads the shard of `old_primary`, which has no slots, in its place, or None."""
        others = (
            node
            for node in self.member_index.shard(old_primary.record.shard_id)
            if node is not old_primary and node.is_primary
            if node.owned or node.promotion_epoch > old_primary.promotion_epoch
        )
        return max(others, key=lambda node: (node.owned != 0, node.promotion_epoch, node.id), default=None)

    def leads_shard(self, node: ClusterNode) -> bool:
        """Return whether `node` is a primary that has not been replaced."""
        return node.is_primary and (node.owned != 0 or self.successor(node) is None)

    def current_primary(self, node: ClusterNode) -> ClusterNode:
        """Return the primary that has replaced `node` in its shard, or else `node` itself."""
        if node.serves_slots:
            return node
        primary = self.nodes.get(node.primary_id) if node.primary_id else self.successor(node)
        return primary if primary is not None and primary.is_primary else node

"""Cached views of the members, so that handling a datagram or a tick does not take O(members) time."""

from bisect import bisect
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from .member import Address, ClusterNode, NodeRecord

if TYPE_CHECKING:
    from .interfaces import Rng

_NO_NODES: list[ClusterNode] = []
PICKS_FACTOR = 4
"""Random draws per wanted member before `pick` falls back to a full scan."""


class MemberIndex:
    """Indexes over the caller's `nodes` mapping. The caller reports every change to it.

    Returned lists and mappings are shared, and must not be modified.
    """

    def __init__(self, nodes: dict[str, ClusterNode]) -> None:
        self._nodes = nodes
        self._members: list[ClusterNode] = []
        self._ids: list[str] = []
        self._by_address: dict[Address, ClusterNode] = {}
        self._replicas: dict[str, list[ClusterNode]] = {}
        self._without_replicas: list[ClusterNode] | None = None
        self._shards: dict[str, list[ClusterNode]] = {}
        self._voters: list[ClusterNode] = []
        self._voter_ids: dict[str, ClusterNode] = {}
        for node in nodes.values():
            self.on_join(node)

    def on_join(self, node: ClusterNode) -> None:
        """Update the views after `node` was added to the mapping."""
        self._invalidate_views()
        self._update_replicas(node, "", node.primary_id)
        _regroup(self._shards, node, "", node.record.shard_id)

    def on_leave(self, node: ClusterNode) -> None:
        """Update the views after `node` was removed from the mapping."""
        self._invalidate_views()
        self._update_replicas(node, node.primary_id, "")
        _regroup(self._shards, node, node.record.shard_id, "")

    def _invalidate_views(self) -> None:
        self._members, self._ids, self._by_address, self._voters = [], [], {}, []

    def on_record_changed(self, node: ClusterNode, before: NodeRecord) -> None:
        """Update the views after the record `before` was replaced."""
        if node.record.flags != before.flags:
            self._voters = []
        if node.record.shard_id != before.shard_id:
            _regroup(self._shards, node, before.shard_id, node.record.shard_id)
        if node.primary_id != before.primary_id:
            self._update_replicas(node, before.primary_id, node.primary_id)

    def members(self) -> list[ClusterNode]:
        """Return all members."""
        if not self._members:
            self._members = list(self._nodes.values())
        return self._members

    def pick(self, rng: Rng, count: int, wanted: Callable[[ClusterNode], bool]) -> list[ClusterNode]:
        """Return up to `count` random members that satisfy `wanted`. O(count) if most do, otherwise O(members)."""
        members = self.members()
        picked: dict[str, ClusterNode] = {}
        if len(members) > PICKS_FACTOR * count:
            for _ in range(PICKS_FACTOR * count):
                node = members[rng.randrange(len(members))]
                if wanted(node):
                    picked[node.id] = node
                    if len(picked) == count:
                        return list(picked.values())
        rest = [node for node in members if wanted(node) and node.id not in picked]
        if len(rest) + len(picked) <= count:
            return [*picked.values(), *rest]
        while rest and len(picked) < count:
            node = rest.pop(rng.randrange(len(rest)))
            picked[node.id] = node
        return list(picked.values())

    def successors(self, node_id: str) -> Iterator[ClusterNode]:
        """Yield the other members in ID order, starting after `node_id` and wrapping around."""
        if not self._ids:
            self._ids = sorted(self._nodes)
        start = bisect(self._ids, node_id)
        for index in range(start, start + len(self._ids)):
            other = self._ids[index % len(self._ids)]
            if other != node_id:
                yield self._nodes[other]

    def voters(self) -> list[ClusterNode]:
        """Return the members that are not learners, or all of them if there are only learners."""
        if not self._voters:
            self._voters = [node for node in self._nodes.values() if not node.is_learner] or self.members()
            are_all_voters = len(self._voters) == len(self._nodes)
            self._voter_ids = self._nodes if are_all_voters else {node.id: node for node in self._voters}
        return self._voters

    def voter_ids(self) -> dict[str, ClusterNode]:
        """Return the voters by ID."""
        if not self._voters:
            self.voters()
        return self._voter_ids

    def _update_replicas(self, node: ClusterNode, before: str, after: str) -> None:
        self._without_replicas = None
        _regroup(self._replicas, node, before, after)

    def replicas_of(self, node_id: str) -> list[ClusterNode]:
        """Return the replicas of a member."""
        return self._replicas.get(node_id, _NO_NODES)

    def without_replicas(self) -> list[ClusterNode]:
        """Return the primaries that have no replica."""
        if self._without_replicas is None:
            self._without_replicas = [
                node for node in self._nodes.values() if node.is_primary and node.id not in self._replicas
            ]
        return self._without_replicas

    def shard(self, shard_id: str) -> list[ClusterNode]:
        """Return the members with this shard ID."""
        return self._shards.get(shard_id, _NO_NODES)

    def at(self, address: Address) -> ClusterNode | None:
        """Return the member with this bus address, or None."""
        found = self._by_address.get(address)
        if found is None or found.address != address:
            self._by_address = {node.address: node for node in self._nodes.values() if node.address is not None}
            found = self._by_address.get(address)
        return found


def _regroup(groups: dict[str, list[ClusterNode]], node: ClusterNode, before: str, after: str) -> None:
    """Move `node` from one group to another. The key "" means no group."""
    if before:
        groups[before].remove(node)
        if not groups[before]:
            del groups[before]
    if after:
        groups.setdefault(after, []).append(node)

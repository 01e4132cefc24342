"""Views of the members that many inputs need: in a list, in the order of ids, by address, those that vote.

They are made anew only after a member came, went or changed, so that nothing a datagram or a tick asks for takes time
in proportion to the size of the cluster.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from .member import Address, Node, NodeRecord

if TYPE_CHECKING:
    from .interfaces import Rng

_NONE: list[Node] = []
PICKS_FACTOR = 4
"""Random tries for each member wanted, before the whole list is looked through."""


class MemberIndex:
    """Roster(nodes): `nodes` by id stays the caller's, who says who `joined`, who `left` and whose record `changed`."""

    def __init__(self, nodes: dict[str, Node]) -> None:
        self._nodes = nodes
        self._members: list[Node] = []
        self._ids: list[str] = []
        self._by_address: dict[Address, Node] = {}
        self._replicas: dict[str, list[Node]] = {}
        self._without_replicas: list[Node] | None = None
        self._shard_sizes: Counter[str] = Counter()
        self._voters: list[Node] = []
        self._voter_ids: dict[str, Node] = {}
        self._sentinels: list[Node] | None = None
        for node in nodes.values():
            self.on_join(node)

    def on_join(self, node: Node) -> None:
        """joined(node): it has been added to the mapping."""
        self._invalidate_views()
        self._update_replicas(node, "", node.primary_id)

    def on_leave(self, node: Node) -> None:
        """left(node): it has been removed from the mapping."""
        self._invalidate_views()
        self._update_replicas(node, node.primary_id, "")

    def _invalidate_views(self) -> None:
        self._members, self._ids, self._by_address, self._voters = [], [], {}, []
        self._sentinels = None
        self._shard_sizes.clear()

    def on_record_changed(self, node: Node, before: NodeRecord) -> None:
        """changed(node, before): it has another record than before."""
        if node.record.flags != before.flags:
            self._voters = []
            self._sentinels = None
        if node.record.shard_id != before.shard_id:
            self._shard_sizes.clear()
        if node.primary_id != before.primary_id:
            self._update_replicas(node, before.primary_id, node.primary_id)

    def members(self) -> list[Node]:
        """members() -> all of them; the list is shared and not the caller's to change."""
        if not self._members:
            self._members = list(self._nodes.values())
        return self._members

    def pick(self, rng: Rng, count: int, wanted: Callable[[Node], bool]) -> list[Node]:
        """pick(rng, count, wanted) -> at most `count` members, chosen at random among those wanted.

        O(count) where most members are wanted, O(members) where hardly any is.
        """
        members = self.members()
        picked: dict[str, Node] = {}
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

    def successors(self, node_id: str) -> Iterator[Node]:
        """successors(id) -> the members after `id` in the order of ids, round to `id` itself, which is left out."""
        if not self._ids:
            self._ids = sorted(self._nodes)
        start = bisect(self._ids, node_id)
        for index in range(start, start + len(self._ids)):
            other = self._ids[index % len(self._ids)]
            if other != node_id:
                yield self._nodes[other]

    def voters(self) -> list[Node]:
        """voters() -> all members but learners; all where there is nobody else, as in a cluster that is being made."""
        if not self._voters:
            self._voters = [node for node in self._nodes.values() if not node.is_learner] or self.members()
            are_all_voters = len(self._voters) == len(self._nodes)
            self._voter_ids = self._nodes if are_all_voters else {node.id: node for node in self._voters}
        return self._voters

    def voter_ids(self) -> dict[str, Node]:
        """voter_ids() -> the same by id; shared and not the caller's to change."""
        if not self._voters:
            self.voters()
        return self._voter_ids

    def sentinels(self) -> list[Node]:
        """Return the members that have a Sentinel port, failed ones included. Do not modify the list."""
        if self._sentinels is None:
            self._sentinels = [node for node in self._nodes.values() if node.sentinel_port]
        return self._sentinels

    def _update_replicas(self, node: Node, before: str, after: str) -> None:
        """The id of the primary that `node` replicates changed; "" is none."""
        self._without_replicas = None
        if before:
            self._replicas[before].remove(node)
            if not self._replicas[before]:
                del self._replicas[before]
        if after:
            self._replicas.setdefault(after, []).append(node)

    def replicas_of(self, node_id: str) -> list[Node]:
        """replicas_of(id) -> the members that replicate it; the list is shared and not the caller's to change."""
        return self._replicas.get(node_id, _NONE)

    def without_replicas(self) -> list[Node]:
        """without_replicas() -> the primaries that no member replicates; shared and not the caller's to change."""
        if self._without_replicas is None:
            self._without_replicas = [
                node for node in self._nodes.values() if node.is_primary and node.id not in self._replicas
            ]
        return self._without_replicas

    def shard_size(self, shard_id: str) -> int:
        """shard_size(shard_id) -> how many members say that they belong to that shard."""
        if not self._shard_sizes:
            self._shard_sizes.update(node.record.shard_id for node in self._nodes.values())
        return self._shard_sizes[shard_id]

    def at(self, address: Address) -> Node | None:
        """at(address) -> the member that listens there, or None. Addresses may change at any time."""
        found = self._by_address.get(address)
        if found is None or found.address != address:
            self._by_address = {node.address: node for node in self._nodes.values() if node.address is not None}
            found = self._by_address.get(address)
        return found

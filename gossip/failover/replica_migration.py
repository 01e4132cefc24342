"""Move a spare replica to a primary that has lost all of its own (`cluster-migration-barrier`).

As in Redis, the donor is a primary with the most working replicas, and enough of them must stay behind. The recipient
must have had replicas before. Of the eligible replicas, the one with the smallest ID moves.

In sync mode this needs `cluster-allow-data-loss`. A replica cannot know that the rest of its shard still has its data,
so it could erase the last copy of acknowledged writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..model.member import Node

if TYPE_CHECKING:
    from ..core import ClusterCore

MIGRATION_DELAY_MS = 5000
"""How long an orphaned primary's own replicas have to come back (Redis: CLUSTER_SLAVE_MIGRATION_DELAY)."""
CHECK_PERIOD_MS = 500
CHECK_PERIOD_PER_MEMBER_MS = 5
"""Clusters of more than 100 members are checked less often, which keeps the CPU cost constant."""


class ReplicaMigration:
    """Looks for an orphaned primary that this replica should move to."""

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._next_check_at_ms = core.now_ms
        self._orphaned_since_ms: dict[str, float] = {}

    def tick(self) -> None:
        """Move to an orphaned primary if this replica is the one to do so."""
        core = self._core
        if core.now_ms < self._next_check_at_ms or core.myself.is_primary:
            return
        period_ms = max(CHECK_PERIOD_MS, CHECK_PERIOD_PER_MEMBER_MS * len(core.nodes))
        self._next_check_at_ms = core.now_ms + period_ms
        if not core.config.allow_replica_migration or not core.health.ok or core.election.is_busy:
            return
        if core.durability.is_sync and not core.config.allow_data_loss:
            return
        orphans = self._orphans()
        self._orphaned_since_ms = {node.id: self._orphaned_since_ms.get(node.id, core.now_ms) for node in orphans}
        due_ms = core.now_ms - MIGRATION_DELAY_MS
        for node in orphans:
            if self._orphaned_since_ms[node.id] <= due_ms:
                if self._is_my_turn():
                    core.log("notice", f"Migrating to orphaned master {node.label}")
                    core.roles.set_primary(node)
                return

    def _is_working(self, replica: Node) -> bool:
        return not replica.failed and not self._core.detector.evidence(replica)

    def _has_working_replica(self, primary: Node) -> bool:
        return any(self._is_working(replica) for replica in self._core.member_index.replicas_of(primary.id))

    def _orphans(self) -> list[Node]:
        """Return the serving primaries that have other members in their shard but no working replica."""
        core, detector = self._core, self._core.detector
        suspects = [*core.failed.values(), *detector.refused.values()]
        suspects += detector.silent_for(core.config.node_timeout_ms)
        candidates = {core.nodes.get(node.primary_id) for node in suspects}.union(core.member_index.without_replicas())
        orphans = [
            node
            for node in candidates
            if node is not None
            and node.serves_slots
            and not node.failed
            and len(core.member_index.shard(node.record.shard_id)) > 1
            and not self._has_working_replica(node)
        ]
        return sorted(orphans, key=lambda node: node.id)

    def _is_my_turn(self) -> bool:
        core = self._core
        working: dict[str, list[str]] = {}
        for node in core.nodes.values():
            if node.primary_id and self._is_working(node):
                working.setdefault(node.primary_id, []).append(node.id)
        mine = working.get(core.myself.primary_id, [])
        most = max(map(len, working.values()), default=0)
        if len(mine) < most or len(mine) < 2 or len(mine) <= core.config.migration_barrier:
            return False
        return core.myself.id == min(min(ids) for ids in working.values() if len(ids) == most)

"""Move a spare replica to a primary that has lost all of its own (`cluster-migration-barrier`).

As in Redis, the donor is a primary with the most working replicas, and enough of them must stay behind. The recipient
must have had replicas before. Of the eligible replicas, the one with the smallest ID moves. Unlike in Redis, it
waits until its shard has a leader and the replicas that stay could replace it.

In sync mode this needs `cluster-allow-data-loss`. A replica cannot know that the rest of its shard still has its data,
so it could erase the last copy of acknowledged writes.
"""

from ..detection.cluster_state import Health
from ..detection.detector import Detector
from ..model.config import ClusterConfig
from ..model.member import ClusterNode
from ..model.position import CAN_LEAD, INTACT, LEADING, Position
from ..model.view import ClusterView
from ..recovery.copies import Copies
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.registry import Registry
from .election import Election
from .roles import Roles

MIGRATION_DELAY_MS = 5000
"""How long an orphaned primary's own replicas have to come back (Redis: CLUSTER_SLAVE_MIGRATION_DELAY)."""
CHECK_PERIOD_MS = 500
CHECK_PERIOD_PER_MEMBER_MS = 5
"""Clusters of more than 100 members are checked less often, which keeps the CPU cost constant."""


class ReplicaMigration:
    """Looks for an orphaned primary that this replica should move to."""

    def __init__(
        self, config: ClusterConfig, clock: Clock, view: ClusterView, outbox: Outbox, registry: Registry,
        detector: Detector, health: Health, copies: Copies, roles: Roles, election: Election,
    ) -> None:  # fmt: skip
        self._config = config
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._detector = detector
        self._health = health
        self._copies = copies
        self._roles = roles
        self._election = election
        self._myself = view.myself
        self._next_check_at_ms = clock.now_ms
        self._orphaned_since_ms: dict[str, float] = {}
        self._due_position: Position | None = None
        """This copy's position when its turn came. Under load, the siblings' reports never reach the current one."""

    def tick(self) -> None:
        """Move to an orphaned primary if this replica is the one to do so."""
        if self._clock.now_ms < self._next_check_at_ms or self._myself.is_primary:
            return
        period_ms = max(CHECK_PERIOD_MS, CHECK_PERIOD_PER_MEMBER_MS * len(self._view.nodes))
        self._next_check_at_ms = self._clock.now_ms + period_ms
        due_position, self._due_position = self._due_position, None
        if not self._config.allow_replica_migration or not self._health.ok or self._election.is_busy:
            return
        if self._registry.is_sync and not self._config.allow_data_loss:
            return
        orphans = self._orphans()
        self._orphaned_since_ms = {
            node.id: self._orphaned_since_ms.get(node.id, self._clock.now_ms) for node in orphans
        }
        due_ms = self._clock.now_ms - MIGRATION_DELAY_MS
        target = next((node for node in orphans if self._orphaned_since_ms[node.id] <= due_ms), None)
        if target is not None and self._is_my_turn():
            self._due_position = due_position or self._copies.position()
            if self._is_spare(self._due_position):
                self._outbox.log("notice", f"Migrating to orphaned master {target.label}")
                self._roles.set_primary(target)

    def _is_working(self, replica: ClusterNode) -> bool:
        return not replica.failed and not self._detector.evidence(replica)

    def _has_working_replica(self, primary: ClusterNode) -> bool:
        return any(self._is_working(replica) for replica in self._view.member_index.replicas_of(primary.id))

    def _orphans(self) -> list[ClusterNode]:
        """Return the serving primaries that have other members in their shard but no working replica."""
        detector = self._detector
        suspects = [*self._view.failed.values(), *detector.refused.values()]
        suspects += detector.silent_for(self._config.node_timeout_ms)
        candidates = {self._view.nodes.get(node.primary_id) for node in suspects}.union(
            self._view.member_index.without_replicas()
        )
        orphans = [
            node
            for node in candidates
            if node is not None
            and node.serves_slots
            and not node.failed
            and len(self._view.member_index.shard(node.record.shard_id)) > 1
            and not self._has_working_replica(node)
        ]
        return sorted(orphans, key=lambda node: node.id)

    def _is_my_turn(self) -> bool:
        working: dict[str, list[str]] = {}
        for node in self._view.nodes.values():
            if node.primary_id and self._is_working(node):
                working.setdefault(node.primary_id, []).append(node.id)
        mine = working.get(self._myself.primary_id, [])
        most = max(map(len, working.values()), default=0)
        if len(mine) < most or len(mine) < 2 or len(mine) <= self._config.migration_barrier:
            return False
        return self._myself.id == min(min(ids) for ids in working.values() if len(ids) == most)

    def _is_spare(self, position: Position) -> bool:
        """Return whether the shard has a leader, and enough other replicas that could replace it from `position`."""
        primary = self._view.my_primary()
        if primary is None or not primary.has_reported(LEADING) or not self._copies.is_redundant():
            return False
        staying = [
            node
            for node in self._view.member_index.replicas_of(primary.id)
            if node is not self._myself and self._is_working(node)
            if node.has_reported(INTACT | CAN_LEAD) and node.position >= position
        ]
        return len(staying) >= max(1, self._config.migration_barrier)

"""A leader whose disk has failed hands its shard to a replica that can write, in an ordinary manual failover.

Only sync mode does that: there, a disk error stops reads as well as writes, and the in-sync set names the successors.
"""

from typing import Final

from ..durability.leadership import Leadership
from ..model.interfaces import LocalReplication
from ..model.view import ClusterView
from ..recovery.copies import Copies
from ..state.clock import Clock
from ..state.rate_limit import RateLimit
from .election import Election

REPEAT_MS: Final = 500.0


class DiskHandover:
    """Asks the most suitable replica to take over, for as long as this leader cannot write to its disk."""

    def __init__(
        self, replication: LocalReplication, clock: Clock, view: ClusterView, copies: Copies, leadership: Leadership,
        election: Election,
    ) -> None:  # fmt: skip
        self._replication = replication
        self._clock = clock
        self._view = view
        self._copies = copies
        self._leadership = leadership
        self._election = election
        self._requests = RateLimit(1, REPEAT_MS)

    def tick(self) -> None:
        chosen, myself = self._leadership.chosen, self._view.myself
        if chosen is None or not self._replication.has_disk_error() or self._election.pause.is_active:
            return
        replicas = [node for node in self._view.member_index.replicas_of(myself.id) if node.id in chosen.in_sync_ids()]
        copies = [self._copies.describe(node, myself) for node in replicas]
        able = [copy for copy in copies if copy.can_lead and copy.is_intact and copy.is_healthy]
        if able and self._requests.acquire(self._clock.now_ms):
            best = min(able, key=lambda copy: (copy.priority, copy.node_id))
            self._election.request_manual(self._view.nodes[best.node_id], myself.id, myself.config_epoch)

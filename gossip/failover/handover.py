"""A primary asks a replica to take over in an ordinary manual failover, at a shutdown or because its disk has failed.

Only sync mode hands over for the disk: there, a disk error stops reads as well as writes.
"""

from typing import Final

from ..detection.cluster_state import Health
from ..detection.detector import Detector
from ..durability.leadership import Leadership
from ..model.interfaces import LocalReplication
from ..model.position import UNHEALTHY
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.rate_limit import RateLimit
from .election import Election

REPEAT_MS: Final = 500.0


class Handover:
    """Chooses the replica to ask."""

    def __init__(
        self, replication: LocalReplication, clock: Clock, view: ClusterView, detector: Detector, health: Health,
        leadership: Leadership, election: Election,
    ) -> None:  # fmt: skip
        self._replication = replication
        self._clock = clock
        self._view = view
        self._detector = detector
        self._health = health
        self._leadership = leadership
        self._election = election
        self._requests = 0
        self._disk_requests = RateLimit(1, REPEAT_MS)

    def request(self) -> bool:
        """Ask a replica that can write to take over. Return False if there is none.

        Repeat the call until this node is a replica: each one asks the next candidate, the most suitable first.
        """
        myself = self._view.myself
        replicas = [
            node
            for node in self._view.member_index.replicas_of(myself.id)
            if node.electable and not (node.failed or self._detector.evidence(node) or node.has_reported(UNHEALTHY))
        ]
        if not replicas or not self._view.is_serving() or self._health.is_isolated:
            return False
        if not self._election.pause.is_active:
            replicas.sort(key=lambda node: (node.record.priority, node.id))
            self._election.request_manual(replicas[self._requests % len(replicas)], myself.id, myself.config_epoch)
            self._requests += 1
        return True

    def tick(self) -> None:
        has_disk_error = self._leadership.chosen is not None and self._replication.has_disk_error()
        if has_disk_error and self._disk_requests.acquire(self._clock.now_ms):
            self.request()

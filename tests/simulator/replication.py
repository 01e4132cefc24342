"""A host's replication link, as far as its core can see it. There are no keys: a replica copies a position."""

from math import inf
from typing import TYPE_CHECKING, Final

from .disk import Dataset
from .prng import Prng

if TYPE_CHECKING:
    from .cluster import Simulation
    from .hosts import SimNode

LAGS_MS: Final = (0.5, 20.0)
"""The range of a linked replica's lag."""
CONNECT_MS: Final = (1.0, 30.0)
FULL_SYNC_MS: Final = (50.0, 1000.0)
HANDSHAKE_RETRY_MS: Final = 50.0


class Replication:
    """A host's link to its primary.

    Attributes:
        following: The IP address and ID of the primary that it should replicate.
        upstream: The primary whose stream it is receiving.
        replicas: The hosts that are receiving its own stream.
    """

    def __init__(self, simulation: Simulation, host: SimNode, rng: Prng) -> None:
        self._simulation = simulation
        self._host = host
        self._rng = rng
        self.following: tuple[str, str] | None = None
        self.upstream: SimNode | None = None
        self.replicas: list[SimNode] = []
        self._attempt = 0
        """Identifies the current link, or the attempt to make one."""
        self._incarnation = 0
        self._lag_ms = self._down_since_ms = self._stalled_until_ms = 0.0

    def follow(self, primary: tuple[str, str] | None) -> None:
        self._unlink()
        self.following, self._down_since_ms = primary, self._simulation.now_ms

    def age_ms(self) -> float:
        """Return the time since the last sign of life from the primary."""
        if self.upstream is None:
            return self._simulation.now_ms - self._down_since_ms
        return self._simulation.now_ms - self.upstream.stopped_at_ms if self.upstream.stopped else 0.0

    def stall(self, duration_ms: float = inf) -> None:
        """Keep the link down for `duration_ms` from now."""
        self._stalled_until_ms = self._simulation.now_ms + duration_ms
        self._simulation.at(self._stalled_until_ms, self.relink)
        self.relink()

    def relink(self) -> None:
        """Drop the link if it has become impossible, and start one if it has become possible."""
        source, simulation = self._source(), self._simulation
        if source is not self.upstream:
            self._unlink()
            if source is not None and not source.stopped:
                simulation.at(simulation.now_ms + self._rng.uniform(*CONNECT_MS), self._connect, source, self._attempt)

    def _source(self) -> SimNode | None:
        host, simulation = self._host, self._simulation
        if self.following is None or not host.running or host.loading() or simulation.now_ms < self._stalled_until_ms:
            return None
        ip, node_id = self.following
        source = simulation.by_ip.get(ip)
        if source is None or source.id != node_id or source.core is None or not source.core.myself.is_primary:
            return None
        return source if simulation.reachable(source, host) and simulation.reachable(host, source) else None

    def _connect(self, source: SimNode, attempt: int) -> None:
        host, simulation = self._host, self._simulation
        if attempt != self._attempt or self._source() is not source or source.stopped:
            return
        epoch, ours, theirs = host.live_core().durability.highest_epoch(), host.data, source.data
        if source.loading() or not source.live_core().leadership.admit_replica(host.id, epoch):
            simulation.at(simulation.now_ms + HANDSHAKE_RETRY_MS, self._connect, source, attempt)
        elif ours.shard_id == theirs.shard_id and 0 < ours.offset <= theirs.offset and not ours.is_partial:
            self._start_streaming(source, attempt)
        else:
            due_ms = simulation.now_ms + self._rng.uniform(*simulation.full_sync_ms)
            simulation.at(due_ms, self._start_streaming, source, attempt)

    def _start_streaming(self, source: SimNode, attempt: int) -> None:
        host, simulation = self._host, self._simulation
        if attempt != self._attempt or self._source() is not source:
            return
        simulation.trace_event(host, "replicates", f"{source.index} from {source.data.offset}, was at {host.offset()}")
        self.upstream, host.data, self._lag_ms = source, source.data, self._rng.uniform(*simulation.lags_ms)
        self._incarnation = host.live_core().durability.incarnation
        source.replication.replicas.append(host)
        host.live_core().copies.on_synced()
        self.acknowledge()
        host.apply()

    def _unlink(self) -> None:
        self._attempt += 1
        if (source := self.upstream) is not None:
            self.upstream, self._down_since_ms = None, self._simulation.now_ms
            source.replication.replicas.remove(self._host)
            if source.core is not None:
                source.core.leadership.followers.on_link_closed(self._host.id)

    def propagate(self) -> None:
        """Send this primary's position to its replicas."""
        for replica in self.replicas:
            link = replica.replication
            self._simulation.at(self._simulation.now_ms + link._lag_ms, link._receive, link._attempt, self._host.data)

    def flush(self) -> None:
        """Bring the replicas up to date at once, where a real primary would wait for them."""
        for replica in [*self.replicas]:
            replica.replication._receive(replica.replication._attempt, self._host.data)

    def _receive(self, attempt: int, data: Dataset) -> None:
        host, before = self._host, self._host.data
        if attempt == self._attempt and data.offset > before.offset:
            host.data = data
            self.acknowledge()
            if (data.config_epoch, data.epoch) != (before.config_epoch, before.epoch):
                host.live_core().copies.announce()
                host.update()

    def acknowledge(self) -> None:
        """Report this replica's offset, if the cluster may be in sync mode."""
        if self.upstream is not None and self._simulation.config.sync_durability:
            due_ms = self._simulation.now_ms + self._lag_ms / 4
            self._simulation.at(due_ms, self._deliver_ack, self._attempt, self._host.data.offset)

    def _deliver_ack(self, attempt: int, offset: int) -> None:
        source = self.upstream
        if attempt != self._attempt or source is None or source.core is None or not source.core.durability.is_sync:
            return
        if source.stopped:
            self._simulation.at(self._simulation.now_ms + HANDSHAKE_RETRY_MS, self._deliver_ack, attempt, offset)
        elif source.core.leadership.followers.on_ack(self._host.id, self._incarnation, offset):
            source.update()

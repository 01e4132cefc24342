"""Both ends of a simulated host's replication links, as in `node.replication`."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from pyredis_cluster.gossip.model.member import NodeRecord

from .journal import Entry
from .prng import Prng

if TYPE_CHECKING:
    from pyredis_cluster.gossip.core import ClusterCore

    from .cluster import Simulation
    from .hosts import SimNode

LAGS_MS: Final = (0.5, 20.0)
"""The range of a linked replica's lag."""
CONNECT_MS: Final = (1.0, 30.0)
FULL_SYNC_MS: Final = (50.0, 1000.0)
HANDSHAKE_RETRY_MS: Final = 50.0
SILENT_LINK_MS: Final = 3000.0
"""The longest time for which a primary keeps the link of a replica that is cut off."""


class Link:
    """A replication connection. Either side may have closed it without the other knowing."""

    def __init__(self, primary: SimNode, replica: SimNode, incarnation: int, lag_ms: float) -> None:
        self.primary = primary
        self.replica = replica
        self.replica_id = replica.id
        self.incarnation = incarnation
        self.lag_ms = lag_ms
        self.is_streaming = False
        self.unread_ack = -1
        """An acknowledgement that has arrived while the primary was paused."""


class Replication:
    """A host's link to its primary, and the links of its replicas.

    Attributes:
        following: The IP address and ID of the primary that it should replicate.
        upstream: The primary whose stream it is receiving.
        synced_at_ms: When its link to each primary last came up.
    """

    def __init__(self, simulation: Simulation, host: SimNode, rng: Prng) -> None:
        self._simulation = simulation
        self._host = host
        self._rng = rng
        self.following: tuple[str, str] | None = None
        self.upstream: SimNode | None = None
        self.synced_at_ms: dict[SimNode, float] = {}
        self._uplink: Link | None = None
        self._links: dict[str, Link] = {}
        self._attempt = 0
        self._down_since_ms = self._stalled_until_ms = 0.0

    # The replica's side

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
        source = self._source()
        if self._uplink is not None and self._uplink.primary is not source:
            self._unlink()
        if source is not None and self._uplink is None and not source.stopped:
            self._attempt += 1
            due_ms = self._simulation.now_ms + self._rng.uniform(*CONNECT_MS)
            self._simulation.at(due_ms, self._handshake, source, self._attempt)

    def on_durability_changed(self, core: ClusterCore) -> None:
        link = self._uplink
        if link is not None and link.incarnation != core.durability.incarnation:
            self._unlink()
            self._simulation.at(self._simulation.now_ms, self.relink)
        elif link is not None and link.is_streaming:
            self._acknowledge(link)

    def _source(self) -> SimNode | None:
        host, simulation = self._host, self._simulation
        if self.following is None or not host.running or host.loading() or simulation.now_ms < self._stalled_until_ms:
            return None
        ip, node_id = self.following
        source = simulation.by_ip.get(ip)
        if source is None or source.id != node_id or source.core is None or not source.core.myself.is_primary:
            return None
        return source if simulation.reachable(source, host) and simulation.reachable(host, source) else None

    def _handshake(self, source: SimNode, attempt: int) -> None:
        if attempt != self._attempt or self._source() is not source or source.stopped:
            return
        host, simulation = self._host, self._simulation
        core, theirs, head = host.core, source.core, host.head
        assert core is not None and theirs is not None
        is_partial = head.offset > 0 and not host.is_partial and source.head.ancestor(head.offset) is head
        if source.loading() or not theirs.leadership.admit_replica(host.id, core.durability.highest_epoch()):
            simulation.at(simulation.now_ms + HANDSHAKE_RETRY_MS, self._handshake, source, attempt)
            return
        if (stale := source.replication._links.get(host.id)) is not None:
            source.replication._close(stale)
        link = Link(source, host, core.durability.incarnation, self._rng.uniform(*simulation.lags_ms))
        self._uplink = source.replication._links[host.id] = link
        if is_partial:
            self._start_streaming(link, head, [])
            return
        due_ms = simulation.now_ms + self._rng.uniform(*simulation.full_sync_ms)
        records = [theirs.myself.record] if theirs.durability.is_sync else []
        simulation.at(due_ms, self._start_streaming, link, source.head, records)
        if theirs.durability.is_sync:
            theirs.leadership.followers.on_full_sync(host.id)
            source.update()

    def _start_streaming(self, link: Link, base: Entry, records: list[NodeRecord]) -> None:
        """Continue from `base`, which after a full sync is a snapshot that includes `records`."""
        host, simulation, last = self._host, self._simulation, link.primary.head
        if link is not self._uplink or host.core is None:
            return
        simulation.trace_event(host, "replicates", f"{link.primary.index} from {base.offset}, was at {host.offset()}")
        if base.shard_id != host.head.shard_id:
            simulation.history.on_dropped(host.id, host.head.values)
        host.head, host.is_partial, host.losses = base, False, 0
        self.upstream, link.is_streaming = link.primary, True
        self.synced_at_ms[link.primary] = simulation.now_ms
        host.core.copies.on_synced()
        self._acknowledge(link)
        if last is not base:
            halfway = last.ancestor((base.offset + last.offset) // 2)
            simulation.at(simulation.now_ms + link.lag_ms / 2, self._receive, link, halfway)
            simulation.at(simulation.now_ms + link.lag_ms, self._receive, link, last)
        self._merge(host.core, records)
        host.apply()

    def _receive(self, link: Link, entry: Entry) -> None:
        host, core = self._host, self._host.core
        if link is not self._uplink or core is None or entry.offset <= host.head.offset:
            return
        records: list[NodeRecord] = []
        applied = entry
        while applied is not host.head and applied.parent is not None:
            if applied.records is not None:
                records += applied.records
            applied = applied.parent
        host.head = entry
        self._acknowledge(link)
        self._merge(core, records)
        if entry.epoch != applied.epoch or entry.config_epoch != applied.config_epoch:
            core.copies.announce()
            host.update()

    def _merge(self, core: ClusterCore, records: list[NodeRecord]) -> None:
        if records:
            core.advance(self._host.clock())
            for record in records:
                core.merge(record)
            core.outbox.persist()
            self._host.apply()

    def _acknowledge(self, link: Link) -> None:
        if self._simulation.config.sync_durability:
            due_ms = self._simulation.now_ms + link.lag_ms / 4
            self._simulation.at(due_ms, link.primary.replication._on_ack, link, self._host.head.offset)

    def _unlink(self) -> None:
        simulation = self._simulation
        self._attempt += 1
        if self.upstream is not None:
            self.upstream, self._down_since_ms = None, simulation.now_ms
        link, self._uplink = self._uplink, None
        if link is not None:
            is_silent = self._host.stopped or not simulation.reachable(self._host, link.primary)
            delay_ms = link.lag_ms + (self._rng.uniform(0, SILENT_LINK_MS) if is_silent else 0.0)
            simulation.at(simulation.now_ms + delay_ms, link.primary.replication._close, link)

    # The primary's side

    def propagate(self, entry: Entry) -> None:
        for link in self._links.values():
            if link.is_streaming:
                self._simulation.at(
                    self._simulation.now_ms + link.lag_ms, link.replica.replication._receive, link, entry
                )

    def flush(self) -> None:
        """Bring the linked replicas up to date at once, where a real primary would wait for them."""
        for link in [*self._links.values()]:
            if link.is_streaming:
                link.replica.replication._receive(link, self._host.head)

    def read_acks(self) -> None:
        """Handle the acknowledgements that arrived during a pause."""
        for link in [*self._links.values()]:
            if link.unread_ack >= 0:
                self._on_ack(link, link.unread_ack)

    def _on_ack(self, link: Link, offset: int) -> None:
        host, core = self._host, self._host.core
        if core is None or self._links.get(link.replica_id) is not link or not core.durability.is_sync:
            return
        link.unread_ack = offset if host.stopped else -1
        if host.stopped:
            return
        needs_update = core.leadership.followers.on_ack(link.replica_id, link.incarnation, offset)
        host.clients.release()
        if needs_update:
            host.update()

    def close_all(self) -> None:
        """Stop replicating, and disconnect all replicas."""
        for link in [*self._links.values()]:
            self._close(link)
        self.follow(None)

    def _close(self, link: Link) -> None:
        if self._links.get(link.replica_id) is link:
            del self._links[link.replica_id]
            if self._host.core is not None:
                self._host.core.leadership.followers.on_link_closed(link.replica_id)

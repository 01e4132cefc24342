"""Find members again after their IP addresses have changed.

A member that restarts at a new address announces it to its peers. That fails in two cases, handled here:

- The peers have moved too. The node asks its driver to resolve their hostnames and syncs with the addresses it gets.
  DNS is only a hint: the sync is authenticated, and each member's own record still decides its address.
- The member does not know that it has moved, because it learned its address from a MEET. A peer that hears from it but
  cannot reach it reports the source address of its datagrams.
"""

from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final

from ..detection.cluster_state import Health
from ..detection.detector import Detector
from ..model.config import ClusterConfig
from ..model.effects import Resolve
from ..model.errors import Dropped
from ..model.member import NEVER, ClusterNode, is_valid_host
from ..model.messages import Kind, RumorKind
from ..model.view import ClusterView
from ..state.clock import Clock
from ..state.outbox import Outbox
from ..state.records import Records

ROUND_MS: Final = 1000.0
LOOKUPS_PER_ROUND: Final = 3
ADDRESSES_PER_HOSTNAME: Final = 2


class Rediscovery:
    """Looks for members whose recorded address does not answer."""

    def __init__(
        self, config: ClusterConfig, clock: Clock, view: ClusterView, outbox: Outbox, records: Records,
        detector: Detector, health: Health,
    ) -> None:  # fmt: skip
        self._config = config
        self._clock = clock
        self._view = view
        self._outbox = outbox
        self._records = records
        self._detector = detector
        self._health = health
        self._myself = view.myself
        self._last_round_ms = clock.now_ms
        self._looked_up_at_ms: dict[str, float] = {}
        self._moved_since_ms: dict[str, float] = {}
        """When each unreachable member was first heard from another IP than the one in its record."""
        self._has_moved = False

    def tick(self) -> None:
        if self._clock.now_ms < self._last_round_ms + ROUND_MS:
            return
        unreachable = [*self._view.failed.values(), *self._detector.silent_for(self._config.quorum_timeout_ms)]
        self._look_up(unreachable)
        self._report_moves(unreachable)
        self._last_round_ms = self._clock.now_ms

    def _look_up(self, unreachable: list[ClusterNode]) -> None:
        """Resolve a few hostnames, in turn.

        A node in the majority skips members that it has reached before. If they come back, they will find it.
        """
        named = (node for node in unreachable if node.record.hostname)
        wanted = [node for node in named if node.contact_at_ms == NEVER or self._health.is_isolated]
        looked_up_at_ms = {node.id: self._looked_up_at_ms.get(node.id, NEVER) for node in wanted}
        wanted.sort(key=lambda node: looked_up_at_ms[node.id])
        for node in wanted[:LOOKUPS_PER_ROUND]:
            looked_up_at_ms[node.id] = self._clock.now_ms
            self._outbox.emit(Resolve(node.id, node.record.hostname))
        self._looked_up_at_ms = looked_up_at_ms

    def on_resolved(self, node_id: str, ips: Sequence[str]) -> None:
        """Contact a member at the addresses of its hostname, unless its recorded address is one of them."""
        node = self._view.nodes.get(node_id)
        if node is None or node.record.ip in ips:
            return
        for ip in ips[:ADDRESSES_PER_HOSTNAME]:
            self._outbox.log("verbose", f"Node {node.label} does not answer. Trying {ip} ({node.record.hostname}).")
            address = ip, node.record.bus_port
            self._outbox.request_sync(node, address)
            self._outbox.send(address, Kind.GOSSIP, (), ())  # lets the member see our source address

    def _report_moves(self, unreachable: list[ClusterNode]) -> None:
        """Notify members whose recorded address has stayed dead for a node timeout although they kept sending."""
        # Entries outlive `unreachable`: a member that refutes its FAIL mark leaves that list without having answered.
        self._moved_since_ms = {
            node_id: since_ms
            for node_id, since_ms in self._moved_since_ms.items()
            if node_id in self._view.nodes and self._view.nodes[node_id].contact_at_ms < since_ms
        }
        for node in unreachable:
            recorded, observed = node.record.ip, node.source[0]
            if node.heard_at_ms < self._last_round_ms or not recorded or observed == recorded:
                continue
            if (
                self._clock.now_ms - self._moved_since_ms.setdefault(node.id, self._clock.now_ms)
                >= self._config.node_timeout_ms
            ):
                rumor = int(RumorKind.MOVED), bytes.fromhex(node.id), recorded.encode(), observed.encode()
                self._outbox.send(node.source, Kind.GOSSIP, (), (rumor,))

    def on_moved(self, recorded: bytes, observed: bytes) -> None:
        """Adopt the address that a peer sees this node at.

        A configured address is never replaced. A learned one is replaced once per process, so that peers on different
        networks cannot make it alternate.

        Raises:
            Dropped: If `observed` is not an IP address.
        """
        old_ip = self._myself.record.ip
        if self._config.announce_ip or self._has_moved or recorded != old_ip.encode():
            return
        try:
            new_ip = ip_address(observed.decode())
            is_only_local = new_ip.is_loopback and not ip_address(old_ip).is_loopback
        except ValueError:
            raise Dropped("malformed") from None
        if not is_only_local and is_valid_host(str(new_ip)):
            self._has_moved = True
            self._outbox.log("warning", f"Other nodes cannot reach me at {old_ip}. Announcing {new_ip} instead.")
            self._records.change_self(ip=str(new_ip))

"""Find members again after their IP addresses have changed.

A member that restarts at a new address announces it to its peers. That fails in two cases, handled here:

- The peers have moved too. The node asks its driver to resolve their hostnames and syncs with the addresses it gets.
  DNS is only a hint: the sync is authenticated, and each member's own record still decides its address.
- The member does not know that it has moved, because it learned its address from a MEET. A peer that hears from it but
  cannot reach it reports the source address of its datagrams.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from ..model.effects import Resolve
from ..model.errors import Dropped
from ..model.member import NEVER, Node
from ..model.messages import Kind, RumorKind

if TYPE_CHECKING:
    from ..core import ClusterCore

ROUND_MS: Final = 1000.0
LOOKUPS_PER_ROUND: Final = 3
ADDRESSES_PER_HOSTNAME: Final = 2


class Rediscovery:
    """The part of a ClusterCore that looks for members whose recorded address does not answer."""

    def __init__(self, core: ClusterCore) -> None:
        self._core = core
        self._last_round_ms = core.now_ms
        self._looked_up_at_ms: dict[str, float] = {}
        self._moved_since_ms: dict[str, float] = {}
        """When each unreachable member was first heard from another IP than the one in its record."""
        self._has_moved = False

    def tick(self) -> None:
        core = self._core
        if core.now_ms < self._last_round_ms + ROUND_MS:
            return
        unreachable = [*core.failed.values(), *core.detector.silent_for(core.config.quorum_timeout_ms)]
        self._look_up(unreachable)
        self._report_moves(unreachable)
        self._last_round_ms = core.now_ms

    def _look_up(self, unreachable: list[Node]) -> None:
        """Resolve a few hostnames, in turn.

        A node in the majority skips members that it has reached before. If they come back, they will find it.
        """
        core = self._core
        named = (node for node in unreachable if node.record.hostname)
        wanted = [node for node in named if node.contact_at_ms == NEVER or core.health.is_isolated]
        looked_up_at_ms = {node.id: self._looked_up_at_ms.get(node.id, NEVER) for node in wanted}
        wanted.sort(key=lambda node: looked_up_at_ms[node.id])
        for node in wanted[:LOOKUPS_PER_ROUND]:
            looked_up_at_ms[node.id] = core.now_ms
            core.emit(Resolve(node.id, node.record.hostname))
        self._looked_up_at_ms = looked_up_at_ms

    def on_resolved(self, node_id: str, ips: Sequence[str]) -> None:
        """Contact a member at the addresses of its hostname, unless its recorded address is one of them."""
        core = self._core
        node = core.nodes.get(node_id)
        if node is None or node.record.ip in ips:
            return
        for ip in ips[:ADDRESSES_PER_HOSTNAME]:
            core.log("verbose", f"Node {node.label} does not answer. Trying {ip} ({node.record.hostname}).")
            address = ip, node.record.bus_port
            core.request_sync(node, address)
            core.send(address, Kind.GOSSIP, (), ())  # lets the member see our source address

    def _report_moves(self, unreachable: list[Node]) -> None:
        """Notify members whose recorded address has stayed dead for a node timeout although they kept sending."""
        core = self._core
        # Entries outlive `unreachable`: a member that refutes its FAIL mark leaves that list without having answered.
        self._moved_since_ms = {
            node_id: since_ms
            for node_id, since_ms in self._moved_since_ms.items()
            if node_id in core.nodes and core.nodes[node_id].contact_at_ms < since_ms
        }
        for node in unreachable:
            recorded, observed = node.record.ip, node.source[0]
            if node.heard_at_ms < self._last_round_ms or not recorded or observed == recorded:
                continue
            if core.now_ms - self._moved_since_ms.setdefault(node.id, core.now_ms) >= core.config.node_timeout_ms:
                rumor = int(RumorKind.MOVED), bytes.fromhex(node.id), recorded.encode(), observed.encode()
                core.send(node.source, Kind.GOSSIP, (), (rumor,))

    def on_moved(self, recorded: bytes, observed: bytes) -> None:
        """Adopt the address that a peer sees this node at.

        A configured address is never replaced. A learned one is replaced once per process, so that peers on different
        networks cannot make it alternate.

        Raises:
            Dropped: If `observed` is not an IP address.
        """
        core = self._core
        old_ip = core.myself.record.ip
        if core.config.announce_ip or self._has_moved or recorded != old_ip.encode():
            return
        try:
            new_ip = ip_address(observed.decode())
            is_only_local = new_ip.is_loopback and not ip_address(old_ip).is_loopback
        except ValueError:
            raise Dropped("malformed") from None
        if not is_only_local:
            self._has_moved = True
            core.log("warning", f"Other nodes cannot reach me at {old_ip}. Announcing {new_ip} instead.")
            core.change_self(ip=str(new_ip))

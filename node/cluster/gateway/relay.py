"""`pyredis-gateway`: relays clients to the gateway of a cluster node.

The relay copies bytes and never looks at commands. All its clients go to the same node, so that they share one space
of client IDs. When that node fails they are disconnected, and new connections go to another node.
"""

import contextlib
import logging
import re
from math import inf
from typing import Final

import trio
from pyredis_cluster.client.core.slot_map import parse_slots
from pyredis_cluster.client.protocol.errors import ProtocolViolationError
from pyredis_cluster.client.transport.tls_socket import TlsSocket
from pyredis_cluster.gossip.state.rate_limit import RateLimit

from ...config.config import ConfigFileError
from ...execution.acl.certificate_login import certificate_names
from ...execution.acl.users import node_credentials
from ...execution.client import CLIENT_FORWARDING, Client
from ...execution.connection import Connection
from ...host.platform import NO_EVENTS
from ...networking.link import Link, LinkError
from ...networking.outgoing import READ_BYTES, Address, Connector, DisconnectReason, Outgoing
from ...networking.reactor import READABLE, WRITABLE
from .protocol import Handshake

log = logging.getLogger("pyredis")

PROBE_INTERVAL_SECONDS: Final = 0.5
LOGIN_RETRY_SECONDS: Final = 5.0
WARNING_INTERVAL_MS: Final = 300_000
PROBE_TIMEOUT_SECONDS: Final = 6.0
"""Longer than the default `busy-reply-threshold`, for which a script keeps a healthy node silent."""

_ACCEPTED: Final = re.compile(rb"\+OK ([0-9a-f]{16})")
"""The reply to CLUSTER GATEWAY RELAY, with the cluster's ID."""


class Relay:
    """Chooses the node to relay to, and monitors it.

    Raises:
        ConfigFileError: If users or a password are configured here rather than on the nodes.
    """

    def __init__(self, connector: Connector) -> None:
        self.config = config = connector.config
        if config.requirepass or config.aclfile or config.users:
            raise ConfigFileError("With gateway-nodes, clients log in to the cluster: configure users on its nodes")
        self.connector = connector
        self.nodes: list[Address] = [*config.gateway_nodes]
        """The known nodes. The first is the one in use."""
        self._tunnels: dict[Client, _Tunnel] = {}
        self._login_at_s = -inf
        """When to try `masterauth` again, after a node has rejected it."""
        self._cluster_id = 0
        """That of the first node that has had one."""
        self._login_warnings = RateLimit(1, WARNING_INTERVAL_MS)
        self._cluster_warnings = RateLimit(1, WARNING_INTERVAL_MS)

    @property
    def node_login(self) -> tuple[bytes, bytes] | None:
        """The relay's own user name and password, unless it has none or a node has just rejected them."""
        is_usable = self.config.masterauth and trio.current_time() >= self._login_at_s
        return node_credentials(self.config) if is_usable else None

    def attach(self, connection: Connection) -> None:
        """Start relaying a connection."""
        tunnel = self._tunnels[connection.client] = _Tunnel(self, connection)
        tunnel.connect()

    def forget(self, client: Client) -> None:
        """Close the node's side of a closed connection."""
        tunnel = self._tunnels.pop(client, None)
        if tunnel is not None:
            tunnel.close()

    def admit_node(self, address: Address, cluster_id: int) -> bool:
        """Return whether a node is of the cluster that the clients have used so far. If not, abandon the node."""
        self._cluster_id = self._cluster_id or cluster_id
        if cluster_id == self._cluster_id:
            return True
        if self._cluster_warnings.acquire(1000 * trio.current_time()):
            log.warning(
                "Gateway: %s:%d does not belong to cluster %016x. To use another cluster, restart the gateway.",
                *address,
                self._cluster_id,
            )
        self.abandon_node(address)
        return False

    def abandon_node(self, address: Address) -> None:
        """Switch to the next node, if `address` is the one in use."""
        if address == self.nodes[0]:
            self.nodes.append(self.nodes.pop(0))
            if self._tunnels:
                log.warning("Gateway: %s:%d is down or cut off. Switching to %s:%d.", *address, *self.nodes[0])
            for tunnel in [*self._tunnels.values()]:
                tunnel.abandon_node(address)

    async def run(self) -> None:
        previous = None
        while True:
            address = self.nodes[0]
            state = await self._probe(address)
            # If the cluster stays down for only this node, it is on the wrong side of a partition. A single `fail` may
            # be a failover or a slot changing hands.
            is_down = state == "fail" and previous == (address, state)
            if state is None or (is_down and await self._find_healthy_node()):
                self.abandon_node(address)
            previous = address, state
            await trio.sleep(PROBE_INTERVAL_SECONDS)

    def _on_login_rejected(self, address: Address, *, has_tried: bool) -> None:
        """Stop sending a wrong password for a while, because each failure uses up an attempt of this host."""
        if has_tried:
            self._login_at_s = trio.current_time() + LOGIN_RETRY_SECONDS
        if self._login_warnings.acquire(1000 * trio.current_time()):
            log.warning(
                "Gateway: cannot log in to %s:%d, so one client's wrong passwords delay the logins of all others. "
                "Set masteruser and masterauth to a user with +cluster|gateway +cluster|slots +cluster|info.",
                *address,
            )

    async def _find_healthy_node(self) -> bool:
        for address in self.nodes[1:]:
            if await self._probe(address) == "ok":
                return True
        return False

    async def _probe(self, address: Address) -> str | None:
        """Learn the cluster's nodes from one of them. Return "ok" or "fail" for its state, or None if it is silent."""
        login = [] if self.node_login is None else [[b"AUTH", *self.node_login]]
        link = Link(self.connector, address, tls=self.config.tls_cluster, authenticate=False)
        request = link.send(*login, [b"CLUSTER", b"SLOTS"], [b"CLUSTER", b"INFO"])
        with contextlib.closing(link), contextlib.suppress(LinkError), trio.move_on_after(PROBE_TIMEOUT_SECONDS):
            await link.receive(request)
        if not request.replies:
            return None
        first = request.replies[0]
        if isinstance(first, Exception) and str(first).startswith(("WRONGPASS", "NOAUTH")):
            self._on_login_rejected(address, has_tried=bool(login))
        slots, info = [None, *request.replies][-2:]  # A node at maxclients sends one error and hangs up. It is alive.
        with contextlib.suppress(ProtocolViolationError):  # Without a login, only the configured nodes are known.
            found = [node for _, _, shard in parse_slots(slots, address) for node in (shard.primary, *shard.replicas)]
            known = [self.nodes[0], *found, *self.config.gateway_nodes]
            self.nodes = [*dict.fromkeys([*(node for node in self.nodes if node in known), *known])]
        return "fail" if isinstance(info, bytes) and b"cluster_state:fail" in info else "ok"


class _Tunnel:
    """Copies bytes between a client and a node. Each side is read only while the other has nothing left to send."""

    def __init__(self, relay: Relay, connection: Connection) -> None:
        self._relay = relay
        self._connection = connection
        self._attempts_left = len(relay.nodes)
        self._node: Outgoing | None = None
        self._handshake: Handshake | None = None
        self._to_client = bytearray()
        self._has_client_eof = False
        self._events = NO_EVENTS
        # The Connection still owns the socket and counts towards maxclients, but it no longer reads or times out.
        connection.client.flags |= CLIENT_FORWARDING
        connection.reactor.remove(connection.fd)
        connection.reactor.add(connection.fd, self, self._events)

    def connect(self) -> None:
        relay, sock = self._relay, self._connection.sock
        if not self._attempts_left:
            self._finish(b"-CLUSTERDOWN No node of the cluster can be reached\r\n")
            return
        self._attempts_left -= 1
        field = relay.config.tls_auth_clients_user
        names = certificate_names(field, sock.session) if isinstance(sock, TlsSocket) else []
        command = [b"CLUSTER", b"GATEWAY", b"RELAY", self._connection.client.peer, *names]
        self._handshake = Handshake(relay.node_login, command)
        self._node = relay.connector.create(self, relay.nodes[0], tls=relay.config.tls_cluster)
        self._node.connect()

    def abandon_node(self, address: Address) -> None:
        """Stop using a node. Another is tried only if none of the client's bytes were sent."""
        if self._node is None or self._node.address != address:
            return
        if self._handshake is None:
            self._finish()
        else:
            self.close()
            self.connect()

    def close(self) -> None:
        if self._node is not None:
            self._node.close()
            self._node = None

    def _finish(self, final_reply: bytes = b"") -> None:
        self.close()
        self._to_client += final_reply
        self.on_writable()

    def _watch(self) -> None:
        node, events = self._node, WRITABLE if self._to_client else 0
        if node is not None and self._handshake is None:
            if not node.output and not self._has_client_eof:
                events |= READABLE
            node.reading, node.on_drained = not self._to_client, self._watch if node.output else None
            node.watch()
        if (events or NO_EVENTS) != self._events and not self._connection.closed:
            self._events = events or NO_EVENTS
            self._connection.reactor.modify(self._connection.fd, self._events)

    # The client's socket

    def on_readable(self) -> None:
        node = self._node
        if node is None or not self._events & READABLE:
            return
        try:
            data = self._connection.sock.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            node.output += data
            node.flush()
        else:
            self._has_client_eof = True
            node.send_eof()
        self._watch()

    def on_writable(self) -> None:
        try:
            if self._to_client:
                del self._to_client[: self._connection.sock.send(self._to_client)]
        except BlockingIOError:
            pass
        except OSError as error:
            self._connection.close(f"write error: {error.strerror}")
        # The node is read only while nothing is left to send. So if something is left, either the node has aborted the
        # connection, perhaps because the client never reads, or the client has half-closed it and awaits its replies.
        if self._node is None and not (self._to_client and self._has_client_eof):
            self._connection.close("closed by the node")
        self._watch()

    def on_fault(self) -> None:
        self._connection.on_fault()

    # Callbacks of `Outgoing`

    def on_connected(self) -> None:
        assert self._node is not None and self._handshake is not None
        self._node.send(self._handshake.request)

    def on_data(self, data: bytes) -> None:
        if self._handshake is None:
            self._to_client += data
            self.on_writable()
        elif (reply := self._handshake.feed(data)) is not None:
            self._finish_handshake(reply)

    def _finish_handshake(self, reply: bytes) -> None:
        assert self._node is not None
        if (accepted := _ACCEPTED.match(reply)) is None:
            self._finish(reply + b"\r\n")
        elif self._relay.admit_node(self._node.address, int(accepted[1], 16)):
            self._handshake = None
            self._watch()
            self.on_readable()  # Under TLS, input may already have been taken from the socket.

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        assert self._node is not None
        if why is DisconnectReason.UNREACHABLE:
            address = self._node.address
            log.debug("Gateway: cannot connect to %s:%d: %s", *address, detail)
            self._relay.abandon_node(address)
        else:
            self._finish()

"""Non-blocking connections to other nodes, for replication, slot migration, MIGRATE, pub/sub and the gateway.

Nothing here blocks except `wait_for`, not even name resolution. The send buffer is bounded. The owner is notified of
the connection's loss exactly once, and of nothing after that.
"""

import contextlib
import enum
import errno
import os
import socket
import ssl
from collections.abc import Callable
from typing import Any, Final, Protocol

from pyredis_cluster.client.transport.tls_socket import TlsSocket

from ..config.config import Config
from ..host.system import HOST
from .listeners import set_keepalive
from .reactor import READABLE, WRITABLE, Faultable, Reactor
from .resolver import Lookup, Resolver

Address = tuple[str, int]

PORT_MAX: Final = 65535
READ_BYTES: Final = 64 * 1024

OUTPUT_MAX_BYTES: Final = 1 << 20
"""The default limit of the send buffer. Sending more when it is exceeded ends the connection."""

POLL_MAX_MS: Final = (1 << 31) - 1
"""The longest timeout that poll() accepts."""

_NUMERIC = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV


def _poll(sock: socket.socket | TlsSocket, events: int, timeout_ms: int) -> int:
    """Wait for `events` and return those that are ready, or 0 after the timeout."""
    poll = HOST.create_poll()
    poll.register(sock, events)
    return sum(found for _, found in poll.poll(min(timeout_ms, POLL_MAX_MS)))


class DisconnectReason(enum.Enum):
    """Why a connection ended or failed. The values appear in logs and error messages."""

    UNREACHABLE = "can't connect"
    AUTH_FAILED = "the password was refused"
    CLOSED = "the connection was closed"
    TIMED_OUT = "no answer in time"
    CONGESTED = "the peer is not reading"


class Owner(Faultable, Protocol):
    """The owner of a connection. These methods are called by the reactor or from `wait_for`."""

    def on_connected(self) -> None:
        """Handle the establishment of the connection."""
        return

    def on_data(self, data: bytes) -> None:
        """Handle received bytes."""

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        """Handle the loss of the connection. `detail` is the system's or the peer's message, if any."""


class Outgoing:
    """One outgoing connection, as a reactor handler. `Connector.create` returns one.

    Args:
        carries_data: The connection reads or changes this node's data, so it is not served during a busy script.
    """

    def __init__(
        self,
        connector: Connector,
        owner: Owner,
        address: Address,
        *,
        carries_data: bool = True,
        output_max_bytes: int = OUTPUT_MAX_BYTES,
    ) -> None:
        self.address = address
        self.connected = False
        self.on_drained: Callable[[], None] | None = None
        """If set, called while the socket is writable. Call `watch` after changing it."""
        self.reading = True
        """Whether incoming data is read. Call `watch` after changing it."""
        self.last_received_ms = connector.clock.monotonic_ms
        self._connector = connector
        self._reactor = connector.reactor
        self.owner = owner
        self.carries_data = carries_data
        self._output_max_bytes = output_max_bytes
        self.output = bytearray()
        self._lookup: Lookup | None = None
        self._candidates: list[Any] = []
        """The results of getaddrinfo that have not been tried yet."""
        self._sock: socket.socket | TlsSocket | None = None
        """The socket that the reactor watches: the connection's or the lookup's."""
        self.fd = -1
        """The connection's descriptor, or -1 while it is not connected."""
        self._watching = 0

    # Connecting

    def connect(self) -> None:
        """Start connecting. An immediate failure is reported before this returns."""
        if self._connector.silence_if_unreachable(self):
            return
        if not 0 < self.address[1] <= PORT_MAX:  # getaddrinfo accepts invalid ports
            self.disconnect(DisconnectReason.UNREACHABLE, "invalid port")
            return
        try:
            self._candidates = HOST.getaddrinfo(*self.address, type=socket.SOCK_STREAM, flags=_NUMERIC)
        except socket.gaierror:
            self._look_up()
        except (OSError, ValueError) as error:
            self.disconnect(DisconnectReason.UNREACHABLE, str(error))
        else:
            self._try_next("")

    def _look_up(self) -> None:
        try:
            self._lookup = self._connector.resolver.start(*self.address)
        except OSError as error:
            self.disconnect(DisconnectReason.UNREACHABLE, str(error.strerror))
        else:
            self._register_socket(self._lookup.sock, READABLE)

    def _on_lookup_done(self, lookup: Lookup) -> None:
        self._lookup = None
        self._close_socket()
        self._candidates = lookup.found
        self._try_next(lookup.failure)

    def _try_next(self, failure: str) -> None:
        """Try the next address. If there is none, report `failure`, the error of the previous attempt."""
        while self._candidates:
            family, kind, protocol, _, address = self._candidates.pop(0)
            try:
                sock = HOST.create_socket(family, kind, protocol)
            except OSError as error:
                failure = error.strerror or str(error)
                continue
            sock.setblocking(False)
            code = self._configure_socket(sock).connect_ex(address)
            if code in (0, errno.EINPROGRESS):
                self._register_socket(sock, READABLE | WRITABLE)
                return
            sock.close()
            failure = os.strerror(code)
        self.disconnect(DisconnectReason.UNREACHABLE, failure)

    def _configure_socket(self, sock: socket.socket) -> socket.socket:
        config = self._connector.config
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if config.tcp_keepalive:
            set_keepalive(sock, config.tcp_keepalive)
        if config.bind_source_addr:
            with contextlib.suppress(OSError):  # best effort, as in Redis
                sock.bind((config.bind_source_addr, 0))
        return sock

    def _register_socket(self, sock: socket.socket, events: int) -> None:
        self._sock = sock
        self._watching = events
        self._reactor.add(sock.fileno(), self, events)

    def _finish_connecting(self, sock: socket.socket | TlsSocket) -> bool:
        """Return whether the connection is ready for data. Raise `OSError` if connecting has failed."""
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))
        return True

    def _continue_connecting(self, sock: socket.socket | TlsSocket) -> None:
        try:
            if not self._finish_connecting(sock):
                return
        except OSError as error:
            self._close_socket()
            self._try_next(error.strerror or str(error))
            return
        self.connected = True
        self.fd = sock.fileno()
        self.last_received_ms = self._reactor.clock.monotonic_ms
        self.owner.on_connected()

    @property
    def local_ip(self) -> str:
        """The address of this end of an established connection."""
        assert self._sock is not None
        return str(self._sock.getsockname()[0])

    # Reading

    def on_readable(self) -> None:
        sock, lookup = self._sock, self._lookup
        if lookup is not None:
            self._on_lookup_done(lookup)
            return
        if sock is None or not self.connected:
            return
        try:
            data = sock.recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            self.disconnect(DisconnectReason.CLOSED, error.strerror or str(error))
            return
        if not data:
            self.disconnect(DisconnectReason.CLOSED)
            return
        self.last_received_ms = self._reactor.clock.monotonic_ms
        self.owner.on_data(data)

    def expire(self, timeout_ms: int) -> None:
        """Drop the connection if nothing has arrived for `timeout_ms`. Call this periodically while awaiting data."""
        sock = self._sock
        if sock is None or self._reactor.clock.monotonic_ms - self.last_received_ms <= timeout_ms:
            return
        # If it was this node that stalled, the data is waiting in the socket.
        if not self.reading or not _poll(sock, READABLE, 0):
            self.disconnect(DisconnectReason.TIMED_OUT)

    # Writing

    @property
    def unsent_bytes(self) -> int:
        """The size of the pending output, which a lost connection never sent."""
        return len(self.output)

    def send(self, data: bytes) -> None:
        """Queue data, which is sent before the reactor next waits or once the socket is writable."""
        if self._sock is None:
            return
        if len(self.output) > self._output_max_bytes:
            self._output_max_bytes = -1  # makes `flush` drop the connection, so that `send` never calls the owner
        else:
            self.output += data
        self._reactor.schedule(self)

    def flush(self) -> None:
        """Send as much as the socket accepts."""
        sock = self._sock
        if sock is None or not self.connected:
            return
        if self._output_max_bytes < 0:
            self.disconnect(DisconnectReason.CONGESTED)
            return
        out = self.output
        try:
            while out:
                del out[: sock.send(out)]
        except BlockingIOError, InterruptedError:
            pass
        except OSError as error:
            # The peer's last data may still be unread. `on_readable` delivers it, and then finds the socket closed.
            if not (self.reading and isinstance(error, ConnectionError)):
                self.disconnect(DisconnectReason.CLOSED, error.strerror or str(error))
                return
        self.watch()

    def send_eof(self) -> None:
        """Half-close the connection. All output must have been sent."""
        assert not self.output
        if self._sock is not None and self.fd >= 0:
            with contextlib.suppress(OSError):
                self._sock.shutdown(socket.SHUT_WR)

    def on_writable(self) -> None:
        sock = self._sock
        if sock is None or self._lookup is not None:
            return
        if not self.connected:
            self._continue_connecting(sock)
        elif self.on_drained:
            self.on_drained()
        self._reactor.schedule(self)

    def watch(self) -> None:
        """Update the events that the reactor watches for."""
        if self._sock is not None and self.connected:
            events = (READABLE if self.reading else 0) | (WRITABLE if self.output or self.on_drained else 0)
            if events != self._watching:
                self._watching = events
                self._reactor.modify(self._sock.fileno(), events)

    # Synchronous use

    def wait_for(self, done: Callable[[], bool], timeout_ms: int) -> bool:
        """Serve only this connection until `done()` is true. Return False if it is idle for `timeout_ms` first.

        This is for MIGRATE, whose keys must not change until it ends.
        """
        self.flush()
        while not done():
            sock = self._sock
            ready = 0 if sock is None else _poll(sock, self._watching, timeout_ms)  # None after DEBUG CUT-OFF
            if not ready:
                return False
            if ready & WRITABLE or not self.connected:  # On macOS, a socket that failed to connect is not writable.
                self.on_writable()
                self.flush()
            if ready & ~WRITABLE:
                self.on_readable()
        return True

    # Closing

    def on_fault(self) -> None:
        self.close()
        self.owner.on_fault()

    def drop_all_traffic(self) -> None:
        """Simulate a network that drops all packets, until `disconnect` or `close`."""
        self.connected = False
        if self._sock is not None:
            self._reactor.remove(self._sock.fileno())

    def disconnect(self, why: DisconnectReason = DisconnectReason.CLOSED, detail: str = "") -> None:
        """Close the connection and report it to the owner as lost."""
        self.close()
        self.owner.on_lost(why, detail)

    def close(self) -> None:
        """Close the connection without notifying the owner. This may be called repeatedly."""
        self._reactor.unschedule(self)
        self._connector.silenced.pop(self, None)
        self._close_socket()
        self._lookup = None
        self.connected = False

    def _close_socket(self) -> None:
        sock, self._sock = self._sock, None
        self.fd = -1
        if sock is not None:
            self._reactor.remove(sock.fileno())
            sock.close()


class TlsOutgoing(Outgoing):
    """An `Outgoing` that counts as connected once its TLS handshake is complete."""

    __slots__ = ()

    def _finish_connecting(self, sock: socket.socket | TlsSocket) -> bool:
        if not isinstance(sock, TlsSocket):
            super()._finish_connecting(sock)
            context = self._connector.tls_context()
            assert context is not None, "tls-replication or tls-cluster is on"
            name = (self._connector.find_hostname(self.address) or self.address[0]) if context.check_hostname else None
            try:
                self._sock = sock = TlsSocket(sock, context, server_side=False, hostname=name)
            except ValueError:
                raise OSError(f"no certificate can have the name {name!r}") from None
        if sock.do_handshake():
            return True
        self._watching = READABLE | (WRITABLE if sock.has_unsent else 0)
        self._reactor.modify(sock.fileno(), self._watching)
        return False

    def on_readable(self) -> None:
        if self.connected or not isinstance(self._sock, TlsSocket):
            super().on_readable()
        else:
            self.on_writable()  # continue the handshake


class Connector:
    """Creates a node's outgoing connections, and can cut them off to simulate a partition."""

    def __init__(self, config: Config, reactor: Reactor, tls_context: Callable[[], ssl.SSLContext | None]) -> None:
        self.config = config
        self.reactor = reactor
        self.clock = reactor.clock
        self.tls_context = tls_context
        self.resolver = Resolver()
        self.find_hostname: Callable[[Address], str] = lambda address: ""
        """Returns the name that the cluster's member with this client address announces, or ""."""
        self._unreachable_ports: frozenset[int] = frozenset()
        self.silenced: dict[Outgoing, None] = {}
        """The connections whose traffic is dropped because their port is cut off (DEBUG CUT-OFF)."""

    def create(self, owner: Owner, address: Address, *, tls: bool, **options: Any) -> Outgoing:
        """Return an unconnected `Outgoing`, with or without TLS."""
        return (TlsOutgoing if tls else Outgoing)(self, owner, address, **options)

    def cut_off(self, ports: frozenset[int]) -> None:
        """Drop all traffic on connections to `ports`, and close the silenced connections to other ports."""
        self._unreachable_ports = ports
        for connection in [*self.silenced]:
            # Breaking off one connection can make its owner close others.
            if connection in self.silenced and connection.address[1] not in ports:
                connection.disconnect()
        for handler in self.reactor.handlers() if ports else ():
            if isinstance(handler, Outgoing):
                self.silence_if_unreachable(handler)

    def silence_if_unreachable(self, connection: Outgoing) -> bool:
        """Drop a connection's traffic if its port is cut off. Return whether it is."""
        if connection.address[1] not in self._unreachable_ports:
            return False
        self.silenced[connection] = None
        connection.drop_all_traffic()
        return True

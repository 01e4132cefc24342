"""The listening TCP, TLS and Unix sockets.

A listener that cannot accept, typically for lack of descriptors, is suspended until the next cron tick so that it does
not keep the reactor busy.
"""

import contextlib
import errno
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass

from pyredis_cluster.client.protocol.error_texts import MAX_CLIENTS

from ..config.config import Config
from ..config.kinds import ConfigError
from ..host import platform
from ..host.system import HOST
from .handshakes import Handshakes, Serve
from .reactor import READABLE, Handler, Reactor
from .traffic import Stats

log = logging.getLogger("pyredis")

ACCEPTS_PER_EVENT_MAX = 64
"""Each accept takes about 50 µs. Further connections wait in the kernel's backlog."""

_MAXCLIENTS = f"-ERR {MAX_CLIENTS} reached\r\n".encode()
_PROTECTED = (
    b"-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for "
    b"the default user. In this mode connections are only accepted from the loopback interface. If you want to "
    b"connect from external computers, either set requirepass, bind to loopback only, or turn protected-mode "
    b"off.\r\n"
)
_NOT_AVAILABLE = (errno.EADDRNOTAVAIL, errno.ENOENT, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT)


class ListenError(Exception):
    """A port or Unix socket cannot be opened."""


def listen(address: str, port: int, backlog: int | None) -> socket.socket | None:
    """Return a non-blocking socket that listens on an address of the `bind` directive.

    Return None if the address starts with `-` and is not available. Raise `ListenError` for any other failure.
    Without a `backlog`, the socket is only bound.
    """
    host = address.removeprefix("-")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    name = {"*": "0.0.0.0", "::*": "::"}.get(host, host)
    sock = None
    try:
        sock = HOST.create_socket(family, socket.SOCK_STREAM)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((name, port))
        if backlog is not None:
            sock.listen(backlog)
    except OSError as error:
        if sock is not None:
            sock.close()
        if address.startswith("-") and error.errno in _NOT_AVAILABLE:
            return None
        log.warning("Warning: Could not create server TCP listening socket %s:%d: %s", address, port, error.strerror)
        raise ListenError(f"Failed listening on port {port} (TCP), aborting.") from None
    sock.setblocking(False)
    return sock


def require_free_client_ports(config: Config) -> None:
    """Raise ListenError if a client port is in use, so that a node can fail before it has created any file."""
    for port in filter(None, (config.port, config.tls_port)):
        for address in config.bind:
            if sock := listen(address, port, backlog=None):
                sock.close()


@dataclass(eq=False)
class _Listener(Handler):
    """One listening socket, as a reactor handler."""

    listeners: Listeners
    sock: socket.socket
    serve: Serve
    path: str | None = None
    is_tls: bool = False
    is_suspended: bool = False

    def on_readable(self) -> None:
        for _ in range(ACCEPTS_PER_EVENT_MAX):
            try:
                sock, address = self.sock.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                self.suspend(str(error.strerror))
                return
            self.listeners.on_accepted(sock, address, self)

    def on_fault(self) -> None:
        self.suspend("internal error")

    def suspend(self, reason: str) -> None:
        """Stop accepting until the next cron tick."""
        self.is_suspended = True
        self.listeners.log_failure(reason)
        self.listeners.reactor.modify(self.sock.fileno(), 0)


@dataclass(eq=False)
class Listeners:
    """The listeners for all configured addresses and ports."""

    config: Config
    reactor: Reactor
    stats: Stats
    handshakes: Handshakes
    make_capacity: Callable[[], bool]
    """Returns whether there is capacity for another client."""
    is_allowed: Callable[[str], bool]
    """Returns whether a host may connect."""
    serve: Serve
    serve_gateway: Serve | None

    def __post_init__(self) -> None:
        self._listeners: list[_Listener] = []
        self._failures = 0
        for name in ("port", "tls-port"):
            self.config.on_change(name, lambda: self._rebind("Unable to listen on this port. Check server logs."))
        self.config.on_change("bind", lambda: self._rebind("Failed to bind to specified addresses."))

    def log_failure(self, reason: str) -> None:
        """Count a failed accept, and log it if the count is a power of two."""
        self._failures += 1
        if self._failures & (self._failures - 1) == 0:
            log.warning("Accepting client connection: accept: %s (failure %d)", reason, self._failures)

    def cron(self) -> None:
        for listener in self._listeners:
            if listener.is_suspended:
                listener.is_suspended = False
                self.reactor.modify(listener.sock.fileno(), READABLE)

    def open(self, *, allow_no_listeners: bool = False) -> None:
        """Start listening. Raise `ListenError` if a port is in use or there is nothing to listen on."""
        config = self.config
        for port, is_tls in ((config.port, False), (config.tls_port, True)):
            if port:
                opened = [self._open_tcp(address, port, self.serve, is_tls=is_tls) for address in config.bind]
                if opened and not any(opened):
                    raise ListenError(f"Failed listening on port {port} (TCP), aborting.")
        if config.port or config.tls_port:
            self._check_backlog()
        if config.gateway_port and self.serve_gateway is not None:
            for address in config.bind:
                self._open_tcp(address, config.gateway_port, self.serve_gateway, is_tls=config.tls_cluster)
        if config.unixsocket:
            self._open_unix(config.unixsocket, config.unixsocketperm)
        if not self._listeners and not allow_no_listeners:
            raise ListenError("Configured to not listen anywhere, exiting.")
        for listener in self._listeners:
            self.reactor.add(listener.sock.fileno(), listener)

    def _check_backlog(self) -> None:
        wanted: int = self.config.tcp_backlog
        limit = HOST.read_backlog_limit()
        if limit is not None and limit < wanted:
            text = "The TCP backlog setting of %d can't be enforced: %s is %d"
            log.warning(text, wanted, platform.BACKLOG_SETTING, limit)

    def _open_tcp(self, address: str, port: int, serve: Serve, *, is_tls: bool) -> bool:
        try:
            sock = listen(address, port, self.config.tcp_backlog)
        except ListenError:
            self._close_sockets()
            raise
        if sock is None:
            return False
        self._listeners.append(_Listener(self, sock, serve, is_tls=is_tls))
        return True

    def _open_unix(self, path: str, mode: int) -> None:
        with contextlib.suppress(FileNotFoundError):
            HOST.unlink(path)
        sock = HOST.create_socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.bind(path)
            if mode:
                HOST.chmod(path, mode)
            sock.listen(self.config.tcp_backlog)
        except OSError as error:
            sock.close()
            self._close_sockets()
            raise ListenError(f"Failed opening Unix socket: bind: {error.strerror or error}") from error
        sock.setblocking(False)
        self._listeners.append(_Listener(self, sock, self.serve, path))

    def on_accepted(self, sock: socket.socket, address: object, listener: _Listener) -> None:
        """Turn an accepted socket into a client, or reject it."""
        sock.setblocking(False)
        self.stats.connections_received += 1
        if not self.make_capacity():
            self._reject(sock, b"" if listener.is_tls else _MAXCLIENTS)
            return
        if listener.path is not None:
            peer = b"%b:0" % listener.path.encode()
        elif not isinstance(address, tuple):  # macOS returns no address if the peer has already reset the connection.
            sock.close()
            return
        else:
            host, port = address[0], address[1]
            if not self.is_allowed(host):
                self._reject(sock, b"" if listener.is_tls else _PROTECTED)
                return
            peer = (f"[{host}]:{port}" if ":" in host else f"{host}:{port}").encode()
            with contextlib.suppress(OSError):  # macOS rejects options after a reset. The first read reports it.
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if self.config.tcp_keepalive:
                    set_keepalive(sock, self.config.tcp_keepalive)
        if listener.is_tls:
            self.handshakes.begin(sock, peer, listener.serve)
        else:
            listener.serve(sock, peer)

    def _reject(self, sock: socket.socket, reply: bytes) -> None:
        self.stats.connections_rejected += 1
        with contextlib.suppress(OSError):
            sock.send(reply)
        sock.close()

    def _rebind(self, message: str) -> None:
        try:
            self.reopen()
        except ListenError:
            raise ConfigError(message) from None

    def reopen(self) -> None:
        """Listen on the current `bind`, `port` and `tls-port` instead of the old ones.

        After a `ListenError`, nothing is listening until this is called again with a working configuration.
        """
        self.close()
        self.open(allow_no_listeners=True)

    def _close_sockets(self) -> None:
        for listener in self._listeners:
            self.reactor.remove(listener.sock.fileno())
            listener.sock.close()
        self._listeners = []

    def close(self) -> None:
        """Stop listening. Existing connections stay open."""
        paths = [listener.path for listener in self._listeners if listener.path]
        self._close_sockets()
        for path in paths:
            with contextlib.suppress(OSError):
                HOST.unlink(path)


def set_keepalive(sock: socket.socket, interval_seconds: int) -> None:
    """Enable TCP keepalive, which detects a dead peer after about twice the interval (Redis: anetKeepAlive)."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, platform.TCP_KEEPALIVE_IDLE, interval_seconds)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, interval_seconds // 3))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)

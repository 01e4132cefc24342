"""Run anti-entropy exchanges (`SyncExchange`) over TCP on the bus port, with TLS if `tls-cluster` is set.

Exchanges are limited in number and duration. A failed one is not retried, because the next digest mismatch starts
another. An unauthenticated peer can hold a connection only briefly, and is evicted by newer ones.
"""

from __future__ import annotations

import errno
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import trio
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import Address

from ..host.internal_errors import report, restart_on_error
from ..host.system import HOST

if TYPE_CHECKING:
    from .bus import Bus

log = logging.getLogger("pyredis")

EXCHANGE_SECONDS_MAX = 5.0
AUTH_SECONDS_MAX = 1.0
"""How long an inbound connection has to send a frame with a valid tag."""
INBOUND_MAX = 16
"""The most concurrent inbound exchanges."""
UNAUTHENTICATED_PER_HOST_MAX = 4
OUTBOUND_MAX = 4
"""The most concurrent exchanges that this node initiates."""
READ_BYTES = 64 * 1024
BACKLOG = 64
LISTEN_RETRY_SECONDS = 0.5
CATALOG_MARKER = b"C"
"""The first byte of a request about the catalog. That of an exchange is 0."""

CatalogHandler = Callable[[trio.abc.Stream, str, bytes, Callable[[], None]], Awaitable[None]]
"""Takes a stream, its peer's host, its first bytes, and a function to call once the peer has proved itself."""


@dataclass(eq=False, slots=True)
class _Inbound:
    """An inbound exchange. It counts as authenticated once its first frame has had a valid tag."""

    host: str
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_authenticated: bool = False

    def on_proved(self) -> None:
        if not self.is_authenticated:
            self.is_authenticated = True
            self.scope.deadline += EXCHANGE_SECONDS_MAX


class BusStreams:
    """Accepts and initiates exchanges.

    The UDP socket is what reserves the bus port. An outgoing connection on this host can temporarily occupy the TCP
    port of the same number, so binding it is retried.
    """

    def __init__(self, bus: Bus, hosts: list[str], port: int) -> None:
        self.on_catalog_request: list[CatalogHandler] = []
        self._bus = bus
        self._hosts = hosts
        self._port = port
        self._listening = 0
        self._inbound: dict[_Inbound, None] = {}
        self._outbound = 0
        self._tls_failed = False
        """Whether the last TLS handshake failed. Only the first failure in a row is logged."""

    @property
    def listening(self) -> bool:
        """Whether the TCP port is bound."""
        return self._listening > 0

    async def serve(self, nursery: trio.Nursery) -> None:
        """Start a listener task for each bind address."""
        for host in self._hosts:
            nursery.start_soon(restart_on_error, partial(self._serve_host, host.removeprefix("-"), nursery))

    async def _serve_host(self, host: str, nursery: trio.Nursery) -> None:
        host = {"*": "0.0.0.0", "::*": "::"}.get(host, host)
        is_logged = False
        while True:
            try:
                listener = _listen(host, self._port)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    return  # The host lacks this address. Binding the UDP socket has shown that it is optional.
                if not is_logged:
                    log.warning("The cluster bus's TCP port %d is in use. Retrying.", self._port)
                    is_logged = True
                await trio.sleep(LISTEN_RETRY_SECONDS)
            else:
                with listener:
                    self._listening += 1
                    try:
                        await self._accept(listener, nursery)
                    finally:
                        self._listening -= 1

    async def _accept(self, listener: socket.socket, nursery: trio.Nursery) -> None:
        listener.setblocking(False)
        while True:
            await trio.lowlevel.wait_readable(listener)
            try:
                sock, source = listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                continue
            except OSError as error:
                log.debug("Accepting a cluster state exchange: %s", error)
                await trio.sleep(LISTEN_RETRY_SECONDS)
                continue
            inbound = _Inbound(source[0])
            if self._admit(inbound):
                stream = HOST.wrap_stream(sock)
                nursery.start_soon(self._serve_inbound, stream, inbound)
            else:
                sock.close()

    def _admit(self, inbound: _Inbound) -> bool:
        """Register a connection if there is capacity, evicting an unauthenticated one if necessary."""
        unauthenticated = [other for other in self._inbound if not other.is_authenticated]
        same_host = [other for other in unauthenticated if other.host == inbound.host]
        if len(same_host) >= UNAUTHENTICATED_PER_HOST_MAX:
            self._evict(same_host[0])
        elif len(self._inbound) >= INBOUND_MAX:
            if not unauthenticated:
                return False
            self._evict(unauthenticated[0])
        self._inbound[inbound] = None
        return True

    def _evict(self, inbound: _Inbound) -> None:
        del self._inbound[inbound]
        inbound.scope.cancel()
        self._bus.core.stats.dropped["sync_evicted"] += 1

    async def _serve_inbound(self, raw: trio.abc.Stream, inbound: _Inbound) -> None:
        inbound.scope.deadline = trio.current_time() + AUTH_SECONDS_MAX
        try:
            with inbound.scope, self._watch_tls():
                async with self._wrap_tls(raw, server_side=True) as stream:
                    data = bytes(await stream.receive_some(READ_BYTES))
                    if not data.startswith(CATALOG_MARKER):
                        await self._exchange(stream, data, inbound)
                        return
                    for handler in self.on_catalog_request:
                        await handler(stream, inbound.host, data, inbound.on_proved)
            if inbound.scope.cancelled_caught and inbound in self._inbound and not inbound.is_authenticated:
                self._bus.core.stats.dropped["sync_unproved"] += 1
        except Exception as error:
            report("a cluster state exchange", error)
        finally:
            self._inbound.pop(inbound, None)

    async def initiate(self, address: Address) -> None:
        """Exchange state with the node at `address`. Failures are only logged."""
        if self._outbound >= OUTBOUND_MAX:
            return
        self._outbound += 1
        try:
            with trio.move_on_after(EXCHANGE_SECONDS_MAX), self._watch_tls():
                async with await self.connect(address) as stream:
                    await self._exchange(stream)
        except OSError as error:
            log.debug("Cluster state exchange with %s:%d failed: %s", *address, error)
        except Exception as error:
            report("a cluster state exchange", error)
        finally:
            self._outbound -= 1

    async def connect(self, address: Address) -> trio.abc.Stream:
        """Connect to a node's bus port, or raise OSError."""
        if self._bus.is_cut_off(address):
            raise ConnectionRefusedError
        return self._wrap_tls(await HOST.open_stream(address), server_side=False)

    def _wrap_tls(self, stream: trio.abc.Stream, *, server_side: bool) -> trio.abc.Stream:
        tls = self._bus.tls
        if not self._bus.context.config.tls_cluster:
            return stream
        context = tls.accepting if server_side else tls.connecting
        assert context is not None, "tls-cluster is on"
        return trio.SSLStream(stream, context, server_side=server_side, https_compatible=True)

    @contextmanager
    def _watch_tls(self) -> Iterator[None]:
        """End the block if the connection breaks, and log that if TLS is the cause."""
        try:
            yield
            self._tls_failed = False
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            failed = isinstance(error.__cause__, ssl.SSLError)
            if failed and not self._tls_failed:
                log.warning("TLS with another node's cluster bus failed: %s", error.__cause__)
            self._tls_failed = failed

    async def _exchange(self, stream: trio.abc.Stream, data: bytes = b"", inbound: _Inbound | None = None) -> None:
        """Run one exchange, as the responder to the first `data` if `inbound` is given."""
        bus, stats = self._bus, self._bus.core.stats
        exchange = bus.core.start_exchange(bus.keyring, initiator=inbound is None)
        if inbound is None:
            await self._send(stream, exchange.start())
        while not exchange.done and (data := data or bytes(await stream.receive_some(READ_BYTES))):
            stats.sync_received_bytes += len(data)
            try:
                with bus.changing():
                    answer, data = exchange.feed(data, bus.now_ms()), b""
            except Dropped as dropped:
                stats.dropped[dropped.reason] += 1
                return
            if inbound is not None and exchange.proved:
                inbound.on_proved()
            if answer:
                await self._send(stream, answer)

    async def _send(self, stream: trio.abc.Stream, data: bytes) -> None:
        self._bus.core.stats.sync_sent_bytes += len(data)
        await stream.send_all(data)


def _listen(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = HOST.create_socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((host, port))
        sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock

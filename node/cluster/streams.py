"""The bus's TCP connections, for anti-entropy exchanges and the catalog. They use TLS if `tls-cluster` is set.

Exchanges are limited in number and duration. A failed one is not retried, because the next digest mismatch starts
another. A peer gets nothing but a `Handshake` until it has proved the secret, and cannot displace those that have.
"""

import errno
import logging
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial

import trio
from pyredis_cluster.gossip.model.effects import Sync
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import Address, ClusterNode
from pyredis_cluster.gossip.state.rate_limit import RateLimit

from ..config.config import Config
from ..host.internal_errors import report, restart_on_error
from ..host.system import HOST
from ..networking.fairness import FairSet, owner_of_address
from ..networking.tls import Tls
from .datagrams import BusSockets
from .driver import CoreDriver
from .handshake import ChannelError, Handshake, Purpose
from .secret import BusSecret

log = logging.getLogger("pyredis")

EXCHANGE_SECONDS_MAX = 5.0
HANDSHAKE_SECONDS_MAX = 2.0
"""How long an inbound connection has to prove the secret, including the TLS handshake."""
HANDSHAKES_MAX = 32
"""The most inbound connections that have yet to prove the secret."""
INBOUND_MAX = 16
"""The most inbound connections that have proved it."""
OUTBOUND_MAX = 4
"""The most concurrent exchanges that this node initiates."""
READ_BYTES = 64 * 1024
BACKLOG = 511
LISTEN_RETRY_SECONDS = 0.5
TLS_WARNING_INTERVAL_MS = 60_000


class BusStreams:
    """Accepts and initiates exchanges.

    The UDP socket is what reserves the bus port. An outgoing connection on this host can temporarily occupy the TCP
    port of the same number, so binding it is retried.
    """

    def __init__(self, driver: CoreDriver, config: Config, *, secret: BusSecret, sockets: BusSockets, tls: Tls) -> None:
        self.handlers: dict[Purpose, Callable[[Handshake], Awaitable[None]]] = {Purpose.SYNC: self._answer_exchange}
        self._driver = driver
        self._config = config
        self._secret = secret
        self._sockets = sockets
        self._tls = tls
        self._listening = 0
        self._unproved: FairSet[trio.CancelScope] = FairSet(HANDSHAKES_MAX)
        self._inbound = self._outbound = 0
        self._tls_warnings = RateLimit(1, TLS_WARNING_INTERVAL_MS)

    @property
    def listening(self) -> bool:
        """Whether the TCP port is bound."""
        return self._listening > 0

    async def serve(self, nursery: trio.Nursery) -> None:
        """Start a listener task for each bind address."""
        for host in self._sockets.hosts:
            nursery.start_soon(restart_on_error, partial(self._serve_host, host.removeprefix("-"), nursery))

    async def _serve_host(self, host: str, nursery: trio.Nursery) -> None:
        host = {"*": "0.0.0.0", "::*": "::"}.get(host, host)
        is_logged = False
        while True:
            try:
                listener = _listen(host, self._sockets.port)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    return  # The host lacks this address. Binding the UDP socket has shown that it is optional.
                if not is_logged:
                    log.warning(
                        "The cluster bus's TCP port %d is in use. Retrying. If that lasts, stop the process that uses"
                        " the port, or change cluster-port.",
                        self._sockets.port,
                    )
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
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                continue
            except OSError as error:
                log.debug("Accepting a cluster state exchange: %s", error)
                await trio.sleep(LISTEN_RETRY_SECONDS)
                continue
            if self._secret.allows_peer(source[0]):
                nursery.start_soon(self._serve_inbound, HOST.wrap_stream(sock), source[0])
            else:
                sock.close()

    def _move_on_after(self, seconds: float) -> trio.CancelScope:
        return trio.move_on_after(self._driver.core.clock.stretch_ms(1000 * seconds) / 1000)

    async def _serve_inbound(self, raw: trio.abc.Stream, host: str) -> None:
        try:
            with self._watch_tls():
                async with self._wrap_tls(raw, server_side=True) as stream:
                    handshake = Handshake(stream, self._secret.keyring.keys)
                    if (purpose := await self._authenticate(handshake, host)) and self._inbound < INBOUND_MAX:
                        self._inbound += 1
                        try:
                            with self._move_on_after(EXCHANGE_SECONDS_MAX):
                                await self.handlers[purpose](handshake)
                        finally:
                            self._inbound -= 1
        except Exception as error:
            report("a cluster state exchange", error)

    async def _authenticate(self, handshake: Handshake, host: str) -> Purpose | None:
        """Return the purpose of an inbound connection, or None if it fails to prove the secret or is evicted."""
        core, scope = self._driver.core, self._move_on_after(HANDSHAKE_SECONDS_MAX)
        is_member = any(node.known_ip == host for node in core.nodes.values())

        def register(*, has_greeted: bool) -> None:
            # The largest group loses a connection, so a flood displaces only connections that are like its own.
            if evicted := self._unproved.add(scope, (is_member, has_greeted, *owner_of_address(host))):
                evicted.cancel()

        try:
            with scope, suppress(ChannelError):
                register(has_greeted=False)
                purpose = await handshake.receive_greeting()
                register(has_greeted=True)
                await handshake.respond()
                return purpose
            core.stats.dropped["sync_unproved" if scope in self._unproved.owners else "sync_evicted"] += 1
            return None
        finally:
            self._unproved.discard(scope)

    async def initiate(self, sync: Sync) -> None:
        """Exchange state with a member. Failures are only logged."""
        node, address = self._driver.core.nodes.get(sync.peer_id), sync.address
        if node is None or self._outbound >= OUTBOUND_MAX:
            return
        self._outbound += 1
        try:
            with self._move_on_after(EXCHANGE_SECONDS_MAX), self._watch_tls():
                async with self.connect(node, address, Purpose.SYNC) as handshake:
                    await self._exchange(handshake.stream, initiator=True)
        except (OSError, ChannelError) as error:
            log.debug("Cluster state exchange with %s:%d failed: %r", *address, error)
        except Exception as error:
            report("a cluster state exchange", error)
        finally:
            self._outbound -= 1

    @asynccontextmanager
    async def connect(self, node: ClusterNode, address: Address, purpose: Purpose) -> AsyncIterator[Handshake]:
        """Connect to a node's bus port and yield the completed handshake, or raise OSError or ChannelError."""
        if self._sockets.is_cut_off(address) or not self._secret.allows_peer(address[0]):
            raise ConnectionRefusedError
        async with await HOST.open_stream(address) as raw:
            stream = self._wrap_tls(raw, server_side=False, name=node.record.hostname or address[0])
            handshake = Handshake(stream, self._secret.keyring.keys)
            await handshake.initiate(purpose)
            yield handshake

    def _wrap_tls(self, stream: trio.abc.Stream, *, server_side: bool, name: str = "") -> trio.abc.Stream:
        tls = self._tls
        if not self._config.tls_cluster:
            return stream
        context = tls.accepting if server_side else tls.connecting
        assert context is not None, "tls-cluster is on"
        checked = name if context.check_hostname else None
        try:
            return trio.SSLStream(
                stream, context, server_side=server_side, server_hostname=checked, https_compatible=True
            )
        except ValueError:
            raise OSError(f"no certificate can have the name {name!r}") from None

    @contextmanager
    def _watch_tls(self) -> Iterator[None]:
        """End the block if the connection breaks, and log that if TLS is the cause."""
        try:
            yield
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            if isinstance(error.__cause__, ssl.SSLError) and self._tls_warnings.acquire(self._driver.now_ms()):
                log.warning(
                    "TLS with another node's cluster bus failed: %s. Check tls-cluster, the certificate and the "
                    "CA on both nodes.",
                    error.__cause__,
                )

    async def _answer_exchange(self, handshake: Handshake) -> None:
        await self._exchange(handshake.stream, initiator=False)

    async def _exchange(self, stream: trio.abc.Stream, *, initiator: bool) -> None:
        driver, stats = self._driver, self._driver.core.stats
        exchange = driver.core.start_exchange(self._secret.keyring, initiator=initiator)
        if initiator:
            await self._send(stream, exchange.start())
        while not exchange.done and (data := bytes(await stream.receive_some(READ_BYTES))):
            stats.sync_received_bytes += len(data)
            try:
                with driver.changing():
                    answer = exchange.feed(data, driver.now_ms())
            except Dropped as dropped:
                stats.dropped[dropped.reason] += 1
                return
            if answer:
                await self._send(stream, answer)

    async def _send(self, stream: trio.abc.Stream, data: bytes) -> None:
        self._driver.core.stats.sync_sent_bytes += len(data)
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

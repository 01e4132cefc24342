"""Waiting with asyncio: each wire has its callbacks in the loop once and for all, so that a request costs one future.

With anyio, one runtime would do for asyncio and Trio, but each request would register its socket anew, and in a cancel
scope.

`AsyncioClusterClient`: the cluster's client for asyncio.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Iterable
from math import inf
from typing import Any

from ..core.effects import Batch
from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError
from ..transport.options import ClientOptions
from ..transport.push_connection import Link
from ..transport.socket_stream import Address, Wire
from ..transport.tls_socket import TlsSocket
from .client import AwaitableClusterClient


class AsyncioWire(Wire):
    """A wire that is read as soon as its socket is ready, if somebody waits for it."""

    __slots__ = ("_fd", "_is_read", "_loop", "_waiter")

    def __init__(self, sock: socket.socket | TlsSocket, address: Address, *, decode_responses: bool = False) -> None:
        super().__init__(sock, address, decode_responses=decode_responses)
        self._loop = asyncio.get_running_loop()
        self._fd = sock.fileno()
        self._is_read = False
        self._waiter: asyncio.Future[None] | None = None

    def begin(self, payload: bytes, expected: int) -> None:
        """begin(payload, expected): as a wire's; the loop receives what is expected, and sends the rest."""
        super().begin(payload, expected)
        if not expected:
            return
        self._waiter = self._loop.create_future()
        if not self._is_read:
            self._is_read = True
            self._loop.add_reader(self._fd, self._on_ready)
        if self.wants_write:
            self._loop.add_writer(self._fd, self._on_space)

    def _on_ready(self) -> None:
        waiter = self._waiter
        if waiter is None or waiter.done():  # nobody asked: `is_stale` finds it
            self._loop.remove_reader(self._fd)
            self._is_read = False
            return
        try:
            if self.on_readable():
                waiter.set_result(None)
        except ClientError as error:
            _fail(waiter, error)

    def _on_space(self) -> None:
        try:
            self.on_writable()
        except ClientError as error:
            _fail(self._waiter, error)
        if not self.wants_write and not self.closed:
            self._loop.remove_writer(self._fd)

    async def finished(self, timeout_ms: float) -> None:
        """finished(timeout_ms): all expected replies are there. Raises TransportError."""
        waiter = self._waiter
        assert waiter is not None, "something was begun"
        timer = None
        if timeout_ms != inf:
            timer = self._loop.call_later(timeout_ms / 1000, self._expire, waiter, timeout_ms)
        try:
            await waiter
        finally:
            self._waiter = None
            if timer is not None:
                timer.cancel()

    def _expire(self, waiter: asyncio.Future[None], timeout_ms: float) -> None:
        if not waiter.done():
            _fail(waiter, self.timed_out(timeout_ms))

    def close(self) -> None:
        """close(): take it out of the loop, and close it. May be called again."""
        if not self.closed:
            if not self._loop.is_closed():
                self._loop.remove_reader(self._fd)
                self._loop.remove_writer(self._fd)
            if self._waiter is not None and not self._waiter.done():
                # Whoever closes it for an error tells that first.
                host, port = self.address
                error = ConnectionLostError(f"the connection to {host}:{port} is closed", maybe_applied=self.sent_any)
                self._loop.call_soon(_fail, self._waiter, error)
        super().close()


def _fail(waiter: asyncio.Future[None] | None, error: ClientError) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_exception(error)
        waiter.exception()  # nobody may wait for it any more, which is nothing to complain about


class AsyncioPlaces:
    """Places in order of arrival."""

    def __init__(self, count: int) -> None:
        self._semaphore = asyncio.Semaphore(count)
        self.release = self._semaphore.release

    async def take(self, wait_ms: float) -> bool:
        """take(wait_ms) -> False if none got free in that time."""
        if not self._semaphore.locked():
            return await self._semaphore.acquire()
        try:
            async with asyncio.timeout(wait_ms / 1000):
                return await self._semaphore.acquire()
        except TimeoutError:
            return False


class AsyncioRuntime:
    """See `Runtime`."""

    places = AsyncioPlaces

    async def checkpoint(self) -> None:
        """checkpoint(): give others a turn; here a cancelled task ends."""
        await asyncio.sleep(0)

    async def sleep(self, duration_ms: float) -> None:
        """sleep(duration_ms)."""
        await asyncio.sleep(duration_ms / 1000)

    async def open_wire(self, address: Address, options: ClientOptions) -> Wire:
        """open_wire(address, options) -> a connected wire. Raises RequestTimeoutError, ConnectionLostError."""
        host, port = address
        limit_ms = options.connect_timeout_ms
        try:
            async with asyncio.timeout(None if limit_ms == inf else limit_ms / 1000):
                sock = await _connected(host, port, options)
        except TimeoutError as error:
            raise RequestTimeoutError(f"no connection to {host}:{port} within {limit_ms:.0f} ms") from error
        except OSError as error:
            raise ConnectionLostError(f"can't connect to {host}:{port}: {error.strerror or error}") from error
        return AsyncioWire(sock, address, decode_responses=options.decode_responses)

    async def finish(self, wire: Wire, timeout_ms: float) -> list[Any]:
        """finish(wire, timeout_ms) -> the replies to what `wire.begin` has sent in part. Raises TransportError."""
        assert isinstance(wire, AsyncioWire)
        await wire.finished(timeout_ms)
        return wire.replies

    async def finish_all(self, exchanges: Iterable[tuple[Wire, Batch]]) -> None:
        """finish_all([(wire, batch)]): the same for several at a time; what came of it goes into the batches.

        The loop moves all of them at once, whichever is waited for.
        """
        for wire, batch in exchanges:
            try:
                batch.replies = await self.finish(wire, batch.timeout_ms)
            except ClientError as error:
                batch.error, batch.replies = error, wire.replies

    async def listen(self, links: list[Link], timeout_ms: float) -> None:
        """listen(links, timeout_ms): what the effect `Listen` asks for. Nothing is lost if it's cancelled."""
        loop = asyncio.get_running_loop()
        for link in links:
            link.send()
        if all(link.error is None for link in links):
            ready = asyncio.Event()
            descriptors = [link.wire.sock.fileno() for link in links]
            timer = None if timeout_ms == inf else loop.call_later(timeout_ms / 1000, ready.set)
            try:
                for link, descriptor in zip(links, descriptors, strict=True):
                    loop.add_reader(descriptor, ready.set)
                    if link.wire.wants_write:
                        loop.add_writer(descriptor, ready.set)
                await ready.wait()
            finally:
                for link, descriptor in zip(links, descriptors, strict=True):
                    if not link.wire.closed:
                        loop.remove_reader(descriptor)
                        loop.remove_writer(descriptor)
                if timer is not None:
                    timer.cancel()
        for link in links:
            if link.error is None:
                link.receive()


async def _connected(host: str, port: int, options: ClientOptions) -> socket.socket | TlsSocket:
    """A connected socket; with TLS, behind its handshake. Raises OSError."""
    loop = asyncio.get_running_loop()
    failure = OSError(f"no address for {host}")
    for family, kind, protocol, _, where in await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        raw = socket.socket(family, kind, protocol)
        raw.setblocking(False)
        try:
            await loop.sock_connect(raw, where)
            return raw if options.tls is None else await _secured(raw, host, options)
        except OSError as error:
            raw.close()
            failure = error
        except BaseException:
            raw.close()
            raise
    raise failure


async def _secured(raw: socket.socket, host: str, options: ClientOptions) -> TlsSocket:
    assert options.tls is not None
    loop = asyncio.get_running_loop()
    secured = TlsSocket(raw, options.tls, server_side=False, hostname=host)
    while not secured.shake_hands():
        ready = asyncio.Event()
        add, remove = (
            (loop.add_writer, loop.remove_writer) if secured.has_unsent else (loop.add_reader, loop.remove_reader)
        )
        add(raw.fileno(), ready.set)
        try:
            await ready.wait()
        finally:
            remove(raw.fileno())
    return secured


class AsyncioClusterClient(AwaitableClusterClient):
    """AsyncioClusterClient(host="127.0.0.1", port=7000, *, startup_nodes=(), **options): `ClusterClient` for asyncio.

    It belongs to the event loop in which it is used first.
    """

    _runtime = AsyncioRuntime()

    @staticmethod
    def _clock_ms() -> float:
        return time.monotonic() * 1000

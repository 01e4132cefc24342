"""The Trio backend and client."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, Final

import trio

from ..api.ring import RingCore
from ..core.effects import Batch, Listen
from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError
from ..transport import clock
from ..transport.options import ClientOptions
from ..transport.socket_stream import Address, Wire
from ..transport.tls_socket import TlsSocket
from .client import AsyncClusterClient

NEXT_ADDRESS_MS: Final = 250.0
"""How long a silent address delays the attempt on a host's next one (RFC 8305)."""


def _move_on_after(timeout_ms: float) -> AbstractContextManager[trio.CancelScope]:
    if clock.is_mocked() or hasattr(trio.lowlevel.current_clock(), "jump"):  # That is a `MockClock`.
        return _move_on_after_real_time(timeout_ms)
    return trio.move_on_after(timeout_ms / 1000)


@contextmanager
def _move_on_after_real_time(timeout_ms: float) -> Iterator[trio.CancelScope]:
    with trio.CancelScope() as scope:
        timer = clock.ThreadTimer(timeout_ms, scope.cancel, trio.lowlevel.current_trio_token().run_sync_soon)
        try:
            yield scope
        finally:
            timer.cancel()


class TrioWire(Wire):
    """A wire that notifies Trio before closing its socket."""

    __slots__ = ()

    def _before_close(self) -> None:
        trio.lowlevel.notify_closing(self.sock)


class TrioSemaphore:
    """The Trio implementation of `Semaphore`."""

    def __init__(self, count: int) -> None:
        self._semaphore = trio.Semaphore(count)

    def put(self, permit: bool, /) -> None:
        self._semaphore.release()

    async def take(self, wait_ms: float) -> bool:
        try:
            self._semaphore.acquire_nowait()
            return True
        except trio.WouldBlock:
            with _move_on_after(wait_ms) as scope:
                await self._semaphore.acquire()
            return not scope.cancelled_caught


class TrioBackend:
    """The Trio implementation of `Backend`."""

    create_semaphore = TrioSemaphore

    async def checkpoint(self) -> None:
        await trio.lowlevel.checkpoint()

    async def sleep(self, duration_ms: float) -> None:
        with _move_on_after(duration_ms):
            await trio.sleep_forever()

    async def open_wire(self, address: Address, options: ClientOptions) -> Wire:
        (host, port), limit_ms = address, options.connect_timeout_ms
        try:
            with _move_on_after(limit_ms) as scope:
                delay_s = min(NEXT_ADDRESS_MS, limit_ms / 4) / 1000
                stream = await trio.open_tcp_stream(host, port, happy_eyeballs_delay=delay_s)
                sock = await _detach_socket(stream, host, options.tls)
        except OSError as error:
            raise ConnectionLostError(f"can't connect to {host}:{port}: {error.strerror or error}") from error
        if scope.cancelled_caught:
            raise RequestTimeoutError(f"no connection to {host}:{port} within {limit_ms:.0f} ms")
        return TrioWire(sock, address, decode_responses=options.decodes_on_connection, keepalive=options.keepalive)

    async def finish(self, wire: Wire, timeout_ms: float) -> list[Any]:
        while True:
            with _move_on_after(timeout_ms) as scope:
                await (_wait_for_any([wire]) if wire.wants_write else trio.lowlevel.wait_readable(wire.sock))
            if scope.cancelled_caught:
                raise wire.close_as_timed_out(timeout_ms)
            wire.on_writable()
            if wire.on_readable():
                return wire.replies

    async def finish_all(self, exchanges: Iterable[tuple[Wire, Batch]]) -> None:

        async def finish_one(wire: Wire, batch: Batch) -> None:
            try:
                batch.replies = await self.finish(wire, batch.timeout_ms)
            except ClientError as error:
                batch.error, batch.replies = error, wire.replies

        async with trio.open_nursery() as nursery:
            for wire, batch in exchanges:
                nursery.start_soon(finish_one, wire, batch)

    async def listen(self, effect: Listen) -> None:
        connections = effect.connections
        for connection in connections:
            connection.send()
        if not any(connection.wire.closed for connection in connections):
            with _move_on_after(effect.timeout_ms) as scope, effect.wakeup.calling(scope.cancel):
                await _wait_for_any([connection.wire for connection in connections])
        for connection in connections:
            if connection.error is None:
                connection.receive()


async def _detach_socket(stream: trio.SocketStream, host: str, tls: ssl.SSLContext | None) -> socket.socket | TlsSocket:
    """Detach the stream's socket and complete the TLS handshake, if any."""
    raw = socket.socket(fileno=stream.socket.detach())
    if tls is None:
        return raw
    raw.setblocking(False)
    tls_socket = TlsSocket(raw, tls, server_side=False, hostname=host)
    try:
        while not tls_socket.do_handshake():
            await (trio.lowlevel.wait_writable if tls_socket.has_unsent else trio.lowlevel.wait_readable)(raw)
    except BaseException:
        tls_socket.close()
        raise
    return tls_socket


async def _wait_for_any(wires: list[Wire]) -> None:
    """Wait until a wire can receive, or can send more of its payload."""

    async def wait(until: Callable[[Any], Awaitable[None]], wire: Wire) -> None:
        with suppress(trio.ClosedResourceError):  # Another task has closed it, which the next read reports.
            if not wire.closed:
                await until(wire.sock)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for wire in wires:
            nursery.start_soon(wait, trio.lowlevel.wait_readable, wire)
            if wire.wants_write:
                nursery.start_soon(wait, trio.lowlevel.wait_writable, wire)


class TrioClusterClient(AsyncClusterClient):
    """A cluster client for Trio.

    It takes the same arguments as `ClusterClient`. `AsyncClusterClient` describes its methods.
    """

    _backend = TrioBackend()


class TrioRingClient(RingCore, TrioClusterClient):  # type: ignore[misc]
    """A `RingClient` for Trio."""

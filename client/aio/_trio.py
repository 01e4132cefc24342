"""The Trio backend and client."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any

import trio

from ..api.ring import RingCore
from ..core.effects import Batch
from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError
from ..transport.options import ClientOptions
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address, Wire
from ..transport.tls_socket import TlsSocket
from .client import AsyncClusterClient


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
            with trio.move_on_after(wait_ms / 1000) as scope:
                await self._semaphore.acquire()
            return not scope.cancelled_caught


class TrioBackend:
    """The Trio implementation of `Backend`."""

    create_semaphore = TrioSemaphore

    async def checkpoint(self) -> None:
        await trio.lowlevel.checkpoint()

    async def sleep(self, duration_ms: float) -> None:
        await trio.sleep(duration_ms / 1000)

    async def open_wire(self, address: Address, options: ClientOptions) -> Wire:
        host, port = address
        try:
            with trio.fail_after(options.connect_timeout_ms / 1000):
                stream = await trio.open_tcp_stream(host, port)
                sock = await _detach_socket(stream, host, options.tls)
        except trio.TooSlowError as error:
            raise RequestTimeoutError(
                f"no connection to {host}:{port} within {options.connect_timeout_ms:.0f} ms"
            ) from error
        except OSError as error:
            raise ConnectionLostError(f"can't connect to {host}:{port}: {error.strerror or error}") from error
        return TrioWire(sock, address, decode_responses=options.decodes_on_connection, keepalive=options.keepalive)

    async def finish(self, wire: Wire, timeout_ms: float) -> list[Any]:
        with trio.move_on_after(timeout_ms / 1000):
            if wire.wants_write:
                await _send_and_receive(wire)
            else:
                await _receive(wire)
            return wire.replies
        raise wire.close_as_timed_out(timeout_ms)

    async def finish_all(self, exchanges: Iterable[tuple[Wire, Batch]]) -> None:

        async def finish_one(wire: Wire, batch: Batch) -> None:
            try:
                batch.replies = await self.finish(wire, batch.timeout_ms)
            except ClientError as error:
                batch.error, batch.replies = error, wire.replies

        async with trio.open_nursery() as nursery:
            for wire, batch in exchanges:
                nursery.start_soon(finish_one, wire, batch)

    async def listen(self, connections: list[PushConnection], timeout_ms: float) -> None:
        for connection in connections:
            connection.send()
        if not any(connection.wire.closed for connection in connections):
            with trio.move_on_after(timeout_ms / 1000):
                async with trio.open_nursery() as nursery:
                    for connection in connections:
                        nursery.start_soon(_wait, trio.lowlevel.wait_readable, connection, nursery.cancel_scope)
                        if connection.wire.wants_write:
                            nursery.start_soon(_wait, trio.lowlevel.wait_writable, connection, nursery.cancel_scope)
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


async def _receive(wire: Wire) -> None:
    while True:
        await trio.lowlevel.wait_readable(wire.sock)
        if wire.on_readable():
            return


async def _send_and_receive(wire: Wire) -> None:
    failures: list[ClientError] = []

    async def send_rest() -> None:
        try:
            while wire.wants_write:
                await trio.lowlevel.wait_writable(wire.sock)
                wire.on_writable()
        except ClientError as error:
            failures.append(error)
        except trio.ClosedResourceError:
            return  # the receiver reports the failure

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send_rest)
        try:
            await _receive(wire)
        except ClientError as error:
            failures.append(error)
        except trio.ClosedResourceError:
            pass  # the sender reports the failure
        nursery.cancel_scope.cancel()
    if failures:
        raise failures[0]


async def _wait(until: Callable[[Any], Awaitable[None]], connection: PushConnection, others: trio.CancelScope) -> None:
    with suppress(trio.ClosedResourceError):  # closed by another task; `receive` reports it
        await until(connection.wire.sock)
    others.cancel()


class TrioClusterClient(AsyncClusterClient):
    """A cluster client for Trio.

    It takes the same arguments as `ClusterClient`. `AsyncClusterClient` describes its methods.
    """

    _backend = TrioBackend()


class TrioRingClient(RingCore, TrioClusterClient):  # type: ignore[misc]
    """A `RingClient` for Trio."""

"""The asyncio backend and client.

Each connection stays registered with the event loop, so a request costs one future. An anyio backend could serve
both asyncio and Trio, but would register the socket and enter a cancel scope for every request.
"""

from __future__ import annotations

import asyncio
import socket
from asyncio.proactor_events import BaseProactorEventLoop
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from math import inf
from typing import Any

from ..api.ring import RingCore
from ..core.effects import Batch, Listen
from ..protocol.errors import ClientError, ConnectionLostError, RequestTimeoutError
from ..transport import clock
from ..transport.options import ClientOptions, is_ip_address
from ..transport.process_local import ProcessLocal
from ..transport.socket_stream import Address, Wire
from ..transport.tls_socket import TlsSocket
from .client import AsyncClusterClient

_RESOLVERS = ProcessLocal(lambda: ThreadPoolExecutor(thread_name_prefix="pyredis-resolver"))
"""The application may keep the event loop's default executor busy."""


def _call_later(delay_ms: float, callback: Callable[[], object]) -> asyncio.TimerHandle | clock.ThreadTimer | None:
    if delay_ms == inf:
        return None
    loop = asyncio.get_running_loop()
    if clock.is_mocked():
        return clock.ThreadTimer(delay_ms, callback, loop.call_soon_threadsafe)
    return loop.call_later(delay_ms / 1000, callback)


async def _wait(future: asyncio.Future[Any], timeout_ms: float) -> bool:
    """Return whether a future is done within the time. It is never cancelled."""
    ended = asyncio.Event()
    future.add_done_callback(lambda _: ended.set())
    timer = _call_later(timeout_ms, ended.set)
    try:
        await ended.wait()
    finally:
        if timer is not None:
            timer.cancel()
    return future.done()


@asynccontextmanager
async def _timeout(timeout_ms: float) -> AsyncIterator[None]:
    async with asyncio.timeout(None) as scope:
        timer = _call_later(timeout_ms, lambda: scope.reschedule(-inf))
        try:
            yield
        finally:
            if timer is not None:
                timer.cancel()


class AsyncioWire(Wire):
    """A wire that reads from an event-loop callback while a request is waiting."""

    __slots__ = ("_active_s", "_fd", "_is_reading", "_loop", "_timer", "_waiter")

    def __init__(self, sock: socket.socket | TlsSocket, address: Address, options: ClientOptions) -> None:
        super().__init__(sock, address, decode_responses=options.decodes_on_connection, keepalive=options.keepalive)
        self._loop = asyncio.get_running_loop()
        self._fd = sock.fileno()
        self._is_reading = False
        self._waiter: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | clock.ThreadTimer | None = None
        self._active_s = -inf
        """When a part of an exchange was last sent or received."""

    def begin(self, payload: bytes, expected: int) -> None:
        """Start an exchange. The event loop sends the rest of the payload and reads the replies."""
        super().begin(payload, expected)
        if not expected:
            return
        if self._loop is not asyncio.get_running_loop():
            self._move_to_running_loop()
        self._waiter = self._loop.create_future()
        if not self._is_reading:
            self._is_reading = True
            self._loop.add_reader(self._fd, self._on_read_ready)
        if self.wants_write:
            self._loop.add_writer(self._fd, self._on_write_ready)

    def _on_read_ready(self) -> None:
        waiter = self._waiter
        if waiter is None or waiter.done():  # unsolicited data or EOF, which `is_stale` will detect
            self._unregister()
            return
        try:
            if self.on_readable():
                waiter.set_result(None)
            else:
                self._active_s = clock.monotonic()
        except ClientError as error:
            _fail(waiter, error)

    def _on_write_ready(self) -> None:
        self._active_s = clock.monotonic()
        try:
            self.on_writable()
        except ClientError as error:
            _fail(self._waiter, error)
        if not self.wants_write and not self.closed:
            self._loop.remove_writer(self._fd)

    async def wait_for_replies(self, timeout_ms: float) -> None:
        """Wait for all expected replies, or raise TransportError."""
        waiter = self._waiter
        assert waiter is not None, "begin() must be called first"
        self._timer = _call_later(timeout_ms, partial(self._expire, waiter, timeout_ms))
        try:
            await waiter
        finally:
            self._waiter = None
            if self._timer is not None:
                self._timer.cancel()

    def _expire(self, waiter: asyncio.Future[None], timeout_ms: float) -> None:
        if (left_ms := timeout_ms - (clock.monotonic() - self._active_s) * 1000) > 0:
            self._timer = _call_later(left_ms, partial(self._expire, waiter, timeout_ms))
        elif not waiter.done():
            _fail(waiter, self.close_as_timed_out(timeout_ms))

    @contextmanager
    def watch(self, waiter: asyncio.Future[None]) -> Iterator[None]:
        """Within the block, complete `waiter` when the wire is ready for I/O or is closed."""

        def wake() -> None:
            if not waiter.done():
                waiter.set_result(None)

        self._move_to_running_loop()
        self._waiter = waiter
        self._loop.add_reader(self._fd, wake)
        if self.wants_write:
            self._loop.add_writer(self._fd, wake)
        try:
            yield
        finally:
            self._waiter = None
            if not self.closed:
                self._unregister()

    def _move_to_running_loop(self) -> None:
        self._unregister()
        self._loop = asyncio.get_running_loop()

    def _unregister(self) -> None:
        self._is_reading = False
        # A forked child shares the loop's epoll instance with its parent.
        if not self._loop.is_closed() and not self.is_inherited:
            self._loop.remove_reader(self._fd)
            self._loop.remove_writer(self._fd)

    def _before_close(self) -> None:
        self._unregister()
        if self._waiter is not None and not self._waiter.done() and not self._loop.is_closed():
            # Deferred, so that a caller that is closing because of an error can report that error first.
            host, port = self.address
            error = ConnectionLostError(f"the connection to {host}:{port} is closed", maybe_applied=self.sent_any)
            self._loop.call_soon(_fail, self._waiter, error)


def _fail(waiter: asyncio.Future[None] | None, error: ClientError) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_exception(error)
        waiter.exception()  # mark it as retrieved, because the waiting task may be gone


class AsyncioSemaphore:
    """The asyncio implementation of `Semaphore`. Unlike `asyncio.Semaphore`, it is not bound to one event loop."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiters: OrderedDict[asyncio.Future[None], None] = OrderedDict()

    def put(self, permit: bool, /) -> None:
        if self._waiters:
            self._waiters.popitem(last=False)[0].set_result(None)
        else:
            self._free += 1

    async def take(self, wait_ms: float) -> bool:
        if self._free:
            self._free -= 1
            return True
        waiter = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = None
        try:
            await _wait(waiter, wait_ms)
        except asyncio.CancelledError:
            if waiter.done():
                self.put(True)
            raise
        finally:
            self._waiters.pop(waiter, None)
        return waiter.done()


class AsyncioBackend:
    """The asyncio implementation of `Backend`."""

    create_semaphore = AsyncioSemaphore

    async def checkpoint(self) -> None:
        await asyncio.sleep(0)

    async def sleep(self, duration_ms: float) -> None:
        await _wait(asyncio.get_running_loop().create_future(), duration_ms)

    async def open_wire(self, address: Address, options: ClientOptions) -> Wire:
        if isinstance(asyncio.get_running_loop(), BaseProactorEventLoop):
            raise RuntimeError(
                "AsyncioClusterClient cannot use Windows's default event loop: "
                "run it with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)"
            )
        host, port = address
        limit_ms = options.connect_timeout_ms
        try:
            sock = await _connect(host, port, options)
        except TimeoutError as error:
            raise RequestTimeoutError(f"no connection to {host}:{port} within {limit_ms:.0f} ms") from error
        except OSError as error:
            raise ConnectionLostError(f"can't connect to {host}:{port}: {error.strerror or error}") from error
        return AsyncioWire(sock, address, options)

    async def finish(self, wire: Wire, timeout_ms: float) -> list[Any]:
        assert isinstance(wire, AsyncioWire)
        await wire.wait_for_replies(timeout_ms)
        return wire.replies

    async def finish_all(self, exchanges: Iterable[tuple[Wire, Batch]]) -> None:
        """Await the exchanges one by one. They still progress concurrently, through their event-loop callbacks."""
        for wire, batch in exchanges:
            try:
                batch.replies = await self.finish(wire, batch.timeout_ms)
            except ClientError as error:
                batch.error, batch.replies = error, wire.replies

    async def listen(self, effect: Listen) -> None:
        connections = effect.connections
        for connection in connections:
            connection.send()
        if not any(connection.wire.closed for connection in connections):
            ready = asyncio.get_running_loop().create_future()
            with ExitStack() as watches, effect.wakeup.calling(ready.cancel):
                for connection in connections:
                    assert isinstance(connection.wire, AsyncioWire)
                    watches.enter_context(connection.wire.watch(ready))
                await _wait(ready, effect.timeout_ms)
        for connection in connections:
            if connection.error is None:
                connection.receive()


async def _resolve(host: str, port: int, timeout_ms: float) -> Sequence[tuple[Any, ...]]:
    resolve = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
    if is_ip_address(host):
        return resolve()
    async with _timeout(timeout_ms):
        return await asyncio.get_running_loop().run_in_executor(_RESOLVERS.get(), resolve)


async def _connect(host: str, port: int, options: ClientOptions) -> socket.socket | TlsSocket:
    """Open a socket and complete the TLS handshake, if any. Each of the host's addresses gets the whole timeout."""
    loop = asyncio.get_running_loop()
    failure = OSError(f"no address for {host}")
    for family, kind, protocol, _, where in await _resolve(host, port, options.connect_timeout_ms):
        raw = socket.socket(family, kind, protocol)
        raw.setblocking(False)
        try:
            async with _timeout(options.connect_timeout_ms):
                await loop.sock_connect(raw, where)
                return raw if options.tls is None else await _start_tls(raw, host, options)
        except OSError as error:
            raw.close()
            failure = error
        except BaseException:
            raw.close()
            raise
    raise failure


async def _start_tls(raw: socket.socket, host: str, options: ClientOptions) -> TlsSocket:
    assert options.tls is not None
    loop = asyncio.get_running_loop()
    tls_socket = TlsSocket(raw, options.tls, server_side=False, hostname=host)
    while not tls_socket.do_handshake():
        ready = asyncio.Event()
        add, remove = (
            (loop.add_writer, loop.remove_writer) if tls_socket.has_unsent else (loop.add_reader, loop.remove_reader)
        )
        add(raw.fileno(), ready.set)
        try:
            await ready.wait()
        finally:
            remove(raw.fileno())
    return tls_socket


class AsyncioClusterClient(AsyncClusterClient):
    """A cluster client for asyncio.

    It takes the same arguments as `ClusterClient`. `AsyncClusterClient` describes its methods.
    """

    _backend = AsyncioBackend()


class AsyncioRingClient(RingCore, AsyncioClusterClient):  # type: ignore[misc]
    """A `RingClient` for asyncio."""

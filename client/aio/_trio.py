"""The Trio backend and client."""

import socket
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable
from functools import partial
from itertools import count
from typing import Any, Final

import trio

from ..api.ring import RingCore
from ..transport import clock
from ..transport.options import ClientOptions
from ..transport.tls_socket import TlsSocket
from .backend import Backend, Callback, Timer, call_later, wake
from .client import AsyncClusterClient

NEXT_ADDRESS_MS: Final = 250.0
"""How long a silent address delays the attempt on a host's next one (RFC 8305)."""


class _Future:
    """The Trio implementation of `Future`."""

    __slots__ = ("_is_done", "_task")

    def __init__(self) -> None:
        self._is_done = False
        self._task: trio.lowlevel.Task | None = None

    def done(self) -> bool:
        return self._is_done

    def set_result(self, result: None, /) -> None:
        self._is_done = True
        if self._task is not None:
            trio.lowlevel.reschedule(self._task)

    def __await__(self) -> Generator[Any]:
        if self._is_done:
            return trio.lowlevel.checkpoint().__await__()
        self._task = trio.lowlevel.current_task()
        return trio.lowlevel.wait_task_rescheduled(self._abort).__await__()

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._is_done = True
        return trio.lowlevel.Abort.SUCCEEDED


class _Loop:
    """The `Loop` of one `trio.run`. Its callbacks run in system tasks, so the client needs no nursery."""

    create_future = _Future

    def __init__(self) -> None:
        self.call_soon_threadsafe = trio.lowlevel.current_trio_token().run_sync_soon
        self._has_mock_clock = hasattr(trio.lowlevel.current_clock(), "jump")
        self._is_closed = False
        self._readers: dict[int, trio.CancelScope] = {}
        self._writers: dict[int, trio.CancelScope] = {}
        self._callbacks: list[Callback] = []
        self._has_callbacks = _Future()
        trio.lowlevel.spawn_system_task(self._run_callbacks)

    async def _run_callbacks(self) -> None:
        try:
            while True:
                await self._has_callbacks
                callbacks, self._callbacks, self._has_callbacks = self._callbacks, [], _Future()
                for callback in callbacks:
                    callback()
        finally:
            self._is_closed = True

    def is_closed(self) -> bool:
        return self._is_closed

    def call_soon(self, callback: Callback, /) -> None:
        self._callbacks.append(callback)
        wake(self._has_callbacks)

    def call_later(self, delay_s: float, callback: Callback, /) -> Timer:
        if self._has_mock_clock:
            return clock.ThreadTimer(delay_s * 1000, callback, self.call_soon_threadsafe)
        return _call_after(partial(trio.sleep_until, trio.current_time() + delay_s), callback, times=range(1))

    def add_reader(self, descriptor: int, callback: Callback, /) -> None:
        self.remove_reader(descriptor)
        self._readers[descriptor] = _call_after(partial(trio.lowlevel.wait_readable, descriptor), callback, count())

    def remove_reader(self, descriptor: int, /) -> None:
        if scope := self._readers.pop(descriptor, None):
            scope.cancel()

    def add_writer(self, descriptor: int, callback: Callback, /) -> None:
        self.remove_writer(descriptor)
        self._writers[descriptor] = _call_after(partial(trio.lowlevel.wait_writable, descriptor), callback, count())

    def remove_writer(self, descriptor: int, /) -> None:
        if scope := self._writers.pop(descriptor, None):
            scope.cancel()


def _call_after(wait: Callable[[], Awaitable[None]], callback: Callback, times: Iterable[int]) -> trio.CancelScope:
    """Wait and call back, once for each of `times`. Neither happens after the returned scope has been cancelled."""

    async def run() -> None:
        with scope:
            for _ in times:
                if not scope.cancel_called:  # Otherwise the descriptor may have been closed.
                    await wait()
                if scope.cancel_called:
                    return
                callback()

    scope = trio.CancelScope()
    trio.lowlevel.spawn_system_task(run)
    return scope


_LOOP: Final = trio.lowlevel.RunVar[_Loop]("loop")


def _get_loop() -> _Loop:
    try:
        return _LOOP.get()
    except LookupError:
        _LOOP.set(_Loop())
        return _LOOP.get()


class TrioBackend(Backend):
    """The Trio implementation of `Backend`."""

    get_loop = staticmethod(_get_loop)

    async def checkpoint(self) -> None:
        await trio.lowlevel.checkpoint()

    async def connect(self, host: str, port: int, options: ClientOptions) -> socket.socket | TlsSocket:
        limit_ms = options.connect_timeout_ms
        with trio.CancelScope() as scope:
            timer = call_later(_get_loop(), limit_ms, scope.cancel)
            try:
                delay_s = min(NEXT_ADDRESS_MS, limit_ms / 4) / 1000
                stream = await trio.open_tcp_stream(host, port, happy_eyeballs_delay=delay_s)
                return await _detach_socket(stream, host, options.tls)
            finally:
                timer.cancel()
        raise TimeoutError

    async def run_for_each[T](self, function: Callable[[T], Coroutine[Any, Any, None]], items: Iterable[T]) -> None:
        async with trio.open_nursery() as nursery:
            for item in items:
                nursery.start_soon(function, item)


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


class TrioClusterClient(AsyncClusterClient):
    """A cluster client for Trio.

    It takes the same arguments as `ClusterClient`. `AsyncClusterClient` describes its methods.
    """

    _backend = TrioBackend()


class TrioRingClient(RingCore, TrioClusterClient):  # type: ignore[misc]
    """A `RingClient` for Trio."""

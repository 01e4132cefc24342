"""The asyncio backend and client."""

import asyncio
import socket
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from math import inf
from typing import Any

from ..api.ring import RingCore
from ..transport.options import ClientOptions, is_ip_address
from ..transport.process_local import ProcessLocal
from ..transport.tls_socket import TlsSocket
from .backend import Backend, call_later
from .client import AsyncClusterClient

_RESOLVERS = ProcessLocal(lambda: ThreadPoolExecutor(thread_name_prefix="pyredis-resolver"))
"""The application may keep the event loop's default executor busy."""


@asynccontextmanager
async def _timeout(timeout_ms: float) -> AsyncIterator[None]:
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(None) as scope:
        timer = None if timeout_ms == inf else call_later(loop, timeout_ms, lambda: scope.reschedule(-inf))
        try:
            yield
        finally:
            if timer is not None:
                timer.cancel()


class AsyncioBackend(Backend):
    """The asyncio implementation of `Backend`."""

    get_loop = staticmethod(asyncio.get_running_loop)

    async def checkpoint(self) -> None:
        await asyncio.sleep(0)

    async def connect(self, host: str, port: int, options: ClientOptions) -> socket.socket | TlsSocket:
        if isinstance(self.get_loop(), BaseProactorEventLoop):
            raise RuntimeError(
                "AsyncioClusterClient cannot use Windows's default event loop: "
                "run it with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)"
            )
        return await _connect(host, port, options)

    async def run_for_each[T](self, function: Callable[[T], Coroutine[Any, Any, None]], items: Iterable[T]) -> None:
        async with asyncio.TaskGroup() as tasks:
            for item in items:
                tasks.create_task(function(item))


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

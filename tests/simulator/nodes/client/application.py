"""Run the blocking, asyncio or Trio client in a simulated process, behind one blocking interface.

The event loops and the clients' drivers are the real ones. Only sockets, names and clocks are replaced.
"""

import asyncio
import inspect
import selectors
import socket
import sys
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from threading import Lock
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import outcome
import trio
from greenlet import getcurrent
from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient
from pyredis_cluster.client.transport import clock

from ..machine.descriptors import os_error
from ..machine.event_loop import Stream, run_trio
from ..machine.network import Address, StreamSocket
from ..machine.process import Process
from ..world import World

DRIVERS: dict[str, Any] = {"blocking": ClusterClient, "asyncio": AsyncioClusterClient, "trio": TrioClusterClient}
SEED_NAME = "cluster"


class Application:
    """A process whose clients all have one driver. A world can have one, and only its own threads may use it.

    Attributes:
        seed_hosts: The machines whose addresses SEED_NAME has, in order.
    """

    def __init__(self, world: World, driver: str) -> None:
        self.process = world.applications[0]
        self.seed_hosts = [world.nodes[0].name]
        self._world = world
        self._driver = driver
        self._calls: deque[Callable[[], Coroutine[Any, Any, None]]] = deque()
        self._wakeup_reader, self._wakeup_writer = self.process.pipe()
        self._replace_sockets()
        # Each reading is later than the last, as on a real clock. Otherwise a rounding error is awaited forever.
        ticks = count()
        patch.object(clock, "monotonic", lambda: (world.scheduler.now_ns + next(ticks)) / 1e9).start()
        patch.object(clock, "is_mocked", lambda: False).start()
        if driver == "asyncio":
            self.process.spawn("loop", self._run_asyncio)
        elif driver == "trio":
            self.process.spawn("loop", partial(run_trio, self.process, self._run_trio))

    def create_client(self, **options: Any) -> Any:
        return DRIVERS[self._driver](SEED_NAME, self._world.nodes[0].address.port, **options)

    def call(self, method: Callable[..., Any], *args: Any, **options: Any) -> Any:
        """Call a client's method, in a new task if the client is async, and wait for its result."""
        if self._driver == "blocking":
            return method(*args, **options)
        results: Any = self.process.create_queue()

        async def run() -> None:
            results.put(await outcome.acapture(partial(method, *args, **options)))

        self._calls.append(run)
        self.process.write(self._wakeup_writer, b"\0")
        return results.get().unwrap()

    def iterate(self, items: Any) -> Iterator[Any]:
        if not inspect.isasyncgen(items):
            yield from items
            return
        with suppress(StopAsyncIteration):
            while True:
                yield self.call(anext, items)

    def _take_call(self) -> Callable[[], Coroutine[Any, Any, None]]:
        self.process.read(self._wakeup_reader, 1)
        return self._calls.popleft()

    def _run_asyncio(self) -> None:
        loop = _AsyncioLoop(self.process)
        loop.set_exception_handler(lambda _, context: self._world.timeline.fail("internal-error", str(context)))
        loop.add_reader(self._wakeup_reader, lambda: loop.create_task(self._take_call()()))
        loop.call_soon(sys.set_asyncgen_hooks, None, None)  # The nodes run on the same real thread.
        loop.run_forever()

    async def _run_trio(self) -> None:
        async def resolve(host: bytes, port: int, *_: int) -> list[Any]:
            return self._resolve(host.decode(), port)

        system: Any = SimpleNamespace(getaddrinfo=resolve, socket=lambda *_: _TrioSocket(self.process))
        trio.socket.set_custom_hostname_resolver(system)
        trio.socket.set_custom_socket_factory(system)
        async with trio.open_nursery() as nursery:
            while True:
                await trio.lowlevel.wait_readable(self._wakeup_reader)
                nursery.start_soon(self._take_call())

    def _resolve(self, host: str, port: int, **_: int) -> list[Any]:
        hosts = [host]
        if not host[0].isdigit():
            if not self.process.machine.can_resolve:
                raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
            hosts = [
                self._world.network.machines[name].ip for name in (self.seed_hosts if host == SEED_NAME else hosts)
            ]
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, port)) for ip in hosts]

    def _replace_sockets(self) -> None:
        process, connect = self.process, socket.create_connection

        def create_connection(address: Address, timeout: float) -> socket.socket:
            *others, last = (found[-1] for found in self._resolve(*address))
            for each in others:
                with suppress(OSError):
                    return connect(each, timeout)
            return connect(last, timeout)

        def create_socket(*_: int, fileno: int | None = None) -> object:
            return StreamSocket(process).install() if fileno is None else process.describe(fileno)

        own = {"socket": create_socket, "socketpair": process.socketpair, "getaddrinfo": self._resolve}
        for module in ("aio._asyncio", "aio._trio", "sync.pool"):
            patch(f"pyredis_cluster.client.{module}.socket", SimpleNamespace(**vars(socket) | own)).start()
        patch("socket.create_connection", create_connection).start()
        patch("pyredis_cluster.client.sync.pubsub._ThreadLock", _GreenletLock).start()


class _GreenletLock:
    """A lock for each simulated thread. `threading.local` cannot tell them apart."""

    def __init__(self) -> None:
        self._locks: dict[object, Lock] = defaultdict(Lock)

    @property
    def lock(self) -> Lock:
        return self._locks[getcurrent()]


class _AsyncioLoop(asyncio.SelectorEventLoop):
    def __init__(self, process: Process) -> None:
        with (
            patch.object(selectors.PollSelector, "_selector_cls", process.create_poll),
            patch("socket.socketpair", process.socketpair),
        ):
            super().__init__(selectors.PollSelector())

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:  # type: ignore[override]
        return asyncio.sleep(0, func(*args))

    async def sock_connect(self, sock: Any, address: Any) -> None:
        sock.connect_ex(address)
        answered = asyncio.Event()
        self.add_writer(sock.fileno(), answered.set)
        try:
            await answered.wait()
        finally:
            self.remove_writer(sock.fileno())
        if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise os_error(code)


class _TrioSocket(trio.socket.SocketType):
    """The part of a socket that `trio.open_tcp_stream` uses."""

    type = socket.SOCK_STREAM

    def __init__(self, process: Process) -> None:
        sock = StreamSocket(process).install()
        vars(self).update(
            connect=Stream(sock).connect, close=sock.close, setsockopt=sock.setsockopt, detach=sock.fileno
        )

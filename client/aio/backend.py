"""The interface between the async client and asyncio or Trio, and the ways of waiting that are built on it."""

import socket
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Generator, Iterable
from math import inf
from typing import Any, Protocol

from ..core.multiplexer import Waiter
from ..transport import clock
from ..transport.options import ClientOptions
from ..transport.tls_socket import TlsSocket

Callback = Callable[[], object]


class Future(Waiter, Protocol):
    """A wake-up for one task. Cancelling that task makes the future done."""

    def __await__(self) -> Generator[Any]: ...


class Timer(Protocol):
    def cancel(self) -> None: ...


class Loop(Protocol):
    """The part of asyncio's event loop that the client uses. Callbacks need no task of the user's to run in."""

    def create_future(self) -> Future: ...

    def call_soon(self, callback: Callback, /) -> object: ...

    def call_soon_threadsafe(self, callback: Callback, /) -> object: ...

    def call_later(self, delay_s: float, callback: Callback, /) -> Timer: ...

    def add_reader(self, descriptor: int, callback: Callback, /) -> None: ...

    def remove_reader(self, descriptor: int, /) -> object: ...

    def add_writer(self, descriptor: int, callback: Callback, /) -> None: ...

    def remove_writer(self, descriptor: int, /) -> object: ...

    def is_closed(self) -> bool: ...


def call_later(loop: Loop, delay_ms: float, callback: Callback) -> Timer:
    """Call a function after a real delay, even if a test has frozen the loop's clock."""
    if clock.is_mocked():
        return clock.ThreadTimer(delay_ms, callback, loop.call_soon_threadsafe)
    return loop.call_later(delay_ms / 1000, callback)


def wake(future: Future) -> None:
    """Complete a future, unless it is done."""
    if not future.done():
        future.set_result(None)


class Backend(ABC):
    """An async library."""

    get_loop: Callable[[], Loop]
    """Return the running event loop."""

    @abstractmethod
    async def checkpoint(self) -> None:
        """Yield to other tasks and check for cancellation."""

    @abstractmethod
    async def connect(self, host: str, port: int, options: ClientOptions) -> socket.socket | TlsSocket:
        """Open a socket and complete the TLS handshake, if any. Raises OSError, which includes TimeoutError."""

    @abstractmethod
    async def run_for_each[T](self, function: Callable[[T], Coroutine[Any, Any, None]], items: Iterable[T]) -> None:
        """Call a function in one task per item. An exception cancels the others, and is raised in a group."""

    def create_semaphore(self, count: int) -> Semaphore:
        return Semaphore(self, count)

    async def wait(self, future: Future, timeout_ms: float) -> None:
        """Wait for a future, and complete it if the time runs out."""
        timer = None if timeout_ms == inf else call_later(self.get_loop(), timeout_ms, lambda: wake(future))
        try:
            await future
        finally:
            if timer is not None:
                timer.cancel()

    async def sleep(self, duration_ms: float) -> None:
        await self.wait(self.get_loop().create_future(), duration_ms)


class Semaphore:
    """A fair semaphore with a timeout. Unlike `asyncio.Semaphore`, it is not bound to one event loop."""

    def __init__(self, backend: Backend, count: int) -> None:
        self._backend = backend
        self._free = count
        self._waiters: OrderedDict[Future, None] = OrderedDict()
        """A waiter has a permit once `put` has removed it."""

    def put(self, permit: bool, /) -> None:
        """Return a permit."""
        if self._waiters:
            wake(self._waiters.popitem(last=False)[0])
        else:
            self._free += 1

    async def take(self, wait_ms: float) -> bool:
        """Acquire a permit. Return False on timeout."""
        if self._free:
            self._free -= 1
            return True
        waiter = self._backend.get_loop().create_future()
        self._waiters[waiter] = None
        try:
            await self._backend.wait(waiter, wait_ms)
            return waiter not in self._waiters
        except BaseException:
            if waiter not in self._waiters:
                self.put(True)
            raise
        finally:
            self._waiters.pop(waiter, None)

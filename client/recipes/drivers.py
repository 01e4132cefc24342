"""Run operations on a thread, or in an asyncio or Trio task."""

import asyncio
import inspect
import time
from collections.abc import Callable, Coroutine, Hashable
from contextlib import suppress
from contextvars import copy_context
from functools import cache, partial
from math import inf
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from ..transport.socket_stream import WATCHDOG, Address, Watchdog
from .breaker import Breaker
from .effects import CallBlocking, Effect, Operation, Request, Sleep
from .errors import OverloadedError
from .sender import Sender

if TYPE_CHECKING:
    from ..aio.backend import Backend

RUNNING_MAX = 64
"""The most requests for one node that a recipe gives an async client at a time. A burst would use up its timeouts."""

_tasks: set[asyncio.Task[None]] = set()
"""The event loop keeps only weak references to its tasks."""


class BlockingDriver:
    """Runs operations on the calling thread."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender

    def run[T](self, operation: Operation[T]) -> T:
        """Run an operation and return its result."""
        try:
            effect = next(operation)
            while True:
                try:
                    outcome = self._perform(effect)
                except BaseException as error:
                    effect = operation.throw(error)
                else:
                    effect = operation.send(outcome)
        except StopIteration as stop:
            result: T = stop.value
            return result

    def _perform(self, effect: Effect) -> Any:
        if isinstance(effect, Request):
            return copy_context().run(self._send, effect)
        if isinstance(effect, Sleep):
            return time.sleep(effect.duration_s)
        result = effect.function()
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(f"Cannot await {result.__qualname__}() with a blocking client: use an async client")
        return result

    def _send(self, request: Request) -> Any:
        sender, breaker = self._sender, self._sender.admit(request)

        def check(awaited: Address | None) -> None:
            sender.check_late(request, breaker)
            if sender.is_probe_due(request) and not sender.is_rerouting(request, awaited):
                self.run(sender.probe_node(request.key))
                if awaited is None:  # No reply can have arrived meanwhile.
                    sender.check_late(request, breaker)

        WATCHDOG.set(Watchdog(sender.tick_s * 1000, check))
        return self.run(sender.send(request))


class AsyncDriver:
    """Runs operations in the calling asyncio or Trio task."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self._semaphores: WeakValueDictionary[Hashable, Any] = WeakValueDictionary()
        _load_backend(asyncio)  # The import would count against the timeout of the first request.

    async def run[T](self, operation: Operation[T]) -> T:
        """Run an operation and return its result."""
        try:
            effect = next(operation)
            while True:
                try:
                    outcome = await self._perform(effect)
                except BaseException as error:
                    effect = operation.throw(error)
                else:
                    effect = operation.send(outcome)
        except StopIteration as stop:
            result: T = stop.value
            return result

    async def _perform(self, effect: Effect) -> Any:
        if isinstance(effect, Request):
            return await self._send(effect)
        if isinstance(effect, Sleep):
            return await _load_backend(_current_library()).sleep(effect.duration_s * 1000)
        if isinstance(effect, CallBlocking):
            library = _current_library()
            return await (asyncio.to_thread if library is asyncio else library.to_thread.run_sync)(effect.function)
        result = effect.function()
        return await result if inspect.isawaitable(result) else result

    async def _send(self, request: Request) -> Any:
        """Send a request even if the caller is cancelled, so that no invalidation or release of a lease is lost."""
        breaker = self._sender.admit(request)
        task = _DetachedTask(partial(self._send_in_turn, request))
        try:
            await self._watch(request, breaker, task)
        except GeneratorExit:  # The caller is being destroyed, and can start no task.
            raise
        except BaseException as error:
            request.is_abandoned = isinstance(error, Exception)
            _DetachedTask(partial(self._undo, request, task))
            raise
        if isinstance(task.outcome, Exception):
            raise task.outcome
        return task.outcome

    async def _watch(self, request: Request, breaker: Breaker, task: _DetachedTask) -> None:
        """Wait for a task, or give up and leave it running: redis-py looks for a new primary only after its timeout."""
        sender = self._sender
        wait_s = sender.tick_s
        while not await task.wait(wait_s):
            sender.check_late(request, breaker)
            if sender.is_probe_due(request):
                _DetachedTask(partial(self._probe_if_due, request))
            # If all callers of a burst woke at each tick, the event loop would have no time to serve them.
            wait_s = sender.tick_s + (0 if request.is_started else sender.timeout_s)

    async def _probe_if_due(self, request: Request) -> None:
        if self._sender.is_probe_due(request):  # Another task may have been first.
            await self.run(self._sender.probe_node(request.key))

    async def _send_in_turn(self, request: Request) -> Any:
        library = _current_library()
        loop = asyncio.get_running_loop() if library is asyncio else library.lowlevel.current_trio_token()
        name = loop, self._sender.find_breaker(request.key)
        async with self._semaphores.setdefault(name, library.Semaphore(RUNNING_MAX)):
            request.is_started = True
            return await self.run(self._sender.send(request))

    async def _undo(self, request: Request, task: _DetachedTask) -> None:
        await task.wait(inf)
        if request.undo and not isinstance(task.outcome, Exception):
            await self._send_in_turn(Request(request.undo, request.key))


class _DetachedTask:
    """A task that outlives its creator. Once it is done, `outcome` is its result or its exception."""

    def __init__(self, function: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        library = _current_library()
        self._is_done = False
        self._wakeups = _load_backend(library).create_semaphore(0)
        self.outcome: Any = OverloadedError("The request was cancelled")
        if library is asyncio:
            _tasks.add(task := asyncio.create_task(self._run(function)))
            task.add_done_callback(_tasks.discard)
        else:
            library.lowlevel.spawn_system_task(self._run, function, context=copy_context())

    async def wait(self, timeout_s: float) -> bool:
        """Return whether the task is done within a time limit. One task at a time may wait."""
        if not self._is_done:
            await self._wakeups.take(timeout_s * 1000)
        return self._is_done

    async def _run(self, function: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        try:
            self.outcome = await function()
        except Exception as error:
            self.outcome = error
        finally:
            self._is_done = True
            self._wakeups.put(True)


@cache
def _load_backend(library: Any) -> Backend:
    """Return the clients' ways of waiting, whose timeouts also expire while a test freezes time."""
    if library is asyncio:
        from ..aio._asyncio import AsyncioBackend

        return AsyncioBackend()
    from ..aio._trio import TrioBackend

    return TrioBackend()


def _current_library() -> Any:
    """Return the module `asyncio` or `trio`. Both have a `Semaphore`."""
    with suppress(RuntimeError):  # no asyncio event loop is running
        if asyncio.current_task():
            return asyncio
    import trio

    return trio

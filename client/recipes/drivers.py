"""Run operations on a thread, or in an asyncio or Trio task."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Coroutine, Hashable
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from .effects import Effect, Operation, Request, Sleep, T
from .sender import Sender
from .threads import Future, start_thread


class BlockingDriver:
    """Runs operations on the calling thread."""

    def __init__(self, client: Any, timeout_s: float) -> None:
        self._sender = Sender(client, timeout_s, self)

    def run(self, operation: Operation[T]) -> T:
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
            return self.run(self._sender.send(effect))
        if isinstance(effect, Sleep):
            return (effect.until or Future()).wait(effect.duration_s)
        result = effect.function()
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(f"Cannot await {result.__qualname__}() with a blocking client: use an async client")
        return result

    def spawn(self, operation: Operation[None]) -> None:
        start_thread(self.run, operation)

    def current_loop(self) -> None:
        return None


class AsyncDriver:
    """Runs operations in the calling asyncio or Trio task."""

    def __init__(self, client: Any, timeout_s: float) -> None:
        self._sender = Sender(client, timeout_s, self)

    async def run(self, operation: Operation[T]) -> T:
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
            return await self.run(self._sender.send(effect))
        if isinstance(effect, Sleep):
            return await _current_library().wait(effect.until or Future(), effect.duration_s)
        result = effect.function()
        return await result if inspect.isawaitable(result) else result

    def spawn(self, operation: Operation[None]) -> None:
        _current_library().spawn(lambda: self.run(operation))

    def current_loop(self) -> Hashable:
        return _current_library().current_loop()


class _Asyncio:
    _tasks: set[asyncio.Task[None]] = set()
    """The event loop keeps only weak references to its tasks."""

    current_loop = staticmethod(asyncio.get_running_loop)

    @classmethod
    def spawn(cls, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        # Not `create_task`: under an eager task factory, a task that starts the next one would recurse.
        task = asyncio.Task(function())
        cls._tasks.add(task)
        task.add_done_callback(cls._tasks.discard)

    @staticmethod
    async def wait(future: Future, timeout_s: float) -> None:
        loop, done = asyncio.get_running_loop(), asyncio.Event()
        _call_when_done(future, done.set, loop.call_soon_threadsafe)
        timer = loop.call_later(timeout_s, done.set)
        try:
            await done.wait()
        finally:
            timer.cancel()


class _Trio:
    @staticmethod
    def current_loop() -> Hashable:
        import trio

        return trio.lowlevel.current_trio_token()

    @staticmethod
    def spawn(function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        import trio

        trio.lowlevel.spawn_system_task(function, context=copy_context())

    @staticmethod
    async def wait(future: Future, timeout_s: float) -> None:
        import trio

        done = trio.Event()
        _call_when_done(future, done.set, trio.lowlevel.current_trio_token().run_sync_soon)
        with trio.move_on_after(timeout_s):
            await done.wait()


def _call_when_done(future: Future, callback: Callable[[], None], schedule: Callable[..., object]) -> None:
    """Call `callback` on this thread. If another thread completes the future, it passes the callback to `schedule`."""
    thread = threading.get_ident()

    def on_done() -> None:
        if threading.get_ident() == thread:
            callback()
        else:
            with suppress(RuntimeError):  # The event loop has ended.
                schedule(callback)

    future.add_done_callback(on_done)


def _current_library() -> type[_Asyncio | _Trio]:
    with suppress(RuntimeError):  # no asyncio event loop is running
        if asyncio.current_task():
            return _Asyncio
    return _Trio

"""Run operations on a thread, or in an asyncio or Trio task.

An operation is a generator that yields effects. Its driver performs each one, and resumes the generator with the result
or raises the exception in it.

A request runs in a thread or task of its own, and is abandoned rather than interrupted when the caller stops waiting.
A blocking client cannot be interrupted, and an async cluster client must reach its own timeout to find out that a
frozen primary has been replaced.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass
from typing import Any, TypeVar

from .errors import is_login_error

T = TypeVar("T")
Command = tuple[str | bytes | int, ...]

ABANDONED_MAX = 256
"""While this many abandoned requests of a driver are still running, new requests fail immediately."""


@dataclass(slots=True)
class Request:
    """Send a command and return its undecoded reply, or raise TimeoutError.

    Attributes:
        undo: A command to send if this one succeeds after the caller has stopped waiting for it.
    """

    command: Command
    timeout_s: float
    undo: Command | None = None


@dataclass(slots=True)
class Call:
    """Call a function of the application. With an async client, await its result if that is awaitable."""

    function: Callable[[], Any]


@dataclass(slots=True)
class Sleep:
    """Wait for `duration_s`."""

    duration_s: float


Effect = Request | Call | Sleep
Operation = Generator[Effect, Any, T]


class Driver(ABC):
    """Runs operations with one client."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._abandoned: set[Future[Any]] = set()
        self.login_error: BaseException | None = None
        """Why a request was unable to log in, even an abandoned one. It is cleared when a request succeeds."""

    @abstractmethod
    def run(self, operation: Operation[Any]) -> Any:
        """Run an operation and return its result, or a coroutine that does so."""

    @abstractmethod
    def _start(self, command: Command) -> Future[Any]:
        """Send a command in the background and return its future reply."""

    def _execute(self, command: Command) -> Any:
        return self._client.execute_command(*command, NEVER_DECODE=True)

    @contextmanager
    def _sending(self, request: Request) -> Iterator[Future[Any]]:
        """Start a request, and abandon it if the block raises an exception."""
        if len(self._abandoned) >= ABANDONED_MAX:
            raise TimeoutError(f"{ABANDONED_MAX} earlier requests are still unanswered")
        reply = self._start(request.command)
        reply.add_done_callback(self._track_login)
        try:
            yield reply
        except BaseException:
            self._abandon(reply, request.undo)
            raise

    def _track_login(self, reply: Future[Any]) -> None:
        if not reply.cancelled() and ((error := reply.exception()) is None or is_login_error(error)):
            self.login_error = error

    def _abandon(self, reply: Future[Any], undo: Command | None = None) -> None:
        def finish(_: Future[Any]) -> None:
            self._abandoned.discard(reply)
            if undo and not reply.cancelled() and not reply.exception():
                self._abandon(self._start(undo))

        self._abandoned.add(reply)
        reply.add_done_callback(finish)


class BlockingDriver(Driver):
    """Runs operations on the calling thread."""

    def run(self, operation: Operation[T]) -> T:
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
            with self._sending(effect) as reply:
                return reply.result(effect.timeout_s)
        if isinstance(effect, Sleep):
            return time.sleep(effect.duration_s)
        result = effect.function()
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(f"Cannot await {result.__qualname__}() with a blocking client: use an async client")
        return result

    def _start(self, command: Command) -> Future[Any]:
        reply: Future[Any] = Future()

        def send() -> None:
            try:
                reply.set_result(self._execute(command))
            except Exception as error:
                reply.set_exception(error)

        # Unlike an executor's threads, a daemon thread does not keep the process from exiting.
        threading.Thread(target=copy_context().run, args=(send,), name=__name__, daemon=True).start()
        return reply


class AsyncDriver(Driver):
    """Runs operations in the calling asyncio or Trio task."""

    async def run(self, operation: Operation[T]) -> T:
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
            with self._sending(effect) as reply:
                await _current_library().wait(reply, effect.timeout_s)
                return reply.result(timeout=0)
        if isinstance(effect, Sleep):
            return await _current_library().wait(Future(), effect.duration_s)
        result = effect.function()
        return await result if inspect.isawaitable(result) else result

    def _start(self, command: Command) -> Future[Any]:
        reply: Future[Any] = Future()

        async def send() -> None:
            try:
                reply.set_result(await self._execute(command))
            except Exception as error:
                reply.set_exception(error)
            finally:
                reply.cancel()  # has an effect only if the event loop is shutting down

        _current_library().spawn(send)
        return reply


class _Asyncio:
    _tasks: set[asyncio.Task[None]] = set()
    """The event loop keeps only weak references to its tasks."""

    @classmethod
    def spawn(cls, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        task = asyncio.create_task(function())
        cls._tasks.add(task)
        task.add_done_callback(cls._tasks.discard)

    @staticmethod
    async def wait(future: Future[Any], timeout_s: float) -> None:
        done = asyncio.Event()
        future.add_done_callback(lambda _: done.set())
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await done.wait()


class _Trio:
    @staticmethod
    def spawn(function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        import trio

        trio.lowlevel.spawn_system_task(function, context=copy_context())

    @staticmethod
    async def wait(future: Future[Any], timeout_s: float) -> None:
        import trio

        done = trio.Event()
        future.add_done_callback(lambda _: done.set())
        with trio.move_on_after(timeout_s):
            await done.wait()


def _current_library() -> type[_Asyncio | _Trio]:
    with suppress(RuntimeError):  # no asyncio event loop is running
        if asyncio.current_task():
            return _Asyncio
    return _Trio

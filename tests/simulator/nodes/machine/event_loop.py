"""Run Trio itself in a simulated process.

Trio has no public way to replace its I/O backend, so this uses its internals. constraints.txt pins its version.
"""

import socket
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from select import POLLERR, POLLHUP, POLLIN, POLLOUT
from typing import TYPE_CHECKING, Any, Self

import trio
from trio._core import _run

from .descriptors import Description, os_error
from .network import Address, StreamSocket
from .scheduler import Waitable

if TYPE_CHECKING:
    from .process import Process

_trio: Any = _run


def seed_trio(seed: int) -> None:
    """Make the order in which Trio runs ready tasks random, but repeatable."""
    _trio._ALLOW_DETERMINISTIC_SCHEDULING = True
    _trio._r.seed(seed)


def run_trio[T](process: Process, main: Callable[[], Awaitable[T]]) -> T:
    """Like `trio.run`, on the process's clock and descriptors."""
    backend = _Backend(process)
    runner = _trio.GLOBAL_RUN_CONTEXT.runner = _trio.Runner(
        clock=backend,
        instruments=_trio.Instruments([]),
        io_manager=backend,
        system_context=copy_context(),
        ki_manager=_trio.KIManager(),
        strict_exception_groups=True,
    )
    runner.asyncgens.prev_hooks = sys.get_asyncgen_hooks()
    runner.entry_queue.wakeup.close()
    runner.entry_queue.wakeup = _Wakeup()
    for timeout_s in _trio.unrolled_run(runner, main, (), host_uses_signal_set_wakeup_fd=True):
        process.scheduler.wait(backend, backend.find_ready, timeout_s)
    result: T = runner.main_task_outcome.unwrap()
    return result


class _Wakeup:
    """Stands for the real socket pair by which `run_sync_soon` wakes the loop."""

    def __init__(self) -> None:
        calls = trio.Semaphore(0)
        self.wait_woken, self.wakeup_thread_and_signal_safe = calls.acquire, calls.release

    def close(self) -> None:
        return None


class _Backend(Waitable, trio.abc.Clock):
    """Trio's clock and I/O manager."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self._process = process
        self._waiting: dict[trio.lowlevel.Task, tuple[Description, int]] = {}

    def start_clock(self) -> None:
        return None

    close = statistics = start_clock

    def current_time(self) -> float:
        return self._process.monotonic_ns() / 1e9

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()

    def on_change(self, source: Description) -> None:
        self.notify()

    def find_ready(self) -> list[trio.lowlevel.Task]:
        return [task for task, (description, events) in self._waiting.items() if description.events() & events]

    def process_events(self, events: None) -> None:
        for task in self.find_ready():
            del self._waiting[task]
            trio.lowlevel.reschedule(task)

    def wait_readable(self, file: Any) -> Awaitable[None]:
        return self._wait(file, POLLIN)

    def wait_writable(self, file: Any) -> Awaitable[None]:
        return self._wait(file, POLLOUT)

    def _wait(self, file: Any, event: int) -> Awaitable[None]:
        task = trio.lowlevel.current_task()
        description = self._process.describe(file if isinstance(file, int) else file.fileno())
        description.watchers[self] = None
        self._waiting[task] = description, event | POLLERR | POLLHUP

        def abort(raise_cancel: object) -> trio.lowlevel.Abort:
            del self._waiting[task]
            return trio.lowlevel.Abort.SUCCEEDED

        return trio.lowlevel.wait_task_rescheduled(abort)


class Stream(trio.abc.Stream):
    """`trio.SocketStream` for a simulated socket."""

    def __init__(self, sock: StreamSocket) -> None:
        self._sock = sock

    async def connect(self, address: Address) -> Self:
        try:
            self._sock.connect_ex(address)
            await self.wait_send_all_might_not_block()
            if code := self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise os_error(code)
        except BaseException:
            self._sock.close()
            raise
        return self

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.wait_writable(self._sock)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        with suppress(ConnectionError):
            while data:
                await self.wait_send_all_might_not_block()
                data = data[self._sock.send(data) :]
            return
        raise trio.BrokenResourceError

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.wait_readable(self._sock)
        with suppress(ConnectionError):
            return self._sock.recv(max_bytes or 1 << 16)
        raise trio.BrokenResourceError

    async def aclose(self) -> None:
        self._sock.close()
        await trio.lowlevel.checkpoint()

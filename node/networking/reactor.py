"""The reactor: a single Trio task that polls all data sockets and calls their handlers as synchronous functions.

Each handler does bounded work per event. Replies are sent after all ready sockets have been handled, with one send per
client. Other Trio tasks run every `YIELD_INTERVAL_NS` if they are due, and every `YIELD_INTERVAL_MAX_NS` in any case.
An exception from a handler is a bug, and ends only that handler. One from the commit barrier stops the node.

An exchange with another node is a Trio task from `start_task`. It runs like a handler from one `wait` to the next.
"""

import select
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Protocol, runtime_checkable

import trio

from ..host.clock import Clock
from ..host.internal_errors import panic, report, run_logging_errors
from ..host.system import HOST
from ..native.binding import overridden_in_c

Task = Callable[[], Awaitable[None]]

_BARRIER_FAILURE = "after an internal error in the commit barrier, it is unknown which writes are durable"

READABLE = select.POLLIN
WRITABLE = select.POLLOUT
EVENTS_PER_POLL = 256
EVENTS_PER_POLL_MIN = 4
DRAIN_TARGET_NS = 1_000_000
"""While an iteration takes longer than this, the reactor handles fewer sockets per iteration."""
STALL_NS = 50_000_000
"""After commands that took longer than this, `update_clock` is called again before their replies are sent."""
URGENT_INTERVAL_NS = 1_000_000
"""The interval between calls of `Reactor.urgent` under load. Clients get at least as much time as it took."""
YIELD_INTERVAL_NS = 5_000_000
YIELD_INTERVAL_MAX_NS = 50_000_000
"""Trio can report tasks whose timers are due, but not those whose sockets are ready, hence this upper bound.

Yielding more often would be costly: one pass of Trio's loop takes as long as several requests.
"""
LINGER_MS = 5
"""How long an idle reactor waits in the poller itself before yielding to Trio.

This serves a lone client's next request without a pass through Trio. It exceeds the kernel's usual 4 ms tick, because
shorter timeouts reprogram the hardware timer, which costs as much as a request.
"""


@runtime_checkable
class Faultable(Protocol):
    """An object that the reactor calls, and that has something to close after a bug."""

    def on_fault(self) -> None:
        """Clean up after another method has raised an exception."""


class Handler(Protocol):
    """The handler of a file descriptor. Its methods must not raise or block."""

    def on_readable(self) -> None:
        """Handle input, the end of input or an error."""

    def on_writable(self) -> None:
        """Handle the descriptor becoming writable. A handler that never asks for that inherits this method."""
        return


class Flushable(Protocol):
    """A handler with pending output."""

    def flush(self) -> None:
        """Send the pending output, and watch for WRITABLE if some remains. Must not raise."""


class Resumable(Protocol):
    """A handler with work that did not fit into its time slice."""

    def on_time_slice(self) -> None:
        """Do a bounded part of the work, and call `continue_later` again if more remains."""


class _ResumeQueue(Handler):
    """The queue of `Resumable` handlers. Its pipe is readable while it is not empty."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._handlers: dict[Resumable, None] = {}
        self._read_fd = self._write_fd = -1

    def open(self) -> None:
        if self._read_fd < 0:
            self._read_fd, self._write_fd = HOST.pipe()
            HOST.set_blocking(self._read_fd, False)
            self._reactor.add(self._read_fd, self)

    def add(self, handler: Resumable) -> None:
        self.open()
        if not self._handlers:
            HOST.write(self._write_fd, b"\0")
        self._handlers[handler] = None

    def close(self) -> None:
        if self._read_fd >= 0:
            HOST.close(self._read_fd)
            HOST.close(self._write_fd)
            self._read_fd = self._write_fd = -1

    def on_readable(self) -> None:
        if not self._handlers:  # `serve_others` has handled this event already.
            return
        HOST.read(self._read_fd, 1)
        handlers, self._handlers = self._handlers, {}
        for handler in handlers:
            try:
                handler.on_time_slice()
            except Exception as error:
                self._reactor.fault(handler, error)


class Wakeup(Handler):
    """Lets another thread have `callback` called in the reactor. The constructor raises OSError."""

    def __init__(self, reactor: Reactor, callback: Callable[[], None]) -> None:
        self._reactor = reactor
        self._callback = callback
        self._read_fd, self._write_fd = HOST.pipe()
        for fd in (self._read_fd, self._write_fd):
            HOST.set_blocking(fd, False)
        reactor.add(self._read_fd, self)

    def trigger(self) -> None:
        with suppress(OSError):  # A full pipe is readable already.
            HOST.write(self._write_fd, b"\0")

    def on_readable(self) -> None:
        with suppress(BlockingIOError):  # `serve_others` has handled this event already.
            HOST.read(self._read_fd, 4096)
        self._callback()

    def close(self) -> None:
        self._reactor.remove(self._read_fd)
        HOST.close(self._read_fd)
        HOST.close(self._write_fd)


def _nothing() -> None:
    return None


def _are_other_tasks_ready() -> bool:
    """Return whether another Trio task is ready, as far as Trio can tell without polling sockets."""
    loop = trio.lowlevel.current_statistics()
    return loop.seconds_to_next_deadline <= 0 or loop.tasks_runnable > 0 or loop.run_sync_soon_queue_size > 0


class Reactor:
    """The event loop for client and replication sockets. Any Trio task may add, change and remove handlers."""

    __slots__ = (
        "_busy_tasks",
        "_early_tasks",
        "_events_max",
        "_handlers",
        "_must_yield",
        "_nursery",
        "_pending",
        "_poller",
        "_poller_fd",
        "_resume_queue",
        "_working",
        "before_commit",
        "before_send",
        "busy_ns",
        "clock",
        "commit_barrier",
        "cycles",
        "linger_ms",
        "update_clock",
        "urgent",
    )

    def __init__(self, clock: Clock) -> None:
        self._poller = HOST.create_poller()
        self._poller_fd = self._poller.fileno()
        self._handlers: dict[int, Handler] = {}
        self._pending: dict[Flushable, None] = {}
        self._working = False
        self._resume_queue = _ResumeQueue(self)
        self._nursery: trio.Nursery | None = None
        self._early_tasks: list[Task] = []
        """The tasks that were started before `run`."""
        self._must_yield = False
        """Whether a task is about to run, so that the reactor yields instead of lingering."""
        self._events_max = EVENTS_PER_POLL
        self.clock = clock
        self.update_clock: Callable[[], object] = clock.update
        """Called before ready sockets are handled, and again before the replies if that took long."""
        self.linger_ms = LINGER_MS
        self._busy_tasks = 0
        """The number of other Trio tasks that are working continuously."""
        self.cycles = 0
        """The number of event-loop iterations and cron runs."""
        self.busy_ns = 0
        """Their total duration."""
        self.urgent: Callable[[], None] = _nothing
        """Work that cannot wait for other Trio tasks to be scheduled (the cluster bus). Must not raise."""
        self.before_send: list[Callable[[], None]] = []
        """Housekeeping that runs after the ready sockets were handled and before the commit barrier."""
        self.before_commit: list[Callable[[], None]] = []
        """Work that no output may overtake, such as writing the AOF. It runs after `before_send`."""
        self.commit_barrier: Callable[[Iterable[Flushable]], None] | None = None
        """If set, it flushes the handlers with output, now or later. So output goes through `schedule`, never straight
        to `flush`.
        """

    def is_behind(self, served: int) -> bool:
        """Return whether sockets may still be waiting after an iteration that served `served` clients."""
        return served >= self._events_max - 1

    def add(self, fd: int, handler: Handler, events: int = READABLE) -> None:
        """Start watching a non-blocking descriptor."""
        self._poller.register(fd, events)
        self._handlers[fd] = handler

    def modify(self, fd: int, events: int) -> None:
        """Change the watched events. This is safe after `run` has ended."""
        if not self._poller.closed:
            self._poller.modify(fd, events)

    def remove(self, fd: int) -> None:
        """Stop watching a descriptor, before it is closed. This is safe after `run` has ended."""
        if self._handlers.pop(fd, None) is not None and not self._poller.closed:
            self._poller.unregister(fd)

    def ignore_events(self) -> None:
        """Call no handler from now on, even in the current iteration. Scheduled output is still sent."""
        self._handlers.clear()
        self.urgent = _nothing

    def handlers(self) -> list[Handler]:
        return [*self._handlers.values()]

    def schedule(self, handler: Flushable) -> None:
        """Have `handler.flush` called once before the reactor next waits."""
        self._pending[handler] = None
        if not self._working:
            self._flush()

    def continue_later(self, handler: Resumable) -> None:
        """Have `handler.on_time_slice` called in the next iteration."""
        if not self._poller.closed:  # Connections are closed at shutdown, after the last iteration.
            self._resume_queue.add(handler)

    def batch[T](self, work: Callable[[], T]) -> T:
        """Call `work` from outside the reactor, and send the output that it produces afterwards."""
        self._working = True
        try:
            return work()
        finally:
            if self._pending:
                self._flush()
            self._working = False

    def serve_others(self, must_wait: Callable[[Handler | None], bool]) -> None:
        """Run one iteration from within a long-running handler, skipping those for which `must_wait` is true.

        The node's Unix time does not advance.
        """
        handlers, clock = self._handlers, self.clock
        saved = self._working, clock.unix_ms, clock.stale_at_ns
        events = [event for event in self._poller.poll(0, EVENTS_PER_POLL) if not must_wait(handlers.get(event[0]))]
        self._drain(events)
        self._working, clock.unix_ms, clock.stale_at_ns = saved

    def unschedule(self, handler: Flushable) -> None:
        """Cancel `schedule`."""
        self._pending.pop(handler, None)

    @contextmanager
    def without_lingering(self) -> Iterator[None]:
        """Do not wait in the poller during this context, because another Trio task has continuous work."""
        self._busy_tasks += 1
        self.linger_ms = 0
        try:
            yield
        finally:
            self._busy_tasks -= 1
            if not self._busy_tasks:
                self.linger_ms = LINGER_MS

    # Tasks

    def start_task(self, owner: object, task: Task) -> trio.CancelScope:
        """Start a task and return the scope that cancels it. An exception ends it, as a `fault` of its owner.

        The task never runs within a command or a busy script. It must suspend only in `wait`, as `sleep` and links do.
        """
        scope = trio.CancelScope()
        self._must_yield = True
        if self._nursery is None:
            self._early_tasks.append(partial(self._run_task, owner, task, scope))
        else:
            self._nursery.start_soon(self._run_task, owner, task, scope)
        return scope

    async def _run_task(self, owner: object, task: Task, scope: trio.CancelScope) -> None:
        try:
            with scope:
                await self._catch_up()
                self._working = True
                await task()
        except Exception as error:
            self.fault(owner, error)
        finally:
            self._end_step()

    async def wait(self, event: trio.Event, timeout_ms: float | None = None) -> None:
        """Send the task's output and wait for `wake` or the timeout. A task that is cancelled never continues."""
        was_working = self._working
        self._end_step()
        if event.is_set():
            self._must_yield = True
        try:
            with nullcontext() if timeout_ms is None else trio.move_on_after(timeout_ms / 1000):
                await event.wait()
            await self._catch_up()
        finally:
            self._working = was_working
            self.clock.update_if_stale()

    def wake(self, event: trio.Event) -> None:
        """Set an event, and let its task run right after the current iteration."""
        if event.statistics().tasks_waiting:
            self._must_yield = True
        event.set()

    async def sleep(self, duration_ms: float) -> None:
        await self.wait(trio.Event(), duration_ms)

    async def _catch_up(self) -> None:
        """Pass the fence, as an iteration does, and raise `trio.Cancelled` if that or a handler has ended the task."""
        self.update_clock()
        await trio.lowlevel.checkpoint_if_cancelled()

    def _end_step(self) -> None:
        if self._pending:
            self.update_clock()  # The step may have stalled.
            self._flush()
        self._working = False

    # Iterations

    def _before_send(self) -> None:
        for hook in self.before_send:  # `run_logging_errors` is inlined, because this runs for every request.
            try:
                hook()
            except Exception as error:
                report("a before_send hook", error)
        for hook in self.before_commit[:]:
            try:
                hook()
            except Exception:
                panic(_BARRIER_FAILURE)

    def _flush(self) -> None:
        """Pass the commit barrier and send. What is scheduled meanwhile joins this flush, instead of nesting one."""
        was_working, self._working = self._working, True
        self._before_send()
        while self._pending:
            pending, self._pending = self._pending, {}
            try:
                (self.commit_barrier or self.flush_all)(pending)
            except Exception:
                panic(_BARRIER_FAILURE)
        self._working = was_working

    def flush_all(self, handlers: Iterable[Flushable]) -> None:
        """Flush handlers whose output has passed the commit barrier."""
        for handler in handlers:
            try:
                handler.flush()
            except Exception as error:
                self.fault(handler, error)

    @property
    def is_working(self) -> bool:
        """Whether an iteration is in progress, so that there may be output that has not passed the commit barrier."""
        return self._working

    @staticmethod
    def fault(handler: object, error: Exception) -> None:
        """Log a handler's exception and, if it is `Faultable`, let it clean up."""
        report(f"{type(handler).__name__}, which is being closed", error)
        if isinstance(handler, Faultable):
            run_logging_errors("end", handler.on_fault)

    @overridden_in_c("reactor__drain")
    def _drain(self, events: list[tuple[int, int]]) -> None:
        self._working = True
        self.update_clock()
        handlers, started_ns = self._handlers, HOST.monotonic_ns()
        for fd, mask in events:
            handler = handlers.get(fd)
            if handler is None:
                continue
            try:
                if mask & WRITABLE:
                    handler.on_writable()
                if mask & ~WRITABLE and fd in handlers:
                    handler.on_readable()
            except Exception as error:
                self.fault(handler, error)
        if self._pending:
            if HOST.monotonic_ns() - started_ns > STALL_NS:
                self.update_clock()
            self._flush()
        self._working = False

    def _iterate(self) -> int:
        """Wait up to `linger_ms` for sockets and handle them. Return the nanoseconds of work, or 0 if idle."""
        events = self._poller.poll(0 if self._must_yield else self.linger_ms / 1000, self._events_max)
        if not events:
            return 0
        started_ns = HOST.monotonic_ns()
        self._drain(events)
        took_ns = HOST.monotonic_ns() - started_ns
        self.cycles += 1
        self.busy_ns += took_ns
        if took_ns > DRAIN_TARGET_NS:
            self._events_max = max(EVENTS_PER_POLL_MIN, self._events_max // 2)
        elif self._events_max < EVENTS_PER_POLL:
            self._events_max *= 2
        return took_ns

    @overridden_in_c("reactor__iterate_until")
    def _iterate_until(self, until_ns: int) -> bool:
        """Iterate until `until_ns` or a `wake` and return True, or return False after `linger_ms` without events."""
        while self._iterate():
            if self._must_yield or HOST.monotonic_ns() > until_ns:
                return True
        return False

    async def run(self) -> None:
        """Serve until cancelled, then close the poller."""
        try:
            self._resume_queue.open()  # Later, no descriptor may be free.
            async with trio.open_nursery() as self._nursery:
                while self._early_tasks:
                    self._nursery.start_soon(self._early_tasks.pop())
                await self._serve()
        finally:
            self._nursery = None
            self.close()

    def close(self) -> None:
        """Release the descriptors. Only a reactor that never runs needs this call."""
        self._poller.close()
        self._resume_queue.close()

    async def _serve(self) -> None:
        slice_ends_ns = yielded_ns = HOST.monotonic_ns()
        urgent_at_ns = 0
        were_due = True  # some due tasks run after this one in the same pass of Trio's loop
        while True:
            if not self._iterate_until(min(urgent_at_ns, slice_ends_ns)):
                await trio.lowlevel.wait_readable(self._poller_fd)
                yielded_ns = HOST.monotonic_ns()
                slice_ends_ns = yielded_ns + YIELD_INTERVAL_NS
                were_due = True
                continue
            now_ns = HOST.monotonic_ns()
            if now_ns > urgent_at_ns:
                self.urgent()
                ended_ns = HOST.monotonic_ns()
                urgent_at_ns = ended_ns + max(URGENT_INTERVAL_NS, ended_ns - now_ns)
            if now_ns > slice_ends_ns:
                are_due = _are_other_tasks_ready()
                if are_due or were_due or now_ns - yielded_ns > YIELD_INTERVAL_MAX_NS:
                    await trio.lowlevel.checkpoint()
                    yielded_ns = now_ns = HOST.monotonic_ns()
                    were_due = are_due
                slice_ends_ns = now_ns + YIELD_INTERVAL_NS
            if self._must_yield:
                self._must_yield = False
                for _ in range(2):  # In Trio's first pass, this task may come before the woken one.
                    await trio.lowlevel.checkpoint()

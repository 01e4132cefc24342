"""Virtual time, and threads that run one at a time."""

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import ceil, inf
from typing import Any, Protocol

from greenlet import getcurrent, greenlet
from trio._core._run_context import GLOBAL_RUN_CONTEXT

_TRIO_LOCALS: dict[str, Any] = vars(GLOBAL_RUN_CONTEXT)


class Watcher(Protocol):
    def on_change(self, source: Any) -> None: ...


class Waitable:
    """Something that notifies threads and pollers when its state may have changed."""

    def __init__(self) -> None:
        self.watchers: dict[Watcher, None] = {}

    def notify(self) -> None:
        for watcher in self.watchers:
            watcher.on_change(self)


class Owner(Protocol):
    """The process of a thread."""

    def admit(self, thread: Thread) -> bool:
        """Prepare for one of its threads to run, or return False if that is not possible now."""


class Scheduler:
    """Runs callbacks in the order of their times, and of their scheduling among equal times."""

    current: Thread

    def __init__(self) -> None:
        self.now_ns = 0
        self.greenlet = getcurrent()
        self.threads: list[Thread] = []
        """Even dead ones are kept, because Python would run their `finally` blocks, which a crash does not."""
        self._queue: list[tuple[int, int, Callable[[], object]]] = []
        self._order = count()

    @property
    def now_s(self) -> float:
        return self.now_ns / 1e9

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> None:
        heappush(self._queue, (self.now_ns + ceil(delay_s * 1e9), next(self._order), callback))

    def run(self, main: Thread) -> None:
        """Run until `main` has ended. An exception of any thread propagates."""
        queue = self._queue
        while not main.is_done:
            self.now_ns, _, callback = heappop(queue)
            callback()

    def sleep(self, seconds: float) -> None:
        self.current.suspend(max(0, seconds))

    def wait(self, source: Waitable, is_ready: Callable[[], object], timeout_s: float = inf) -> bool:
        """Block the current thread until a condition on `source` holds. Return False after the timeout."""
        thread, deadline_ns = self.current, self.now_ns + timeout_s * 1e9
        while not is_ready():
            if self.now_ns >= deadline_ns:
                return False
            source.watchers[thread] = None
            thread.suspend((deadline_ns - self.now_ns) / 1e9)
            del source.watchers[thread]
        return True

    def wait_for_change(self, source: Waitable, timeout_s: float) -> None:
        source.watchers[self.current] = None
        self.sleep(timeout_s)
        del source.watchers[self.current]


class Thread(Waitable):
    """A greenlet with its own copy of Trio's thread-local state. It starts as soon as its creator blocks."""

    def __init__(self, scheduler: Scheduler, owner: Owner, name: str, work: Callable[[], object]) -> None:
        super().__init__()
        self.owner = owner
        self.name = name
        self.is_done = False
        self._scheduler = scheduler
        self._greenlet = greenlet(partial(self._run, work), scheduler.greenlet)
        self._trio_locals: dict[str, Any] = {}
        self._resumptions = 0
        scheduler.threads.append(self)
        self.on_change(self)

    def _run(self, work: Callable[[], object]) -> None:
        work()
        self.is_done = True
        self.notify()

    def join(self) -> None:
        self._scheduler.wait(self, lambda: self.is_done)

    def suspend(self, timeout_s: float) -> None:
        """Let other threads run until the timeout, or until something that this one watches has changed."""
        if timeout_s != inf:
            self._scheduler.call_later(timeout_s, partial(self._resume, self._resumptions))
        self._scheduler.greenlet.switch()

    def on_change(self, source: object) -> None:
        self._scheduler.call_later(0, partial(self._resume, self._resumptions))

    def _resume(self, resumptions: int) -> None:
        if resumptions == self._resumptions and self.owner.admit(self):
            self._resumptions += 1
            self._scheduler.current = self
            _TRIO_LOCALS.update(self._trio_locals)
            self._greenlet.switch()
            self._trio_locals = _TRIO_LOCALS.copy()
            _TRIO_LOCALS.clear()

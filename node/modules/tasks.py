"""The background tasks of modules, which run between commands."""

from collections.abc import Callable, Iterator
from typing import Final

from ..host.clock import start_time_slice
from ..host.internal_errors import report
from ..networking.reactor import Reactor
from ..storage.journal.journal import Journal

TIME_SLICE_NS: Final = 2_000_000

Task = Iterator[object]
"""A generator that yields after each short step."""


class Tasks:
    """Advances each task at least once per event-loop iteration, and further while the time slice lasts."""

    def __init__(self, reactor: Reactor, journal: Journal) -> None:
        self._reactor = reactor
        self._journal = journal
        self._running: dict[Task, tuple[object, Callable[[], None]]] = {}

    def start(self, task: Task, owner: object, on_failure: Callable[[], None] = lambda: None) -> None:
        self._running[task] = owner, on_failure
        self._reactor.continue_later(self)

    def count(self, owner: object) -> int:
        return sum(each == owner for each, _ in self._running.values())

    def cancel(self, owner: object) -> None:
        """Drop the tasks of an owner."""
        self._running = {task: each for task, each in self._running.items() if each[0] != owner}

    def on_time_slice(self) -> None:
        has_time = start_time_slice(TIME_SLICE_NS)
        while self._running and self._journal.held is None:  # A busy script lets the reactor run.
            for task in [*self._running]:
                if task in self._running:
                    self._step(task)
            if not has_time():
                break
        if self._running:
            self._reactor.continue_later(self)

    def _step(self, task: Task) -> None:
        try:
            next(task)
        except StopIteration:
            del self._running[task]
        except BaseException as error:
            report(f"the background task {getattr(task, '__qualname__', type(task).__name__)} of a module", error)
            _, on_failure = self._running.pop(task)
            on_failure()

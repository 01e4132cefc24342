"""The node's recurring jobs, which share one Trio task (Redis: the time events of ae.c).

On an idle node, waking a task costs more than most jobs do. All times are those of `monotonic_ms`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf

import trio

from .internal_errors import report

RETRY_DELAY_MS = 100

Job = Callable[[], float]
"""Does bounded work and returns when it is due again."""


def monotonic_ms() -> float:
    """Return `Clock.monotonic_ms`, uncached and unrounded."""
    return time.monotonic() * 1000


def next_tick_ms(interval_ms: float) -> float:
    """Return the next multiple of the interval, so that periodic jobs wake an idle node together."""
    return (monotonic_ms() // interval_ms + 1) * interval_ms


class Timers:
    """Runs jobs when they are due. One that raises an exception is retried after RETRY_DELAY_MS."""

    def __init__(self) -> None:
        self._due_ms: dict[Job, float] = {}
        self._sleep: trio.CancelScope | None = None
        self._wakes_at_ms = inf

    def schedule(self, job: Job, due_ms: float = 0) -> None:
        """Add a job, or change when it is due. O(jobs)."""
        self._due_ms[job] = due_ms
        if self._sleep is not None and min(self._due_ms.values()) != self._wakes_at_ms:
            self._sleep.deadline = self._plan_wakeup()

    def _plan_wakeup(self) -> float:
        self._wakes_at_ms = min(self._due_ms.values(), default=inf)
        return trio.current_time() + (self._wakes_at_ms - monotonic_ms()) / 1000

    async def run(self, is_stopping: Callable[[], bool]) -> None:
        """Run the jobs until cancelled. None starts once `is_stopping()` is true."""
        while True:
            try:
                with trio.CancelScope(deadline=self._plan_wakeup()) as self._sleep:
                    await trio.sleep_forever()
            finally:
                self._sleep = None
            now_ms = monotonic_ms()
            for job in [*self._due_ms]:
                if self._due_ms[job] <= now_ms and not is_stopping():
                    try:
                        self._due_ms[job] = job()
                    except Exception as error:
                        report(f"timer {job.__qualname__}", error)
                        self._due_ms[job] = monotonic_ms() + RETRY_DELAY_MS

"""Long work as generators of short steps, and the timer that groups those into time slices."""

from collections.abc import Generator
from typing import Final, cast

from pyredis_cluster.node.modules.api import CommandError, Context, monotonic

from ..base import TIMEOUT_MS

type Steps[T] = Generator[None, None, T]
"""A computation that yields wherever it can pause, and returns its result."""

_SLICE_S: Final = 0.01
_ATOMIC_SHARE: Final = 8
"""A query that cannot pause gets an eighth of the time limit, because it blocks the node."""
_COMMAND_STEPS_MIN: Final = 32


def finish[T](steps: Steps[T]) -> T:
    """Run a computation without a pause."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        return cast(T, stop.value)


async def run_in_slices[T](context: Context, steps: Steps[T]) -> T:
    """Run a computation and let other clients run meanwhile. Raise CommandError at the time limit."""
    timer = Timer(context, _COMMAND_STEPS_MIN)
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return cast(T, stop.value)
        if timer.count_step():
            await context.pause()
            timer.start_slice()


class Timer:
    """Divides work into time slices, and limits their sum. The first `steps_min` steps are never interrupted."""

    def __init__(self, context: Context, steps_min: int) -> None:
        self._steps_left = steps_min
        self._limit_ms = TIMEOUT_MS.value / (1 if context.can_wait else _ATOMIC_SHARE)
        self._remaining_s = self._limit_ms / 1000
        self.start_slice()

    def start_slice(self) -> None:
        self._began_s = self._checked_s = monotonic()

    def count_step(self) -> bool:
        """Return whether the slice is over, or raise CommandError at the time limit."""
        previous_s, self._checked_s = self._checked_s, monotonic()
        self._remaining_s -= self._checked_s - previous_s
        self._steps_left -= 1
        if self._remaining_s < 0:
            raise CommandError(
                f"TSDB: the query takes more than {self._limit_ms:g} ms. Narrow it, or raise ts.timeout."
            )
        return self._steps_left <= 0 and self._checked_s - self._began_s > _SLICE_S

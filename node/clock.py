"""The cached wall clock (Redis: commandTimeSnapshot).

It is refreshed before each request, and stands still during a command, a transaction or a script. Commands use it
instead of `time.time`, which also lets tests set `now_ms`.
"""

from __future__ import annotations

from time import perf_counter_ns, time_ns

_NEVER_NS = (1 << 63) - 1


class Clock:
    """Caches the Unix time. The first `update` starts it.

    Attributes:
        now_ms: The Unix time in milliseconds, as of the last `update`.
        stale_at_ns: The `perf_counter_ns` at which that millisecond ends.
    """

    __slots__ = ("now_ms", "stale_at_ns")

    def __init__(self) -> None:
        self.now_ms = time_ns() // 1_000_000
        self.stale_at_ns = _NEVER_NS

    def update(self) -> int:
        """Read the time into `now_ms` and return it."""
        counter_ns = perf_counter_ns()  # Read first, so that being descheduled here makes `stale_at_ns` early.
        self.now_ms, elapsed_ns = divmod(time_ns(), 1_000_000)
        self.stale_at_ns = counter_ns + 1_000_000 - elapsed_ns
        return self.now_ms

    def update_if_stale(self) -> None:
        """Update a clock that has started, if its millisecond has ended."""
        if perf_counter_ns() >= self.stale_at_ns:
            self.update()

    @staticmethod
    def uncached_us() -> int:
        """Return the current Unix time in microseconds, bypassing the cache."""
        return time_ns() // 1000

"""The cached wall clock (Redis: commandTimeSnapshot).

It is refreshed before each request, and stands still during a command, a transaction or a script. Commands use it
instead of `time.time`, which also lets tests set `now_ms`.
"""

from __future__ import annotations

from time import perf_counter_ns, time_ns

_NEVER_NS = (1 << 63) - 1


class Clock:
    """Caches the Unix time.

    Attributes:
        now_ms: The Unix time in milliseconds, as of the last update.
        stale_at_ns: The `perf_counter_ns` from which `now_ms` may be behind.
    """

    __slots__ = ("now_ms", "stale_at_ns")

    def __init__(self) -> None:
        self.now_ms = time_ns() // 1_000_000
        self.stale_at_ns = 0

    def update(self) -> int:
        """Refresh `now_ms` and return it."""
        self.now_ms = now_ms = time_ns() // 1_000_000
        return now_ms

    def update_if_stale(self) -> None:
        """Refresh `now_ms` if its millisecond may have ended."""
        counter_ns = perf_counter_ns()
        if counter_ns >= self.stale_at_ns:
            self.now_ms, elapsed_ns = divmod(time_ns(), 1_000_000)
            self.stale_at_ns = counter_ns + 1_000_000 - elapsed_ns

    def monotonic_ms(self) -> int:
        """Return a time for deadlines that a step of the wall clock must not move. A frozen clock returns `now_ms`."""
        return self.now_ms if self.stale_at_ns == _NEVER_NS else perf_counter_ns() // 1_000_000

    def freeze(self, now_ms: int) -> None:
        """Set a time that never becomes stale, for tests. `update` still reads the real time."""
        self.now_ms, self.stale_at_ns = now_ms, _NEVER_NS

    @staticmethod
    def uncached_us() -> int:
        """Return the current Unix time in microseconds, bypassing the cache."""
        return time_ns() // 1000

"""The cached wall clock, read once per batch of commands so that the whole batch sees the same time.

Commands use this clock instead of `time.time`, which also lets tests set `now_ms`.
"""

from __future__ import annotations

from time import time_ns


class Clock:
    """Caches the Unix time in milliseconds, as of the last `update`, in `now_ms`."""

    __slots__ = ("now_ms",)

    def __init__(self) -> None:
        self.now_ms = time_ns() // 1_000_000

    def update(self) -> int:
        """Refresh `now_ms` and return it."""
        self.now_ms = now_ms = time_ns() // 1_000_000
        return now_ms

    @staticmethod
    def uncached_us() -> int:
        """Return the current Unix time in microseconds, bypassing the cache."""
        return time_ns() // 1000

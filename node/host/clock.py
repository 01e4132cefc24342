"""The node's two cached clocks (Redis: commandTimeSnapshot and getMonotonicUs).

They are refreshed before each request. The Unix time stands still during a command, a transaction or a script.
"""

from collections.abc import Callable
from typing import NamedTuple

from .system import HOST

_NEVER_NS = (1 << 63) - 1


def start_time_slice(duration_ns: int) -> Callable[[], bool]:
    """Return a function that is true until `duration_ns` has passed. Long work calls it after each short step."""
    ends_ns = HOST.monotonic_ns() + duration_ns
    return lambda: HOST.monotonic_ns() < ends_ns


class Instant(NamedTuple):
    """A reading of both clocks, for an event whose date is shown and whose age is measured."""

    unix_ms: int
    monotonic_ms: int


class Clock:
    """Caches the wall clock and the monotonic clock.

    Attributes:
        unix_ms: The data clock, for TTLs, stream IDs and idle times. It may step either way, and a test may stop it.
        monotonic_ms: The time for timeouts, retries, ages and deadlines. It means nothing on another host. On Linux
            and macOS it is the clock of `time.monotonic`, and so of the cluster core.
        stale_at_ns: The `HOST.monotonic_ns` from which either may be behind.
    """

    __slots__ = ("monotonic_ms", "stale_at_ns", "unix_ms")

    def __init__(self) -> None:
        self.stale_at_ns = 0
        self.update()

    def update(self) -> int:
        """Refresh both clocks and return `monotonic_ms`."""
        self.unix_ms = HOST.unix_ns() // 1_000_000
        self.monotonic_ms = HOST.monotonic_ns() // 1_000_000
        return self.monotonic_ms

    def update_if_stale(self) -> None:
        """Refresh both clocks if the millisecond of either may have ended."""
        counter_ns = HOST.monotonic_ns()
        if counter_ns >= self.stale_at_ns:
            self.unix_ms, unix_rest_ns = divmod(HOST.unix_ns(), 1_000_000)
            self.monotonic_ms, rest_ns = divmod(counter_ns, 1_000_000)
            self.stale_at_ns = counter_ns + 1_000_000 - max(unix_rest_ns, rest_ns)

    @property
    def real_unix_ms(self) -> int:
        """The time for dates that describe the server, such as LASTSAVE. Only in tests is it not `unix_ms`."""
        return self.unix_ms

    def to_data_us(self, real_us: int) -> int:
        """Return what the data clock shows at a real Unix time."""
        return real_us

    def instant(self) -> Instant:
        """Return the real date and the monotonic time."""
        return Instant(self.real_unix_ms, self.monotonic_ms)

    def freeze(self, unix_ms: int) -> None:
        """Set the Unix time and stop both clocks, for tests. `update` still reads the real time."""
        self.unix_ms, self.stale_at_ns = unix_ms, _NEVER_NS

    @staticmethod
    def uncached_unix_us() -> int:
        """Return the real Unix time in microseconds, bypassing the cache."""
        return HOST.unix_ns() // 1000

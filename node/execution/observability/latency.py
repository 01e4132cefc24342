"""The latency monitor: events that stalled the server for latency-monitor-threshold or longer (Redis: latency.c).

Each event keeps its last SAMPLES_MAX samples, at most one per second. Event names never come from clients.
"""

from collections import deque
from dataclasses import dataclass, field
from statistics import mean

from ...config.config import Config
from ...host.clock import Clock

SAMPLES_MAX = 160


@dataclass(slots=True)
class Event:
    """An event's samples as (Unix second, worst milliseconds), oldest first, and its all-time maximum."""

    samples: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))
    worst_ms: int = 0

    def add(self, now_s: int, took_ms: int) -> None:
        """Record a sample, keeping only the worst one of each second."""
        self.worst_ms = max(self.worst_ms, took_ms)
        if self.samples and self.samples[-1][0] == now_s:
            took_ms = max(took_ms, self.samples.pop()[1])
        self.samples.append((now_s, took_ms))

    def period_s(self, now_s: int) -> int:
        """Return the age of the oldest sample, at least one second."""
        return max(1, now_s - self.samples[0][0])

    def mean_ms(self) -> int:
        return int(mean(took_ms for _, took_ms in self.samples))

    def deviation_ms(self) -> int:
        """Return the mean absolute deviation of the samples."""
        average = self.mean_ms()
        return int(mean(abs(took_ms - average) for _, took_ms in self.samples))


class LatencyMonitor:
    """Latency events by name. A threshold of 0 disables recording."""

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self.events: dict[str, Event] = {}

    def add(self, name: str, took_ns: int) -> None:
        """Record an event if it reached the threshold. O(1)."""
        threshold_ms: int = self._config.latency_monitor_threshold
        took_ms = took_ns // 1_000_000
        if threshold_ms and took_ms >= threshold_ms:
            self.events.setdefault(name, Event()).add(self._clock.uncached_unix_us() // 1_000_000, took_ms)

    def reset(self, names: list[str]) -> int:
        """Delete the named events, or all if `names` is empty, and return how many were deleted."""
        wanted = {name.lower() for name in names} if names else set(self.events)
        found = wanted & set(self.events)
        for name in found:
            del self.events[name]
        return len(found)

"""How a migration and the source's clients share the capacity: a limit for the snapshot, and one for the writers."""

BURST_MS = 200
"""How much unused time a rate limit makes up for. A waiting job is only woken by cron."""

THROTTLE_PERIOD_MS = 100
PAUSE_STEP_MS = 5
PAUSE_MAX_MS = 90
CATCH_UP_SHARE = 0.2
"""The target must apply this much more than the clients write."""
FILL_LOW, FILL_HIGH = 0.5, 0.8
"""Between these fill levels of the tail, the pause grows from nothing to its maximum."""


class RateLimit:
    """Spreads data over time. A rate of 0 means no limit. Nothing more may be sent before `due_ms`."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self.due_ms = 0.0

    def record(self, size_bytes: int, now_ms: int) -> None:
        """Account for data that was just sent."""
        if self._bytes_per_s:
            self.due_ms = max(self.due_ms or now_ms, now_ms - BURST_MS) + 1000 * size_bytes / self._bytes_per_s


class WriteThrottle:
    """Pauses writers for a part of each period: enough that the target catches up, and more as the tail fills."""

    def __init__(self) -> None:
        self._written_bytes = self._excess_bytes = self._pause_ms = self._period_ends_ms = 0

    def next_pause_ms(self, now_ms: int, written_bytes: int, excess_bytes: int, fill: float, slowdown: int = 1) -> int:
        """Return for how long to pause writes now, which is 0 unless a new period begins.

        Args:
            written_bytes: All that the clients have written to the moving slots.
            excess_bytes: How much the target must catch up before the handoff. 0 during the snapshot.
            fill: The used part of the tail's capacity.
            slowdown: A factor for the period and the pause. A pause within one round trip would slow no writer.
        """
        if now_ms < self._period_ends_ms:
            return 0
        new_bytes, gained_bytes = written_bytes - self._written_bytes, self._excess_bytes - excess_bytes
        is_lagging = min(new_bytes, excess_bytes, self._excess_bytes) > 0 and gained_bytes < CATCH_UP_SHARE * new_bytes
        step_ms = PAUSE_STEP_MS if is_lagging else -PAUSE_STEP_MS
        self._pause_ms = min(max(self._pause_ms + step_ms, 0), PAUSE_MAX_MS)
        self._written_bytes, self._excess_bytes = written_bytes, excess_bytes
        self._period_ends_ms = now_ms + slowdown * THROTTLE_PERIOD_MS
        return slowdown * max(self._pause_ms, int(PAUSE_MAX_MS * min(1, (fill - FILL_LOW) / (FILL_HIGH - FILL_LOW))))

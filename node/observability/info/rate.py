"""The moving averages behind INFO's `instantaneous_*` fields."""

from __future__ import annotations

SAMPLES = 16


class Rate:
    """The mean increase per second of a counter over the last SAMPLES samples."""

    __slots__ = ("_at", "_rates", "_value", "_when_ms")

    def __init__(self) -> None:
        self._rates = [0.0] * SAMPLES
        self._at = 0
        self._when_ms = 0
        self._value = 0

    def sample(self, now_ms: int, value: int) -> None:
        """Record the counter's current value. Called on each cron tick."""
        elapsed_ms = now_ms - self._when_ms
        if self._when_ms and elapsed_ms > 0:
            # Avoid a negative rate after the counter is reset.
            self._rates[self._at] = max(0, value - self._value) * 1000 / elapsed_ms
            self._at = (self._at + 1) % SAMPLES
        self._when_ms = now_ms
        self._value = value

    def per_second(self) -> float:
        return sum(self._rates) / SAMPLES

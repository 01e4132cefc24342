"""The driver's time, and when the core has to run next."""

from __future__ import annotations

from typing import Final

ROUND_TRIP_SAMPLES: Final = 7
RETRY_ROUND_TRIPS: Final = 3
RETRY_PER_DATAGRAM_MS: Final = 4.0


class Clock:
    """Lets components read the time and ask to be run.

    Attributes:
        now_ms: The time of the current input.
        is_dirty: Whether anything other than routine probing has happened since the last `take_effects`.
        update_due_ms: When the next full update is due.
        expected_tick_ms: When the driver has been asked to tick.
        round_trip_ms: The median of the latest probes. It rises with the cluster's load, but not with one slow member.
    """

    def __init__(self, now_ms: float) -> None:
        self.now_ms = self.update_due_ms = self.expected_tick_ms = now_ms
        self.is_dirty = True
        self._round_trips_ms = [0.0] * ROUND_TRIP_SAMPLES
        self.round_trip_ms = 0.0

    def record_round_trip(self, trip_ms: float) -> None:
        self._round_trips_ms = [*self._round_trips_ms[1:], trip_ms]
        self.round_trip_ms = sorted(self._round_trips_ms)[ROUND_TRIP_SAMPLES // 2]

    def retry_delay_ms(self, minimum_ms: float, datagrams: int = 1) -> float:
        """Return how long to wait for the replies to a number of datagrams before sending more.

        A fixed delay would add traffic exactly when the members are too busy to answer.
        """
        return max(minimum_ms, RETRY_ROUND_TRIPS * self.round_trip_ms, RETRY_PER_DATAGRAM_MS * datagrams)

    def mark_dirty(self) -> None:
        """Make the next `take_effects` do a full update."""
        self.is_dirty = True

    def schedule_update(self, due_ms: float) -> None:
        """Make the first tick at or after `due_ms` do a full update."""
        self.update_due_ms = min(self.update_due_ms, due_ms)

    def schedule_tick(self, due_ms: float) -> None:
        """Request a tick no later than `due_ms`."""
        self.expected_tick_ms = min(self.expected_tick_ms, due_ms)

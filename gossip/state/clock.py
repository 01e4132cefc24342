"""The driver's time, how long to wait for other members, and when the core has to run next."""

from typing import Final

from ..model.config import ClusterConfig

ROUND_TRIP_SAMPLES: Final = 7
RETRY_ROUND_TRIPS: Final = 3
RETRY_PER_DATAGRAM_MS: Final = 4.0
DELAYS_PER_TIMEOUT: Final = 10
"""How many round trips and saves of nodes.conf an exchange between members can take, one after another."""
DELAY_MEMORY_MS: Final = 30_000


class Clock:
    """Lets components read the time and ask to be run.

    Attributes:
        now_ms: The time of the current input.
        is_dirty: Whether anything other than routine probing has happened since the last `take_effects`.
        update_due_ms: When the next full update is due.
        expected_tick_ms: When the driver has been asked to tick.
        round_trip_ms: The median of the latest probes. It rises with the cluster's load, but not with one slow member.
        delay_ms: The longest recent round trip to any member, or stall of this node, up to the node timeout.
            An outage does not count, because it does not show that the machines are slow.
    """

    def __init__(self, config: ClusterConfig, now_ms: float) -> None:
        self._config = config
        self.now_ms = self.update_due_ms = self.expected_tick_ms = now_ms
        self.is_dirty = True
        self._round_trips_ms = [0.0] * ROUND_TRIP_SAMPLES
        self.round_trip_ms = self.delay_ms = 0.0
        self._delay_seen_at_ms = now_ms

    def record_round_trip(self, trip_ms: float) -> None:
        self._round_trips_ms = [*self._round_trips_ms[1:], trip_ms]
        self.round_trip_ms = sorted(self._round_trips_ms)[ROUND_TRIP_SAMPLES // 2]

    def record_delay(self, delay_ms: float) -> None:
        """Remember the longest delay, until none of at least half its length has occurred for a while."""
        if self.now_ms - self._delay_seen_at_ms > DELAY_MEMORY_MS + DELAYS_PER_TIMEOUT * self.delay_ms:
            self.delay_ms = 0.0
        if 2 * delay_ms >= self.delay_ms:
            self.delay_ms = min(max(self.delay_ms, delay_ms), float(self._config.node_timeout_ms))
            self._delay_seen_at_ms = self.now_ms

    def back_off(self, timeout_ms: float) -> None:
        """Double a stretched timeout for the next attempt, in case of a delay that probes do not show."""
        self.record_delay(2 * self.stretch_ms(timeout_ms) / DELAYS_PER_TIMEOUT)

    def stretch_ms(self, timeout_ms: float) -> float:
        """Lengthen a timeout that suits fast machines, if the delays that this node has seen need more."""
        return max(timeout_ms, DELAYS_PER_TIMEOUT * self.delay_ms)

    def stretch_fully_ms(self, timeout_ms: float) -> float:
        """Return the most that `stretch_ms` can return, on any member."""
        return max(timeout_ms, DELAYS_PER_TIMEOUT * float(self._config.node_timeout_ms))

    def has_waited(self, since_ms: float, timeout_ms: float) -> bool:
        """Return whether a stretched timeout has run out. Delays during the wait count too."""
        return self.now_ms >= since_ms + self.stretch_ms(timeout_ms)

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

"""A token bucket for traffic that a single failure needs at once, but a mass failure must not multiply."""

from math import inf


class RateLimit:
    """Allows `burst` actions at once, and then one per interval."""

    def __init__(self, burst: int, interval_ms: float) -> None:
        self._interval_ms = interval_ms
        self._credit_ms = (burst - 1) * interval_ms
        self.due_ms = -inf
        """When the next action is allowed."""

    def acquire(self, now_ms: float, cost_ms: float = 0.0) -> bool:
        """Return whether an action is allowed, and if so, count it as one interval, or as `cost_ms`."""
        if now_ms < self.due_ms:
            return False
        self.due_ms = max(self.due_ms, now_ms - self._credit_ms) + (cost_ms or self._interval_ms)
        return True

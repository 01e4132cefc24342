"""Slow down password guessing: after ten failed logins as one user from one address, further attempts wait.

A correct password waits as long as a wrong one, so timing reveals nothing. All unknown user names share one record per
address, and the number of records is capped.
"""

from __future__ import annotations

FREE_FAILURES = 10
"""The number of failures after which further attempts are delayed."""
DELAY_MS = 100
DELAY_MAX_MS = 2_000
"""The delay starts at DELAY_MS and doubles with each failure, up to this limit."""

RECORD_TTL_MS = 60_000
RECORDS_MAX = 1_000

LoginKey = tuple[bytes, bytes]
"""(address, username). The name is empty for unknown users."""


class FailedLogins:
    """Counts recent login failures by address and user."""

    def __init__(self) -> None:
        self._failures: dict[LoginKey, tuple[int, int]] = {}
        """(failure count, time of the last failure), least recent first."""

    def delay_ms(self, key: LoginKey, now_ms: int) -> int:
        """Return how long a login must wait, which is usually 0. O(1)."""
        count, last_ms = self._failures.get(key, (0, 0))
        if count < FREE_FAILURES or now_ms - last_ms > RECORD_TTL_MS:
            return 0
        return int(min(DELAY_MS << min(count - FREE_FAILURES, 16), DELAY_MAX_MS))

    def record_failure(self, key: LoginKey, now_ms: int) -> int:
        """Record a failure and return the new count. O(1)."""
        count, last_ms = self._failures.pop(key, (0, 0))
        count = 1 if now_ms - last_ms > RECORD_TTL_MS else count + 1
        self._failures[key] = count, now_ms
        if len(self._failures) > RECORDS_MAX:
            del self._failures[next(iter(self._failures))]
        return count

    def record_success(self, key: LoginKey) -> None:
        """Clear the failures after a successful login."""
        self._failures.pop(key, None)

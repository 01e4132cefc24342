"""Delay an fsync on a slow disk for the writers that the previous one has just released, as ext4's journal does.

Otherwise clients that each wait for their reply form two groups, and every write waits for the other group's fsync as
well as for its own.
"""

from collections.abc import Callable
from typing import Final

from ...host.system import HOST

SLOW_FSYNC_NS: Final = 1_500_000
"""A faster fsync takes less time than the writers need to return."""
DELAY_MAX_NS: Final = 10_000_000
EXPECTED_SHARE: Final = 0.9
SKIPS_MIN: Final = 4
SKIPS_MAX: Final = 256
"""How many fsyncs get no delay after one that was in vain. A steady stream of writes fills a group now and then."""


class GroupDelay:
    """Decides whether the next group waits for more writes. It rarely tries if the writers do not return in time.

    Args:
        start_timer: Has `is_waiting` called again after this many seconds.
    """

    def __init__(self, start_timer: Callable[[float], object]) -> None:
        self._start_timer = start_timer
        self._expected_bytes = 0.0
        self._until_ns = 0
        self._has_waited = False
        self._skips = self._penalty = 0

    def on_fsync(self, took_ns: int, uncommitted_bytes: int) -> None:
        """Expect as much as the fsync has covered or missed, within the time that it took."""
        if self._skips:
            self._skips -= 1
        elif took_ns >= SLOW_FSYNC_NS:
            self._expected_bytes = EXPECTED_SHARE * uncommitted_bytes
            self._until_ns = HOST.monotonic_ns() + min(took_ns, DELAY_MAX_NS)

    def is_waiting(self, group_bytes: int) -> bool:
        """Return whether a group of this size should wait. Once it does not, the delay is over."""
        is_short = group_bytes < self._expected_bytes
        if is_short and (left_ns := self._until_ns - HOST.monotonic_ns()) > 0:
            if not self._has_waited:
                self._has_waited = True
                self._start_timer(left_ns / 1e9)
            return True
        if self._has_waited and is_short:
            self._skips = self._penalty = min(2 * self._penalty + SKIPS_MIN, SKIPS_MAX)
        elif self._has_waited:
            self._penalty = max(0, self._penalty - 1)
        self._expected_bytes, self._has_waited = 0, False
        return False

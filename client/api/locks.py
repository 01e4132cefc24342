"""How long a lock waits. redis-py's locks use a clock that stops under freezegun, so they would wait forever."""

from collections.abc import Iterator
from itertools import repeat, takewhile
from math import inf
from typing import Any

from ..transport import clock


def plan_pauses_s(lock: Any, *, sleep: float | None, blocking: bool | None, timeout: float | None) -> Iterator[float]:
    """Return the pause before each further attempt to acquire a lock. None stands for the lock's own setting."""
    may_wait = lock.blocking if blocking is None else blocking
    limit_s = lock.blocking_timeout if timeout is None else timeout
    deadline_s = inf if limit_s is None else clock.monotonic() + limit_s
    pauses_s = repeat(lock.sleep if sleep is None else sleep)
    return takewhile(lambda pause_s: may_wait and clock.monotonic() + pause_s <= deadline_s, pauses_s)

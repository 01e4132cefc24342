"""The blocking client's lock."""

import time

from redis.lock import Lock

from ..api.locks import plan_pauses_s


class BlockingLock(Lock):
    """redis-py's lock, changed so that `blocking_timeout` counts real time."""

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | None = None,
    ) -> bool:
        """Try to acquire the lock and return whether that succeeded. Times are in seconds."""
        pauses_s = plan_pauses_s(self, sleep=sleep, blocking=blocking, timeout=blocking_timeout)
        while not super().acquire(blocking=False, token=token):
            if (pause_s := next(pauses_s, None)) is None:
                return False
            time.sleep(pause_s)
        return True

"""Locking that survives an exception from a signal handler, such as KeyboardInterrupt or a task's time limit.

Such an exception can arrive right after `acquire` returns, and the lock is then never released. On Python 3.14 this
also applies to `with lock` (https://github.com/python/cpython/issues/148874).
"""

from collections.abc import Callable
from threading import Lock


def call_locked[*Args, T](
    lock: Lock, function: Callable[[*Args], T], *args: *Args, if_busy: Callable[[], T] | None = None
) -> T:
    """Call a function while holding a lock, and return its result.

    Args:
        if_busy: Called instead if the lock is taken. By default, wait for the lock.
    """
    acquired: list[bool] = []
    try:
        # One instruction takes the lock and records that, so no handler can run in between.
        acquired += map(lock.acquire, [if_busy is None])
        return function(*args) if if_busy is None or acquired[0] else if_busy()
    finally:
        if True in acquired:
            lock.release()

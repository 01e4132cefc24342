"""Contain unexpected exceptions in handlers, cron hooks and Trio tasks.

The exception is logged with its traceback and ends only the affected connection, link, child or datagram. A task is
restarted. To avoid flooding the log, only the 1st, 2nd, 4th, 8th... error at each place is logged.
"""

from __future__ import annotations

import logging
import os
import sys
from collections import Counter
from collections.abc import Awaitable, Callable

import trio

log = logging.getLogger("pyredis")

RESTART_DELAY_SECONDS = 1.0

_error_counts: Counter[str] = Counter()


def report(place: str, error: BaseException) -> None:
    """Log an unexpected exception with its traceback. `place` names where it was caught."""
    _error_counts[place] += 1
    count = _error_counts[place]
    if count & (count - 1) == 0:
        text = "Internal error in %s (occurrence %d). This is a bug in pyredis-node. Continuing."
        log.error(text, place, count, exc_info=error)


def panic(reason: str) -> None:
    """Log the exception being handled and exit at once, without sending or saving anything (Redis: serverPanic)."""
    try:
        log.critical("Exiting: %s", reason, exc_info=sys.exception())
    finally:
        os._exit(1)


class CriticalSection:
    """A reusable context that calls `panic` after an exception, which may have left `state` inconsistent.

    The `expected` exceptions pass through. They reject an input without damaging anything.
    """

    def __init__(self, state: str, *expected: type[Exception]) -> None:
        self._state = state
        self._expected = expected

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Exception) and not isinstance(error, self._expected):
            panic(f"an internal error may have left {self._state} inconsistent")


def run_logging_errors(kind: str, work: Callable[[], object]) -> bool:
    """Run `work` and return whether it succeeded. An exception is reported instead of raised."""
    try:
        work()
    except Exception as error:
        report(f"{kind} {_name(work)}", error)
        return False
    return True


async def restart_on_error(task: Callable[[], Awaitable[None]]) -> None:
    """Run `task`, restarting it RESTART_DELAY_SECONDS after each unexpected exception."""
    while True:
        try:
            await task()
        except Exception as error:
            report(f"task {_name(task)}", error)
            await trio.sleep(RESTART_DELAY_SECONDS)
        else:
            return


def _name(work: object) -> str:
    return str(getattr(work, "__qualname__", work))

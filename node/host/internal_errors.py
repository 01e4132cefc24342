"""Contain unexpected exceptions in handlers, cron hooks and Trio tasks.

The exception is logged with its traceback and ends only the affected connection, link, child or datagram. A task is
restarted. To avoid flooding the log, only the 1st, 2nd, 4th, 8th... error at each place is logged. All are
counted in INFO.

An exception that may have left the cluster state or the journal inconsistent stops the node instead, with `panic`.
"""

import logging
import os
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cache

import trio

from .system import HOST

log = logging.getLogger("pyredis")

RESTART_DELAY_SECONDS = 1.0
RECORD_VARIABLE = "PYREDIS_INTERNAL_ERRORS_FILE"
"""The environment variable in which the pytest plugin names a file for every error and panic, each ended by a NUL.

Unlike INFO and the log, that file outlives the node and its directory, and depends on no setting.
"""
RECORD_MAX_BYTES = 1 << 24

_error_counts: Counter[str] = Counter()


def install() -> None:
    """Report the exceptions of threads and finalizers too. Open the record now, while a descriptor is free."""
    threading.excepthook = lambda failure: report("a thread", failure.exc_value)
    sys.unraisablehook = lambda failure: report("a finalizer", failure.exc_value)
    open_record()
    traceback.format_exception(Exception())  # The first call imports modules, which takes a descriptor too.


@cache
def open_record() -> int:
    """Return the descriptor of the file that RECORD_VARIABLE names, or -1. A forked child must keep it open."""
    try:
        return os.open(os.environ[RECORD_VARIABLE], os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    except KeyError, OSError:
        return -1


def _record(title: str, error: BaseException | None) -> None:
    with suppress(OSError, MemoryError, RecursionError):
        if (fd := open_record()) >= 0 and os.fstat(fd).st_size < RECORD_MAX_BYTES:
            details = "" if error is None else "".join(traceback.format_exception(error))
            text = f"{title} (process {os.getpid()})\n{details}".replace("\0", " ")
            os.write(fd, text.encode(errors="replace") + b"\0")


def get_total() -> int:
    """Return the number of errors in this process and its children since the last `reset`."""
    return _error_counts.total()


def reset() -> None:
    _error_counts.clear()


def count_child_error() -> None:
    """Count an error that a forked child has reported."""
    _error_counts["a child that has exited"] += 1


def report(place: str, error: BaseException | None) -> None:
    """Count an unexpected exception and log its traceback. `place` names where it was caught, without user data."""
    _record(f"Internal error in {place}", error)
    _error_counts[place] += 1
    count = _error_counts[place]
    if count & (count - 1) == 0:
        text = "Internal error in %s (occurrence %d). This is a bug in pyredis-node or a module. Continuing."
        log.error(text, place, count, exc_info=error)


def panic(reason: str) -> None:
    """Log the exception being handled and exit at once, without sending or saving anything (Redis: serverPanic)."""
    try:
        _record(f"Panic: {reason}", sys.exception())
        log.critical("Exiting: %s", reason, exc_info=sys.exception())
    finally:
        HOST.exit(1)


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

"""Make Ctrl-C print one line and exit with code 130, never with a traceback.

Python can raise KeyboardInterrupt anywhere, even during imports. The handler therefore exits immediately, except while
a command runs: the command gets the exception so that it can clean up.
"""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from types import FrameType
from typing import NoReturn

INTERRUPTED_EXIT_CODE = 128 + signal.SIGINT
_STDERR_FD = 2


def exit_immediately(_number: int, _frame: FrameType | None) -> NoReturn:
    """Handle SIGINT by exiting without cleanup."""
    os.write(_STDERR_FD, b"\nInterrupted\n")
    os._exit(INTERRUPTED_EXIT_CODE)


def _terminate(number: int, _frame: FrameType | None) -> NoReturn:
    raise SystemExit(128 + number)


def install() -> None:
    """Make Ctrl-C exit immediately. SIGTERM raises SystemExit, so that commands clean up what they started."""
    signal.signal(signal.SIGTERM, _terminate)
    # Shells start background jobs with SIGINT ignored. Keep it that way.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, exit_immediately)


@contextmanager
def raising() -> Iterator[None]:
    """Make Ctrl-C raise KeyboardInterrupt inside the block."""
    if signal.getsignal(signal.SIGINT) is not exit_immediately:
        yield
        return
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, exit_immediately)


@contextmanager
def _handled_by(handler: Callable[[int, FrameType | None], object] | signal.Handlers) -> Iterator[None]:
    """Send SIGINT and SIGTERM to `handler` inside the block. Does nothing outside the main thread."""
    before = {}
    try:
        for number in (signal.SIGINT, signal.SIGTERM):
            before[number] = signal.signal(number, handler)
    except ValueError:
        pass
    try:
        yield
    finally:
        for number, earlier in before.items():
            signal.signal(number, earlier)


@contextmanager
def deferred() -> Iterator[None]:
    """Delay SIGINT and SIGTERM until the end of the block."""
    # A signal mask would not work: it is per thread, so another thread would receive the signal.
    arrived: list[int] = []
    try:
        with _handled_by(lambda number, _frame: arrived.append(number)):
            yield
    finally:
        if arrived:
            signal.raise_signal(arrived[0])


def ignored() -> AbstractContextManager[None]:
    """Ignore SIGINT and SIGTERM inside the block. Use it for short steps that must finish."""
    return _handled_by(signal.SIG_IGN)

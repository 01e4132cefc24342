"""Ctrl-C at any moment: one line and exit code 130, never a traceback.

Python raises KeyboardInterrupt wherever it is, while it still reads modules too. So a handler of ours ends the program
at once, but for the time in which a command runs, which gets the exception and cleans up.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from types import FrameType
from typing import NoReturn

INTERRUPTED_EXIT_CODE = 128 + signal.SIGINT
_STDERR_FD = 2


def end_at_once(_number: int, _frame: FrameType | None) -> NoReturn:
    """end_at_once: a handler for SIGINT."""
    os.write(_STDERR_FD, b"\nInterrupted\n")
    os._exit(INTERRUPTED_EXIT_CODE)


def install() -> None:
    """install(): from now on Ctrl-C ends the program at once."""
    # A shell starts jobs in the background with SIGINT ignored; that stays.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, end_at_once)


@contextmanager
def raising() -> Iterator[None]:
    """raising(): meanwhile Ctrl-C raises KeyboardInterrupt."""
    if signal.getsignal(signal.SIGINT) is not end_at_once:
        yield
        return
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, end_at_once)


@contextmanager
def _handled_by(handler: Callable[[int, FrameType | None], object] | signal.Handlers) -> Iterator[None]:
    """Meanwhile Ctrl-C and SIGTERM go to the handler.

    Only the main thread can do so; elsewhere it does nothing, and no signal arrives there either.
    """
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
    """deferred(): Ctrl-C and SIGTERM take effect after it, for a step of which a half can't be undone."""
    # Not by a signal mask: each thread has its own, and another one would take the signal.
    arrived: list[int] = []
    try:
        with _handled_by(lambda number, _frame: arrived.append(number)):
            yield
    finally:
        if arrived:
            signal.raise_signal(arrived[0])


def held_back() -> AbstractContextManager[None]:
    """held_back(): meanwhile neither Ctrl-C nor SIGTERM has an effect, for bounded steps that must be finished."""
    return _handled_by(signal.SIG_IGN)

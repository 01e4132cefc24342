"""Threads and futures that survive an exception from a signal handler, such as a task's time limit.

`Thread.start` and `concurrent.futures.Future` take locks in Python code, which such an exception can leave held.
"""

from __future__ import annotations

import _thread
import threading
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any


def start_thread(function: Callable[..., object], *args: object) -> None:
    """Call a function in a new daemon thread, with a copy of the current context."""
    _thread.start_new_thread(partial(copy_context().run, function, *args), ())


class Future:
    """A value that is set once. Thread-safe."""

    __slots__ = ("_callbacks", "_offers")

    def __init__(self) -> None:
        self._offers: list[tuple[Any]] = []
        self._callbacks: deque[Callable[[], object]] = deque()

    @property
    def is_done(self) -> bool:
        """Whether the value is set."""
        return bool(self._offers)

    @property
    def value(self) -> Any:
        """The value, which must be set."""
        return self._offers[0][0]

    def set(self, value: object = None) -> bool:
        """Set the value. Return False if it was already set."""
        self._offers.append(offer := (value,))
        self._run_callbacks()
        return self._offers[0] is offer

    def add_done_callback(self, callback: Callable[[], object]) -> None:
        """Call a function once the value is set, on any thread."""
        self._callbacks.append(callback)
        if self._offers:
            self._run_callbacks()

    def wait(self, timeout_s: float) -> None:
        """Block until the value is set or the time is up."""
        lock = threading.Lock()
        lock.acquire()
        self.add_done_callback(lock.release)
        lock.acquire(timeout=min(timeout_s, threading.TIMEOUT_MAX))

    def _run_callbacks(self) -> None:
        while self._callbacks:
            try:
                callback = self._callbacks.popleft()
            except IndexError:  # Another thread took the last one.
                return
            callback()

"""The clock of all timeouts. It keeps running while a test freezes time, because the servers keep running too."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import BuiltinFunctionType

# freezegun replaces `time.monotonic` and every module attribute that refers to it, but does not look into a partial.
monotonic: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_MONOTONIC) if hasattr(time, "clock_gettime") else partial(time.monotonic)
)
"""Return the time in seconds."""


def is_mocked() -> bool:
    """Return whether the clock of asyncio or of Trio has been replaced, so that their timers may never fire."""
    return type(time.monotonic) is not BuiltinFunctionType or type(time.perf_counter) is not BuiltinFunctionType


class ThreadTimer:
    """Calls a function in an event loop after a real delay. `call_soon` is that loop's thread-safe way to do so."""

    def __init__(
        self, delay_ms: float, callback: Callable[[], object], call_soon: Callable[[Callable[[], None]], object]
    ) -> None:
        self._callback = callback
        self._call_soon = call_soon
        self._cancelled = threading.Event()
        threading.Thread(target=self._wait, args=[min(delay_ms / 1000, threading.TIMEOUT_MAX)], daemon=True).start()

    def cancel(self) -> None:
        self._cancelled.set()

    def _wait(self, delay_s: float) -> None:
        if not self._cancelled.wait(delay_s):
            with suppress(RuntimeError):  # The event loop has ended.
                self._call_soon(self._fire)

    def _fire(self) -> None:
        if not self._cancelled.is_set():
            self._callback()

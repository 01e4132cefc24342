"""Notice the failures that raise nothing in a test's own code: hangs, and crashes of its threads."""

import _thread
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType

_SIGNAL = signal.SIGVTALRM
"""pytest-timeout and job queues use SIGALRM."""
_REPEAT_S = 5.0


class Hang(BaseException):
    """Raised where a run is waiting. It is no `Exception`, because a retry loop would catch that."""


@contextmanager
def limit_time(timeout_s: float, unblock: Callable[[], object]) -> Iterator[None]:
    """Raise `Hang` if the block takes too long. Only the main thread can be interrupted, so also call `unblock`."""
    __tracebackhide__ = True
    hang = Hang(f"the test was still running after {timeout_s:g} s")
    is_main = threading.current_thread() is threading.main_thread()
    running, watching = _thread.allocate_lock(), _thread.allocate_lock()  # They ignore a mocked clock.
    has_expired = False

    def interrupt(number: int, frame: FrameType | None) -> None:
        __tracebackhide__ = True
        if frame is not None and frame.f_globals.get("__name__", "").startswith("trio._core."):
            # An exception in Trio's loop would abandon its tasks. One in a callback cancels them first.
            sys.modules["trio"].lowlevel.current_trio_token().run_sync_soon(interrupt, number, None)
        elif running.locked():
            raise hang

    def watch(thread_id: int) -> None:
        nonlocal has_expired
        try:
            while not running.acquire(timeout=_REPEAT_S if has_expired else timeout_s):
                has_expired = True
                if is_main:
                    signal.pthread_kill(thread_id, _SIGNAL)
                unblock()
            running.release()
        finally:
            watching.release()

    with ExitStack() as cleanup:
        if is_main:
            cleanup.callback(signal.signal, _SIGNAL, signal.signal(_SIGNAL, interrupt))
        running.acquire()
        watching.acquire()
        _thread.start_new_thread(watch, (_thread.get_ident(),))
        cleanup.callback(watching.acquire)
        cleanup.callback(running.release)
        try:
            yield
        finally:
            if has_expired:  # The block may have caught or replaced the exception.
                raise hang


@contextmanager
def reraise_thread_errors(accept: Callable[[BaseException], bool]) -> Iterator[None]:
    """Raise the first exception that has ended a thread, and that `accept` rejects."""
    __tracebackhide__ = True
    failures: list[BaseException] = []

    def on_error(error: BaseException | None) -> None:
        if error is not None and not isinstance(error, SystemExit) and not accept(error):
            failures.append(error)

    usual_hook, threading.excepthook = threading.excepthook, lambda crash: on_error(crash.exc_value)
    try:
        yield
    finally:
        threading.excepthook = usual_hook
    if failures:
        raise failures[0]

"""Fork a child that works on a copy-on-write view of the keyspace and reports through a pipe.

The child never uses Trio or the reactor, closes inherited descriptors that it does not need, and exits with `os._exit`.
The parent reaps the child when the pipe closes, regardless of how the child died.
"""

from __future__ import annotations

import contextlib
import faulthandler
import gc
import os
import signal
import warnings
from collections.abc import Callable, Iterable
from time import perf_counter_ns

from ..host import internal_errors
from ..host.logging import log_descriptors
from ..host.platform import private_dirty_bytes
from ..networking.reactor import Reactor

KILL_SIGNAL = signal.SIGUSR1
"""Cancels a child. The result counts as neither success nor failure (Redis: killRDBChild)."""
REPORT_MAX_BYTES = 4096
_READ_BYTES = 65536
_CRASH_SIGNALS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE, signal.SIGILL)

Report = Callable[[int], None]
"""Called in the child with the number of keys processed so far."""


class Child:
    """A running child process. `on_end(child)` is called once, after it exits.

    Attributes:
        error: Why the child failed, or None.
        killed: Whether it was cancelled with `kill`.
        cow_bytes: Copy-on-write memory at the last progress report.
        keys_done: Keys processed at the last progress report.
    """

    def __init__(self, reactor: Reactor, pid: int, fd: int, fork_us: int, on_end: Callable[[Child], None]) -> None:
        self.pid = pid
        self.fork_us = fork_us
        self.error: str | None = None
        self.killed = False
        self.cow_bytes = 0
        self.keys_done = 0
        self._reactor = reactor
        self._fd = fd
        self._on_end = on_end
        self._report = b""
        reactor.add(fd, self)

    def on_readable(self) -> None:
        try:
            data = os.read(self._fd, _READ_BYTES)
        except BlockingIOError:
            return
        *lines, rest = (self._report + data).split(b"\n")
        self._report = rest[-REPORT_MAX_BYTES:]
        for line in lines:
            self._parse_report(line)
        if not data:
            self._reap()

    def on_writable(self) -> None:
        return None

    def on_fault(self) -> None:
        os.kill(self.pid, signal.SIGKILL)
        self._reap()

    def _parse_report(self, line: bytes) -> None:
        word, _, rest = line.partition(b" ")
        if word == b"error":
            self.error = rest.decode("utf-8", "replace")
        elif word == b"progress":
            keys, cow = rest.split()
            self.keys_done = int(keys)
            self.cow_bytes = int(cow)

    def kill(self) -> None:
        """Cancel the child. `on_end` is called after it exits."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, KILL_SIGNAL)

    def wait(self) -> None:
        """Block until the child exits, then call `on_end`."""
        os.set_blocking(self._fd, True)
        while self._fd >= 0:
            self.on_readable()

    def _reap(self) -> None:
        self._reactor.remove(self._fd)
        os.close(self._fd)
        self._fd = -1
        _, status = os.waitpid(self.pid, 0)
        if os.WIFSIGNALED(status):
            number = os.WTERMSIG(status)
            self.killed = number == KILL_SIGNAL
            self.error = f"terminated by signal {number}"
            if number in _CRASH_SIGNALS:
                internal_errors.report(f"a forked child, which was {self.error}", None)
        elif os.WEXITSTATUS(status) and self.error is None:
            self.error = f"exit status {os.WEXITSTATUS(status)}"
        if os.waitstatus_to_exitcode(status) == os.EX_SOFTWARE:
            internal_errors.count_child_error()
        self._on_end(self)


def fork(
    reactor: Reactor, work: Callable[[Report], None], on_end: Callable[[Child], None], keep: Iterable[int] = ()
) -> Child:
    """Run `work` in a forked child. An exception in `work` becomes the child's `error`.

    The descriptors in `keep` stay open in the child.

    Raises:
        OSError: If the fork fails.
    """
    read_fd, write_fd = os.pipe()
    started_ns = perf_counter_ns()
    try:
        with warnings.catch_warnings():
            # Python warns about forking with threads. The child starts none and takes no lock that one may hold.
            warnings.simplefilter("ignore", DeprecationWarning)
            pid = os.fork()
    except OSError:
        os.close(read_fd)
        os.close(write_fd)
        raise
    if pid == 0:
        _run_child(work, write_fd, {write_fd, *keep})
    fork_us = (perf_counter_ns() - started_ns) // 1000
    os.close(write_fd)
    os.set_blocking(read_fd, False)
    return Child(reactor, pid, read_fd, fork_us, on_end)


def _run_child(work: Callable[[Report], None], report_fd: int, keep: set[int]) -> None:
    status = 1
    try:
        gc.disable()  # A collection would write to every object and so copy every page.
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        for number in (signal.SIGTERM, KILL_SIGNAL):
            signal.signal(number, signal.SIG_DFL)
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)
        faulthandler.disable()  # Its descriptor is about to be closed, and the number may be reused.
        _close_all_except(keep | log_descriptors() | {internal_errors.open_record()})

        def report(keys_done: int) -> None:
            os.write(report_fd, b"progress %d %d\n" % (keys_done, private_dirty_bytes()))

        work(report)
        status = 0
    except BaseException as error:
        text = f"{type(error).__name__}: {error}".replace("\n", " ")[: REPORT_MAX_BYTES // 4]
        with contextlib.suppress(OSError):
            os.write(report_fd, b"error %b\n" % text.encode("utf-8", "replace"))
        if not isinstance(error, OSError):
            status = os.EX_SOFTWARE
            internal_errors.report("a forked child", error)
    finally:
        os._exit(status)


def _close_all_except(keep: set[int]) -> None:
    """Close inherited descriptors, so that the child does not hold connections open after the parent closes them."""
    try:
        open_fds = {int(name) for name in os.listdir("/dev/fd")}
    except OSError:
        open_fds = set(range(os.sysconf("SC_OPEN_MAX")))
    for fd in open_fds - keep - {0, 1, 2}:
        with contextlib.suppress(OSError):
            os.close(fd)

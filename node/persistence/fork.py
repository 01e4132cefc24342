"""Fork a child that works on a copy-on-write view of the keyspace and reports through a pipe.

The parent reaps the child when the pipe closes, regardless of how the child died.
"""

import contextlib
import os
import signal
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from ..host import internal_errors
from ..host.logging import log_descriptors
from ..host.system import CANCEL_SIGNAL, HOST
from ..networking.reactor import Handler, Reactor
from .rdb.writer import Progress

REPORT_INTERVAL_NS = 1_000_000_000
REPORT_MAX_BYTES = 4096
_READ_BYTES = 65536
_CRASH_SIGNALS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE, signal.SIGILL)

Content = Callable[[Progress], Iterable[bytes]]
"""Encodes the data as it was at the fork."""
Write = Callable[[Iterable[bytes]], None]
"""Writes that content to a file or a pipe."""


class Child(Handler):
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
            data = HOST.read(self._fd, _READ_BYTES)
        except BlockingIOError:
            return
        *lines, rest = (self._report + data).split(b"\n")
        self._report = rest[-REPORT_MAX_BYTES:]
        for line in lines:
            self._parse_report(line)
        if not data:
            self._reap()

    def on_fault(self) -> None:
        HOST.kill(self.pid, signal.SIGKILL)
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
            HOST.kill(self.pid, CANCEL_SIGNAL)

    def wait(self) -> None:
        """Block until the child exits, then call `on_end`."""
        HOST.set_blocking(self._fd, True)
        while self._fd >= 0:
            self.on_readable()

    def _reap(self) -> None:
        self._reactor.remove(self._fd)
        HOST.close(self._fd)
        self._fd = -1
        _, status = HOST.waitpid(self.pid, 0)
        if os.WIFSIGNALED(status):
            number = os.WTERMSIG(status)
            self.killed = number == CANCEL_SIGNAL
            self.error = f"terminated by signal {number}"
            if number in _CRASH_SIGNALS:
                internal_errors.report(f"a forked child, which was {self.error}", None)
        elif os.WEXITSTATUS(status) and self.error is None:
            self.error = f"exit status {os.WEXITSTATUS(status)}"
        if os.waitstatus_to_exitcode(status) == os.EX_SOFTWARE:
            internal_errors.count_child_error()
        self._on_end(self)


def fork(
    reactor: Reactor, content: Content, write: Write, progress: Progress, on_end: Callable[[Child], None], *keep: int
) -> Child:
    """Call `write(content(progress))` in a forked child. An exception there becomes the child's `error`.

    The descriptors in `keep` stay open in the child.

    Raises:
        OSError: If the fork fails.
    """

    def encode_lazily() -> Iterator[bytes]:
        yield from content(progress)

    read_fd, write_fd = HOST.pipe()
    started_ns = HOST.monotonic_ns()
    try:
        kept = {write_fd, *keep, *log_descriptors(), internal_errors.open_record()}
        pid = HOST.fork(encode_lazily(), partial(_run_child, write, progress, write_fd), kept)
    except OSError:
        HOST.close(read_fd)
        raise
    finally:
        HOST.close(write_fd)
    HOST.set_blocking(read_fd, False)
    return Child(reactor, pid, read_fd, (HOST.monotonic_ns() - started_ns) // 1000, on_end)


def _run_child(write: Write, progress: Progress, report_fd: int, chunks: Iterable[bytes]) -> int:
    try:
        write(_report_progress(chunks, progress, report_fd))
    except BaseException as error:
        text = f"{type(error).__name__}: {error}".replace("\n", " ")[: REPORT_MAX_BYTES // 4]
        with contextlib.suppress(OSError):
            HOST.write(report_fd, b"error %b\n" % text.encode("utf-8", "replace"))
        if isinstance(error, OSError):
            return 1
        internal_errors.report("a forked child", error)
        return os.EX_SOFTWARE
    return 0


def _report_progress(chunks: Iterable[bytes], progress: Progress, report_fd: int) -> Iterator[bytes]:
    """Pass the chunks on, and report to the parent once a second and at the end."""

    def report() -> None:
        HOST.write(report_fd, b"progress %d %d\n" % (progress.keys_done, HOST.private_dirty_bytes()))

    reported_ns = HOST.monotonic_ns()
    for chunk in chunks:
        yield chunk
        if HOST.monotonic_ns() - reported_ns > REPORT_INTERVAL_NS:
            reported_ns = HOST.monotonic_ns()
            report()
    report()

"""The one boundary between a node and its machine, in the manner of FoundationDB's `g_network`.

A node gets time, randomness, sockets, names, files, children, threads and its own exit from `HOST`, and from nowhere
else. The simulation can therefore run many unchanged nodes in one process. Look a call up each time, as in
`HOST.read(fd, size)`: a name that was bound on import would stay with the real machine.
"""

import faulthandler
import fcntl
import gc
import glob
import os
import resource
import select
import shutil
import signal
import socket
import stat
import threading
import time
import warnings
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, cached_property
from pathlib import PurePath
from queue import SimpleQueue
from random import Random
from typing import TYPE_CHECKING, Any, BinaryIO, Final, Protocol

from . import platform

if TYPE_CHECKING:  # These are slow to import, and the tools need neither.
    import psutil
    import trio

CANCEL_SIGNAL: Final = signal.SIGUSR1
"""Ends a forked child. The result counts as neither success nor failure (Redis: killRDBChild)."""


class Thread(Protocol):
    """A thread from `Host.start_thread`."""

    def join(self) -> None: ...


class Host:
    """The real machine. Most calls are the standard library's own functions, so they cost nothing extra."""

    # Time and randomness

    monotonic_ns = staticmethod(time.perf_counter_ns)
    unix_ns = staticmethod(time.time_ns)
    sleep = staticmethod(time.sleep)
    random_bytes = staticmethod(os.urandom)

    def random_hex(self, size_bytes: int) -> str:
        """Return an unguessable token of twice as many digits."""
        return self.random_bytes(size_bytes).hex()

    # Descriptors

    read = staticmethod(os.read)
    write = staticmethod(os.write)
    close = staticmethod(os.close)
    dup = staticmethod(os.dup)
    pipe = staticmethod(os.pipe)
    set_blocking = staticmethod(os.set_blocking)
    create_poller = platform.Poller
    create_poll = staticmethod(select.poll)
    """Unlike a poller, it takes no descriptor, and its timeouts are in milliseconds."""

    # Sockets and names

    create_socket = socket.socket
    socketpair = staticmethod(socket.socketpair)
    getaddrinfo = staticmethod(socket.getaddrinfo)
    read_refusals = staticmethod(platform.read_refusals)
    read_backlog_limit = staticmethod(platform.read_backlog_limit)

    def wrap_stream(self, sock: socket.socket) -> trio.abc.Stream:
        """Hand an accepted socket over to Trio."""
        import trio

        return trio.SocketStream(trio.socket.from_stdlib_socket(sock))

    async def open_stream(self, address: tuple[str, int]) -> trio.abc.Stream:
        """Connect over TCP, or raise OSError."""
        import trio

        return await trio.open_tcp_stream(*address)

    # Files. A relative path starts at this host's working directory, which is the node's `dir`.

    chdir = staticmethod(os.chdir)
    getcwd = staticmethod(os.getcwd)
    open = staticmethod(os.open)
    stat = staticmethod(os.stat)
    access = staticmethod(os.access)
    chmod = staticmethod(os.chmod)
    pwrite = staticmethod(os.pwrite)
    truncate = staticmethod(os.truncate)
    rename = staticmethod(os.replace)
    unlink = staticmethod(os.unlink)
    mkdir = staticmethod(os.mkdir)
    rmtree: Callable[..., None] = staticmethod(shutil.rmtree)
    glob = staticmethod(glob.glob)
    flock = staticmethod(fcntl.flock)
    lockf = staticmethod(fcntl.lockf)
    sync_file = staticmethod(platform.sync_file)
    sync_data = staticmethod(platform.sync_data)

    def open_reader(self, path: str | PurePath) -> BinaryIO:
        return open(path, "rb")

    def read_file(self, path: str | PurePath) -> bytes:
        with self.open_reader(path) as file:
            return file.read()

    def touch(self, path: str | PurePath) -> None:
        """Create a file unless it exists. Raise OSError if it cannot be written."""
        self.close(self.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600))

    def exists(self, path: str | PurePath) -> bool:
        """Return whether anything has this name. Raise OSError if that is unknown."""
        try:
            self.stat(path)
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def is_file(self, path: str | PurePath) -> bool:
        return self.exists(path) and stat.S_ISREG(self.stat(path).st_mode)

    def absolute(self, path: str | PurePath) -> PurePath:
        return PurePath(path) if os.path.isabs(path) else PurePath(self.getcwd(), path)

    # Threads and processes

    getpid = staticmethod(os.getpid)
    kill = staticmethod(os.kill)
    waitpid = staticmethod(os.waitpid)
    exit = staticmethod(os._exit)
    create_queue = SimpleQueue

    def start_thread(self, name: str, work: Callable[[], object]) -> Thread:
        """Run `work` in a daemon thread, or raise RuntimeError."""
        thread = threading.Thread(target=work, name=name, daemon=True)
        thread.start()
        return thread

    def fork(self, content: Iterable[bytes], main: Callable[[Iterable[bytes]], int], keep: set[int]) -> int:
        """Start a child that exits with the status `main(content)`, and return its pid, or raise OSError.

        Args:
            content: A lazy iterable, which sees the node's memory as it is now.
            main: Does the child's I/O. It must not read the node's data, or use Trio or the reactor.
            keep: The descriptors that stay open in the child.
        """
        with warnings.catch_warnings():
            # Python warns about forking with threads. The child starts none and takes no lock that one may hold.
            warnings.simplefilter("ignore", DeprecationWarning)
            if pid := os.fork():
                return pid
        try:
            _detach_from_parent(keep)
            os._exit(main(content))
        finally:
            os._exit(1)

    # Resource usage

    getrusage = staticmethod(resource.getrusage)
    read_thread_usage = staticmethod(platform.read_thread_usage)
    private_dirty_bytes = staticmethod(platform.private_dirty_bytes)

    def resident_bytes(self) -> int:
        """Return the physical memory that this process occupies, including shared pages, or 0 if it is unknown."""
        try:
            return int(_process(os.getpid()).memory_info().rss)
        except OSError:  # No descriptor is free.
            return 0

    def private_bytes(self) -> int:
        """Return the resident memory without file-backed and shared pages."""
        return platform.private_bytes(_process(os.getpid()))

    # The current host

    def make_current(self) -> None:
        """Direct the calls of `HOST` to this host. O(1)."""
        HOST.__dict__ = self._calls

    @cached_property
    def _calls(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in vars(Host) if not name.startswith("_")}


HOST: Final = Host()
"""The host of the running node."""
Host().make_current()


def monotonic() -> float:
    """Return the host's monotonic clock in seconds. Unlike the time of a command, it never stands still."""
    return HOST.monotonic_ns() / 1e9


def create_random() -> Random:
    """Return a new generator with an unguessable seed from the host."""
    return Random(int.from_bytes(HOST.random_bytes(16)))


@cache
def _process(pid: int) -> psutil.Process:
    import psutil

    return psutil.Process(pid)


def _detach_from_parent(keep: set[int]) -> None:
    gc.disable()  # A collection would write to every object and so copy every page.
    signal.set_wakeup_fd(-1)
    for number in (signal.SIGINT, signal.SIGPIPE):
        signal.signal(number, signal.SIG_IGN)
    for number in (signal.SIGTERM, CANCEL_SIGNAL):
        signal.signal(number, signal.SIG_DFL)
    faulthandler.disable()  # Its descriptor is about to be closed, and the number may be reused.
    try:
        open_fds = {int(name) for name in os.listdir("/dev/fd")}
    except OSError:
        open_fds = set(range(os.sysconf("SC_OPEN_MAX")))
    for fd in open_fds - keep - {0, 1, 2}:  # The child must not hold connections open after the parent closes them.
        with suppress(OSError):
            os.close(fd)

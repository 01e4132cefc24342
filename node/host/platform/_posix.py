"""The portable backend, for macOS. See `_linux` for the interface and docs/reference/platforms.md for its limits."""

import ctypes
import errno
import fcntl
import heapq
import itertools
import os
import resource
import select
import selectors
import signal
import socket
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from typing import TYPE_CHECKING, NoReturn

if TYPE_CHECKING:
    import psutil

_TICKS_PER_S = 100
_PARENT_CHECK_INTERVAL_S = 0.2


@cache
def _libc() -> ctypes.PyDLL:
    return ctypes.PyDLL(None)


def _raise_unsupported() -> NoReturn:
    raise OSError(errno.ENOSYS, "this needs Linux")


# Polling


class Poller:
    """The interface of `select.epoll` on top of `selectors`.

    A descriptor without events is not watched at all, so its errors are reported only once it has events again.
    """

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._last_turns: dict[int, int] = {}
        """When each watched descriptor was registered, or last preferred to other ready ones."""
        self._turns = itertools.count()
        self.closed = False

    def fileno(self) -> int:
        return self._selector.fileno()

    def register(self, fd: int, events: int) -> None:
        self.unregister(fd)
        wanted = selectors.EVENT_READ if events & select.POLLIN else 0
        wanted |= selectors.EVENT_WRITE if events & select.POLLOUT else 0
        if wanted:
            self._selector.register(fd, wanted)
            self._last_turns[fd] = next(self._turns)

    modify = register

    def unregister(self, fd: int) -> None:
        if self._last_turns.pop(fd, None) is not None:
            self._selector.unregister(fd)

    def poll(self, timeout_s: float, events_max: int = -1) -> list[tuple[int, int]]:
        """Return ready descriptors with their events. If there are more than `events_max`, they take turns."""
        ready: dict[int, int] = {}
        for key, events in self._selector.select(timeout_s):  # kqueue reports reading and writing separately.
            found = select.POLLIN if events & selectors.EVENT_READ else 0
            found |= select.POLLOUT if events & selectors.EVENT_WRITE else 0
            ready[key.fd] = ready.get(key.fd, 0) | found
        if not 0 < events_max < len(ready):
            return [*ready.items()]
        chosen = heapq.nsmallest(events_max, ready, key=self._last_turns.__getitem__)
        self._last_turns.update(zip(chosen, self._turns, strict=False))
        return [(fd, ready[fd]) for fd in chosen]

    def close(self) -> None:
        self.closed = True
        self._selector.close()


POLLER_NAME = selectors.DefaultSelector.__name__.removesuffix("Selector").lower()
PEER_CLOSED = NO_EVENTS = 0


# Sockets

TCP_KEEPALIVE_IDLE: int = getattr(socket, "TCP_KEEPALIVE", None) or socket.TCP_KEEPIDLE
BACKLOG_SETTING = "kern.ipc.somaxconn"


def read_backlog_limit() -> int | None:
    if not hasattr(_libc(), "sysctlbyname"):
        return None
    limit = ctypes.c_int()
    size, no_size = ctypes.c_size_t(ctypes.sizeof(limit)), ctypes.c_size_t(0)
    failed = _libc().sysctlbyname(BACKLOG_SETTING.encode(), ctypes.byref(limit), ctypes.byref(size), None, no_size)
    return None if failed else limit.value


def enable_refusals(sock: socket.socket) -> None:
    """Do nothing: only a connected UDP socket gets ICMP errors. A dead node is therefore detected by its silence."""


def read_refusals(sock: socket.socket, errors_max: int, quote_bytes: int) -> list[tuple[bytes, tuple[str, int]]]:
    return []


def read_first_ephemeral_port() -> int:
    """Return a lower bound. The range of macOS starts at 49152 by default."""
    return 32768


@contextmanager
def claim_port(number: int) -> Iterator[None]:
    """Lock a file. It is not in TMPDIR, because all users and sessions share the ports."""
    path = f"/tmp/pyredis-cluster-port-{number}.lock"
    fd = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o644)
    try:
        if not _try_lock(fd, path):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        try:
            yield
        finally:
            with suppress(OSError):  # A killed process of another user may have left it.
                os.unlink(path)
    finally:
        os.close(fd)


def _try_lock(fd: int, path: str) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return os.path.samestat(os.fstat(fd), os.stat(path))  # The previous holder may have removed the file.
    except BlockingIOError, FileNotFoundError:
        return False


def enter_network_namespace() -> None:
    _raise_unsupported()


# Files

SYSLOG_SOCKET = ""
"""Since version 12, macOS has none."""


def limit_file_size(pid: int, size_bytes: int | None) -> None:
    _raise_unsupported()


def sync_file(fd: int) -> None:
    """Use F_FULLFSYNC, because on macOS fsync leaves the data in the drive's cache (Valkey: config.h)."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # Network file systems lack it.
                raise
        else:
            return
    os.fsync(fd)


def sync_data(fd: int) -> None:
    sync_file(fd)


def find_memory_directory() -> str | None:
    return None


# Memory


class _MallocStatistics(ctypes.Structure):
    _fields_ = [
        ("blocks_in_use", ctypes.c_uint),
        *((name, ctypes.c_size_t) for name in ("size_in_use", "max_size_in_use", "size_allocated")),
    ]


def malloc_bytes() -> int:
    found = _MallocStatistics()
    _libc().malloc_zone_statistics(None, ctypes.byref(found))  # None stands for all zones.
    return int(found.size_in_use)


def private_bytes(process: psutil.Process) -> int:
    """Return all resident memory, because the shared part is not reported."""
    return int(process.memory_info().rss)


def private_dirty_bytes() -> int:
    return 0


def read_memory_limits() -> list[int]:
    return []


def is_overcommit_limited() -> bool:
    return False


def disable_huge_pages() -> None:
    """Do nothing: there are no transparent huge pages."""


def read_oom_score() -> int:
    _raise_unsupported()


def write_oom_score(score: int) -> None:
    _raise_unsupported()


# Processes

IS_FORK_SAFE = False
"""On macOS, name lookups and setproctitle use frameworks that can crash in a forked child."""


def owns_connection(pids: Iterable[int], source: tuple[str, int], target: tuple[str, int]) -> bool:
    _raise_unsupported()


def is_cwd_deleted(process: psutil.Process) -> bool:
    """Return whether the path of a process's working directory no longer exists."""
    return not os.path.exists(process.cwd())


def read_start_ticks(process: psutil.Process) -> int:
    """Use the wall-clock time. Do not subtract the boot time, which macOS shifts when the clock is set."""
    return round(process.create_time() * _TICKS_PER_S)


def die_with_parent(parent_pid: int) -> None:
    """Watch the parent from a thread, which does not run while this process is frozen."""

    def watch() -> None:
        while os.getppid() == parent_pid:
            time.sleep(_PARENT_CHECK_INTERVAL_S)
        os.kill(os.getpid(), signal.SIGKILL)

    threading.Thread(target=watch, name="parent", daemon=True).start()


def set_cpu_affinity(processors: Iterable[int]) -> None:
    _raise_unsupported()


def read_thread_usage() -> resource.struct_rusage | None:
    return None

"""Make Python on Linux resemble Python on macOS, in every process that has this directory on its PYTHONPATH.

The Linux-only APIs are removed for all code except Trio and psutil, which have their own macOS backends. The macOS APIs
that the portable backend uses are imitated. The kernel underneath is still Linux, and so is its behavior.
"""

import ctypes
import errno
import fcntl
import functools
import os
import resource
import select
import signal
import sys
from collections import namedtuple
from types import ModuleType
from typing import Any

LINUX_PATHS = ("/proc/", "/sys/", "/dev/shm/")
LINUX_SYMBOLS = {"prctl", "syscall", "unshare", "mallinfo", "mallinfo2", "malloc_trim", "gnu_get_libc_version"}
RECVERR_OPTIONS = {(0, 11), (41, 25)}
F_FULLFSYNC = 51

_epoll, _fcntl, _find_symbol = select.epoll, fcntl.fcntl, ctypes.CDLL.__getitem__
_mallinfo = ctypes.CDLL(None).mallinfo2
_mallinfo.restype = type("Mallinfo", (ctypes.Structure,), {"_fields_": [("sizes", ctypes.c_size_t * 10)]})


def remove(module: ModuleType, *prefixes: str) -> None:
    removed = {name: vars(module).pop(name) for name in dir(module) if name.startswith(prefixes)}
    if hasattr(module, "__all__"):
        module.__all__ = [name for name in module.__all__ if name not in removed]

    def find(name: str) -> Any:
        if name in removed and sys._getframe(1).f_globals.get("__name__", "").partition(".")[0] in ("trio", "psutil"):
            return removed[name]
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    module.__getattr__ = find


Kevent = namedtuple("Kevent", "ident filter flags", defaults=[0])


class Kqueue:
    """As much of kqueue as `selectors` uses. Reading and writing are separate events, and an error triggers both."""

    def __init__(self) -> None:
        self._epoll = _epoll()
        self._filters: dict[int, int] = {}
        self.fileno, self.close = self._epoll.fileno, self._epoll.close

    def control(self, changes: list[Kevent] | None, events_max: int, timeout_s: float | None = None) -> list[Kevent]:
        for fd, bit, flags in changes or ():
            old = self._filters.pop(fd, 0)
            new = old | bit if flags == select.KQ_EV_ADD else old & ~bit
            if not new:
                self._epoll.unregister(fd)
                continue
            (self._epoll.modify if old else self._epoll.register)(fd, new)
            self._filters[fd] = new
        found = [
            Kevent(fd, bit)
            for fd, mask in (self._epoll.poll(timeout_s, events_max) if events_max else ())
            for bit in (select.KQ_FILTER_READ, select.KQ_FILTER_WRITE)
            if self._filters[fd] & bit and mask & (bit | select.POLLERR | select.POLLHUP)
        ]
        return found[:events_max]


# `selectors` chooses its default on import, and `socket` imports it.
assert "selectors" not in sys.modules
remove(select, "epoll", "EPOLL", "POLLRDHUP")
vars(select).update(kqueue=Kqueue, kevent=Kevent, KQ_EV_ADD=1, KQ_EV_DELETE=2)
vars(select).update(KQ_FILTER_READ=select.POLLIN, KQ_FILTER_WRITE=select.POLLOUT)

import socket  # noqa: E402

import psutil  # noqa: E402

socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
remove(socket, "TCP_KEEPIDLE", "TCP_CORK", "TCP_QUICKACK", "TCP_USER_TIMEOUT", "TCP_INFO", "SO_PEERCRED", "IP_RECVERR",
       "MSG_NOSIGNAL", "MSG_ERRQUEUE", "MSG_MORE", "SOCK_SEQPACKET", "SOCK_NONBLOCK", "SOCK_CLOEXEC")  # fmt: skip
remove(os, "eventfd", "EFD_", "timerfd", "pidfd", "memfd", "pipe2", "fdatasync", "posix_f", "splice", "sched_getaff",
       "sched_setaff", "unshare", "O_TMPFILE", "O_NOATIME", "O_PATH")  # fmt: skip
remove(resource, "RUSAGE_THREAD", "prlimit")
remove(signal, "pidfd", "sigtimedwait", "sigwaitinfo", "SIGRT", "SIGPWR")

for method in ("cpu_affinity", "cpu_num", "io_counters", "ionice", "memory_maps", "rlimit"):
    delattr(psutil.Process, method)
MemoryInfo = namedtuple("MemoryInfo", "rss vms")
_memory_info = psutil.Process.memory_info
psutil.Process.memory_info = functools.wraps(_memory_info)(lambda process: MemoryInfo(*_memory_info(process)[:2]))

fcntl.F_FULLFSYNC = F_FULLFSYNC
fcntl.fcntl = lambda fd, command, *rest: os.fsync(fd) if command == F_FULLFSYNC else _fcntl(fd, command, *rest)

resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def malloc_zone_statistics(zone: None, statistics: Any) -> None:
    sizes = _mallinfo().sizes
    statistics._obj.size_in_use = sizes[4] + sizes[7]


def find_symbol(library: ctypes.CDLL, name: str) -> Any:
    if name in LINUX_SYMBOLS and not is_called_by("trio._subprocess"):  # It needs `syscall` on conda's Python.
        raise AttributeError(f"symbol not found: {name}")
    return malloc_zone_statistics if name == "malloc_zone_statistics" else _find_symbol(library, name)


def set_option(sock: socket.socket, level: int, option: int, *value: Any) -> None:
    if (level, option) in RECVERR_OPTIONS:
        raise OSError(errno.ENOPROTOOPT, os.strerror(errno.ENOPROTOOPT))
    super(socket.socket, sock).setsockopt(level, option, *value)


def is_called_by(module: str) -> bool:
    frame = sys._getframe()
    while frame is not None and not frame.f_globals.get("__name__", "").startswith(module):
        frame = frame.f_back
    return frame is not None


def audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir", "os.mkdir") and isinstance(
        arguments[0], str | bytes | os.PathLike
    ):
        path = os.fsdecode(arguments[0])
        if f"{path}/".startswith(LINUX_PATHS) and not is_called_by("psutil"):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    elif event in ("socket.bind", "socket.connect"):
        address = arguments[1]
        if isinstance(address, str | bytes) and os.fsdecode(address).startswith("\0"):
            raise FileNotFoundError(errno.ENOENT, "no abstract sockets")
        if isinstance(address, tuple) and str(address[0]).startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


ctypes.CDLL.__getitem__ = find_symbol
socket.socket.setsockopt = set_option
sys.addaudithook(audit)

"""The Linux backend. Its docstrings define the interface."""

import ctypes
import errno
import fcntl
import os
import resource
import select
import signal
import socket
import struct
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import psutil

_IP_RECVERR = 11
_IPV6_RECVERR = 25
_ANCILLARY_BYTES = 256
_PR_SET_PDEATHSIG = 1
_PR_SET_THP_DISABLE = 41
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 1
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_NETLINK_HEADER = struct.Struct("=IHHII")
_INET_DIAG_INODE_OFFSET = 68

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_CGROUP_LIST = "/proc/self/cgroup"
_CGROUP_MOUNT = "/sys/fs/cgroup"
_OOM_SCORE = Path("/proc/self/oom_score_adj")


@cache
def _libc() -> ctypes.PyDLL:
    """Return the C library. Cached because every PyDLL is a reference cycle."""
    return ctypes.PyDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _read_setting(path: str) -> str:
    """Return the contents of a kernel setting, or "" if this kernel or container lacks it."""
    return Path(path).read_text().strip() if os.path.exists(path) else ""


# Polling

Poller = select.epoll
"""A level-triggered poller for `select.POLLIN` and `select.POLLOUT`. Its own descriptor is readable while any is."""

POLLER_NAME = "epoll"

PEER_CLOSED = select.EPOLLRDHUP
"""The event that detects a disconnect while a socket is not being read."""

NO_EVENTS = select.EPOLLET
"""The events of a socket that is neither read nor written. epoll always reports a reset, but this way only once."""


# Sockets

TCP_KEEPALIVE_IDLE = socket.TCP_KEEPIDLE
"""The socket option for the idle time before the first keepalive probe."""

BACKLOG_SETTING = "/proc/sys/net/core/somaxconn"


def read_backlog_limit() -> int | None:
    """Return the longest backlog that `listen` grants, or None if it is unknown."""
    text = _read_setting(BACKLOG_SETTING)
    return int(text) if text else None


def enable_refusals(sock: socket.socket) -> None:
    """Have a UDP socket queue its ICMP errors, each with the destination of the datagram that caused it."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_RECVERR, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, _IP_RECVERR, 1)


def read_refusals(sock: socket.socket, errors_max: int, quote_bytes: int) -> list[tuple[bytes, tuple[str, int]]]:
    """Take up to `errors_max` errors from a socket's queue. Return each refused datagram's start and destination."""
    found: list[tuple[bytes, tuple[str, int]]] = []
    for _ in range(errors_max):
        try:
            quote, ancillary, _, address = sock.recvmsg(quote_bytes, _ANCILLARY_BYTES, socket.MSG_ERRQUEUE)
        except OSError:
            break
        for _, _, data in ancillary:
            if int.from_bytes(data[:4], sys.byteorder) == errno.ECONNREFUSED:
                found.append((quote, (address[0], address[1])))
    return found


def read_first_ephemeral_port() -> int:
    """Return the lowest port that the system may give to an outgoing connection."""
    return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])


@contextmanager
def claim_port(number: int) -> Iterator[None]:
    """Exclude other claims of a port, without binding it. Raise OSError with EADDRINUSE if there is one.

    The claim is an abstract Unix socket. Like a port, it belongs to the network namespace and ends with its process.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as mark:
        mark.bind(f"\0pyredis-cluster/port/{number}")
        yield


def enter_network_namespace() -> None:
    """Move this single-threaded process into a new network with only a loopback interface, or raise OSError."""
    uid, gid = os.getuid(), os.getgid()
    os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET)
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {uid} 1"), ("gid_map", f"0 {gid} 1")):
        Path("/proc/self", name).write_text(text)
    with socket.socket() as sock:
        fcntl.ioctl(sock, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))


# Files

SYSLOG_SOCKET = "/dev/log"


def limit_file_size(pid: int, size_bytes: int | None) -> None:
    """Make a process's writes beyond this offset of any file fail, or lift the limit with None. Raises OSError."""
    _, hard = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (hard if size_bytes is None else size_bytes, hard))


def sync_file(fd: int) -> None:
    """Make a file or directory survive a power failure."""
    os.fsync(fd)


def sync_data(fd: int) -> None:
    """Like `sync_file`, but possibly without the timestamps."""
    os.fdatasync(fd)


def find_memory_directory() -> str | None:
    """Return a writable directory whose files are kept in memory, if there is one."""
    return "/dev/shm" if os.access("/dev/shm", os.W_OK | os.X_OK) else None


# Memory


class _Mallinfo(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    ]


def malloc_bytes() -> int:
    """Return the bytes in use according to `malloc`. Raise AttributeError if this C library does not report them."""
    mallinfo = _libc().mallinfo2
    mallinfo.restype = _Mallinfo
    found = mallinfo()
    return int(found.uordblks + found.hblkhd)


def private_bytes(process: psutil.Process) -> int:
    """Return a process's resident memory without file-backed and shared pages."""
    info = process.memory_info()
    return int(info.rss - info.shared)


def private_dirty_bytes() -> int:
    """Return the size of this process's private dirty pages, or 0 if it is unknown."""
    try:
        with open("/proc/self/smaps_rollup", "rb") as smaps:
            return sum(int(line.split()[1]) for line in smaps if line.startswith(b"Private_Dirty:")) * 1024
    except OSError:
        return 0


def read_memory_limits() -> list[int]:
    """Return the memory limits in bytes of this process's cgroup and its ancestors, under cgroup v2 and v1."""
    settings: list[str] = []
    for line in _read_setting(_CGROUP_LIST).splitlines():
        _, controllers, name = line.split(":", 2)
        if controllers == "" or "memory" in controllers.split(","):
            file = "memory.limit_in_bytes" if controllers else "memory.max"
            # A container may see only its own cgroup, which is then mounted as the root.
            cgroups = (Path(name), *Path(name).parents)
            settings += [_read_setting(f"{_CGROUP_MOUNT}/{controllers}{cgroup}/{file}") for cgroup in cgroups]
    return [int(text) for text in settings if text.isdigit()]


def is_overcommit_limited() -> bool:
    """Return whether a fork can fail because it reserves as much memory as the parent has."""
    return _read_setting("/proc/sys/vm/overcommit_memory") not in ("", "1")


def disable_huge_pages() -> None:
    """Disable transparent huge pages for this process if the system enables them for all, or raise OSError."""
    if "[always]" in _read_setting("/sys/kernel/mm/transparent_hugepage/enabled"):
        _check(_libc().prctl(_PR_SET_THP_DISABLE, 1, 0, 0, 0))


def read_oom_score() -> int:
    """Return this process's priority for the out-of-memory killer, or raise OSError."""
    return int(_OOM_SCORE.read_text())


def write_oom_score(score: int) -> None:
    """Set this process's priority for the out-of-memory killer, or raise OSError."""
    _OOM_SCORE.write_text(str(score))


# Processes

IS_FORK_SAFE = True
"""Whether a forked child may use the system's libraries without calling exec first."""


def owns_connection(pids: Iterable[int], source: tuple[str, int], target: tuple[str, int]) -> bool:
    """Return whether one of these processes has a TCP socket. Raise OSError if there is no quick way to tell."""
    query = struct.pack("=BBxxi", socket.AF_INET, socket.IPPROTO_TCP, -1)  # See sock_diag(7).
    query += struct.pack("!HH16s16sIq", source[1], target[1], *map(socket.inet_aton, (source[0], target[0])), 0, -1)
    header = _NETLINK_HEADER.pack(_NETLINK_HEADER.size + len(query), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + query)
        answer = kernel.recv(1024, socket.MSG_DONTWAIT)
    if _NETLINK_HEADER.unpack_from(answer)[1] != _SOCK_DIAG_BY_FAMILY:
        raise OSError("the kernel does not describe this socket")
    (inode,) = struct.unpack_from("=I", answer, _NETLINK_HEADER.size + _INET_DIAG_INODE_OFFSET)
    return any(f"socket:[{inode}]" in _list_open_files(pid) for pid in pids)


def _list_open_files(pid: int) -> Iterator[str]:
    with suppress(FileNotFoundError):
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with suppress(FileNotFoundError):
                yield os.readlink(f"/proc/{pid}/fd/{fd}")


def is_cwd_deleted(process: psutil.Process) -> bool:
    """Return whether a process's working directory has been deleted, even if its path exists again."""
    return os.readlink(f"/proc/{process.pid}/cwd").endswith(" (deleted)")


def read_start_ticks(process: psutil.Process) -> int:
    """Return a process's start time as a number that does not change when the clock is adjusted."""
    import psutil  # slow to import, and the caller has done so

    return round((process.create_time() - psutil.boot_time()) * _TICKS_PER_S)


def die_with_parent(parent_pid: int) -> None:
    """Have this process killed when its parent ends, or now if it has. The parent must have only one thread."""
    _libc().prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent_pid:
        os._exit(1)


def set_cpu_affinity(processors: Iterable[int]) -> None:
    """Pin this process to some CPUs, or raise OSError."""
    os.sched_setaffinity(0, processors)


def read_thread_usage() -> resource.struct_rusage | None:
    """Return the resource usage of the calling thread, or None if it is unknown."""
    return resource.getrusage(resource.RUSAGE_THREAD)

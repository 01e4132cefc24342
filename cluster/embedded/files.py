"""The files by which a server and its users find each other, relative to the database's directory."""

import os
import re
import stat
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ..errors import LaunchError

AOF = Path("appendonlydir")
PRIVATE = Path("embedded")
USERS_LOCK = PRIVATE / "users.lock"
SERVER_LOCK = PRIVATE / "server.lock"
SETTINGS = PRIVATE / "settings.json"
SOCKET = PRIVATE / "redis.sock"
LOG = PRIVATE / "server.log"
PREVIOUS_LOG = PRIVATE / "previous.log"

_PLAIN_PATH = re.compile(r"[\w ./-]+")
"""It has no character with a meaning in a URL, in case an application builds its own."""
_SOCKET_PATH_BYTES_MAX = 103
"""The limit of macOS."""

_open_counts = Counter[int]()

FORK_GUARD = threading.RLock()
"""Delays forks by other threads. A child would keep a lock that its parent only meant to hold for a moment."""

if hasattr(os, "fork"):  # `from pyredis_cluster import *` must also work on Windows.
    import fcntl

    os.register_at_fork(
        before=FORK_GUARD.acquire, after_in_parent=FORK_GUARD.release, after_in_child=FORK_GUARD.release
    )


def try_lock(fd: int, *, exclusive: bool) -> bool:
    """Take a lock if that needs no waiting, and return whether it did."""
    try:
        fcntl.flock(fd, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def open_unshared(path: Path, flags: int = os.O_RDONLY) -> Iterator[int]:
    """Yield a descriptor that no fork of this process inherits."""
    with FORK_GUARD:
        fd = os.open(path, flags, 0o600)
        try:
            yield fd
        finally:
            os.close(fd)


def can_lock(path: Path, *, exclusive: bool) -> bool:
    """Return whether a lock is available, by taking it for a moment."""
    with open_unshared(path, os.O_RDWR) as fd:
        return try_lock(fd, exclusive=exclusive)


def open_counted(path: Path) -> int:
    """Return this process's one descriptor of a file. A process may open a database many times, and never close it."""
    with open_unshared(path, os.O_RDWR | os.O_CREAT) as probe:
        fd = next((each for each in _open_counts if _is_same_file(each, probe)), None)
        if fd is None:  # A daemon may have closed the descriptors 0 to 2, and may be about to redirect them.
            fd = fcntl.fcntl(probe, fcntl.F_DUPFD_CLOEXEC, 3)
        _open_counts[fd] += 1
        return fd


def _is_same_file(known: int, probe: int) -> bool:
    with suppress(OSError):  # A daemon may have closed all its descriptors.
        return known != probe and os.path.sameopenfile(known, probe)
    return False


def close_counted(fd: int) -> None:
    """Undo one `open_counted`. The caller holds FORK_GUARD."""
    _open_counts[fd] -= 1
    if not _open_counts[fd]:
        del _open_counts[fd]
        os.close(fd)  # LOCK_UN would also release its lock for the parent and the children of a fork.


def make_socket_path(directory: Path, link: Path) -> str:
    """Return the socket's own path if clients can use it. Otherwise create or renew `link`, and use that.

    Raises:
        LaunchError: If the link or its directory cannot be trusted.
    """
    path = str(directory / SOCKET)
    if _PLAIN_PATH.fullmatch(path) and len(os.fsencode(path)) <= _SOCKET_PATH_BYTES_MAX:
        return path
    make_owned_directory(link.parent)
    with suppress(FileExistsError):
        link.symlink_to(directory / PRIVATE)
    if not link.samefile(directory / PRIVATE):
        raise LaunchError(f"{link} does not lead to {directory}. Delete it.")
    os.utime(link, follow_symlinks=False)  # The cleaners of /tmp go by age.
    return str(link / SOCKET.name)


def require_trusted_path(path: Path) -> None:
    """Raise LaunchError if a stranger owns a part of an absolute path, and could redirect the files or the socket."""
    for part in filter(os.path.lexists, [path, *path.parents]):
        owner = part.lstat().st_uid
        # Whoever owns this program's code, as of a project mounted in a container, can act as its user anyway.
        if owner not in (0, os.geteuid()) and not any(Path(each).absolute().is_relative_to(part) for each in sys.path):
            raise LaunchError(f"{part} belongs to another user, who could replace the database. Choose another path.")


def secure_directory(directory: Path) -> None:
    """Keep strangers from planting files or links that the server would use, or raise LaunchError if they may have."""
    require_trusted_path(directory)
    if (found := directory.stat()).st_mode & stat.S_IWOTH:
        if found.st_mode & stat.S_ISVTX or found.st_uid != os.geteuid():
            raise LaunchError(f"another user can write to {directory}. Open a new subdirectory of it instead.")
        directory.chmod(stat.S_IMODE(found.st_mode) & ~stat.S_IWOTH)
    for path in directory.iterdir():
        with suppress(FileNotFoundError):  # The server's temporary files come and go.
            if path.lstat().st_uid not in (0, os.geteuid(), found.st_uid):
                raise LaunchError(f"{path} belongs to another user. Remove it, or change its owner.")
    if os.path.lexists(directory / AOF):
        make_owned_directory(directory / AOF)


def make_owned_directory(path: Path) -> None:
    """Ensure that only this user can enter a directory, or raise LaunchError."""
    path.mkdir(mode=0o700, exist_ok=True)
    found = path.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid():
        raise LaunchError(f"{path} is a link or belongs to another user. Remove it, or change its owner.")
    if stat.S_IMODE(found.st_mode) != 0o700:  # A copy may have lost its permissions.
        path.chmod(0o700)

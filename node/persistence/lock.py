"""The lock that makes one process the only writer of a data file."""

import errno
import fcntl
import os
from contextlib import suppress
from pathlib import PurePath

from ..host.files import is_open_at
from ..host.system import HOST


class FileInUseError(OSError):
    """Another process owns the file."""


class FileLock:
    """A lock on `NAME.lock`, because the data file itself is replaced by renaming.

    It is a POSIX record lock, which a forked child does not inherit, so it ends with the node.
    Until `keep` is called, a release deletes a lock file that it has created, so that a failed start leaves none.

    Args:
        directive: The directive that names the file, for the error message.
    """

    def __init__(self, directive: str) -> None:
        self._directive = directive
        self._fd: int | None = None
        self._new_path: str | None = None
        self._is_kept = False

    @property
    def is_held(self) -> bool:
        return self._fd is not None

    def acquire(self, path: PurePath) -> None:
        """Own `path` in place of any earlier file, or raise FileInUseError.

        Other errors are ignored: a read-only directory may be loaded from, and a write reports its own failure.
        """
        lock_path = f"{path}.lock"
        if self._fd is not None and is_open_at(self._fd, lock_path):
            return
        try:
            is_new = not HOST.exists(lock_path)
            fd = HOST.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError:
            return
        try:
            HOST.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_in_use = not is_open_at(fd, lock_path)  # Its owner has just deleted it, so the lock excludes no node.
        except OSError as error:
            is_in_use = error.errno in (errno.EACCES, errno.EAGAIN)
        if is_in_use:
            HOST.close(fd)
            remedy = f"Give each node its own dir or {self._directive}"
            raise FileInUseError(errno.EBUSY, f"{HOST.absolute(path)} is in use by another node. {remedy}")
        self.release()
        self._fd, self._new_path = fd, lock_path if is_new else None

    def renew(self, path: PurePath) -> bool:
        """Replace a lock file that an operator has deleted. Return False if another node has locked `path` since."""
        lock_path = f"{path}.lock"
        if self._fd is None or is_open_at(self._fd, lock_path):
            return True
        with suppress(OSError):
            if not HOST.exists(lock_path):
                self.acquire(path)
                return True
        self.release()
        return False

    def keep(self) -> None:
        """Leave lock files in place from now on. `inspect` recognizes a node's damaged files by them."""
        self._is_kept = True

    def release(self) -> None:
        if self._fd is not None:
            if self._new_path and not self._is_kept:
                with suppress(OSError):
                    HOST.unlink(self._new_path)
            HOST.close(self._fd)
            self._fd = None

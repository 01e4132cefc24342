"""The lock that makes one process the only writer of a data file."""

from __future__ import annotations

import errno
import fcntl
import os
from contextlib import suppress
from pathlib import PurePath

from ..host.system import HOST


class FileInUseError(OSError):
    """Another process owns the file."""


class FileLock:
    """A lock on `NAME.lock`, because the data file itself is replaced by renaming.

    It is a POSIX record lock, which a forked child does not inherit, so it ends with the node.

    Args:
        directive: The directive that names the file, for the error message.
    """

    def __init__(self, directive: str) -> None:
        self._directive = directive
        self._fd: int | None = None

    @property
    def is_held(self) -> bool:
        return self._fd is not None

    def acquire(self, path: PurePath) -> None:
        """Own `path` in place of any earlier file, or raise FileInUseError.

        Other errors are ignored: a read-only directory may be loaded from, and a write reports its own failure.
        """
        lock_path = f"{path}.lock"
        with suppress(OSError):
            if self._fd is not None and os.path.samestat(HOST.stat(self._fd), HOST.stat(lock_path)):
                return
        try:
            fd = HOST.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError:
            return
        try:
            HOST.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if error.errno in (errno.EACCES, errno.EAGAIN):
                HOST.close(fd)
                remedy = f"Give each node its own dir or {self._directive}"
                raise FileInUseError(
                    errno.EBUSY, f"{HOST.absolute(path)} is in use by another node. {remedy}"
                ) from None
        self.release()
        self._fd = fd

    def release(self) -> None:
        if self._fd is not None:
            HOST.close(self._fd)
            self._fd = None

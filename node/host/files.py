"""Atomic and durable file writes."""

import contextlib
import errno
import glob
import os
import re
from collections.abc import Iterable
from pathlib import PurePath
from typing import Final

from .system import HOST

INCREMENTAL_FSYNC_BYTES: Final = 4 << 20
"""The interval of incremental fsyncs (Redis: REDIS_AUTOSYNC_BYTES)."""


class TrackedPath:
    """A path that follows the working directory when that is renamed, but not when the process changes to another."""

    def __init__(self, path: str | PurePath) -> None:
        self._given = PurePath(path)
        self._absolute = HOST.absolute(self._given)
        self._directory = None if self._given.is_absolute() else HOST.stat(os.curdir)

    def locate(self) -> PurePath:
        """Return the current absolute path."""
        with contextlib.suppress(OSError):
            if self._directory is not None and os.path.samestat(self._directory, HOST.stat(os.curdir)):
                self._absolute = HOST.absolute(self._given)
        return self._absolute


def is_open_at(fd: int, path: str) -> bool:
    """Return whether `path` is known to be the name of an open file."""
    with contextlib.suppress(OSError):
        return os.path.samestat(HOST.stat(fd), HOST.stat(path))
    return False


def list_matching(directory: PurePath, pattern: str) -> list[PurePath]:
    """Return the entries whose whole name matches a regular expression, sorted.

    Nodes may share a directory, so a prefix or a suffix does not show whose file it is.
    """
    paths = map(PurePath, HOST.glob(f"{glob.escape(str(directory))}/*", include_hidden=True))
    return sorted(path for path in paths if re.fullmatch(pattern, path.name))


def temporary_rdb_path(pid: int) -> PurePath:
    """Return the name under which a process writes a snapshot, as in Redis."""
    return PurePath(f"temp-{pid}.rdb")


def write_atomically(
    path: PurePath,
    chunks: Iterable[bytes],
    *,
    temporary: PurePath | None = None,
    durable: bool = True,
    incremental_fsync: bool = False,
) -> None:
    """Replace a file such that a crash or a power cut leaves either the old or the new one. Only its owner can read it.

    Args:
        temporary: Where to write first. It must be on the same file system. By default it is next to `path`.
        durable: Also sync the directory, so that a power cut does not bring the old file back.
        incremental_fsync: Also sync while writing, to avoid one long stall at the end.

    Raises:
        OSError: If writing fails. No temporary file is left behind.
    """
    temporary = temporary or path.with_name(f"temp-{HOST.getpid()}-{path.name}")
    try:
        fd = HOST.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            write_all(fd, chunks, INCREMENTAL_FSYNC_BYTES if incremental_fsync else 0)
            HOST.sync_file(fd)
        finally:
            HOST.close(fd)
        HOST.rename(temporary, path)
    except BaseException:
        with contextlib.suppress(OSError):
            HOST.unlink(temporary)
        raise
    if durable:
        sync_path(path.parent)


def write_all(fd: int, chunks: Iterable[bytes], fsync_bytes: int = 0) -> None:
    """Write to a blocking descriptor, and sync it after every `fsync_bytes` unless that is 0."""
    unsynced = 0
    for chunk in chunks:
        view = memoryview(chunk)
        while view:
            view = view[HOST.write(fd, view) :]
        unsynced += len(chunk)
        if fsync_bytes and unsynced >= fsync_bytes:
            HOST.sync_data(fd)
            unsynced = 0


def sync_path(path: PurePath) -> None:
    """Make a file's content durable, or the creation, renaming and deletion of a directory's entries."""
    fd = HOST.open(path, os.O_RDONLY)
    try:
        HOST.sync_file(fd)
    except OSError as error:
        # Some file systems cannot sync a directory (Valkey: fsyncFileDir).
        if error.errno not in (errno.EINVAL, errno.EBADF) or HOST.is_file(path):
            raise
    finally:
        HOST.close(fd)


def write_snapshot_file(path: PurePath, chunks: Iterable[bytes], *, incremental_fsync: bool) -> None:
    """Write an RDB file or an AOF base under the name that a parent process cleans up if it kills this one."""
    write_atomically(path, chunks, temporary=temporary_rdb_path(HOST.getpid()), incremental_fsync=incremental_fsync)

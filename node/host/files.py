"""Atomic and durable file writes."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from .platform import sync_data, sync_file

INCREMENTAL_FSYNC_BYTES: Final = 4 << 20
"""The interval of incremental fsyncs (Redis: REDIS_AUTOSYNC_BYTES)."""


class TrackedPath:
    """A path that follows the working directory when that is renamed, but not when the process changes to another."""

    def __init__(self, path: str | Path) -> None:
        self._given = Path(path)
        self._absolute = self._given.absolute()
        self._directory = None if self._given.is_absolute() else os.stat(os.curdir)

    def locate(self) -> Path:
        """Return the current absolute path."""
        with contextlib.suppress(OSError):
            if self._directory is not None and os.path.samestat(self._directory, os.stat(os.curdir)):
                self._absolute = self._given.absolute()
        return self._absolute


def temporary_rdb_path(pid: int) -> Path:
    """Return the name under which a process writes a snapshot, as in Redis."""
    return Path(f"temp-{pid}.rdb")


def write_atomically(
    path: Path,
    chunks: Iterable[bytes],
    *,
    mode: int | None = None,
    temporary: Path | None = None,
    durable: bool = True,
    incremental_fsync: bool = False,
) -> None:
    """Replace a file such that a crash leaves either the old or the new one.

    Args:
        mode: The permissions. By default those of the old file, which may hold passwords, or else 0o644.
        temporary: Where to write first. It must be on the same file system. By default it is next to `path`.
        durable: Sync the file and its directory, so that the change also survives a power failure.
        incremental_fsync: Also sync while writing, to avoid one long stall at the end.

    Raises:
        OSError: If writing fails. No temporary file is left behind.
    """
    temporary = temporary or path.with_name(f"temp-{os.getpid()}-{path.name}")
    if mode is None:
        mode = stat.S_IMODE(path.stat().st_mode) if path.exists() else 0o644
    try:
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode)
        try:
            write_all(fd, chunks, INCREMENTAL_FSYNC_BYTES if incremental_fsync else 0)
            if durable:
                sync_file(fd)
        finally:
            os.close(fd)
        os.replace(temporary, path)
    except BaseException:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        raise
    if durable:
        sync_directory(path.parent)


def write_all(fd: int, chunks: Iterable[bytes], fsync_bytes: int = 0) -> None:
    """Write to a blocking descriptor, and sync it after every `fsync_bytes` unless that is 0."""
    unsynced = 0
    for chunk in chunks:
        view = memoryview(chunk)
        while view:
            view = view[os.write(fd, view) :]
        unsynced += len(chunk)
        if fsync_bytes and unsynced >= fsync_bytes:
            sync_data(fd)
            unsynced = 0


def sync_directory(directory: Path) -> None:
    """Make the creation, renaming and deletion of a directory's entries durable."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(fd)
    finally:
        os.close(fd)


def write_snapshot_file(path: Path, chunks: Iterable[bytes], *, incremental_fsync: bool) -> None:
    """Write an RDB file or an AOF base under the name that a parent process cleans up if it kills this one."""
    write_atomically(path, chunks, temporary=temporary_rdb_path(os.getpid()), incremental_fsync=incremental_fsync)

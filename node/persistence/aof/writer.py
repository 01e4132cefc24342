"""Append the journal to one AOF file and fsync it.

The file contains the journal up to `offset` and is durable up to `synced_offset`. The backlog retains everything after
`synced_offset`, so that it can be written again after a disk error.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from functools import partial
from itertools import chain
from math import inf
from pathlib import PurePath
from typing import TYPE_CHECKING, Final

from ...host.system import HOST
from ..fsync_thread import Disk, DiskJob
from .blocks import encode_header

if TYPE_CHECKING:
    from .manager import AppendOnlyFile

WRITE_MAX_BYTES: Final = 1 << 20
"""The most journal data to pass to one write call."""


HISTORY_MARK: Final = b"#HISTORY:"
"""Starts our annotation with the journal offset and the replication ID."""


class AofWriter:
    """Appends to the file at `path`, starting with `header` if the file is empty.

    The constructor, `write` and `sync` raise OSError. Data affected by a failure is truncated and written again later.
    """

    def __init__(self, file: AppendOnlyFile, disk: Disk, path: PurePath, *, header: bytes, is_new: bool) -> None:
        self._source = file.hooks.replication.primary
        self._source.open_backlog()
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | (os.O_TRUNC if is_new else 0)
        self._fd = HOST.open(path, flags, 0o644)
        self._context = file.context
        self._journal = file.context.journal
        self._replication = file.hooks.replication
        self._disk = disk
        self._header = header
        self.sync_job: DiskJob | None = None
        """The latest fsync, until `poll_sync` has taken its result."""
        self._sync_target = (0, 0, b"")
        self.dirty_ms = inf
        """The monotonic time of the first write since an fsync has begun."""
        self._timestamp = 0
        self._history = self._synced_history = b""
        self._has_stale_tail = False
        """Whether the file may still have bytes beyond `size`, from a failed write."""
        self.size = self.synced_size = HOST.stat(self._fd).st_size
        self.offset = self.synced_offset = self._journal.offset

    def write(self) -> None:
        """Append the journal data after `offset`, as one block. O(bytes)."""
        end, history = self._journal.offset, self._replication.history()
        before = self.size, self.offset, self._history
        self.dirty_ms = min(self.dirty_ms, self._context.clock.monotonic_ms)
        first = b"" if self.size else self._header
        if history != self._history:  # Redis skips lines that start with `#`.
            self._history = history
            first += HISTORY_MARK + b"%d %b\r\n" % (self.offset, history)
        first += self._read_next()
        try:
            if self.offset == end:
                self._append(self._annotate([first]) + first)
            else:  # Read the rest twice rather than copy it as a whole.
                rest = self.offset
                self._append(self._annotate(chain([first], iter(self._read_next, b""))) + first)
                self.offset = rest
                while data := self._read_next():
                    self._append(data)
        except OSError:
            self._roll_back(*before)
            raise

    def _read_next(self) -> bytes:
        if self.offset == self._journal.offset:
            return b""
        assert self._source.backlog is not None
        data = self._source.backlog.read(self.offset + 1, WRITE_MAX_BYTES)
        self.offset += len(data)
        return data

    def write_history(self) -> None:
        """Record a change of replication history that no write has followed, as after a failover."""
        if self.offset == self._journal.offset and self._replication.history() != self._history:
            self.write()

    def _annotate(self, chunks: Iterable[bytes]) -> bytes:
        """Return the lines that precede a block: one timestamp per second, and its checksum, as configured."""
        config, lines = self._context.config, b""
        if config.aof_timestamp_enabled:
            before, self._timestamp = self._timestamp, self._context.clock.real_unix_ms // 1000
            if self._timestamp > before:
                lines = b"#TS:%d\r\n" % self._timestamp
        if config.aof_checksum:
            offset = self.size + len(lines)
            # Without syncs, zeros anywhere in the file would pass for a torn tail.
            lines += encode_header(chunks, offset, 0 if config.appendfsync == "no" else offset - self.synced_size)
        return lines

    def _append(self, data: bytes) -> None:
        self._trim()
        while data:
            written = HOST.write(self._fd, data)
            self.size += written
            data = data[written:]

    def _roll_back(self, size: int, offset: int, history: bytes) -> None:
        self.size, self.offset, self._history, self._has_stale_tail = size, offset, history, True
        self._timestamp = 0  # Its annotation may be among the removed bytes.
        with contextlib.suppress(OSError):
            self._trim()

    def _trim(self) -> None:
        """Remove what was rolled back. Writing it again behind that would repeat or garble commands."""
        if self._has_stale_tail:
            HOST.truncate(self._fd, self.size)
            self._has_stale_tail = False

    def begin_sync(self) -> None:
        """Start an fsync of everything written so far on the disk thread."""
        assert self.sync_job is None, "its error would be lost"
        self._sync_target = self.size, self.offset, self._history
        self.dirty_ms = inf
        self.sync_job = self._disk.begin(partial(HOST.sync_data, self._fd))

    def poll_sync(self) -> bool:
        """Return whether an fsync has finished since the last call, or raise its error."""
        job = self.sync_job
        if job is None or not job.done:
            return False
        self.sync_job = None
        if job.error is not None:
            # The kernel may have dropped the pages that it could not write, and a later fsync would not report that.
            self._roll_back(self.synced_size, self.synced_offset, self._synced_history)
            raise job.error
        self.synced_size, self.synced_offset, self._synced_history = self._sync_target
        return True

    def wait(self) -> None:
        """Block until the sync in progress, if any, has ended."""
        if self.sync_job is not None:
            self.sync_job.wait()

    def sync(self) -> None:
        """Block until everything written so far is on disk."""
        self.wait()
        self.poll_sync()
        self._trim()
        self.begin_sync()
        self.wait()
        self.poll_sync()

    def close(self) -> None:
        """Fsync and close the file in the background."""

        def finish(fd: int = self._fd) -> None:
            try:
                HOST.sync_data(fd)
            finally:
                HOST.close(fd)

        self._disk.begin(finish)

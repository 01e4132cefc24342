"""One append-only file that is written to: the journal's stream goes into it, and it goes onto the disk.

Laws: the file holds the stream up to `offset`, and is on the disk up to `synced_offset`; the backlog keeps what comes
after that, for a disk that failed may have lost it: it is written again then.
"""

from __future__ import annotations

import contextlib
import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ..fsync_thread import Disk, DiskJob

if TYPE_CHECKING:
    from ...server import Server

WRITE_MAX_BYTES: Final = 1 << 20
"""One write takes so much of the stream at most."""


HISTORY_MARK: Final = b"#HISTORY:"
"""Begins a line of ours: the journal's offset before what follows, the history's name, and whose data a replica has."""


class AofWriter:
    """Writes to the file at `path`; `header` begins it where it is new. Raises OSError.

    `write()` and `sync()` raise OSError too; then what isn't on the disk is taken back, and written by the next call.
    """

    def __init__(self, server: Server, disk: Disk, path: Path, *, header: bytes = b"", is_new: bool = False) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | (os.O_TRUNC if is_new else 0)
        self._fd = os.open(path, flags, 0o644)
        self._server = server
        self._disk = disk
        self._header = header
        self._job: DiskJob | None = None
        self._job_reaches = (0, 0)
        self._timestamp = 0
        self._history = b""
        self.size = self.synced_size = os.fstat(self._fd).st_size
        self.offset = self.synced_offset = server.journal.offset

    @property
    def syncing(self) -> bool:
        """Whether the disk is at it."""
        return self._job is not None and not self._job.done

    def write(self) -> None:
        """write(): what the journal has more. O(bytes)."""
        backlog = self._server.replication.primary.backlog
        end = self._server.journal.offset
        assert backlog is not None
        prefix = self._annotation()
        while self.offset < end:
            data = backlog.read(self.offset + 1, WRITE_MAX_BYTES)
            self._append((prefix if self.size else self._header + prefix) + data)
            self.offset += len(data)
            prefix = b""

    def write_history(self) -> None:
        """Record a change of replication history that no write has followed, as after a failover."""
        if self.offset == self._server.journal.offset and self._server.replication.history() != self._history:
            self._append((b"" if self.size else self._header) + self._annotation())

    def _annotation(self) -> bytes:
        """Lines before the next commands: whose history they belong to, where that has changed or is new, and with
        aof-timestamp-enabled when they came, once a second. Redis passes over what begins with `#`."""
        lines = b""
        history = self._server.replication.history()
        if history != self._history:
            self._history = history
            lines = HISTORY_MARK + b"%d %b\r\n" % (self.offset, history)
        if self._server.config.aof_timestamp_enabled:
            before, self._timestamp = self._timestamp, self._server.clock.now_ms // 1000
            if self._timestamp > before:
                lines += b"#TS:%d\r\n" % self._timestamp
        return lines

    def _append(self, data: bytes) -> None:
        view = memoryview(data)
        try:
            while view:
                view = view[os.write(self._fd, view) :]
        except OSError:
            self._take_back(self.size)
            raise
        self.size += len(data)

    def _take_back(self, size: int) -> None:
        # Where that fails too, the disk is gone for good: the next start cuts off what is torn.
        with contextlib.suppress(OSError):
            os.ftruncate(self._fd, size)

    def begin_sync(self) -> None:
        """begin_sync(): what is written now is put on the disk, in the disk's thread."""
        self._job_reaches = self.size, self.offset
        self._job = self._disk.begin(partial(os.fdatasync, self._fd))

    def settle(self) -> bool:
        """settle() -> whether a sync has ended since the last call. Raises its error."""
        job = self._job
        if job is None or not job.done:
            return False
        self._job = None
        if job.error is not None:
            # The kernel may have dropped the pages that it could not write, and say nothing of it the next time.
            self._take_back(self.synced_size)
            self.size, self.offset = self.synced_size, self.synced_offset
            raise job.error
        self.synced_size, self.synced_offset = self._job_reaches
        return True

    def wait(self) -> None:
        """Block until the sync in progress, if any, has ended."""
        if self._job is not None:
            self._job.wait()

    def sync(self) -> None:
        """sync(): all that is written is on the disk now."""
        self.wait()
        self.settle()
        if self.synced_size != self.size:
            self.begin_sync()
            self.wait()
            self.settle()

    def close(self) -> None:
        """close(): the disk gets the rest in its own time, and then the file is closed."""

        def finish(fd: int = self._fd) -> None:
            try:
                os.fdatasync(fd)
            finally:
                os.close(fd)

        self._disk.begin(finish)

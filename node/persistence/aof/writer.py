"""Append the journal to one AOF file and fsync it.

The file contains the journal up to `offset` and is durable up to `synced_offset`. The backlog retains everything after
`synced_offset`, so that it can be written again after a disk error.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from io import BytesIO
from math import inf
from pathlib import PurePath
from struct import Struct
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
BEHIND_MARK: Final = b"#BEHIND"
"""Follows a timestamp at which the file may lack writes of its shard: on a replica, or when the AOF is turned off."""
UNTIMED_MARK: Final = b"#UNTIMED"
"""Precedes writes without timestamps, which would otherwise seem to have the time of the previous one."""

_BLANK_MAX_BYTES: Final = 1024
_NO_STAMP: Final = (0, False)
"""A Unix time in seconds, and whether BEHIND_MARK follows it."""
_UNTIMED: Final = (-1, False)
"""The stamp once UNTIMED_MARK has been written. Any real time is later, and so gets a timestamp."""
_BLOCK: Final = Struct("QH")
"""The journal offset at the end of a block, and the size of its prefix."""


def encode_history(offset: int, history: bytes) -> bytes:
    """Return the annotation with the position of the commands that follow. Redis skips lines that start with `#`."""
    return HISTORY_MARK + b"%d %b\r\n" % (offset, history)


def _is_blank(path: PurePath) -> bool:
    """Return whether a file has at most timestamps, as after a power cut that has torn off its first block."""
    with suppress(FileNotFoundError), HOST.open_reader(path) as file:
        return re.fullmatch(rb"(#TS:\d+\r\n)*", file.read(_BLANK_MAX_BYTES)) is not None and not file.read(1)
    return True


class AofWriter:
    """Appends to the file at `path`, starting with `header` if the file has no block yet.

    The constructor, and the methods that write or sync, raise OSError. They can be called again after that.
    """

    def __init__(self, file: AppendOnlyFile, disk: Disk, path: PurePath, *, header: bytes, is_new: bool) -> None:
        self._source = file.hooks.replication.primary
        self._source.open_backlog()
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | (os.O_TRUNC if is_new else 0)
        is_blank = is_new or _is_blank(path)
        self._fd = HOST.open(path, flags, 0o600)
        self._context = file.context
        self._journal = file.context.journal
        self._replication = file.hooks.replication
        self._on_synced = file.on_synced
        self._disk = disk
        self._header = header
        self.sync_job: DiskJob | None = None
        """The latest fsync, until `poll_sync` has taken its result."""
        self._sync_target = (0, 0, 0)
        self.sync_began_ns = 0
        self.dirty_ms = inf
        """The monotonic time of the first write since an fsync has begun."""
        self._stamp = _NO_STAMP
        self._history = b""
        self._annotated: tuple[int, bool, bytes] | None = None
        """The second, the role and the history of the last block. While they last, a block needs only a checksum."""
        self._unsynced_blocks = bytearray()
        """For each block after `synced_size`: `_BLOCK`, and the prefix that precedes its journal data."""
        self._has_failed_sync = False
        self._has_stale_tail = False
        """Whether the file may still have bytes beyond `size`, from a failed write."""
        self.size = self.synced_size = HOST.stat(self._fd).st_size
        self._header_offset = self.size if is_blank else -1
        self.offset = self.synced_offset = self._journal.offset

    @property
    def is_synced(self) -> bool:
        """Whether an fsync by this writer has covered the whole file. An earlier process may not have synced it."""
        return self.synced_size == self.size == self._sync_target[0] and self.sync_job is None

    def write(self, *, is_last: bool = False) -> None:
        """Append the journal data after `offset`, as one block. With `is_last`, no later write is logged. O(bytes)."""
        start, end, context = self.offset, self._journal.offset, self._context
        is_behind, history = is_last or context.state.is_replica, self._replication.history()
        second = context.config.aof_timestamp_enabled and context.clock.real_unix_ms // 1000
        timestamp = prefix = b""
        if (second, is_behind, history) != self._annotated:  # This runs for every request, and those rarely change.
            timestamp, mark = self._take_timestamp(is_behind=is_behind)
            prefix = (self._header if self.size == self._header_offset else b"") + mark
            if history != self._history:
                prefix += encode_history(start, history)
        if self.dirty_ms is inf:
            self.dirty_ms = context.clock.monotonic_ms
        is_small = 0 < end - start <= WRITE_MAX_BYTES  # A large block is read twice rather than copied as a whole.
        data = self._read(start, end) if is_small else b""
        if context.config.aof_checksum:
            chunks = (prefix + data,) if is_small else self._read_block(prefix, start, end)
            offset = self.size + len(timestamp)
            prefix = encode_header(chunks, offset, offset - self.synced_size) + prefix
        prefix = timestamp + prefix
        self._append((prefix + data,) if is_small else self._read_block(prefix, start, end))
        self.offset, self._history, self._annotated = end, history, (second, is_behind, history)
        self._unsynced_blocks += _BLOCK.pack(end, len(prefix)) + prefix

    def _read(self, start: int, end: int) -> bytes:
        assert self._source.backlog is not None
        return self._source.backlog.read(start + 1, end - start)

    def _read_block(self, prefix: bytes, start: int, end: int) -> Iterator[bytes]:
        yield prefix
        for offset in range(start, end, WRITE_MAX_BYTES):
            yield self._read(offset, min(end, offset + WRITE_MAX_BYTES))

    def write_history(self) -> None:
        """Record a change of replication history that no write has followed, as after a failover."""
        if self.offset == self._journal.offset and self._replication.history() != self._history:
            self.write()

    def _take_timestamp(self, *, is_behind: bool) -> tuple[bytes, bytes]:
        """Return a timestamp and a mark. Both are empty unless the second, `is_behind` or the setting has changed."""
        before = self._stamp
        if not self._context.config.aof_timestamp_enabled:
            self._stamp = _UNTIMED
            return b"", b"" if before == _UNTIMED else UNTIMED_MARK + b"\r\n"
        (before_s, was_behind), now_s = before, self._context.clock.real_unix_ms // 1000
        self._stamp = now_s, is_behind
        if now_s <= before_s and is_behind == was_behind:
            return b"", b""
        return b"#TS:%d\r\n" % now_s, BEHIND_MARK + b"\r\n" if is_behind else b""

    def _append(self, chunks: Iterable[bytes]) -> None:
        try:
            if self._has_stale_tail or self._has_failed_sync:
                self._repair()
            self.size = self._write_at(self.size, chunks)
        except OSError:
            self._has_stale_tail = True
            self._stamp, self._annotated = _NO_STAMP, None  # Its annotation may be among the removed bytes.
            with suppress(OSError):
                self._repair()
            raise

    def _write_at(self, position: int, chunks: Iterable[bytes]) -> int:
        for data in chunks:
            while data and (written := HOST.pwrite(self._fd, data, position)) < len(data):
                position, data = position + written, data[written:]
            position += len(data)
        return position

    def _repair(self) -> None:
        """Undo the effects of a failed write or fsync, or raise OSError."""
        if self._has_stale_tail:
            HOST.truncate(self._fd, self.size)
            self._has_stale_tail = False
        if self._has_failed_sync:
            # The kernel may have dropped the pages that it could not write, and a later fsync would not report that.
            # Other pages have reached the disk, so write the same bytes in place: truncating would destroy those.
            self._write_at(self.synced_size, self._read_unsynced())
            self._has_failed_sync = False

    def _read_unsynced(self) -> Iterator[bytes]:
        blocks, start = BytesIO(self._unsynced_blocks), self.synced_offset
        while fields := blocks.read(_BLOCK.size):
            end, prefix_size = _BLOCK.unpack(fields)
            yield from self._read_block(blocks.read(prefix_size), start, end)
            start = end

    def begin_sync(self) -> None:
        """Start an fsync of everything written so far on the disk thread."""
        assert self.sync_job is None, "its error would be lost"
        self._repair()
        self._sync_target = self.size, self.offset, len(self._unsynced_blocks)
        self.dirty_ms, self.sync_began_ns = inf, HOST.monotonic_ns()
        self.sync_job = self._disk.begin(partial(HOST.sync_data, self._fd))

    def poll_sync(self) -> bool:
        """Return whether an fsync has finished since the last call, or raise its error."""
        job = self.sync_job
        if job is None or not job.done:
            return False
        self.sync_job = None
        if job.error is not None:
            self._has_failed_sync = True
            with suppress(OSError):
                self._repair()
            raise job.error
        self.synced_size, self.synced_offset, covered = self._sync_target
        del self._unsynced_blocks[:covered]
        self._on_synced(self.synced_size)
        return True

    def wait(self) -> None:
        """Block until the sync in progress, if any, has ended."""
        if self.sync_job is not None:
            self.sync_job.wait()

    def sync(self) -> None:
        """Block until everything written so far is on disk."""
        self.wait()
        self.poll_sync()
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

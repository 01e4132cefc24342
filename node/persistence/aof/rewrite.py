"""Rewriting the append-only file: a child writes a new base, which takes the place of all that came before it.

Law: until the manifest that names the new base is on the disk, the old files are the data set.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from pyredis_cluster.client.protocol.resp import encode_command

from ...datatypes.rewrite import rewrite_key
from ...files import temporary_rdb_path, write_snapshot_file
from ..fork import Child, Report
from ..rdb.writer import Progress

if TYPE_CHECKING:
    from ...server import Server
    from .manager import AppendOnlyFile

log = logging.getLogger("pyredis")

FAILURES_BEFORE_DELAY: Final = 3
DELAY_MAX_MINUTES: Final = 60
"""After so many failed rewrites the next automatic one waits: a minute, then twice as long each time, up to this."""

CHUNK_BYTES: Final = 1 << 16


def _child_file(pid: int) -> Path:
    return Path(f"temp-rewriteaof-bg-{pid}.aof")


class Rewriting:
    """begin() forks the child; `cron` begins what is scheduled, and what auto-aof-rewrite-percentage asks for."""

    def __init__(self, server: Server, file: AppendOnlyFile) -> None:
        self.scheduled = False
        self.active = False
        self.cow_bytes = 0
        """What the last child copied of this process's memory."""
        self._server = server
        self._file = file
        self._count = 0
        self._failures = 0
        self._delay_minutes = 0
        self._next_ms = 0
        self._ok = True
        self._began_ms = 0
        self._seconds = -1
        self._base_size = 0
        """All files' size after the last rewrite, or at the start."""
        self._older_size = 0
        """The size of all files but the one that is written to."""

    # -- what is written

    def base(self, progress: Progress | None = None) -> Iterator[bytes]:
        """base() -> the chunks of a base: a snapshot, or with `aof-use-rdb-preamble no` the commands that make it."""
        if self._server.config.aof_use_rdb_preamble:
            return self._server.persistence.snapshot(progress, more_aux={b"aof-base": b"1"})
        return self._commands(progress or Progress())

    def _commands(self, progress: Progress) -> Iterator[bytes]:
        server = self._server
        chunk = bytearray()
        if server.config.aof_timestamp_enabled:
            chunk += b"#TS:%d\r\n" % (server.clock.now_ms // 1000)
        for code in server.scripting.functions.codes:
            chunk += encode_command([b"FUNCTION", b"LOAD", code])
        chunk += b"".join(map(encode_command, server.journal.open_slots.entries()))
        for database in server.keyspace.databases:
            if len(database):
                chunk += encode_command([b"SELECT", b"%d" % database.index])
            for key in database.keys():  # noqa: SIM118 - it is no dict
                for args in rewrite_key(key, database.get_raw(key), database.expiry_ms(key)):
                    chunk += encode_command(args)
                    if len(chunk) >= CHUNK_BYTES:
                        yield bytes(chunk)
                        chunk.clear()
                progress.keys_done += 1
                if progress.after_key is not None:
                    progress.after_key()
        yield bytes(chunk)

    # -- beginning

    def begin(self) -> None:
        """begin(): the child starts, and a new file takes what comes from now on. Raises OSError."""
        server = self._server
        fsync = server.config.aof_rewrite_incremental_fsync
        try:
            self._file.files.make_directory()
            self._older_size += self._file.size
            self._file.next_file()

            def work(report: Report) -> None:
                chunks = server.persistence.reported(self.base, report)
                write_snapshot_file(_child_file(os.getpid()), chunks, incremental_fsync=fsync)

            child = server.persistence.fork("pyredis-aof-rewrite", work, self._ended)
        except OSError as error:
            log.warning("Can't rewrite append only file in background: %s", error)
            self._ok = False
            raise
        log.info("Background append only file rewriting started by pid %d", child.pid)
        self.active, self.scheduled = True, False
        self._count += 1
        self._began_ms = server.clock.now_ms

    def begin_or_schedule(self) -> bool:
        """begin_or_schedule() -> False if it can't be done; it waits for another child, and for a transaction's end."""
        if self._server.persistence.child_active or self._server.journal.held is not None:
            log.info("AOF was enabled but there is already another background operation. An AOF background was "
                     "scheduled to start when possible.")  # fmt: skip
            self.schedule()
            return True
        try:
            self.begin()
        except OSError:
            return False
        return True

    def schedule(self) -> None:
        """schedule(): as soon as no child works; asked for, it waits for no delay after failures."""
        self.scheduled = True
        self._failures = 0

    def abandon(self) -> None:
        """abandon(): the child is killed, and nothing is scheduled."""
        self.scheduled = False
        if self.active:
            log.info("Killing running AOF rewrite child")
            self._server.persistence.close()

    # -- the end

    def _ended(self, child: Child) -> None:
        self.active = False
        self.cow_bytes = child.cow_bytes
        self._seconds = max(0, self._server.clock.now_ms - self._began_ms) // 1000
        written = _child_file(child.pid)
        try:
            if child.error is None:
                log.info("Background AOF rewrite terminated with success")
                self._install(written)
                self._ok, self._failures = True, 0
                log.info("Background AOF rewrite finished successfully")
            else:
                log.warning("Background AOF rewrite terminated with error: %s", child.error)
                if not child.killed:
                    self._ok = False
                    self._failures += 1
        except OSError as error:
            log.warning("The rewritten AOF can't take its place: %s", error)
            self._ok = False
            self._failures += 1
        for path in (written, temporary_rdb_path(child.pid)):
            with contextlib.suppress(OSError):
                path.unlink()
        if self._file.is_waiting:
            temporary = self._file.files.temporary_increment
            log.info("Removing the temp incr aof file %s in the background", temporary.name)
            self._file.discard()
            with contextlib.suppress(OSError):
                temporary.unlink()
            self.scheduled = True

    def _install(self, written: Path) -> None:
        """The child's file becomes the base. Raises OSError; then the old files are still the data set."""
        file, files = self._file, self._file.files
        is_first = file.is_waiting
        is_rdb = self._server.config.aof_use_rdb_preamble
        manifest = files.manifest.with_base(files.name, is_rdb=is_rdb, kept=int(file.is_on))
        assert manifest.base is not None
        written.rename(files.path(manifest.base))
        log.info("Successfully renamed the temporary AOF base file %s into %s", written, manifest.base.name)
        if is_first:
            manifest = manifest.with_increment(files.name)
            temporary, name = files.temporary_increment, manifest.increments[-1].name
            temporary.rename(files.path(manifest.increments[-1]))
            log.info("Successfully renamed the temporary AOF incr file %s into %s", temporary.name, name)
        files.put(manifest)
        file.rewritten()
        self.measure()
        self.clean()

    def clean(self) -> None:
        """clean(): files that no load needs any more are deleted; those that can't be, after the next rewrite."""
        with contextlib.suppress(OSError):
            self._file.files.delete_history()

    # -- what begins it

    def cron(self) -> None:
        """cron(): a rewrite that is due, unless a child works or too many have failed."""
        if self._server.persistence.child_active:
            return
        if not self.scheduled:
            config, size = self._server.config, self.size
            percentage = config.auto_aof_rewrite_percentage
            if not self._file.is_on or not percentage or size <= config.auto_aof_rewrite_min_size:
                return
            growth = size * 100 // (self._base_size or 1) - 100
            if growth < percentage or self._is_delayed():
                return
            log.info("Starting automatic rewriting of AOF on %d%% growth", growth)
        elif self._is_delayed():
            return
        with contextlib.suppress(OSError):  # logged by begin, and tried again
            self.begin()

    def _is_delayed(self) -> bool:
        """Whether rewrites failed too often for another one now: each would leave a file behind."""
        now_ms = self._server.clock.now_ms
        if self._failures < FAILURES_BEFORE_DELAY:
            self._delay_minutes = self._next_ms = 0
            return False
        if self._next_ms:
            if now_ms < self._next_ms:
                return True
            self._next_ms = 0
            return False
        self._delay_minutes = min(2 * self._delay_minutes or 1, DELAY_MAX_MINUTES)
        self._next_ms = now_ms + self._delay_minutes * 60_000
        log.warning("Background AOF rewrite has repeatedly failed and triggered the limit, will retry in %d minutes",
                    self._delay_minutes)  # fmt: skip
        return True

    @property
    def size(self) -> int:
        """The size of all files that hold the data set."""
        return self._older_size + self._file.size

    def info(self) -> dict[str, str | int]:
        """info() -> the fields of INFO's persistence section that are about the append-only file, in Redis's order."""
        file = self._file
        now_ms = self._server.clock.now_ms
        fields: dict[str, str | int] = {
            "aof_enabled": int(file.is_on or file.is_waiting),
            "aof_rewrite_in_progress": int(self.active),
            "aof_rewrite_scheduled": int(self.scheduled),
            "aof_initial_rewrite_pending": int(file.is_waiting),
            "aof_last_rewrite_time_sec": self._seconds,
            "aof_current_rewrite_time_sec": (now_ms - self._began_ms) // 1000 if self.active else -1,
            "aof_last_bgrewrite_status": "ok" if self._ok else "err",
            "aof_rewrites": self._count,
            "aof_rewrites_consecutive_failures": self._failures,
            "aof_last_write_status": "ok" if file.error is None else "err",
            "aof_last_cow_size": self.cow_bytes,
            "module_fork_in_progress": 0,
            "module_fork_last_cow_size": 0,
        }
        if not file.is_on and not file.is_waiting:
            return fields
        return fields | {
            "aof_current_size": self.size,
            "aof_base_size": self._base_size,
            "aof_pending_rewrite": int(self.scheduled),
            "aof_buffer_length": file.unwritten_bytes,
            "aof_pending_bio_fsync": int(file.syncing),
            "aof_delayed_fsync": file.delayed_fsyncs,
        }

    def measure(self) -> None:
        """measure(): the files have changed, and their size is what the next rewrite is measured by."""
        files = self._file.files
        self._older_size = sum(map(files.size, files.manifest.files)) - self._file.size
        self._base_size = self._older_size + self._file.size

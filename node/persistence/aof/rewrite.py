"""AOF rewrite: a child writes a new base file that replaces all earlier files.

The old files stay authoritative until the manifest that names the new base is on disk.
"""

import contextlib
import errno
import logging
from collections.abc import Iterable, Iterator
from pathlib import PurePath
from typing import TYPE_CHECKING, Final

from pyredis_cluster.client.protocol.resp import encode_command

from ...host.files import temporary_rdb_path, write_snapshot_file
from ...host.system import HOST
from ...storage.types.rewrite import rewrite_key
from ..fork import Child
from ..latest import RDB_NAME_AUX
from ..rdb.writer import Progress
from . import inventory
from .blocks import encode_header
from .directory import ID_AUX, PART_AUX
from .writer import encode_history

if TYPE_CHECKING:
    from .manager import AppendOnlyFile

log = logging.getLogger("pyredis")

FAILURES_BEFORE_DELAY: Final = 3
DELAY_MAX_MINUTES: Final = 60
"""After repeated failures, automatic rewrites back off exponentially from one minute up to this limit."""

FIRST_REWRITE_RETRY_MS: Final = 5000
CHUNK_BYTES: Final = 1 << 16


def _child_file(pid: int) -> PurePath:
    return PurePath(f"temp-rewriteaof-bg-{pid}.aof")


class AofRewriter:
    """Runs AOF rewrites: on request, when scheduled, or according to auto-aof-rewrite-percentage."""

    def __init__(self, file: AppendOnlyFile) -> None:
        self._context = file.context
        self._config = file.context.config
        self._clock = file.context.clock
        self.scheduled = False
        self.active = False
        self.cow_bytes = 0
        """The copy-on-write memory used by the last child."""
        self._file = file
        self._count = 0
        self._failures = 0
        self._delay_minutes = 0
        self._retry_at_ms = 0
        self._ok = True
        self._started_ms = 0
        self._last_duration_seconds = -1
        self._base_size = 0
        """The total size of the files after the last rewrite, or at startup."""
        self._older_size = 0
        """The total size of all files except the current incremental file."""

    # -- Base file contents

    def base(self, progress: Progress | None = None) -> Iterator[bytes]:
        """Return the chunks of a base file: an RDB snapshot, or commands with `aof-use-rdb-preamble no`."""
        journal, files = self._context.journal, self._file.files
        part = b"%d.base" % (files.manifest.base_number + 1)
        # Only a snapshot records these. Loading goes by a file's content, not by its name.
        has_marks = journal.has_partial_transaction or journal.has_local_writes
        has_metadata = any(database.metadata.version for database in self._context.keyspace.databases)
        if self._config.aof_use_rdb_preamble or has_marks or has_metadata:
            aux = {b"aof-base": b"1", RDB_NAME_AUX: bytes(self._file.persistence.rdb_path)}
            return self._file.persistence.snapshot(progress, more_aux=aux | {ID_AUX: files.id, PART_AUX: part})
        return self._annotate(self._commands(files.encode_id(part), progress or Progress()))

    def _annotate(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        timestamp = b"#TS:%d\r\n" % (self._clock.real_unix_ms // 1000) if self._config.aof_timestamp_enabled else b""
        yield timestamp
        offset = len(timestamp)
        for chunk in filter(None, chunks):
            yield (block := encode_header([chunk], offset, 0) + chunk if self._config.aof_checksum else chunk)
            offset += len(block)

    def _commands(self, header: bytes, progress: Progress) -> Iterator[bytes]:
        chunk = bytearray(header)
        for code in self._file.persistence.functions.codes:
            chunk += encode_command([b"FUNCTION", b"LOAD", code])
        chunk += b"".join(map(encode_command, self._context.journal.state_entries()))
        for database in self._context.keyspace.databases:
            if len(database):
                chunk += encode_command([b"SELECT", b"%d" % database.index])
            for key in database.keys():  # noqa: SIM118 - not a dict
                for args in rewrite_key(key, database.get_raw(key), database.expiry_ms(key)):
                    chunk += encode_command(args)
                    if len(chunk) >= CHUNK_BYTES:
                        yield bytes(chunk)
                        chunk.clear()
                progress.keys_done += 1
                if progress.after_key is not None:
                    progress.after_key()
        yield bytes(chunk) + self._encode_history()

    def _encode_history(self) -> bytes:
        """Return the position of a base file, which is the only one if a power cut empties the incremental file."""
        replication, journal = self._file.hooks.replication, self._context.journal
        if not (replication.snapshot_id and (history := replication.history())):
            return b""
        select = encode_command([b"SELECT", b"%d" % replication.stream_database])
        return select + encode_history(journal.offset, history)

    # -- Starting

    def begin(self) -> None:
        """Switch to a new incremental file and fork the child. Raises OSError."""
        self._started_ms = self._clock.monotonic_ms
        fsync = self._config.aof_rewrite_incremental_fsync
        try:
            self._file.files.reject_foreign()
            self._file.files.claim()
            size = self.size
            self._file.next_file()
            self._older_size = size

            def write(chunks: Iterable[bytes]) -> None:
                write_snapshot_file(_child_file(HOST.getpid()), chunks, incremental_fsync=fsync)

            child = self._file.persistence.fork("pyredis-aof-rewrite", self.base, write, self._on_child_exit)
        except OSError as error:
            log.warning("Can't rewrite append only file in background: %s", error)
            self._ok = False
            self._failures += 1
            self._retry_if_first(error)
            raise
        log.info("Background append only file rewriting started by pid %d", child.pid)
        self._file.persistence.on_aof_changed()
        self.active, self.scheduled = True, False
        self._count += 1

    def begin_or_schedule(self) -> bool:
        """Start a rewrite, or schedule it if a child or a transaction is running. Return False on failure."""
        if not self._file.persistence.can_fork:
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
        """Rewrite as soon as no child is running, ignoring any backoff from earlier failures."""
        self.scheduled = True
        self._failures = 0

    def wait(self) -> None:
        """Block until a running rewrite has ended."""
        if self.active and (child := self._file.persistence.child):
            child.wait()

    def abandon(self) -> None:
        """Cancel any running or scheduled rewrite."""
        self.scheduled = False
        if self.active:
            log.info("Killing running AOF rewrite child")
            self._file.persistence.close()

    # -- Finishing

    def _on_child_exit(self, child: Child) -> None:
        self.active = False
        self.cow_bytes = child.cow_bytes
        self._last_duration_seconds = (self._clock.monotonic_ms - self._started_ms) // 1000
        temp_path = _child_file(child.pid)
        try:
            if child.error is None:
                log.info("Background AOF rewrite terminated with success")
                self._install(temp_path)
                self._ok, self._failures = True, 0
                log.info("Background AOF rewrite finished successfully")
            else:
                log.warning("Background AOF rewrite terminated with error: %s", child.error)
                if not child.killed:
                    self._ok = False
                    self._failures += 1
        except OSError as error:
            log.warning(
                "Failed to install the rewritten AOF: %s. Check the free space and the permissions of the "
                "AOF's directory.",
                error,
            )
            self._ok = False
            self._failures += 1
        for path in (temp_path, temporary_rdb_path(child.pid)):
            with contextlib.suppress(OSError):
                HOST.unlink(path)
        self._retry_if_first(OSError(errno.EIO, "the rewrite has failed, see the log"))

    def _retry_if_first(self, error: OSError) -> None:
        """Start over after a rewrite has failed to create the AOF."""
        if self._file.is_waiting:
            files = self._file.files
            self._file.on_first_rewrite_failed(error)
            if files.lock.is_held:  # Otherwise the file is that of another node in this directory.
                log.info("Removing the temp incr aof file %s in the background", files.temporary_increment.name)
                with contextlib.suppress(OSError):
                    HOST.unlink(files.temporary_increment)
            self.scheduled = True

    def _install(self, temp_path: PurePath) -> None:
        """Make the child's file the new base. On OSError, the old files are kept."""
        file, files = self._file, self._file.files
        is_first = file.is_waiting
        is_rdb = self._config.aof_use_rdb_preamble
        manifest = files.manifest.with_base(files.name, is_rdb=is_rdb, kept=int(file.is_on))
        assert manifest.base is not None
        HOST.rename(temp_path, files.path(manifest.base))
        log.info("Successfully renamed the temporary AOF base file %s into %s", temp_path, manifest.base.name)
        if is_first:
            manifest = manifest.with_increment(files.name)
            inventory.reset_synced_size(files.manifest_path, manifest.increment_number, 0)
            temporary, name = files.temporary_increment, manifest.increments[-1].name
            HOST.rename(temporary, files.path(manifest.increments[-1]))
            log.info("Successfully renamed the temporary AOF incr file %s into %s", temporary.name, name)
        files.put(manifest)
        file.on_rewrite_finished()
        self.measure()
        self.clean()

    def clean(self) -> None:
        """Delete obsolete files. Failures are retried after the next rewrite."""
        with contextlib.suppress(OSError):
            self._file.files.delete_history()

    # -- Automatic rewrites

    def cron(self) -> None:
        """Start a rewrite that is due, unless a child is running or the backoff applies."""
        with contextlib.suppress(OSError):
            self._file.files.sync_manifest()  # The last rewrite has left that out, or has failed there.
        if not self._file.persistence.can_fork:
            return
        if not self.scheduled:
            config, size = self._config, self.size
            percentage = config.auto_aof_rewrite_percentage
            if not self._file.is_on or not percentage or size <= config.auto_aof_rewrite_min_size:
                return
            growth = size * 100 // (self._base_size or 1) - 100
            if growth < percentage or self._is_delayed():
                return
            log.info("Starting automatic rewriting of AOF on %d%% growth", growth)
        elif self._is_delayed():
            return
        with contextlib.suppress(OSError):  # `begin` logs the failure, and a later call retries.
            self.begin()

    def _is_delayed(self) -> bool:
        """Return whether to back off after repeated failures, each of which leaves an extra file behind."""
        now_ms = self._clock.monotonic_ms
        if self._failures < FAILURES_BEFORE_DELAY:
            self._delay_minutes = self._retry_at_ms = 0
            return False
        if self._file.is_waiting:  # This attempt leaves none, and no write is durable until it succeeds.
            return now_ms - self._started_ms < FIRST_REWRITE_RETRY_MS
        if self._retry_at_ms:
            if now_ms < self._retry_at_ms:
                return True
            self._retry_at_ms = 0
            return False
        self._delay_minutes = min(2 * self._delay_minutes or 1, DELAY_MAX_MINUTES)
        self._retry_at_ms = now_ms + self._delay_minutes * 60_000
        log.warning("Background AOF rewrite has repeatedly failed and triggered the limit, will retry in %d minutes",
                    self._delay_minutes)  # fmt: skip
        return True

    @property
    def size(self) -> int:
        """The total size of the base and incremental files."""
        return self._older_size + self._file.size

    def info(self) -> dict[str, str | int]:
        """Return the AOF fields of INFO persistence, in Redis's order."""
        file = self._file
        now_ms = self._clock.monotonic_ms
        fields: dict[str, str | int] = {
            "aof_enabled": int(file.is_on or file.is_waiting),
            "aof_by_default": int(self._config.has_default_aof),
            "aof_rewrite_in_progress": int(self.active),
            "aof_rewrite_scheduled": int(self.scheduled),
            "aof_initial_rewrite_pending": int(file.is_waiting or file.has_missing_file()),
            "aof_last_rewrite_time_sec": self._last_duration_seconds,
            "aof_current_rewrite_time_sec": (now_ms - self._started_ms) // 1000 if self.active else -1,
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
        """Record the current file sizes as the baseline for automatic rewrites."""
        files = self._file.files
        self._older_size = sum(map(files.size, files.manifest.files)) - self._file.size
        self._base_size = self._older_size + self._file.size

"""RDB snapshots: SAVE, BGSAVE, save points, forked children and their INFO fields.

At most one child saves, rewrites the AOF or serves a full sync at a time. The RDB file is only replaced by a complete
one. With stop-writes-on-bgsave-error and save points, writes are rejected from a failed BGSAVE until a save succeeds.
"""

import contextlib
import errno
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import PurePath
from types import MappingProxyType
from typing import Final, Protocol

from pyredis_cluster.gossip.model.slot_set import ALL_SLOTS, mask_of

from ..config.kinds import ConfigError
from ..execution.admission import Admission
from ..execution.client import CLIENT_PRIMARY, Client
from ..execution.command import CHECK_ANY, Command
from ..execution.context import NodeContext
from ..execution.observability.latency import LatencyMonitor
from ..host.files import temporary_rdb_path, write_all, write_snapshot_file
from ..host.system import HOST
from ..networking.reactor import Reactor
from ..protocol.errors import CommandError
from ..scripting.functions import Functions
from ..storage.codecs import lzf
from ..storage.keyspace import metadata
from .fork import Child, Content, Write, fork
from .lock import FileInUseError, FileLock
from .rdb.writer import Progress, aux_fields, write_snapshot

log = logging.getLogger("pyredis")

BGSAVE_RETRY_DELAY_MS: Final = 5000
"""Delay before the next automatic save after a failed one (Redis: CONFIG_BGSAVE_RETRY_DELAY)."""
_MISCONF = CommandError(
    "Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands that may "
    "modify the data set are disabled, because this instance is configured to report errors during writes if RDB "
    "snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the "
    "RDB error.",
    "MISCONF",
)
EndCallback = Callable[[bool], None]
"""Called once with whether the child succeeded."""


class ChildActiveError(OSError):
    """Another persistence child is already running."""


class ReplicationHistory(Protocol):
    """Where the dataset stands in the replication stream. The files record it, to allow a partial sync later."""

    @property
    def snapshot_id(self) -> str: ...
    @property
    def stream_database(self) -> int: ...
    def history(self) -> bytes: ...


class SnapshotHooks(Protocol):
    """What snapshots need from the layers above."""

    @property
    def replication(self) -> ReplicationHistory: ...
    @property
    def append_only(self) -> AofPosition: ...
    def snapshot_aux(self, *, has_all_keys: bool) -> dict[bytes, bytes]: ...
    def prepare_child(self, title: str) -> None: ...


class AofPosition(Protocol):
    """Where the AOF stands. An RDB file records it, so that a restart loads the later of the two."""

    def position_aux(self) -> dict[bytes, bytes]: ...
    def is_leftover(self) -> bool: ...


@dataclass(eq=False)
class Persistence:
    """Writes RDB snapshots and manages the forked children."""

    context: NodeContext
    reactor: Reactor
    latency: LatencyMonitor
    functions: Functions
    hooks: SnapshotHooks

    def __post_init__(self) -> None:
        self._config = self.context.config
        self._clock = self.context.clock
        self._keyspace = self.context.keyspace
        self.lock = FileLock("dbfilename")
        self.child: Child | None = None
        self._child_count = 0
        self.saves = 0
        self.last_save = self._clock.instant()
        self.consecutive_failures = 0
        self.last_duration_seconds = -1
        self.last_cow_bytes = 0
        self.last_fork_us = 0
        self.forks = 0
        self.scheduled = False
        """Whether a background save starts as soon as no child is running (BGSAVE SCHEDULE)."""
        self._saved_dirty = self._keyspace.dirty
        self._dirty_at_fork = self._slots_at_fork = 0
        self._is_file_obsolete = False
        """Whether a full sync has replaced the dataset since the RDB file was written."""
        self._expects_file = self.has_file
        self._saved_slots = ALL_SLOTS if self.has_file else 0
        """In a cluster, the slots that may have keys in the RDB file, or in the one that a child is writing."""
        self._had_save_points = False
        """Whether a FLUSHALL that is not saved yet ran with save points. Its transaction may remove them."""
        self._child_keys = 0
        self._child_started_ms = 0
        self._last_try_ms = 0
        for name in ("save", "stop-writes-on-bgsave-error"):
            self._config.on_change(name, self._update_admission_check)
        for name in ("save", "dir", "dbfilename"):
            self._config.on_change(name, self._on_file_change)
        self._config.on_change("rdbcompression", self._configure_compression)
        self._configure_compression()

    def claim(self) -> None:
        """Lock the RDB file if there are save points, or raise FileInUseError. Otherwise the first save locks it."""
        if self._config.save and self._config.dbfilename:
            self.lock.acquire(self.rdb_path)

    def _on_file_change(self) -> None:
        self._expects_file = self.has_file
        self._saved_slots |= ALL_SLOTS if self.has_file else 0
        try:
            self.claim()
        except FileInUseError as error:
            raise ConfigError(error.strerror) from None

    def _configure_compression(self) -> None:
        lzf.enable(self._config.rdbcompression)

    @property
    def rdb_path(self) -> PurePath:
        """The path of the RDB file, relative to the working directory (`dir`)."""
        return PurePath(self._config.dbfilename)

    @property
    def has_file(self) -> bool:
        """Whether the RDB file exists."""
        return bool(self._config.dbfilename) and HOST.exists(self.rdb_path)

    def may_have_saved(self, slots: int) -> bool:
        """Return whether a restart without a running AOF could load keys of any slot in this bitmap."""
        return bool(self._saved_slots & slots)

    def on_aof_changed(self) -> None:
        """Record that a restart may load the AOF, with keys of any slot, until the next snapshot supersedes it."""
        self._saved_slots = self._slots_at_fork = ALL_SLOTS

    def _find_used_slots(self) -> int:
        return mask_of(self._keyspace.list_used_slots()) if self._config.cluster_enabled else 0

    @property
    def child_active(self) -> bool:
        """Whether a child is running for a save, an AOF rewrite or a full sync."""
        return self.child is not None

    @property
    def can_fork(self) -> bool:
        """Whether a background snapshot may start: no child is running, and no transaction or script is half done."""
        # 1. A script is busy. 2. A snapshot has its first writes, at the offset from before them. 3. The journal
        # repeats those writes.
        return self.child is None and self.context.journal.held is None

    @property
    def is_save_pending(self) -> bool:
        """Whether a snapshot is scheduled or may be running, on a disk that is not failing."""
        return (self.scheduled or self.child_active) and not self.consecutive_failures

    @property
    def changes(self) -> int:
        """Changes since the last save (rdb_changes_since_last_save)."""
        return self._keyspace.dirty - self._saved_dirty

    # -- Snapshots

    def snapshot_without_keys(self, *, with_functions: bool) -> bytes:
        """Return an RDB file that is empty or contains only the function libraries."""
        return b"".join(self.snapshot(slots=(), with_functions=with_functions))

    def snapshot(
        self,
        progress: Progress | None = None,
        *,
        slots: tuple[int, ...] | None = None,
        with_functions: bool = True,
        more_aux: Mapping[bytes, bytes] = MappingProxyType({}),
    ) -> Iterator[bytes]:
        """Return the chunks of an RDB file of the current dataset, including its replication ID and offset."""
        replication = self.hooks.replication
        aux = aux_fields(
            now_ms=self._clock.real_unix_ms,
            used_memory_bytes=HOST.private_bytes(),
            repl_id=replication.snapshot_id,
            repl_offset=self.context.journal.offset,
            stream_database=replication.stream_database,
        )
        aux |= {**self.context.journal.to_aux(), **self.hooks.snapshot_aux(has_all_keys=slots is None), **more_aux}
        aux |= metadata.to_aux(self._keyspace) if slots is None else {}
        checksum = self._config.rdbchecksum
        functions = self.functions.codes if with_functions else ()
        return write_snapshot(
            self._keyspace, slots=slots, aux=aux, functions=functions, checksum=checksum, progress=progress
        )

    def save(self) -> bool:
        """Write the RDB file in the foreground (SAVE) and return whether that succeeded. O(data)."""
        self.saves += 1
        self._saved_slots |= (slots := self._find_used_slots())
        try:
            fsync = self._config.rdb_save_incremental_fsync
            self._protect_damaged_files()
            self.lock.acquire(self.rdb_path)
            chunks = self.snapshot(self._new_progress(), more_aux=self.hooks.append_only.position_aux())
            write_snapshot_file(self.rdb_path, chunks, incremental_fsync=fsync)
        except OSError as error:
            log.warning("Failed saving the DB: %s", error)
            return False
        log.info("DB saved on disk")
        self._record_success(self._keyspace.dirty, slots)
        return True

    def _protect_damaged_files(self) -> None:
        if self.context.state.is_damaged:
            raise OSError(errno.EIO, "this node's data files are damaged, and it has no data to replace them with")

    def _record_success(self, dirty: int, slots: int) -> None:
        self._saved_dirty, self._saved_slots = dirty, slots
        self._is_file_obsolete, self._expects_file = False, True
        self.last_save = self._clock.instant()
        self.consecutive_failures = 0
        self._update_admission_check()

    def bgsave(self, on_end: EndCallback = lambda ok: None) -> None:
        """Start writing the RDB file in a child.

        Raises:
            OSError: If the fork fails, a child is already running, or another node owns the file.
        """
        path, fsync = self.rdb_path, self._config.rdb_save_incremental_fsync
        write = partial(write_snapshot_file, path, incremental_fsync=fsync)

        def on_exit(child: Child) -> None:
            self._on_save_exit(child)
            on_end(child.error is None)

        if self.child is None:
            self._last_try_ms = self._clock.monotonic_ms
            self._dirty_at_fork, self._slots_at_fork = self._keyspace.dirty, self._find_used_slots()
            self._saved_slots |= self._slots_at_fork
        try:
            self.lock.acquire(path)
            # The AOF grows while the child runs.
            snapshot = partial(self.snapshot, more_aux=self.hooks.append_only.position_aux())
            self._fork_snapshot("pyredis-rdb-bgsave", snapshot, write, on_exit)
        except ChildActiveError:
            raise
        except OSError as error:
            log.warning("Can't save in background: %s", error.strerror)
            self._record_failure()
            raise
        assert self.child is not None
        log.info("Background saving started by pid %d", self.child.pid)

    def fork_to_pipe(self, write_fd: int, on_end: EndCallback = lambda ok: None) -> None:
        """Fork a child that writes a snapshot to a blocking descriptor. Raises OSError like `fork`.

        The caller must then close its own `write_fd`, so that the reader sees EOF when the child exits.
        """

        def on_exit(child: Child) -> None:
            if child.error is None:
                log.info("Background RDB transfer terminated with success")
            else:
                log.warning("Background transfer error: %s", child.error)
            on_end(child.error is None)

        self._fork_snapshot("pyredis-rdb-to-slaves", self.snapshot, partial(write_all, write_fd), on_exit, write_fd)
        assert self.child is not None
        log.info("Background RDB transfer started by pid %d", self.child.pid)

    def _fork_snapshot(
        self, title: str, content: Content, write: Write, on_exit: Callable[[Child], None], *keep: int
    ) -> None:
        """Like `fork`, for a child that counts in the RDB statistics."""

        def on_end(child: Child) -> None:
            self.last_cow_bytes = child.cow_bytes
            self.last_duration_seconds = (self._clock.monotonic_ms - self._child_started_ms) // 1000
            on_exit(child)

        self.fork(title, content, write, on_end, *keep)
        self.saves += 1
        self._child_started_ms = self._clock.monotonic_ms

    def fork(self, title: str, content: Content, write: Write, on_exit: Callable[[Child], None], *keep: int) -> Child:
        """Fork the exclusive persistence child.

        Raises:
            ChildActiveError: If one is already running.
            OSError: If the fork fails.
        """
        if self.child is not None:
            raise ChildActiveError("a child process is already running")
        self._protect_damaged_files()

        def on_end(child: Child) -> None:
            self.child = None
            on_exit(child)

        self.child = self.fork_concurrently(title, content, write, on_end, *keep)
        self._child_keys = sum(map(len, self._keyspace.databases))
        return self.child

    def fork_concurrently(
        self, title: str, content: Content, write: Write, on_exit: Callable[[Child], None], *keep: int
    ) -> Child:
        """Fork a child that neither waits for nor delays a save, an AOF rewrite or a full sync.

        Raises:
            OSError: If the fork fails.
        """

        def on_end(child: Child) -> None:
            self._child_count -= 1
            self.context.state.shares_memory = self._child_count > 0
            on_exit(child)

        def in_child(chunks: Iterable[bytes]) -> None:
            self.hooks.prepare_child(title)
            write(chunks)

        child = fork(self.reactor, content, in_child, self._new_progress(), on_end, *keep)
        self._child_count += 1
        self.context.state.shares_memory = True
        self.forks += 1
        self.last_fork_us = child.fork_us
        self.latency.add("fork", self.last_fork_us * 1000)
        return child

    def _new_progress(self) -> Progress:
        delay_us = self._config.rdb_key_save_delay
        return Progress((lambda: HOST.sleep(delay_us / 1e6)) if delay_us > 0 else None)

    def _on_save_exit(self, child: Child) -> None:
        if child.error is None:
            log.info("Background saving terminated with success")
            self._record_success(self._dirty_at_fork, self._slots_at_fork)
            return
        with contextlib.suppress(OSError):
            HOST.unlink(temporary_rdb_path(child.pid))
        log.warning("Background saving error: %s", child.error)
        if not child.killed:
            self._record_failure()

    def _record_failure(self) -> None:
        self.consecutive_failures += 1
        self._update_admission_check()

    def kill_child(self) -> None:
        """Cancel the running child, if any. This does not count as a failed save."""
        if self.child is not None:
            self.child.kill()

    # -- stop-writes-on-bgsave-error

    @property
    def rejects_writes(self) -> bool:
        """Whether the last save failed and the configuration forbids writes until one succeeds."""
        config = self._config
        return bool(self.consecutive_failures and config.stop_writes_on_bgsave_error and config.save)

    def _update_admission_check(self) -> None:
        self.context.admission.toggle(Admission.SNAPSHOT_ERROR, CHECK_ANY, self._reject_write, on=self.rejects_writes)

    @staticmethod
    def _reject_write(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        is_rejected = (command.is_write or command.name == "ping") and not client.flags & CLIENT_PRIMARY
        return _MISCONF if is_rejected else None

    # -- Dataset replacement

    def data_replaced(self) -> None:
        """Reset the change counter, and replace the RDB file of the old dataset after a full sync or an AOF load."""
        config = self._config
        # This node may be promoted and then restart before it reaches a save point.
        self.scheduled |= config.cluster_enabled and bool(config.save) and not config.appendonly
        self._saved_dirty = self._keyspace.dirty
        self._is_file_obsolete = True

    def reset_changes(self, changes: int) -> None:
        """Set the change counter to `changes` after a load, which does not itself count as a change."""
        self._saved_dirty = self._keyspace.dirty - changes

    # -- Commands and cron

    def on_flushall(self) -> None:
        """Handle FLUSHALL: cancel any child, and run `finish_flush` before the next command or reply.

        A snapshot that was taken now would have half of a transaction, and a replication offset from before the flush.
        """
        self.kill_child()
        # A snapshot from the middle of an AOF's replay would count as later than all of that AOF.
        if self.context.state.is_loading:
            return
        self._had_save_points |= bool(self._config.save)
        if not self.context.admission.has(Admission.FLUSH):
            self.context.admission.add(Admission.FLUSH, CHECK_ANY, lambda *_: self.finish_flush())
            self.reactor.before_commit.append(self.finish_flush)

    def finish_flush(self) -> None:
        """Once the transaction or script has ended, save if there are save points or if an AOF lacks the flush."""
        if self.context.admission.has(Admission.FLUSH) and self.context.journal.held is None:
            self.context.admission.remove(Admission.FLUSH)
            self.reactor.before_commit.remove(self.finish_flush)
            must_save, self._had_save_points = self._had_save_points or self._config.save, False
            # SHUTDOWN NOSAVE aborts a script halfway.
            if (must_save or self.hooks.append_only.is_leftover()) and not self.context.state.is_stopping:
                self.save()

    def has_saved_everything(self) -> bool:
        """Return whether the RDB file contains the current dataset."""
        return self._has_dataset and not (self.changes or self._is_file_obsolete) and HOST.exists(self.rdb_path)

    @property
    def _has_dataset(self) -> bool:
        return not (self.context.state.is_loading or self.context.state.is_damaged)

    def saves_on_shutdown(self, save: bool | None) -> bool:
        """Return whether `prepare_shutdown` would take a snapshot."""
        return self._has_dataset and (bool(self._config.save) if save is None else save)

    def prepare_shutdown(self, save: bool | None = None) -> bool:
        """Kill the child and take the final snapshot. Return False if that save fails.

        If `save` is None, save only when save points are configured. A partially loaded dataset is never saved.
        """
        if self.child is not None:
            log.warning("There is a child saving an .rdb. Killing it!")
            self.close()
        if not self.saves_on_shutdown(save):
            return True
        log.info("Saving the final RDB snapshot before exiting.")
        if self.save():
            return True
        log.warning("Error trying to save the DB, can't exit.")
        return False

    def close(self) -> None:
        """Kill the child and wait for it to exit."""
        if self.child is not None:
            child = self.child
            child.kill()
            child.wait()

    def cron(self) -> None:
        """Start a background save if one is scheduled, a save point is reached or the last one has failed."""
        if self.child is not None:
            return
        now_ms = self._clock.monotonic_ms
        may_try = not self.consecutive_failures or now_ms - self._last_try_ms > BGSAVE_RETRY_DELAY_MS
        if not may_try:
            return
        self._schedule_if_deleted()
        for seconds, changes in self._config.save:
            if self.changes >= changes and now_ms - self.last_save.monotonic_ms > seconds * 1000:
                log.info("%d changes in %d seconds. Saving...", changes, seconds)
                self.scheduled = True
                break
        if self.scheduled or self.rejects_writes:  # Without writes, a save point might never be reached.
            with contextlib.suppress(OSError):  # `bgsave` logs the failure, and a later call retries.
                self.bgsave()
                self.scheduled = False

    def _schedule_if_deleted(self) -> None:
        """Replace a deleted RDB file that a restart would need, and its lock. Without writes, no save point would."""
        if not self._config.save or self._config.appendonly:
            return
        with contextlib.suppress(OSError):
            self.claim()
            if self._expects_file and not self.has_file:
                log.warning("%s has been deleted. Saving it again.", self.rdb_path)
                self._expects_file, self.scheduled = False, True

    # -- INFO

    def info(self, *, is_rewriting_aof: bool) -> dict[str, str | int]:
        """Return the RDB fields of INFO persistence, in Redis's order."""
        child = self.child
        is_saving = child is not None and not is_rewriting_aof
        now_ms = self._clock.monotonic_ms
        running_seconds = (now_ms - self._child_started_ms) // 1000 if is_saving else -1
        return {
            "current_cow_peak": child.cow_bytes if child is not None else 0,
            "current_cow_size": child.cow_bytes if child is not None else 0,
            "current_cow_size_age": 0,
            "current_fork_perc": self._fork_percent(),
            "current_save_keys_processed": child.keys_done if child is not None else 0,
            "current_save_keys_total": self._child_keys if child is not None else 0,
            "rdb_changes_since_last_save": self.changes,
            "rdb_bgsave_in_progress": int(is_saving),
            "rdb_last_save_time": self.last_save.unix_ms // 1000,
            "rdb_last_bgsave_status": "err" if self.consecutive_failures else "ok",
            "rdb_last_bgsave_time_sec": self.last_duration_seconds,
            "rdb_current_bgsave_time_sec": running_seconds,
            "rdb_saves": self.saves,
            "rdb_saves_consecutive_failures": self.consecutive_failures,
            "rdb_last_cow_size": self.last_cow_bytes,
        }

    def _fork_percent(self) -> str:
        if self.child is None or not self._child_keys:
            return "0.00"
        return f"{self.child.keys_done * 100 / self._child_keys:.2f}"

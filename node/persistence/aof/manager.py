"""The append-only file: enabling it, flushing it before replies, and handling disk errors (Redis: aof.c).

With `appendfsync always`, the commit barrier holds each reply until its write is on disk. The writes that arrive during
one fsync form the *group* of the next. While the disk is failing, writes are rejected and unwritten data is kept for a
retry.
"""

import enum
import logging
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import PurePath
from typing import Final, Protocol

from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model.transitions import Transitions

from ...config.kinds import ConfigError
from ...execution.admission import Admission
from ...execution.blocking import Blocking
from ...execution.client import CLIENT_PRIMARY, Client
from ...execution.command import CHECK_ANY, Command
from ...execution.commit.barrier import CommitBarrier
from ...execution.connection import close_unanswered
from ...execution.context import NodeContext
from ...execution.observability.latency import LatencyMonitor
from ...host.files import TrackedPath, sync_path, write_snapshot_file
from ...host.internal_errors import panic
from ...host.system import HOST
from ...networking.reactor import Reactor, Wakeup
from ...protocol.errors import CommandError
from ...storage.codecs.errors import LoadError
from ...storage.journal.backlog import Backlog
from ..fsync_thread import Disk
from ..latest import position_aux
from ..snapshots import Persistence, ReplicationHistory
from . import inventory
from .directory import AofFiles
from .group_delay import GroupDelay
from .rewrite import AofRewriter
from .writer import AofWriter

log = logging.getLogger("pyredis")

WRITEBACK_MS: Final = 30_000
"""When even `appendfsync no` syncs a write, as Linux would. Until then the backlog keeps it."""
SYNC_INTERVAL_MS: Final = 1000
POSTPONED_MAX_MS: Final = 2000
"""With `everysec`, the longest that a write is postponed for a running fsync."""
HUNG_NS: Final = 15_000_000_000
"""With `always`, the node stops answering once an fsync has taken this long, so that a replica takes over."""

LOG_INTERVAL_MS: Final = 30_000
"""The interval between log messages about a persistent error."""

_REBUILDING = CommandError("The append-only file is being rebuilt. Try again when the rewrite has ended", "TRYAGAIN")


class BacklogOwner(Protocol):
    """Holds the replication backlog, from which the file is written."""

    backlog: Backlog | None

    def open_backlog(self) -> None: ...


class AofSource(ReplicationHistory, Protocol):
    """The replication stream that the AOF records."""

    @property
    def primary(self) -> BacklogOwner: ...
    def on_aof_progress(self) -> None:
        """Handle a change of `logged_offset` or `durable_offset`."""


class AofHooks(Protocol):
    """What the AOF needs from the layers above."""

    @property
    def replication(self) -> AofSource: ...


class State(enum.Enum):
    """The state of the append-only file."""

    OFF = 0
    FIRST_REWRITE = 1
    """Enabled, but waiting for the rewrite that creates the base file."""
    ON = 2


_TRANSITIONS: Final = Transitions(
    {
        State.OFF: {State.ON, State.FIRST_REWRITE, State.OFF},  # `close` may follow a failed `open`.
        State.FIRST_REWRITE: {State.ON, State.OFF, State.FIRST_REWRITE},  # Each full sync starts it again.
        State.ON: {State.OFF, State.FIRST_REWRITE},
    }
)


@dataclass(eq=False)
class AppendOnlyFile:
    """Writes the journal to the AOF. Call `open` at startup; `flush` then runs before replies are sent."""

    context: NodeContext
    blocking: Blocking
    reactor: Reactor
    barrier: CommitBarrier
    clients: dict[int, Client]
    latency: LatencyMonitor
    persistence: Persistence
    hooks: AofHooks

    def __post_init__(self) -> None:
        self._config = self.context.config
        self._clock = self.context.clock
        self._journal = self.context.journal
        self.state = State.OFF
        self.flush_sleep_us = 0
        """An artificial delay before each write (DEBUG AOF-FLUSH-SLEEP)."""
        self.error: OSError | None = None
        """The current write error, if any."""
        self.was_deleted = False
        """Whether a file was deleted while the AOF was on, and no rewrite has replaced it yet."""
        self.delayed_fsyncs = 0
        self.files = AofFiles(self._config)
        self.rewriting = AofRewriter(self)
        self._wakeup: Wakeup | None = None
        self._disk = Disk(self._wake_up)
        self._timer = Disk(self._wake_up, "group-delay")  # Trio's timers are too coarse while the reactor is busy.
        self._group_delay = GroupDelay(lambda seconds: self._timer.begin(partial(HOST.sleep, seconds)))
        self._writer: AofWriter | None = None
        self._directory: TrackedPath | None = None
        """Where the writer's file is. CONFIG SET dir does not move it."""
        self._synced_sizes = inventory.SyncedSizes(self.files.manifest_path, 0)
        self._awaited: AofWriter | None = None
        """The writer, while replies wait for its fsyncs."""
        self._next_sync_ms = self._postponed_since_ms = self._logged_ms = 0
        self._config.on_change("appendonly", self._on_appendonly_change)
        self._config.on_change("appendfsync", self._on_appendfsync_change)
        self._config.on_change("aof-disable-auto-gc", self.rewriting.clean)

    # -- Startup

    def open(self) -> None:
        """Start appending after the dataset has been loaded, if `appendonly` is set. Raises LoadError."""
        if not self._config.appendonly or self.context.state.is_damaged:
            return
        files = self.files
        manifest = files.manifest
        verb = "Opening" if manifest.increments else "Creating"
        try:
            files.claim()
            if not manifest.files:
                if files.list_paths():  # Their names are about to be used again.
                    log.warning("Moved the AOF files that no manifest lists to %s.", files.set_aside())
                manifest = manifest.with_base(files.name, is_rdb=self._config.aof_use_rdb_preamble, kept=0)
                assert manifest.base is not None
                write_snapshot_file(files.path(manifest.base), self.rewriting.base(), incremental_fsync=False)
                log.info("Creating AOF base file %s on server start", manifest.base.name)
            if not manifest.increments:
                manifest = files.add_increment(manifest)
            for entry in files.manifest.increments:  # Clients are about to see what the last process never synced.
                sync_path(files.path(entry))
            for entry in files.manifest.files:
                with suppress(OSError):  # Another user may own a file from Redis.
                    HOST.chmod(files.path(entry), 0o600)
            last = manifest.increments[-1]
            self._write_to(files.path(last), last.number)
            inventory.reset_synced_size(files.manifest_path, last.number, self.size)  # It may have been shortened.
            if manifest != files.manifest:
                files.put(manifest)
            else:
                files.save_inventory()  # It may be missing, damaged or out of date.
        except OSError as error:
            raise LoadError(f"Can't open the append-only file: {error}") from None
        log.info("%s AOF incr file %s on server start", verb, last.name)
        self.state = _TRANSITIONS.move(self.state, State.ON)
        self.rewriting.measure()

    def _write_to(self, path: PurePath, number: int, *, is_new: bool = False) -> None:
        """Switch to writing to `path` and close the previous file. Raises OSError."""
        header = self.files.encode_id(b"%d.incr" % number) + self._select_header()
        self._directory = TrackedPath(self.files.directory)
        self._wakeup = self._wakeup or Wakeup(self.reactor, self._on_disk_job_done)
        writer = AofWriter(self, self._disk, path, header=header, is_new=is_new)
        if self._writer is None:
            self.reactor.before_commit.append(self.flush)
        else:
            self._writer.close()
        self._synced_sizes.close()
        self._writer, self._synced_sizes = writer, inventory.SyncedSizes(self.files.manifest_path, number)
        self._update_barrier()

    def _update_barrier(self) -> None:
        """Make replies wait for the disk under `appendfsync always`, unless an error keeps clients from the data."""
        is_awaited = self._config.appendfsync == "always" and self.error is None
        before, self._awaited = self._awaited, self._writer if is_awaited else None
        if (before is None) != (self._awaited is None):
            self.barrier.synced = None if self._awaited is None else self.durable_offset
            self.barrier.on_conditions_changed()
            self.hooks.replication.on_aof_progress()

    def _select_header(self) -> bytes:
        """Return the SELECT that starts an empty file on a replica. On a primary, make the journal emit one."""
        if not self.context.state.is_replica:
            self._journal.database = -1
            return b""
        return encode_command([b"SELECT", b"%d" % self.hooks.replication.stream_database])

    def next_file(self) -> None:
        """Switch to a new incremental file at the start of a rewrite. Raises OSError."""
        files = self.files
        if self.state is State.FIRST_REWRITE:
            self._write_to(files.temporary_increment, files.manifest.next_increment_number, is_new=True)
            log.info("Creating AOF incr file %s on background rewrite", files.temporary_increment.name)
        elif self._writer is not None:
            # Complete this file first: only the last file may be truncated after a crash.
            self.flush(force=True)
            if self.error is not None:
                raise self.error
            if not self._writer.is_synced:
                self._sync(self._writer)
            manifest = files.add_increment(files.manifest)
            entry = manifest.increments[-1]
            HOST.touch(files.path(entry))
            files.put(manifest)
            self._write_to(files.path(entry), entry.number, is_new=True)
            log.info("Creating AOF incr file %s on background rewrite", entry.name)

    @property
    def is_on(self) -> bool:
        """Whether the files contain the dataset."""
        return self.state is State.ON

    @property
    def is_node_persistent(self) -> bool:
        """Whether this node writes data files of either kind, or has one that a restart would load."""
        config = self._config
        return bool(config.appendonly or config.save or self.files.has_own_data) or self.persistence.has_file

    def is_leftover(self) -> bool:
        """Return whether the AOF has files that a restart may load, but that get no more writes."""
        return not self.is_on and self.files.has_own_data

    @property
    def is_waiting(self) -> bool:
        """Whether the AOF is enabled but its first rewrite has not finished."""
        return self.state is State.FIRST_REWRITE

    @property
    def is_failing_to_sync(self) -> bool:
        """Whether `appendfsync always` is set, but a restart would not load the latest writes."""
        return (self.error is not None or self.is_waiting) and self._config.appendfsync == "always"

    def on_rewrite_finished(self) -> None:
        """Record that a rewrite has finished, so the files now contain the dataset."""
        if self.is_waiting:
            self.state, self.was_deleted = _TRANSITIONS.move(self.state, State.ON), False
            self.on_synced(self._writer.synced_size if self._writer else 0)
            self.context.admission.remove(Admission.AOF_REBUILD)
            self._on_fsync_done()

    def on_synced(self, size: int) -> None:
        """Record how much of the current file is on disk, so that damage to it cannot pass for a power cut."""
        if self.is_on:
            self._synced_sizes.save(size)

    @property
    def size(self) -> int:
        """The size of the current incremental file."""
        return 0 if self._writer is None else self._writer.size

    @property
    def syncing(self) -> bool:
        """Whether an fsync is in progress."""
        return self._writer is not None and self._writer.sync_job is not None and not self._writer.sync_job.done

    @property
    def unwritten_bytes(self) -> int:
        """The number of journal bytes not yet written to the file."""
        return 0 if self._writer is None else self._journal.offset - self._writer.offset

    @property
    def needed_from(self) -> int | None:
        """The first offset that the backlog must retain for the AOF, or None if no file is open."""
        return None if self._writer is None else self._writer.synced_offset + 1

    @property
    def synced_offset(self) -> int:
        """The journal offset up to which data is on disk, or -1 if the AOF is off or incomplete."""
        return -1 if self._writer is None or self.state is not State.ON else self._writer.synced_offset

    def logged_offset(self) -> int:
        """Return how much of the journal the replicas may have.

        Under `appendfsync always`, they get each group once it is in the file. So the disks sync at the same time, and
        a replica can be ahead of this node's files only after a power cut.
        """
        return self._journal.offset if self._awaited is None else self._awaited.offset

    def durable_offset(self) -> int:
        """Return how much of the journal is as durable as `appendfsync` demands before a reply."""
        if (writer := self._awaited) is None:
            return self._journal.offset
        skips_fsync = self._config.no_appendfsync_on_rewrite and self.persistence.child_active
        return writer.offset if skips_fsync else writer.synced_offset

    def position_aux(self) -> dict[bytes, bytes]:
        """Return the AUX field by which a restart compares an RDB file that is taken now with the AOF."""
        return position_aux(self.files, self.unwritten_bytes if self.is_on else None)

    # -- Writing

    def flush(self, force: bool = False) -> None:
        """Write pending journal data and fsync according to `appendfsync`. Runs before replies are sent."""
        writer = self._writer
        if writer is None or (self.error is not None and not force):
            return
        if writer.offset == self._journal.offset == writer.synced_offset and self.error is None:
            return
        try:
            self._write(writer, force)
            if self.error is not None:  # Only this shows that the disk works.
                self._sync(writer)
        except OSError as error:
            self._on_write_error(error)
        except Exception:
            panic("after an internal error, the AOF may lack or repeat a part of the journal")
        else:
            if self.error is not None and writer.offset == self._journal.offset:
                log.info("AOF write error looks solved, Redis can write again.")
                self._set_error(None)

    def _write(self, writer: AofWriter, force: bool) -> None:
        config = self._config
        policy = config.appendfsync
        skips_fsync = config.no_appendfsync_on_rewrite and self.persistence.child_active
        if writer.sync_job:
            self._poll_fsync(writer)
        if group_bytes := self._journal.offset - writer.offset:
            if policy == "always":
                if not (force or skips_fsync) and (writer.sync_job or self._group_delay.is_waiting(group_bytes)):
                    return
            elif policy == "everysec" and writer.sync_job and not force and self._may_postpone():
                return
            if self.flush_sleep_us:
                HOST.sleep(self.flush_sleep_us / 1e6)
            self._postponed_since_ms = 0
            started_ns = config.latency_monitor_threshold and HOST.monotonic_ns()
            writer.write()
            if started_ns:
                self.latency.add("aof-write", HOST.monotonic_ns() - started_ns)
        if skips_fsync or writer.sync_job or writer.offset == writer.synced_offset:
            return
        now_ms = self._clock.monotonic_ms
        if policy == "always" or now_ms >= (writer.dirty_ms + WRITEBACK_MS if policy == "no" else self._next_sync_ms):
            self._next_sync_ms = now_ms + SYNC_INTERVAL_MS
            writer.begin_sync()

    def _poll_fsync(self, writer: AofWriter) -> None:
        uncommitted_bytes = self._journal.offset - writer.synced_offset
        if writer.poll_sync():
            if self._awaited is not None:
                self.latency.add("aof-fsync-always", took_ns := HOST.monotonic_ns() - writer.sync_began_ns)
                if not self.context.state.is_replica:  # A replica gets its primary's groups.
                    self._group_delay.on_fsync(took_ns, uncommitted_bytes)
            self._on_fsync_done()

    def _wake_up(self) -> None:
        if self._wakeup is not None:
            self._wakeup.trigger()

    def _on_disk_job_done(self) -> None:
        self.reactor.schedule(self.barrier)  # `flush` runs first, and takes the result.

    def _on_fsync_done(self) -> None:
        self.blocking.check_conditions()
        self.hooks.replication.on_aof_progress()

    def _sync(self, writer: AofWriter) -> None:
        writer.sync()
        self._on_fsync_done()

    def _may_postpone(self) -> bool:
        """Return whether to postpone a write that the running fsync would block."""
        now_ms = self._clock.monotonic_ms
        self._postponed_since_ms = self._postponed_since_ms or now_ms
        if now_ms - self._postponed_since_ms < POSTPONED_MAX_MS:
            return True
        self.delayed_fsyncs += 1
        log.info("Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting "
                 "for fsync to complete, this may slow down Redis.")  # fmt: skip
        return False

    def _on_write_error(self, error: OSError) -> None:
        """Record a write error. The unsynced data stays in the backlog, and `cron` retries it."""
        now_ms = self._clock.monotonic_ms
        if self.error is None or now_ms - self._logged_ms > LOG_INTERVAL_MS:
            self._logged_ms = now_ms
            log.warning("Error writing to the AOF file: %s", error.strerror)
        self.error = error
        if self._awaited is not None:
            # Disconnect instead of replying: an OK would promise durability for a write that may be lost.
            close_unanswered(self.clients, "AOF write failed")
        self._set_error(error)

    def _set_error(self, error: OSError | None) -> None:
        """Reject writes on a primary while there is a write error; otherwise accept them."""
        self.error = error
        self.context.admission.toggle(Admission.AOF_ERROR, CHECK_ANY, self._reject_write, on=self.error is not None)
        self._update_barrier()

    def _reject_write(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        rejects_reads = self.is_failing_to_sync  # They could show an unacknowledged write that a restart undoes.
        is_read = command.is_data_command or command.reveals_data  # DBSIZE, for example, is a server command.
        is_rejected = command.is_write or command.name == "ping" or (rejects_reads and is_read)
        if not is_rejected or client.flags & CLIENT_PRIMARY or self.context.state.is_replica:
            return None
        return self.rejection

    @property
    def rejection(self) -> CommandError | None:
        """The MISCONF reply for the current write error, or None if there is none."""
        if self.error is None:
            return None
        return CommandError(f"Errors writing to the AOF file: {self.error.strerror}", "MISCONF")

    # -- Enabling and disabling

    def _on_appendonly_change(self) -> None:
        """Apply CONFIG SET appendonly."""
        if self._config.appendonly and self.state is State.OFF:
            self.rewriting.abandon()  # No file has the writes since the fork of a rewrite that is running.
            self.state = _TRANSITIONS.move(self.state, State.FIRST_REWRITE)
            if not self.rewriting.begin_or_schedule():
                self.stop()
                raise ConfigError("Unable to turn on AOF. Check server logs.")
        elif not self._config.appendonly and self.state is not State.OFF:
            self._mark_end()
            self.stop()

    def _on_appendfsync_change(self) -> None:
        if self._awaited is not None:
            self.sync()  # The held replies still promise that.
        self._update_barrier()

    def _mark_end(self) -> None:
        """Show `import --until` that the file ends because the AOF was turned off, and not because writes did."""
        if self._writer is not None and self._config.aof_timestamp_enabled and self.sync():
            with suppress(OSError):
                self._writer.write(is_last=True)

    def sync(self) -> bool:
        """Flush and fsync the file whatever `appendfsync` is, and return whether it has every write."""
        self.flush(force=True)
        self._write_history()
        if self._writer is not None and self.error is None:
            try:
                self._sync(self._writer)
            except OSError as error:
                self._on_write_error(error)
        return self.error is None

    def stop(self) -> None:
        """Flush and fsync the file, then stop appending."""
        self.sync()
        self.rewriting.abandon()
        self.discard()
        self._set_error(None)
        self.state, self.was_deleted = _TRANSITIONS.move(self.state, State.OFF), False
        self.context.admission.remove(Admission.AOF_REBUILD)

    def discard(self) -> None:
        """Close the file without writing pending data, and clear any write error."""
        if self._writer is not None:
            self._writer.close()
            self._synced_sizes.close()
            self._writer = None
            self.persistence.on_aof_changed()
            self.reactor.before_commit.remove(self.flush)
            self._set_error(None)
            self.blocking.check_conditions()

    def data_replaced(self) -> None:
        """Rebuild the AOF, as after a full sync. The files lack the dataset until the rewrite finishes."""
        if self._awaited is not None:
            self.barrier.discard("the data is being replaced")  # Their writes may be gone, and their offsets too.
        if self._config.appendonly:
            self.rewriting.abandon()
            self.discard()
            self.state = _TRANSITIONS.move(self.state, State.FIRST_REWRITE)
            self.context.admission.add(Admission.AOF_REBUILD, CHECK_ANY, self._reject_until_rebuilt)
            self.rewriting.begin_or_schedule()

    def finish_rebuild(self) -> None:
        """Block until a replica's first rewrite ends, or that of `data_replaced`. Try once more if it fails."""
        is_rebuilding = self.context.admission.has(Admission.AOF_REBUILD)
        if not (is_rebuilding or (self.is_waiting and self.context.state.is_replica)):
            return
        self.rewriting.wait()
        if self.is_waiting:
            self.persistence.close()
            self.rewriting.begin_or_schedule()
            self.rewriting.wait()

    def has_missing_file(self) -> bool:
        """Return whether the AOF is on, but lacks a file that a restart would need. Writes would still succeed."""
        if self.is_on and self._directory is not None:
            directory = self._directory.locate()
            names = [self.files.manifest_path.name, *(entry.name for entry in self.files.manifest.files)]
            with suppress(OSError):
                return not all(HOST.exists(directory / name) for name in names)
        return False

    def rebuild_if_deleted(self) -> None:
        """Write the AOF again from memory if one of its files is gone, or another node may have changed them."""
        if self.has_missing_file() or not self._renew_lock():
            log.warning("A file in %s has been deleted. Rebuilding the AOF. Do not kill this node meanwhile.",
                        self.files.directory)  # fmt: skip
            self.was_deleted = True
            self.data_replaced()

    def _renew_lock(self) -> bool:
        if not self.is_on or self._directory is None:
            return True
        return self.files.lock.renew(self._directory.locate() / self.files.manifest_path.name)

    def on_first_rewrite_failed(self, error: OSError) -> None:
        """Reject writes if the rewrite was to replace lost files. Otherwise nothing would bound a crash's loss."""
        self.discard()
        if self.was_deleted:
            self._set_error(error)

    def _reject_until_rebuilt(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """Keep a replica that is promoted before its rewrite ends from serving data that a restart would not load."""
        must_be_durable = self._config.appendfsync == "always" and not self.context.state.is_replica
        return _REBUILDING if must_be_durable and (command.is_write or command.reads_keys) else None

    def cron(self) -> None:
        """Retry failed or postponed writes, run the `everysec` fsync and start any rewrite that is due."""
        writer = self._awaited
        if writer is not None and writer.sync_job and HOST.monotonic_ns() - writer.sync_began_ns > HUNG_NS:
            log.warning("An fsync of the AOF has not ended for 15 s. This node answers nothing until the disk does.")
            writer.wait()
        self.reactor.batch(lambda: self.flush(force=self.error is not None))
        self._write_history()
        self.rebuild_if_deleted()
        self.rewriting.cron()

    def _write_history(self) -> None:
        if self._writer is not None and self.error is None:
            with suppress(OSError):  # The next write reports it.
                self._writer.write_history()

    def close(self) -> None:
        """Flush and close the file at shutdown."""
        if self._writer is not None:
            log.info("Calling fsync() on the AOF file.")
            self.stop()
        self._disk.close()
        self._timer.close()
        if self._wakeup is not None:
            self._wakeup.close()
            self._wakeup = None
        self.files.lock.release()

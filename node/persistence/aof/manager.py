"""The append-only file: on and off, written before replies are sent, and what becomes of errors (Redis: aof.c).

Laws: with `appendfsync always` no reply leaves before its write is on the disk; while the disk fails, writes are
refused, and nothing that was acknowledged is lost.
"""

from __future__ import annotations

import enum
import logging
from contextlib import suppress
from time import perf_counter_ns, sleep
from typing import TYPE_CHECKING, Final

from pyredis_cluster.client.protocol.resp import encode_command

from ...config.kinds import ConfigError
from ...dispatch.command import CHECK_ANY, CHECK_WRITE, Command
from ...encodings.errors import LoadError
from ...errors import CommandError
from ...files import write_snapshot_file
from ...networking.client import CLIENT_PRIMARY, Client
from ..fsync_thread import Disk
from .directory import AofFiles
from .rewrite import Rewriting
from .writer import AofWriter

if TYPE_CHECKING:
    from pathlib import Path

    from ...server import Server

log = logging.getLogger("pyredis")

SYNC_INTERVAL_MS: Final = 1000
POSTPONED_MAX_MS: Final = 2000
"""With `everysec` a write waits so long for an fsync that is under way."""

LOG_INTERVAL_MS: Final = 30_000
"""How often an error that lasts is logged."""

_DISK_ERROR_RANK: Final = 31
_REBUILDING = CommandError("The append-only file is being rebuilt after a full sync", "TRYAGAIN")


class State(enum.Enum):
    """What `appendonly` has come to."""

    OFF = 0
    FIRST_REWRITE = 1
    """It was switched on, and there is no base yet that what is written belongs to."""
    ON = 2


class AppendOnlyFile:
    """`open()` at the start; `flush()` before replies are sent; `rewriting` makes it small again."""

    def __init__(self, server: Server) -> None:
        self.state = State.OFF
        self.flush_sleep_us = 0
        """DEBUG AOF-FLUSH-SLEEP: so long each write is held up."""
        self.error: OSError | None = None
        """Why writing fails; None if it doesn't."""
        self.delayed_fsyncs = 0
        self.files = AofFiles(server.config)
        self.rewriting = Rewriting(server, self)
        self._server = server
        self._disk = Disk()
        self._writer: AofWriter | None = None
        self._synced_ms = self._postponed_since_ms = self._logged_ms = 0
        server.config.on_change("appendonly", self._switched)
        server.config.on_change("aof-disable-auto-gc", self.rewriting.clean)

    # -- at the start

    def open(self) -> None:
        """open(): the data set is loaded; with `appendonly yes` it is appended to from now on. Raises LoadError."""
        if not self._server.config.appendonly:
            self.files.read(upgrade=False)
            return
        files = self.files
        manifest = files.manifest
        verb = "Opening" if manifest.increments else "Creating"
        try:
            files.make_directory()
            if not manifest.files:
                manifest = manifest.with_base(files.name, is_rdb=self._server.config.aof_use_rdb_preamble, kept=0)
                assert manifest.base is not None
                write_snapshot_file(files.path(manifest.base), self.rewriting.base(), incremental_fsync=False)
                log.info("Creating AOF base file %s on server start", manifest.base.name)
            if not manifest.increments:
                manifest = manifest.with_increment(files.name)
            self._write_to(files.path(manifest.increments[-1]))
            if manifest != files.manifest:
                files.put(manifest)
        except OSError as error:
            raise LoadError(f"Can't open the append-only file: {error}") from None
        log.info("%s AOF incr file %s on server start", verb, manifest.increments[-1].name)
        self.state = State.ON
        self.rewriting.measure()

    def _write_to(self, path: Path, *, is_new: bool = False) -> None:
        """From now on the stream goes into that file; the one before is closed. Raises OSError."""
        self._server.replication.primary.open_backlog()
        writer = AofWriter(self._server, self._disk, path, header=self._selection() if is_new else b"", is_new=is_new)
        if self._writer is None:
            self._server.reactor.commit_barrier.append(self.flush)
        else:
            self._writer.close()
        self._writer = writer

    def _selection(self) -> bytes:
        """A new file begins with a SELECT: ours, or on a replica, whose stream goes on as it was, this one."""
        link = self._server.replication.link
        if link is None:
            self._server.journal.database = -1
            return b""
        return encode_command([b"SELECT", b"%d" % link.client.db.index])

    def next_file(self) -> None:
        """next_file(): a rewrite begins: what comes from now on goes into a new file. Raises OSError."""
        files = self.files
        if self.state is State.FIRST_REWRITE:
            self._write_to(files.temporary_increment, is_new=True)
            log.info("Creating AOF incr file %s on background rewrite", files.temporary_increment.name)
        elif self._writer is not None:
            # The next file begins where this one ends, and only the last may be cut short.
            self.flush(force=True)
            if self.error is not None:
                raise self.error
            self._sync(self._writer)
            manifest = files.manifest.with_increment(files.name)
            entry = manifest.increments[-1]
            files.path(entry).touch(0o644)
            files.put(manifest)
            self._write_to(files.path(entry), is_new=True)
            log.info("Creating AOF incr file %s on background rewrite", entry.name)

    @property
    def is_on(self) -> bool:
        """Whether the files hold the data set."""
        return self.state is State.ON

    @property
    def is_waiting(self) -> bool:
        """Whether the files will hold the data set once a first rewrite is done."""
        return self.state is State.FIRST_REWRITE

    def rewritten(self) -> None:
        """rewritten(): the files hold the data set."""
        if self.is_waiting:
            self.state = State.ON
            self._server.dispatcher.remove_admission_check("aof-rebuild")
            self._server.blocking.check_conditions()

    @property
    def size(self) -> int:
        """The size of the file that is written to."""
        return 0 if self._writer is None else self._writer.size

    @property
    def syncing(self) -> bool:
        """Whether an fsync is under way."""
        return self._writer is not None and self._writer.syncing

    @property
    def unwritten_bytes(self) -> int:
        """What of the journal waits for its write."""
        return 0 if self._writer is None else self._server.journal.offset - self._writer.offset

    @property
    def needed_from(self) -> int | None:
        """The offset from which the backlog must keep the stream; None if nothing is written."""
        return None if self._writer is None else self._writer.synced_offset + 1

    @property
    def synced_offset(self) -> int:
        """Up to which offset of the journal everything is on the disk; -1 without a whole append-only file."""
        return -1 if self._writer is None or self.state is not State.ON else self._writer.synced_offset

    # -- writing

    def flush(self, *, force: bool = False) -> None:
        """flush(): the reactor is about to send replies: what they answer to is written, as `appendfsync` says."""
        writer = self._writer
        if writer is None or (self.error is not None and not force):
            return
        if writer.offset == self._server.journal.offset and writer.offset == writer.synced_offset:
            return
        try:
            self._write(writer, force=force)
        except OSError as error:
            self._failed(error)
        else:
            if self.error is not None and writer.offset == self._server.journal.offset:
                log.info("AOF write error looks solved, Redis can write again.")
                self.error = None
                self.update_gate()

    def _write(self, writer: AofWriter, *, force: bool) -> None:
        config = self._server.config
        policy = config.appendfsync
        latency = self._server.observation.latency
        if writer.settle():
            self._server.blocking.check_conditions()
        if writer.offset != self._server.journal.offset:
            if policy == "everysec" and writer.syncing and not force and self._may_postpone():
                return
            if self.flush_sleep_us:
                sleep(self.flush_sleep_us / 1e6)
            self._postponed_since_ms = 0
            began_ns = perf_counter_ns()
            writer.write()
            latency.add("aof-write", perf_counter_ns() - began_ns)
        spared = config.no_appendfsync_on_rewrite and self._server.persistence.child_active
        if spared or writer.offset == writer.synced_offset:
            return
        if policy == "always":
            began_ns = perf_counter_ns()
            self._sync(writer)
            latency.add("aof-fsync-always", perf_counter_ns() - began_ns)
        elif policy == "everysec" and not writer.syncing:
            now_ms = self._server.clock.now_ms
            if not 0 <= now_ms - self._synced_ms < SYNC_INTERVAL_MS:
                self._synced_ms = now_ms
                writer.begin_sync()

    def _sync(self, writer: AofWriter) -> None:
        writer.sync()
        self._server.blocking.check_conditions()

    def _may_postpone(self) -> bool:
        """Whether a write waits for the fsync under way, which would hold it up."""
        now_ms = self._server.clock.now_ms
        self._postponed_since_ms = self._postponed_since_ms or now_ms
        if now_ms - self._postponed_since_ms < POSTPONED_MAX_MS:
            return True
        self.delayed_fsyncs += 1
        log.info("Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting "
                 "for fsync to complete, this may slow down Redis.")  # fmt: skip
        return False

    def _failed(self, error: OSError) -> None:
        """What isn't on the disk stays in the backlog, and is tried again by `cron`."""
        now_ms = self._server.clock.now_ms
        if self.error is None or now_ms - self._logged_ms > LOG_INTERVAL_MS:
            self._logged_ms = now_ms
            log.warning("Error writing to the AOF file: %s", error.strerror)
        is_first, self.error = self.error is None, error
        self.update_gate()
        if is_first and self._server.config.appendfsync == "always":
            # Who gets no reply knows that the write may have been lost; an OK would say that it was not.
            for client in [*self._server.clients.values()]:
                if client.connection is not None and client.connection.has_pending_replies:
                    client.connection.close("its write can't be put on the disk")

    def update_gate(self) -> None:
        """update_gate(): a primary refuses writes while they can't be put on the disk."""
        if self.error is not None:
            self._server.dispatcher.add_admission_check("misconf-aof", CHECK_ANY, _DISK_ERROR_RANK, self._refuse_write)
        else:
            self._server.dispatcher.remove_admission_check("misconf-aof")

    def _refuse_write(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        refused = (command.is_write or command.name == "ping") and not client.flags & CLIENT_PRIMARY
        if not refused or self.error is None or self._server.is_replica:
            return None
        return CommandError(f"Errors writing to the AOF file: {self.error.strerror}", "MISCONF")

    # -- on and off

    def _switched(self) -> None:
        """CONFIG SET appendonly."""
        if self._server.config.appendonly and self.state is State.OFF:
            self.state = State.FIRST_REWRITE
            if not self.rewriting.begin_or_schedule():
                self.state = State.OFF
                raise ConfigError("Unable to turn on AOF. Check server logs.")
        elif not self._server.config.appendonly and self.state is not State.OFF:
            self.stop()

    def stop(self) -> None:
        """stop(): what was written is put on the disk; nothing more is written."""
        self.flush(force=True)
        self._write_history()
        if self._writer is not None and self.error is None:
            try:
                self._writer.sync()
            except OSError as error:
                log.warning("Fail to fsync the AOF file: %s", error.strerror)
        self.rewriting.abandon()
        self.discard()
        self.state = State.OFF
        self._server.dispatcher.remove_admission_check("aof-rebuild")

    def discard(self) -> None:
        """discard(): the file is closed as it is, what it lacks is not written, and no reason to refuse writes."""
        if self._writer is not None:
            self._writer.close()
            self._writer = None
            self.error = None
            self.update_gate()
            self._server.reactor.commit_barrier.remove(self.flush)
            self._server.blocking.check_conditions()

    def data_replaced(self) -> None:
        """data_replaced(): a full sync gave this node other data; until a rewrite is done the files hold the former."""
        if self.state is not State.OFF:
            self.rewriting.abandon()
            self.discard()
            self.state = State.FIRST_REWRITE
            self._server.dispatcher.add_admission_check(
                "aof-rebuild", CHECK_WRITE, _DISK_ERROR_RANK, self._reject_until_rebuilt
            )
            self.rewriting.begin_or_schedule()

    def _reject_until_rebuilt(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """Keep a replica that is promoted before its rewrite ends from acknowledging what a restart would not load."""
        is_promised = self._server.config.appendfsync == "always" and not self._server.is_replica
        return _REBUILDING if is_promised and command.is_write else None

    def cron(self) -> None:
        """cron(): a write that failed or was put off is tried again, and each second's are put on the disk."""
        self.flush(force=self.error is not None)
        self._write_history()
        self.rewriting.cron()

    def _write_history(self) -> None:
        if self._writer is not None and self.error is None:
            with suppress(OSError):  # The next write reports it.
                self._writer.write_history()

    def close(self) -> None:
        """close(): the node ends."""
        if self._writer is not None:
            log.info("Calling fsync() on the AOF file.")
            self.stop()
        self._disk.close()

"""Load the AOF in bounded steps: the base file, then the incremental files (Redis: loadAppendOnlyFiles).

An incomplete transaction is never applied. Only the last file may lack writes that were not synced. It is then
truncated to its valid prefix, provided that the rest can be the start of a valid write. Anything else that is invalid
raises DamageError.
"""

import contextlib
import logging
import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import PurePath
from typing import BinaryIO, Final

from pyredis_cluster.client.protocol.error_texts import UNKNOWN_COMMAND

from ...execution.client import Client
from ...execution.context import NodeContext
from ...execution.dispatch.replay import UNKNOWN, Replayer, ReplayError
from ...host.logging import user_data
from ...host.system import HOST, monotonic
from ...protocol.errors import is_internal_error, is_missing_dependency
from ...protocol.parser import RequestParser
from ...storage.codecs.errors import DamageError, LoadError, RdbFormatError
from ...storage.codecs.rdb import MAGIC, MAGIC_VALKEY
from ...storage.codecs.versions import DATA_VERSION, DATA_VERSION_MARK, check_version
from ..rdb.load import READ_BYTES, FileLoad, log_metadata
from . import inventory
from .blocks import BlockReader, is_damaged_header
from .directory import ID_AUX, ID_MARK, PART_AUX, AofFiles
from .manifest import BASE, FileEntry
from .writer import HISTORY_MARK

log = logging.getLogger("pyredis")

BULK_MAX_BYTES: Final = 1 << 40
"""Effectively unlimited: a value that was once accepted must load, whatever proto-max-bulk-len is now."""

_UNIX_LINE_ENDS: Final = (
    "a line ends with LF instead of CRLF, as after a conversion by Git or an editor. Use the original file"
)

CommandFilter = Callable[[list[list[bytes]]], list[list[bytes]]]
"""Takes the next commands and annotations in the file's order, and returns the commands to replay."""


class SnapshotIsLaterError(LoadError):
    """The AOF has lost writes that the RDB file has. Its size did not show that: they are zeros, or damaged."""


class AofLoad:
    """An AOF load, driven by iterating over `steps()`. The RDB file has the writes of the first `saved_bytes`."""

    def __init__(
        self,
        context: NodeContext,
        files: AofFiles,
        create_client: Callable[[], Client],
        load_functions: Callable[[list[bytes]], None],
        select: CommandFilter | None = None,
        *,
        saved_bytes: int = 0,
    ) -> None:
        self._saved_bytes = saved_bytes
        self._select = select
        self._create_client = create_client
        self._load_functions = load_functions
        self._context = context
        self.bytes_total = 0
        self.bytes_loaded = 0
        self.started = self._context.clock.instant()
        self.aux: dict[bytes, bytes] = {}
        """RDB AUX fields. Includes `repl-id` and the final `repl-offset` if the files record them."""
        self.expired: list[tuple[int, bytes]] = []
        self._files = files
        self._first_with_id: FileEntry | None = None
        self._has_skipped = False
        self._has_unchecked_tail = False
        """Whether the last commands have no checksum, so that Redis or an editor may have written them."""

    @property
    def may_be_from_redis(self) -> bool:
        """Whether anything has been loaded whose end lacks the annotations of a node."""
        return self._has_unchecked_tail or (self.bytes_total > 0 and self._first_with_id is None)

    def steps(self) -> Iterator[int]:
        """Load the files, yielding the number of keys or commands after each step. Raises LoadError."""
        self._files.read()
        files = self._files.manifest.files
        for entry in files:
            try:
                self.bytes_total += HOST.stat(self._files.path(entry)).st_size
            except OSError as error:
                reason = f"Unable to obtain the AOF file {entry.name} length. stat: {error.strerror}"
                is_missing = isinstance(error, FileNotFoundError)
                raise (DamageError(self._files.path(entry), 0, reason) if is_missing else LoadError(reason)) from None
        if not self.bytes_total and not any(self._files.recorded.sizes.values()):
            return
        for index, entry in enumerate(files):
            started = monotonic()
            is_last = not any(map(self._files.size, files[index + 1 :]))  # A failed rewrite leaves an empty file.
            yield from self._load_file(entry, is_last)
            kind = "base" if entry.kind == BASE else "incr"
            log.info("DB loaded from %s file %s: %.3f seconds", kind, entry.name, monotonic() - started)
        self._context.journal.has_local_writes |= self._has_unchecked_tail and b"repl-id" in self.aux

    def _load_file(self, entry: FileEntry, is_last: bool) -> Iterator[int]:
        path, adopt_id = self._files.path(entry), partial(self._adopt_id, entry)
        try:
            with HOST.open_reader(path) as file:
                rest = b""
                if file.read(len(MAGIC_VALKEY)).startswith((MAGIC, MAGIC_VALKEY)):
                    file.seek(0)
                    load = self._create_snapshot_load(path)
                    yield from self._read_snapshot(load, file, entry.name)
                    adopt_id(b" ".join(load.aux.get(field, b"") for field in (ID_AUX, PART_AUX)))
                    rest = load.reader.leftover
                else:
                    file.seek(0)
                start = file.tell() - len(rest)
                commands = _CommandReader(self._resume_stream(), entry.name, start, select=self._select, on_id=adopt_id)
                reader = BlockReader(file, commands.applied, self._find_synced_size(entry))
                yield from self._replay(reader, commands)
                is_invalid = reader.offset < reader.end or not commands.can_be_completed()
                has_unix_line_end = reader.has_unix_line_end(commands.end)
                is_damaged = reader.end < reader.synced_size or (
                    is_invalid and not (reader.is_cut_short(commands.end) or reader.has_lost_page(commands.end))
                )
            if commands.in_transaction:
                log.warning("Revert incomplete MULTI/EXEC transaction in AOF file %s", entry.name)
                commands.applied = _transaction_start(path, commands.applied, commands.end)
        except OSError as error:
            log.warning("Unrecoverable error reading the append only file %s: %s", entry.name, error.strerror)
            raise LoadError("Fatal error reading the append-only file, check server logs.") from error
        self._adopt_history(commands)
        if is_invalid and has_unix_line_end:
            raise DamageError(path, commands.applied, _UNIX_LINE_ENDS)
        if reader.size < reader.synced_size:
            remedy = f"If it was shortened on purpose, delete {self._files.name}.synced"
            raise DamageError(path, commands.applied, f"{reader.synced_size} bytes of it had been synced. {remedy}")
        if is_damaged:
            is_complete = is_last and reader.size >= self._files.recorded.sizes.get(entry, 0)
            if is_complete and self._saved_bytes == self.bytes_total:
                log.warning("%s is damaged at offset %d, but the RDB file has all its writes.", path, commands.applied)
                raise SnapshotIsLaterError
            reason = "Wrong checksum" if commands.can_be_completed() else "Bad file format"
            raise DamageError(path, commands.applied, f"{reason} reading the append only file {entry.name}")
        if commands.applied < (size := self._files.recorded.sizes.get(entry, 0)):
            raise DamageError(path, commands.applied, self._cite_inventory(f"it had {size} bytes"))
        if commands.applied < reader.size:
            if is_last and self.bytes_total - (reader.size - commands.applied) < self._saved_bytes:
                raise SnapshotIsLaterError
            self._handle_truncation(entry, commands.applied, is_last)

    def _cite_inventory(self, problem: str) -> str:
        remedy = "If you have replaced the whole AOF on purpose, delete the inventory"
        return f"{problem}, according to {self._files.name}.inventory. {remedy}"

    def _find_synced_size(self, entry: FileEntry) -> int | None:
        files = self._files
        if not self._context.config.aof_checksum:
            return None
        if entry.kind == BASE and files.manifest.increments:
            return files.size(entry)
        size = inventory.read_synced_size(files.manifest_path, entry)
        if size is not None and size > files.size(entry) and not self._first_with_id:  # Redis has created this AOF.
            log.warning(
                "%s has been shortened, and lacks writes: %d bytes had been synced. Unless you shortened the "
                "file on purpose, restore those writes from another node or a backup.",
                entry.name,
                size,
            )
            size = None
        if size is None:
            return 0 if self._first_with_id or files.recorded.sizes else None
        return size

    def _resume_stream(self) -> Client:
        """Return a client in the database that was last selected. A crash may have torn off a file's own SELECT."""
        client, index = self._create_client(), self.aux.get(b"repl-stream-db", b"")
        if index.isdigit() and int(index) < len(self._context.keyspace.databases):
            client.select(int(index))
        return client

    def _replay(self, reader: BlockReader, commands: _CommandReader) -> Iterator[int]:
        """Replay up to the end of the file, or to its first invalid part."""
        has_blocks = False
        while reader.offset < reader.end and not commands.is_malformed:
            start, count = reader.offset, commands.count
            is_block = self._context.config.aof_checksum and commands.end == start and reader.is_at_block()
            if not (data := reader.read_blocks() if is_block else reader.read_unchecked()):
                return
            self.bytes_loaded += reader.offset - start
            commands.skip_headers(reader.offset - start - len(data))
            commands.is_checked = is_block
            for index in range(0, len(data), READ_BYTES):
                yield commands.feed(data[index : index + READ_BYTES])
            has_blocks |= is_block
            if commands.count > count:
                self._has_unchecked_tail = not is_block
                if has_blocks and not is_block:
                    commands.forget_history()  # Redis has appended these commands, so they are not from that history.

    def _adopt_id(self, entry: FileEntry, mark: bytes) -> None:
        """Require that all files have the same ID, and their original numbers. Redis's files record neither."""
        aof_id, _, part = mark.partition(b" ")
        named = re.search(rf"\.({entry.number}\.(base|incr))\.\w+$", entry.name)
        if part and named and named[1].encode() != part and self._context.config.aof_checksum:
            raise DamageError(self._files.path(entry), 0, "it is another file of the AOF, which has been renamed")
        first, recorded_id = self._first_with_id, self._files.recorded.aof_id
        # An incremental file gets its ID with its first write. Until then, only the inventory shows a foreign base.
        if entry.kind == BASE and aof_id and recorded_id not in (b"", aof_id):
            raise DamageError(self._files.path(entry), 0, self._cite_inventory("it is not a part of this AOF"))
        if aof_id and first is None:
            self._first_with_id, self._files.id = entry, aof_id
        elif aof_id and first and aof_id != self._files.id and self._context.config.aof_checksum:
            raise DamageError(self._files.path(entry), 0, f"it is not a part of the same AOF as {first.name}")

    def _adopt_history(self, commands: _CommandReader) -> None:
        """Adopt the file's last history annotation.

        The replication ID is unknown after commands without an annotation, or if any command was skipped.
        """
        self._has_skipped |= commands.has_skipped
        if commands.history and not self._has_skipped:
            self.aux |= {
                b"repl-id": commands.history[0],
                b"repl-offset": b"%d" % commands.history[1],
                b"repl-stream-db": b"%d" % commands.database,
            }
        elif commands.count:
            self.aux.pop(b"repl-id", None)

    def _create_snapshot_load(self, path: PurePath) -> FileLoad:
        return FileLoad(
            path,
            self._context.keyspace,
            self._context.config,
            # Expired keys are deleted by a command in an incremental file, or by normal expiry.
            expired_before_ms=None,
            verify_checksum=self._context.config.rdbchecksum and self._context.state.verifies_checksums,
        )

    def _read_snapshot(self, load: FileLoad, file: BinaryIO, name: str) -> Iterator[int]:
        is_base = name != self._context.config.appendfilename
        log.info("Reading RDB base file on AOF loading..." if is_base else "Reading RDB preamble from AOF file...")
        before = self.bytes_loaded
        try:
            for keys in load.read(file):
                self.bytes_loaded = before + load.bytes_loaded
                yield keys
        except RdbFormatError as error:
            log.warning("Error reading the RDB base file %s, AOF loading aborted: %s", name, error)
            raise load.explain(error, "Fatal error loading the append-only file's base, check server logs.") from error
        self.aux = load.reader.aux
        self._context.journal.load_aux(load.aux)
        self._load_functions(load.reader.functions)
        log_metadata(load.reader, self._context.clock.real_unix_ms)

    def _handle_truncation(self, entry: FileEntry, valid_size: int, is_last: bool) -> None:
        """Truncate an incomplete tail if that is allowed, and raise LoadError otherwise."""
        name, path = entry.name, self._files.path(entry)
        if self._context.config.aof_load_truncated:
            log.warning("!!! Warning: short read while loading the AOF file %s!!!", name)
            log.warning("!!! Truncating the AOF %s at offset %d !!!", name, valid_size)
            if not is_last:
                raise DamageError(path, valid_size, "Fatal error: the truncated file is not the last file")
            try:
                self._files.trim(entry, valid_size)
            except OSError as error:
                raise LoadError(f"Error truncating the AOF file {name}: {error.strerror}") from None
            log.warning("AOF %s loaded anyway because aof-load-truncated is enabled", name)
        else:
            raise LoadError(
                f"Unexpected end of file reading the append only file {name}. Run `pyredis-cluster inspect --repair` "
                "on this node's directory, or set the 'aof-load-truncated' configuration option to yes."
            )


class _CommandReader:
    """Parses and replays the commands of one file."""

    def __init__(
        self, client: Client, name: str, start: int, *, select: CommandFilter | None, on_id: Callable[[bytes], None]
    ) -> None:
        self._select = select
        self._on_id = on_id
        self._name = name
        self._parser = RequestParser(BULK_MAX_BYTES)
        self._parser.allows_inline = False
        self._parser.returns_annotations = select is not None
        self._client = client
        self._stream = Replayer(self._client, self._on_command_error)
        self._read_offset = start
        self.applied = start
        """The file offset up to which commands were applied. While a transaction is open, only a lower bound."""
        self.has_skipped = self.is_malformed = False
        self.is_checked = False
        """Whether the next data has passed a checksum, so that a node has written it."""
        self.count = 0
        self._history_mark: tuple[bytes, int, int] | None = None
        """From the last history annotation: the history, its journal offset and the file offset after it."""
        self._annotated_to = 0

    def feed(self, data: bytes) -> int:
        """Replay the commands that `data` completes and return their number. Raises LoadError."""
        commands = self._parser.feed(data)
        self._read_offset += len(data)
        if self._parser.annotations and not self._read_annotations():
            # This data is trimmed or refused as a whole, so it must not affect the history of what is kept.
            self.is_malformed, self._read_offset = True, self.applied + self._parser.tail_bytes
            return 0
        self.count += len(commands)
        try:
            self._stream.apply(commands if self._select is None else self._select(commands))
        except ReplayError as error:
            raise LoadError(str(error)) from None
        self.is_malformed = self._parser.error is not None
        if not self.in_transaction:
            self.applied = self.end
        return len(commands)

    def can_be_completed(self) -> bool:
        """Return whether the data after the last complete command, if any, is the start of a valid one."""
        return not self.is_malformed and self._parser.can_be_completed()

    def skip_headers(self, size: int) -> None:
        """Account for the block headers that have been removed from the next data."""
        self._read_offset += size
        self._shift_history_mark(size)

    def forget_history(self) -> None:
        self._history_mark = None

    def _shift_history_mark(self, size: int) -> None:
        """Annotations do not advance the journal offset."""
        if self._history_mark is not None:
            history, journal_offset, start = self._history_mark
            self._history_mark = history, journal_offset, start + size

    def _read_annotations(self) -> bool:
        """Follow the annotations, or return False and follow none if one is damaged."""
        if self._client.config.aof_checksum and any(is_damaged_header(line) for line, _ in self._parser.annotations):
            return False
        for line, after in self._parser.annotations:
            self._annotated_to = position = self._read_offset - after
            if line.startswith(DATA_VERSION_MARK):
                check_version(self._name, line.removeprefix(DATA_VERSION_MARK), DATA_VERSION, LoadError)
            if line.startswith(ID_MARK):
                self._on_id(line.removeprefix(ID_MARK))
            if line.startswith(HISTORY_MARK):
                offset, _, history = line.removeprefix(HISTORY_MARK).partition(b" ")
                self._history_mark = (history, int(offset[:19]), position) if offset.isdigit() else None
            else:
                self._shift_history_mark(len(line) + 2)
        self._parser.annotations.clear()
        return True

    @property
    def history(self) -> tuple[bytes, int] | None:
        """The replication history and the journal offset at `applied`, or None if not recorded."""
        if self._history_mark is None or self._annotated_to > self.applied:
            return None
        history, offset, start = self._history_mark
        return history, offset + self.applied - start

    @property
    def database(self) -> int:
        """The index of the currently selected database."""
        return self._client.db.index

    @property
    def end(self) -> int:
        """The file offset after the last complete command."""
        return self._read_offset - self._parser.tail_bytes

    @property
    def in_transaction(self) -> bool:
        """Whether a MULTI is waiting for its EXEC."""
        return bool(self._stream.held_bytes)

    def _on_command_error(self, reply: bytes, name: str) -> None:
        """Skip a failed command only if it has failed on the server that logged it too, or the operator says so."""
        if name == UNKNOWN and UNKNOWN_COMMAND.encode() in reply:
            command = reply.partition(b"'")[2].partition(b"'")[0].decode("utf-8", "backslashreplace")
            raise ReplayError(f"Unknown command '{command}' reading the append only file {self._name}")
        reason = user_data(reply[1:-2].decode(errors="replace"))
        loads_functions = name in ("function|load", "function|restore")
        may_be_local = loads_functions or is_internal_error(reply) or self._client.context.table.is_custom(name)
        # Replicas up to 0.4.0 logged the writes that they had skipped. Redis 6 logs a script that fails after a write.
        may_have_failed = (self.is_checked or name == "eval") and not (may_be_local or is_missing_dependency(reply))
        if not may_have_failed and not self._client.config.aof_skip_failed_commands:
            raise ReplayError(
                f"The command '{name}' in the append only file {self._name} failed: {reason}. If a module wrote it, "
                "load that version. Or use a snapshot from the server that wrote it. To drop such writes, start a "
                "node on this file with aof-skip-failed-commands."
            )
        if not self.has_skipped:
            self.has_skipped = True
            log.warning("A command in the AOF file %s failed and was skipped: %s: %s", self._name, name, reason)


def _transaction_start(path: PurePath, offset: int, end: int) -> int:
    """Return the file offset of the MULTI that opens the incomplete transaction.

    Parses commands from `offset` instead of searching, because a value may look like a MULTI command.
    """
    found = offset
    with HOST.open_reader(path) as file, contextlib.suppress(ValueError):  # The last command may be truncated too.
        file.seek(offset)
        while file.tell() < end and (line := file.readline()):
            start = file.tell() - len(line)
            if line.startswith(b"*"):
                args = [file.read(int(file.readline()[1:]) + 2)[:-2].upper() for _ in range(int(line[1:]))]
                if args == [b"MULTI"]:
                    found = start
    return found

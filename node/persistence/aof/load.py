"""Loading an append-only directory: its base, then its increments, in bounded steps (Redis: loadAppendOnlyFiles).

Laws: a transaction that isn't whole is not applied; only the last file may be cut short, and it is truncated to what
was read of it; damage in the middle of a file ends the start with the offset.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterator
from pathlib import Path
from time import perf_counter
from typing import TYPE_CHECKING, BinaryIO, Final

from ...encodings.errors import LoadError, RdbFormatError
from ...journal.replay import UNKNOWN, Replayer, ReplayError
from ...networking.client import CLIENT_PRIMARY, Client
from ...resp.parser import RequestParser
from ..rdb.load import READ_BYTES, FileLoad, log_metadata
from .manifest import BASE, FileEntry
from .writer import HISTORY_MARK

if TYPE_CHECKING:
    from ...server import Server
    from .directory import AofFiles

log = logging.getLogger("pyredis")

RDB_MARK: Final = b"REDIS"
BULK_MAX_BYTES: Final = 1 << 40
"""A value was accepted when it was written, whatever proto-max-bulk-len is now."""


class AofLoad:
    """Loads the files in steps: `for _ in load.steps(): ...`; counts what it did. `found` is whether there were any."""

    def __init__(self, server: Server, files: AofFiles) -> None:
        self.found = False
        self.keys_loaded = 0
        self.bytes_total = 0
        self.bytes_loaded = 0
        self.started_ms = server.clock.now_ms
        self.aux: dict[bytes, bytes] = {}
        """As an RDB file's: with `repl-id` and `repl-offset` if the files tell whose history they hold, and its end."""
        self.expired: list[tuple[int, bytes]] = []
        self._server = server
        self._files = files

    def steps(self) -> Iterator[int]:
        """steps() -> after each bounded part of the load, how much it had. Raises LoadError."""
        self._files.read()
        files = self._files.manifest.files
        self.found = bool(files)
        for entry in files:
            try:
                self.bytes_total += self._files.path(entry).stat().st_size
            except OSError as error:
                raise LoadError(f"Unable to obtain the AOF file {entry.name} length. stat: {error.strerror}") from None
        if not self.bytes_total:
            return
        for entry in files:
            started = perf_counter()
            is_last = entry is files[-1]
            yield from self._file(entry, is_last)
            kind = "base" if entry.kind == BASE else "incr"
            log.info("DB loaded from %s file %s: %.3f seconds", kind, entry.name, perf_counter() - started)

    def _file(self, entry: FileEntry, is_last: bool) -> Iterator[int]:
        path = self._files.path(entry)
        try:
            with open(path, "rb", buffering=0) as file:
                rest = b""
                if file.read(len(RDB_MARK)) == RDB_MARK:
                    file.seek(0)
                    load = self._snapshot(path)
                    yield from self._read_snapshot(load, file, entry.name)
                    rest = load.reader.leftover
                else:
                    file.seek(0)
                reading = _Commands(self._server, entry.name, file.tell() - len(rest))
                while rest or (rest := file.read(READ_BYTES)):
                    self.bytes_loaded += len(rest)
                    yield reading.feed(rest)
                    rest = b""
        except OSError as error:
            log.warning("Unrecoverable error reading the append only file %s: %s", entry.name, error.strerror)
            raise LoadError("Fatal error reading the append-only file, check server logs.") from error
        self._end(path, reading, is_last)
        self._keep_history(reading)

    def _keep_history(self, reading: _Commands) -> None:
        """What the file's last line about it says; commands without one belong to a history that nobody knows."""
        if reading.history:
            replid, *primary = reading.history[0].split(b" ", 1)
            self.aux |= {
                b"repl-id": replid,
                b"repl-offset": b"%d" % reading.history[1],
                b"repl-stream-db": b"%d" % reading.database,
                **({b"cluster-primary": primary[0]} if primary else {}),
            }
        elif reading.count:
            self.aux.pop(b"repl-id", None)

    def _snapshot(self, path: Path) -> FileLoad:
        server = self._server
        return FileLoad(
            path,
            server.keyspace,
            server.config,
            # What expired since is deleted by an entry of an increment, or when it is met.
            expired_before_ms=None,
            verify_checksum=server.config.rdbchecksum and server.loader.verify_checksums,
        )

    def _read_snapshot(self, load: FileLoad, file: BinaryIO, name: str) -> Iterator[int]:
        is_base = name != self._server.config.appendfilename
        log.info("Reading RDB base file on AOF loading..." if is_base else "Reading RDB preamble from AOF file...")
        before = self.bytes_loaded
        try:
            for keys in load.read(file):
                self.bytes_loaded = before + load.bytes_loaded
                yield keys
        except RdbFormatError as error:
            log.warning("Error reading the RDB base file %s, AOF loading aborted: %s", name, error)
            raise LoadError("Fatal error loading the append-only file's base, check server logs.") from error
        self.aux = load.reader.aux
        self._server.journal.open_slots.load_aux(load.aux)
        self.keys_loaded += load.keys_loaded
        self._server.loader.load_functions(load.reader.functions)
        log_metadata(load.reader, self._server.clock.now_ms)

    def _end(self, path: Path, reading: _Commands, is_last: bool) -> None:
        """The file is read: what is left over at its end is cut off, where that may be."""
        if not reading.unfinished_bytes:
            return
        name, whole = path.name, reading.end
        if reading.in_transaction:
            log.warning("Revert incomplete MULTI/EXEC transaction in AOF file %s", name)
            whole = _transaction_start(path, reading.applied)
        if self._server.config.aof_load_truncated:
            log.warning("!!! Warning: short read while loading the AOF file %s!!!", name)
            log.warning("!!! Truncating the AOF %s at offset %d !!!", name, whole)
            if not is_last:
                log.warning("Fatal error: the truncated file is not the last file")
                raise LoadError("Fatal error loading the append-only file, check server logs.")
            try:
                os.truncate(path, whole)
            except OSError as error:
                log.warning("Error truncating the AOF file %s: %s", name, error.strerror)
            else:
                log.warning("AOF %s loaded anyway because aof-load-truncated is enabled", name)
                return
        raise LoadError(
            f"Unexpected end of file reading the append only file {name}. You can: 1) Make a backup of your AOF file, "
            "then use redis-check-aof --fix <filename.manifest>. 2) Alternatively you can set the 'aof-load-truncated' "
            "configuration option to yes and restart the server."
        )


class _Commands:
    """The commands of one file, run as they come."""

    def __init__(self, server: Server, name: str, start: int) -> None:
        self._name = name
        self._parser = RequestParser(BULK_MAX_BYTES)
        self._parser.allows_inline = False
        self._client = Client(server, next(server.client_ids))
        self._client.flags |= CLIENT_PRIMARY
        self._client.user = server.users.superuser
        self._stream = Replayer(server, self._client, self._failed)
        self._read_to = start
        self.applied = start
        """Everything before this offset was applied; a transaction that is open begins behind it."""
        self._warned = False
        self.count = 0
        self._told: tuple[bytes, int, int] | None = None
        """The history, the journal's offset at the line that says so, and the file's behind that."""

    def feed(self, data: bytes) -> int:
        """feed(data) -> how many commands that completed. Raises LoadError."""
        commands = self._parser.feed(data)
        self._read_to += len(data)
        self.count += len(commands)
        if self._parser.annotations:
            self._annotated()
        try:
            self._stream.apply(commands)
        except ReplayError as error:
            raise LoadError(str(error)) from None
        if self._parser.error is not None:
            raise LoadError(
                f"Bad file format reading the append only file {self._name}, after offset {self.end}: make a backup of "
                "your AOF file, then use redis-check-aof --fix <filename.manifest>"
            )
        if not self.in_transaction:
            self.applied = self.end
        return len(commands)

    def _annotated(self) -> None:
        for line, after in self._parser.annotations:
            place = self._read_to - after
            if line.startswith(HISTORY_MARK):
                offset, _, history = line.removeprefix(HISTORY_MARK).partition(b" ")
                self._told = history, int(offset), place
            elif self._told is not None:
                history, offset_there, start = self._told
                self._told = history, offset_there, start + len(line) + 2  # such a line is no part of the journal
        self._parser.annotations.clear()

    @property
    def history(self) -> tuple[bytes, int] | None:
        """(history, the journal's offset at the end of the file) if the file says so."""
        if self._told is None:
            return None
        history, offset, start = self._told
        return history, offset + self.applied - start

    @property
    def database(self) -> int:
        """The one that the stream has selected at the end."""
        return self._client.db.index

    @property
    def end(self) -> int:
        """The offset after the last whole command."""
        return self._read_to - self._parser.tail_bytes

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction has begun that has no EXEC."""
        return bool(self._stream.held_bytes)

    @property
    def unfinished_bytes(self) -> int:
        """How much was read that can't be applied without more."""
        return self._parser.tail_bytes + self._stream.held_bytes

    def _failed(self, reply: bytes, name: str) -> None:
        """As in Redis, a command that fails changes nothing; one that doesn't exist ends the start."""
        if name == UNKNOWN and b"unknown command" in reply:
            command = reply.partition(b"'")[2].partition(b"'")[0].decode("utf-8", "backslashreplace")
            raise ReplayError(f"Unknown command '{command}' reading the append only file {self._name}")
        if not self._warned:
            self._warned = True
            log.warning("A command of the AOF file %s failed, as it must have when it was written: %s: %s",
                        self._name, name, reply[1:-2].decode(errors="replace"))  # fmt: skip


def _transaction_start(path: Path, offset: int) -> int:
    """Where the MULTI stands whose transaction isn't whole; all before `offset` was applied.

    The commands are gone through from there: a value may look like one.
    """
    found = offset
    with open(path, "rb") as file, contextlib.suppress(ValueError):  # the end may be torn, too
        file.seek(offset)
        while line := file.readline():
            start = file.tell() - len(line)
            if line.startswith(b"*"):
                args = [file.read(int(file.readline()[1:]) + 2)[:-2].upper() for _ in range(int(line[1:]))]
                if args == [b"MULTI"]:
                    found = start
    return found

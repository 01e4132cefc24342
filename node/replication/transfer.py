"""Receive a full sync and load it into a staging keyspace.

The served data does not change until the whole snapshot has been read and its checksum verified.
"""

import logging

from ..config.config import Config
from ..persistence.rdb.load import load_entries
from ..persistence.rdb.reader import SnapshotReader
from ..storage.codecs.errors import RdbFormatError
from ..storage.journal.journal import Journal
from ..storage.keyspace import metadata
from ..storage.keyspace.keyspace import Keyspace
from .identity import ID_LENGTH
from .lineage import LINEAGE_AUX, Branch, Lineage, parse_branches

log = logging.getLogger("pyredis")

HEADER_MAX_BYTES = 1024
DATABASE_DIGITS_MAX = 9


class TransferError(Exception):
    """The snapshot or its framing is invalid."""


class Transfer:
    """An incremental loader for the payload that follows +FULLRESYNC."""

    def __init__(self, keyspace: Keyspace, config: Config, replid: str, offset: int) -> None:
        self.replid = replid
        self.offset = offset
        self.total_bytes = -1
        """The size of the payload, or -1 if it is unknown or ends with an EOF marker."""
        self.read_bytes = 0
        self.started = False
        """Whether the payload's header has been read."""
        self.started_unix_ms = keyspace.clock.real_unix_ms
        self.keys_loaded = 0
        self.rest: bytes | None = None
        """The bytes after the payload, once that has ended."""
        self._database_count = len(keyspace.databases)
        self.staging = Keyspace(config, keyspace.clock, keyspace.rng, Journal(), keyspace.lazy_free, keyspace.hooks)
        self._reader = SnapshotReader(config, self._database_count)
        self._header = b""
        self._marker = b""
        self._trailer = b""

    @property
    def aux(self) -> dict[bytes, bytes]:
        return self._reader.aux

    @property
    def functions(self) -> list[bytes]:
        """The code of the function libraries in the snapshot."""
        return self._reader.functions

    @property
    def stream_database(self) -> int:
        """The database that the primary's stream has selected at the snapshot's offset (AUX repl-stream-db)."""
        digits = self._reader.aux.get(b"repl-stream-db", b"0")
        index = int(digits) if digits.isdigit() and len(digits) <= DATABASE_DIGITS_MAX else 0
        return index if index < self._database_count else 0

    @property
    def lineage(self) -> Lineage:
        return Lineage(parse_branches(self.aux.get(LINEAGE_AUX, b"")) or (Branch.of(self.replid),), self.offset)

    def includes(self, replid: str, offset: int) -> bool:
        """Return whether the snapshot is known to have the writes of a history up to `offset`."""
        return self.lineage.includes(replid, offset) or (replid == self.replid and offset <= self.offset)

    def feed(self, data: bytes) -> bytes | None:
        """Load more data, and return `rest`. Raises TransferError."""
        self.rest = self._feed_payload(data) if self.rest is None else self.rest + data
        return self.rest

    def _feed_payload(self, data: bytes) -> bytes | None:
        if not self.started:
            body = self._read_header(data)
            if body is None:
                return None
            data = body
        if self._marker:
            return self._feed_marked(data)
        rest = b""
        if self.read_bytes + len(data) > self.total_bytes:
            cut = self.total_bytes - self.read_bytes
            data, rest = data[:cut], data[cut:]
        self._load(data)
        if self.read_bytes < self.total_bytes:
            return None
        self._close()
        return rest

    def _read_header(self, data: bytes) -> bytes | None:
        self._header = (self._header + data).lstrip(b"\n")
        line, newline, body = self._header.partition(b"\n")
        if len(line) > HEADER_MAX_BYTES:
            raise TransferError("no payload header")
        if not newline:
            return None
        line = line.rstrip(b"\r")
        if line.startswith(b"$EOF:") and len(line) == 5 + ID_LENGTH:
            self._marker = line[5:]
        elif line.startswith(b"$") and line[1:].isdigit():
            self.total_bytes = int(line[1:])
        elif line.startswith(b"-"):
            raise TransferError(f"MASTER aborted replication with an error: {line[1:].decode(errors='replace')}")
        else:
            raise TransferError(f"bad payload header {line!r}")
        self.started = True
        kind = "with EOF" if self._marker else f"of {self.total_bytes} bytes"
        log.info("MASTER <-> REPLICA sync: receiving RDB %s from master into a staging dataset", kind)
        log.info("MASTER <-> REPLICA sync: Loading DB in memory")
        return body

    def _feed_marked(self, data: bytes) -> bytes | None:
        if not self._reader.finished:
            self._load(data)
            if not self._reader.finished:
                return None
            data = self._reader.leftover
        self._trailer += data
        if len(self._trailer) < ID_LENGTH:
            return None
        if self._trailer[:ID_LENGTH] != self._marker:
            raise TransferError("the end mark is missing")
        return self._trailer[ID_LENGTH:]

    def _load(self, data: bytes) -> None:
        self.read_bytes += len(data)
        try:
            entries = self._reader.feed(data)
            self.keys_loaded += len(entries)
            load_entries(self.staging, entries)
            if self._reader.finished:
                metadata.load_aux(self.staging, self.aux)
        except RdbFormatError as error:
            raise TransferError(str(error)) from error

    def _close(self) -> None:
        try:
            self._reader.close()
        except RdbFormatError as error:
            raise TransferError(str(error)) from error

    def drop(self) -> None:
        """Free the staging keyspace in the background."""
        self.staging.flush(lazily=True)
        self.staging.databases.clear()  # Break the reference cycle.

"""Loading a snapshot into a keyspace, in bounded steps."""

import logging
from collections.abc import Iterator
from contextlib import suppress
from pathlib import PurePath
from typing import BinaryIO, Final

from ...host.logging import user_data
from ...host.system import HOST
from ...native.binding import native
from ...storage.codecs.crc64 import crc64
from ...storage.codecs.errors import DamageError, LoadError, RdbFormatError
from ...storage.codecs.rdb import OPCODE_EOF
from ...storage.keyspace import metadata
from ...storage.keyspace.keyspace import Keyspace
from ...storage.types.base import Limits
from ...storage.types.packed import COLLECTIONS, packed
from .reader import Entry, SnapshotReader

log = logging.getLogger("pyredis")

READ_BYTES: Final = 1 << 18
"""The number of bytes that one step reads and stores."""


def load_entries(
    keyspace: Keyspace, entries: list[Entry], *, expired_before_ms: int | None = None, may_replace: bool = False
) -> list[tuple[int, bytes]]:
    """Store snapshot entries. Return the (database index, key) of those skipped as expired before `expired_before_ms`.

    Raises:
        RdbFormatError: If a key already exists and `may_replace` is false.
    """
    databases = keyspace.databases
    expired: list[tuple[int, bytes]] = []
    if native is not None and not may_replace:
        entries = native.put_entries(databases, entries, expired_before_ms)
    for index, key, value, expiry_ms in entries:
        if expiry_ms is not None and expired_before_ms is not None and expiry_ms < expired_before_ms:
            expired.append((index, key))
            continue
        database = databases[index]
        size = database.size
        stored = packed(value) if type(value) in COLLECTIONS else value
        if may_replace:
            database.store(key, stored)
        else:
            database.put(key, stored)
            if database.size == size:
                raise RdbFormatError(f"duplicated key {user_data(repr(key[:128]))} in database {index}")
            database.index_field_ttls(key, value)
        if expiry_ms is not None:
            database.set_expiry(key, expiry_ms)
    return expired


class FileLoad:
    """The loading of one snapshot file, with its progress."""

    def __init__(
        self,
        path: PurePath,
        keyspace: Keyspace,
        limits: Limits,
        *,
        expired_before_ms: int | None,
        may_replace: bool = False,
        verify_checksum: bool = True,
    ) -> None:
        self.reader = SnapshotReader(limits, len(keyspace.databases), verify_checksum=verify_checksum)
        self.keys_loaded = 0
        self.expired: list[tuple[int, bytes]] = []
        """The (database index, key) of the entries that were skipped as expired."""
        self.bytes_total = 0
        self.bytes_loaded = 0
        self.started = keyspace.clock.instant()
        self._path = path
        self._keyspace = keyspace
        self._expired_before_ms = expired_before_ms
        self._may_replace = may_replace
        self._is_cut_short = False

    @property
    def aux(self) -> dict[bytes, bytes]:
        """The AUX fields read so far."""
        return self.reader.aux

    def steps(self) -> Iterator[int]:
        """Load the file, yielding the number of keys in each step. Raise `OSError` or `RdbFormatError`."""
        with HOST.open_reader(self._path) as file:
            self.bytes_total = HOST.stat(self._path).st_size
            yield from self.read(file)

    def read(self, file: BinaryIO) -> Iterator[int]:
        """Like `steps`, for an open file. Bytes read beyond the snapshot's end are left in `reader.leftover`."""
        while not self.reader.finished:
            data = file.read(READ_BYTES)
            if not data:
                self._is_cut_short = True
                self.reader.close()
            self.bytes_loaded += len(data)
            entries = self.reader.feed(data)
            expired = load_entries(
                self._keyspace,
                entries,
                expired_before_ms=self._expired_before_ms,
                may_replace=self._may_replace,
            )
            self.keys_loaded += len(entries) - len(expired)
            self.expired += expired
            yield len(entries)
        metadata.load_aux(self._keyspace, self.aux)

    def explain(self, error: Exception, message: str) -> LoadError:
        """Return the error for a failed load: a file with a valid checksum only has something that this node lacks."""
        with suppress(OSError):
            # A checksum that has lost a final zero byte can still seem valid.
            if isinstance(error, RdbFormatError) and (self._is_cut_short or not verify_checksum(self._path)):
                return DamageError(self._path, 0, f"{error}. {message}")
        return LoadError(message)

    def run(self) -> None:
        """Load the whole file at once."""
        for _ in self.steps():
            pass


def verify_checksum(path: PurePath) -> bool | None:
    """Return whether a snapshot file has the right checksum, or None if it has none. Raises OSError. O(size)."""
    crc, end = 0, b""
    with HOST.open_reader(path) as file:
        while data := file.read(READ_BYTES):
            crc, end = crc64(data, crc), (end + data[-9:])[-9:]
    # Data that is followed by its CRC has the CRC 0. That stays true if final zeros are cut off.
    return crc == 0 and end[0] == OPCODE_EOF if any(end[-8:]) else None


def log_metadata(reader: SnapshotReader, now_ms: int) -> None:
    """Log a snapshot's metadata as Redis does, and anything that was skipped."""
    aux = reader.aux
    if b"redis-ver" in aux:
        log.info("Loading RDB produced by version %s", aux[b"redis-ver"].decode("utf-8", "replace"))
    if aux.get(b"ctime", b"").isdigit():
        log.info("RDB age %d seconds", max(0, now_ms // 1000 - int(aux[b"ctime"])))
    if aux.get(b"used-mem", b"").isdigit():
        log.info("RDB memory usage when created %.2f Mb", int(aux[b"used-mem"]) / (1 << 20))
    if reader.module_aux_skipped:
        log.warning("Skipped the auxiliary data of %d modules in the RDB", reader.module_aux_skipped)
    for key in reader.empty_keys:
        log.info("Loading the RDB: skipping empty key: %s", user_data(key.decode("utf-8", "backslashreplace")))

"""A sans-IO, incremental parser for RDB snapshots from files and sockets.

The parser buffers only the current incomplete element, and never allocates memory based on a declared length. Invalid
input raises `RdbFormatError` with its offset in the snapshot, after which the parser cannot be used.
"""

from collections.abc import Callable
from typing import Final

from ...host.logging import user_data
from ...native.binding import overridden_in_c
from ...storage.codecs import rdb
from ...storage.codecs.crc64 import crc64
from ...storage.codecs.errors import RdbFormatError
from ...storage.codecs.versions import DATA_VERSION, DATA_VERSION_AUX, check_version
from ...storage.keyspace.database import Value
from ...storage.types.base import LOADERS, Limits, packing_limits, read_value
from ...storage.types.hash import templates
from ...storage.types.hash.format import build_hash
from ...storage.types.module import read_parts
from ...storage.types.readers import PartsReader

HEADER_BYTES: Final = 9
CHECKSUM_BYTES: Final = 8
AUX_FIELDS_MAX: Final = 1024
EMPTY_KEYS_MAX: Final = 10
"""How many of the skipped empty keys are named in the log."""

Entry = tuple[int, bytes, Value, int | None]
"""A database index, a key, its value, and its expiry time in Unix milliseconds or None."""


class SnapshotReader:
    """Parses a snapshot from the bytes passed to `feed`.

    Attributes:
        finished: Whether the end marker and the checksum have been read.
        aux: The AUX fields read so far.
        functions: The source code of the function libraries.
    """

    __slots__ = (
        "_base", "_buffer", "_checked", "_collection", "_crc", "_database", "_database_count", "_expiry_ms",
        "_is_valkey", "_key", "_limits", "_needed", "_position", "_state", "_templates", "_thresholds",
        "_verify_checksum", "_waiting", "_waiting_bytes", "aux", "empty_keys", "empty_keys_skipped", "finished",
        "functions", "module_aux_skipped", "version",
    )  # fmt: skip

    def __init__(self, limits: Limits, database_count: int, *, verify_checksum: bool = True) -> None:
        self.aux: dict[bytes, bytes] = {}
        self.functions: list[bytes] = []
        self.module_aux_skipped = 0
        self.empty_keys_skipped = 0
        self.empty_keys: list[bytes] = []
        """The first few of the skipped keys, for the log."""
        self.finished = False
        self.version = 0
        self._is_valkey = False
        self._limits = limits
        self._thresholds = packing_limits(limits)
        self._database_count = database_count
        self._verify_checksum = verify_checksum
        self._state: Callable[[SnapshotReader, list[Entry]], None] = SnapshotReader._read_header
        self._buffer = b""
        self._position = 0
        self._base = 0
        """The snapshot offset of the buffer's first byte."""
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0
        self._needed = 1
        """The buffer length at which parsing can continue."""
        self._checked = 0
        """The buffer position up to which `_crc` has been computed."""
        self._crc = 0
        self._database = 0
        self._expiry_ms: int | None = None
        self._key = b""
        self._templates: dict[int, list[bytes]] = {}
        self._collection: PartsReader | None = None

    @property
    def offset(self) -> int:
        """The number of bytes consumed."""
        return self._base + self._position

    @property
    def leftover(self) -> bytes:
        """The bytes that were fed beyond the end of a finished snapshot."""
        return self._buffer[self._position :]

    def feed(self, data: bytes) -> list[Entry]:
        """Consume more bytes and return the entries that they complete. Raise `RdbFormatError` if they are invalid."""
        self._waiting.append(data)
        self._waiting_bytes += len(data)
        entries: list[Entry] = []
        kept = len(self._buffer) - self._position
        if self._needed > kept + self._waiting_bytes and not self.finished:
            return entries
        self._join()
        try:
            while not self.finished:
                self._state(self, entries)
        except rdb.NeedMoreData as error:
            self._needed = max(error.needed - self._position, 1)
            self._update_checksum(self._position)
        except RdbFormatError as error:
            raise RdbFormatError(error.reason, self._base + error.offset) from None
        return entries

    def take_part(self) -> Entry | None:
        """Remove and return the elements read so far of an incomplete collection, to keep memory bounded.

        `feed` later returns the key with the remaining elements. Streams are not split.
        """
        part = self._collection.take(self._limits) if self._collection is not None else None
        return None if part is None else (self._database, self._key, part, self._expiry_ms)

    def close(self) -> None:
        """Signal the end of the input. Raise `RdbFormatError` if the snapshot is incomplete."""
        if not self.finished:
            raise RdbFormatError("unexpected end of the snapshot", self.offset + self._waiting_bytes)

    def _join(self) -> None:
        self._base += self._position
        self._checked -= self._position
        self._buffer = b"".join((self._buffer[self._position :], *self._waiting))
        self._position = 0
        self._waiting.clear()
        self._waiting_bytes = 0

    def _update_checksum(self, position: int) -> None:
        if self._verify_checksum:
            self._crc = crc64(memoryview(self._buffer)[self._checked : position], self._crc)
        self._checked = position

    # States. Each parses from `_position`, and raises `NeedMoreData` at the end of the buffer.

    def _read_header(self, entries: list[Entry]) -> None:
        if len(self._buffer) < HEADER_BYTES:
            if not any(magic.startswith(self._buffer[: len(magic)]) for magic in (rdb.MAGIC, rdb.MAGIC_VALKEY)):
                raise RdbFormatError("wrong signature")
            raise rdb.NeedMoreData(HEADER_BYTES)
        self._is_valkey = self._buffer.startswith(rdb.MAGIC_VALKEY)
        if not self._is_valkey and not self._buffer.startswith(rdb.MAGIC):
            raise RdbFormatError("wrong signature")
        version = self._buffer[len(rdb.MAGIC_VALKEY if self._is_valkey else rdb.MAGIC) : HEADER_BYTES]
        first, last = (rdb.VERSION_VALKEY, rdb.VERSION_VALKEY) if self._is_valkey else (1, rdb.VERSION_MAX)
        if not version.isdigit() or int(version) < first or (int(version) > last and not self._limits.reads_newer_rdb):
            raise RdbFormatError(f"can't handle RDB format version {version.decode('ascii', 'replace')}")
        self.version = int(version)
        self._position = HEADER_BYTES
        self._state = SnapshotReader._read_entries

    @overridden_in_c("snapshot_reader__read_entries")
    def _read_entries(self, entries: list[Entry]) -> None:
        """Read one opcode or entry, or the start of a collection that is read in parts.

        The C version reads many entries at once, and returns small collections packed.
        """
        (code,), position = rdb.read_bytes(self._buffer, self._position, 1)
        if code >= rdb.OPCODE_MIN:
            self._read_opcode(code, position)
            return
        key, position = rdb.read_string(self._buffer, position)
        value_type = rdb.qualified_type(code, is_valkey=self._is_valkey)
        if value_type in templates.TYPES_WITH_ID:
            elements, self._position = templates.read_with_id(value_type, self._buffer, position, self._templates)
            self._add(entries, key, build_hash(elements, self._limits))
            return
        if value_type not in LOADERS:
            name = user_data(repr(key[:128])[1:])
            raise RdbFormatError(f"key {name} has the {rdb.describe_unsupported(value_type)}", self._position)
        value, self._position = read_value(value_type, self._buffer, position, self._limits)
        if isinstance(value, PartsReader):
            self._key = key
            self._collection = value
            self._state = SnapshotReader._read_collection
        else:
            self._add(entries, key, value)

    def _add(self, entries: list[Entry], key: bytes, value: Value | None) -> None:
        if value is None:
            self.empty_keys_skipped += 1
            if len(self.empty_keys) < EMPTY_KEYS_MAX:
                self.empty_keys.append(key)
        else:
            entries.append((self._database, key, value, self._expiry_ms))
        self._expiry_ms = None

    def _read_collection(self, entries: list[Entry]) -> None:
        collection = self._collection
        assert collection is not None
        while collection.remaining:
            self._position = collection.read(self._buffer, self._position)
        try:
            value = collection.build(self._limits)
        except RdbFormatError as error:
            raise RdbFormatError(error.reason, self._position) from None
        self._add(entries, self._key, value)
        self._collection = None
        self._state = SnapshotReader._read_entries

    def _read_opcode(self, opcode: int, position: int) -> None:
        """Read an opcode whose operands start at `position`. `_position` advances only if they are complete."""
        buffer = self._buffer
        if opcode == rdb.OPCODE_EXPIRETIME_MS:
            self._expiry_ms, position = self._read_integer(position, 8)
        elif opcode == rdb.OPCODE_EXPIRETIME:
            seconds, position = self._read_integer(position, 4)
            self._expiry_ms = seconds * 1000
        elif opcode == rdb.OPCODE_FREQ:
            _, position = self._read_integer(position, 1)
        elif opcode == rdb.OPCODE_IDLE or (opcode in rdb.OPCODES_ENTERPRISE and not self._is_valkey):
            _, position = rdb.read_length(buffer, position)
        elif opcode == rdb.OPCODE_SELECTDB:
            database, position = rdb.read_length(buffer, position)
            if database >= self._database_count:
                raise RdbFormatError(
                    f"the snapshot needs more than this node's {self._database_count} databases", position
                )
            self._database = database
        elif opcode in (rdb.OPCODE_RESIZEDB, rdb.OPCODE_SLOT_INFO):
            for _ in range(2 if opcode == rdb.OPCODE_RESIZEDB else 3):
                _, position = rdb.read_length(buffer, position)
        elif opcode == rdb.OPCODE_EOF:
            has_checksum = self.version >= rdb.VERSION_WITH_CHECKSUM
            self._state = SnapshotReader._read_checksum if has_checksum else SnapshotReader._finish
        else:
            position = self._read_metadata(opcode, position)
        self._position = position

    def _read_integer(self, position: int, width: int) -> tuple[int, int]:
        data, stop = rdb.read_bytes(self._buffer, position, width)
        return int.from_bytes(data, "little", signed=True), stop

    def _read_metadata(self, opcode: int, position: int) -> int:
        buffer = self._buffer
        if opcode == rdb.OPCODE_AUX:
            name, position = rdb.read_string(buffer, position)
            value, position = rdb.read_string(buffer, position)
            if name == DATA_VERSION_AUX:
                check_version("the snapshot", value, DATA_VERSION, RdbFormatError)
            if len(self.aux) < AUX_FIELDS_MAX:
                self.aux[name] = value
        elif opcode == rdb.OPCODE_FUNCTION2:
            code, position = rdb.read_string(buffer, position)
            self.functions.append(code)
        elif opcode == rdb.OPCODE_MODULE_AUX:
            _, position = read_parts(buffer, rdb.read_length(buffer, position)[1])
            self.module_aux_skipped += 1
        elif opcode == rdb.OPCODE_HASH_TEMPLATE and not self._is_valkey:
            position = templates.read_template(buffer, position, self._templates)
        elif opcode == rdb.OPCODE_FUNCTION_PRE_GA:
            raise RdbFormatError("functions in a pre-release format can't be read", position)
        else:
            record = rdb.qualified_type(opcode, is_valkey=self._is_valkey)
            raise RdbFormatError(rdb.describe_unsupported(record), self._position)
        return position

    def _read_checksum(self, entries: list[Entry]) -> None:
        start = self._position
        checksum, stop = rdb.read_bytes(self._buffer, start, CHECKSUM_BYTES)
        self._update_checksum(start)
        expected = int.from_bytes(checksum, "little")
        # A checksum of 0 means that none was computed (`rdbchecksum no`).
        if self._verify_checksum and expected not in (0, self._crc):
            raise RdbFormatError(f"RDB CRC error: {expected:016x} but computed {self._crc:016x}", start)
        self._position = stop
        self._finish(entries)

    def _finish(self, entries: list[Entry]) -> None:
        self.finished = True

"""Read an RDB file with bounded memory, and turn its keys into the commands that create them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import IO, NamedTuple

from pyredis_cluster.node.datatypes.rewrite import rewrite_key
from pyredis_cluster.node.encodings.errors import RdbFormatError
from pyredis_cluster.node.journal.optional import unwrap_optional
from pyredis_cluster.node.persistence.rdb.reader import SnapshotReader
from pyredis_cluster.node.values.stream.stream import Stream

from ..errors import OperatorError
from .values import AnyValue, prepare_decoding, to_payload

DATABASES_MAX = 16_384
_READ_BYTES = 1 << 17
_STREAM_DUMP_MAX_BYTES = 64 << 20
"""A larger stream is written entry by entry, to stay well below proto-max-bulk-len."""


@dataclass(frozen=True, slots=True)
class DatabaseMap:
    """The target database of each source database. Those that are not listed keep their numbers."""

    pairs: Mapping[int, int] = field(default_factory=dict)

    def __getitem__(self, database: int) -> int:
        if database not in self.pairs and database in self.pairs.values():
            raise OperatorError(
                f"the source uses database {database}, and --map-db puts another database there. "
                f"Add `--map-db {database}:N` with an unused N."
            )
        return self.pairs.get(database, database)

    def find_source(self, database: int) -> int | None:
        """Return the source database that goes into a target database, or None if there is none."""
        unlisted = None if database in self.pairs else database
        return next((source for source, target in self.pairs.items() if target == database), unlisted)

    def __str__(self) -> str:
        return " ".join(f"--map-db {source}:{target}" for source, target in sorted(self.pairs.items()))


class Record(NamedTuple):
    """A key, or one part of a large collection."""

    database: int
    key: bytes
    value: AnyValue
    expiry_ms: int | None
    is_first: bool
    is_last: bool

    def to_commands(self) -> Iterator[list[bytes]]:
        """Yield the commands that write this record. Those of a first part replace an existing key."""
        _, key, value, expiry_ms, is_first, is_last = self
        if isinstance(value, bytes) or (isinstance(value, Stream) and value.size_bytes(0) > _STREAM_DUMP_MAX_BYTES):
            yield from map(unwrap_optional, rewrite_key(key, value, expiry_ms))
        elif is_first and is_last:
            yield [b"RESTORE", key, b"%d" % (expiry_ms or 0), to_payload(value), b"ABSTTL", b"REPLACE"]
        else:
            if is_first:
                yield [b"UNLINK", key]
            yield from rewrite_key(key, value, expiry_ms if is_last else None)


@dataclass(frozen=True, slots=True)
class Chunk:
    """What `size_bytes` of a file contain."""

    size_bytes: int
    functions: Sequence[bytes]
    records: Sequence[Record]


@dataclass(slots=True)
class Snapshot:
    """An open RDB file.

    Attributes:
        name: What error messages call it.
        is_owned: Selects keys by source database and name. A node's file can have keys of slots that it does not own.
        aux: The file's AUX fields, once it has been read.
        unowned: The number of keys that `is_owned` rejected in the last pass.
    """

    name: str
    file: IO[bytes]
    databases: DatabaseMap = field(default_factory=DatabaseMap)
    is_owned: Callable[[int, bytes], bool] = lambda database, key: True
    aux: Mapping[bytes, bytes] = field(default_factory=dict)
    unowned: int = 0

    def read(self, *, in_parts: bool = True) -> Iterator[Chunk]:
        """Parse the file from its start. The records have target databases. Raise OperatorError if it is invalid."""
        reader = SnapshotReader(prepare_decoding(), DATABASES_MAX)
        self.aux, self.unowned = reader.aux, 0
        self.file.seek(0)
        is_first = True
        while not reader.finished:
            data = self.file.read(_READ_BYTES)
            functions_seen = len(reader.functions)
            try:
                if not data:
                    reader.close()
                entries = [(entry, True) for entry in reader.feed(data)]
                if in_parts and (part := reader.take_part()) is not None:
                    entries.append((part, False))
            except RdbFormatError as error:
                raise OperatorError(f"{self.name}: {error}") from error
            records = []
            for (database, key, value, expiry_ms), is_last in entries:
                if self.is_owned(database, key):
                    records.append(Record(self.databases[database], key, value, expiry_ms, is_first, is_last))
                else:
                    self.unowned += is_last
                is_first = is_last
            yield Chunk(len(data), reader.functions[functions_seen:], records)
        if reader.leftover or self.file.read(1):
            raise OperatorError(
                f"{self.name} has more data after the end of its snapshot, at offset {reader.offset}. "
                "If it is an append-only file, start a server on it and import that server."
            )

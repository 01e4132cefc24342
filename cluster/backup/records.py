"""Read an RDB file with bounded memory, and turn its keys into the commands that create them."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import compress, groupby, repeat
from operator import itemgetter
from typing import IO, NamedTuple

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, pinned_slot_of
from pyredis_cluster.node.persistence.rdb.batch import encode_batches
from pyredis_cluster.node.persistence.rdb.reader import Entry, SnapshotReader
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.scripting.functions import parse_shebang
from pyredis_cluster.node.storage.codecs.errors import RdbFormatError
from pyredis_cluster.node.storage.keyspace import metadata
from pyredis_cluster.node.storage.keyspace.slots import key_slot, slot_flags
from pyredis_cluster.node.storage.types.base import Commands
from pyredis_cluster.node.storage.types.rewrite import COMMAND_MAX_BYTES, rewrite_key
from pyredis_cluster.node.storage.types.stream.value import Stream

from ..admin.values import format_of, prepare_decoding, to_payload
from ..errors import OperatorError

DATABASES_MAX = 16_384
_READ_BYTES = 1 << 17
_STREAM_DUMP_MAX_BYTES = 4 << 20
"""A larger stream is written entry by entry, because a node in a small container has no room for a larger request."""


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


def _slots_of(entries: Sequence[Entry], database: int, unsharded: Collection[int]) -> Iterator[int]:
    if database in unsharded:
        return repeat(pinned_slot_of(database), len(entries))
    return map(key_slot, map(itemgetter(1), entries))


def _is_too_large(value: object) -> bool:
    if isinstance(value, bytes):
        return len(value) > COMMAND_MAX_BYTES
    return isinstance(value, Stream) and value.size_bytes(0) > _STREAM_DUMP_MAX_BYTES


class KeyGroup(NamedTuple):
    """Some keys for one target database, or one part of a large collection."""

    database: int
    entries: list[Entry]
    is_first: bool
    is_last: bool

    def split[Owner](self, owners: Sequence[Owner], unsharded: Collection[int]) -> dict[Owner, KeyGroup]:
        """Divide the keys among the owners of their slots."""
        shares: defaultdict[Owner, list[Entry]] = defaultdict(list)
        for slot, entry in zip(_slots_of(self.entries, self.database, unsharded), self.entries, strict=True):
            shares[owners[slot]].append(entry)
        return {owner: self._replace(entries=share) for owner, share in shares.items()}

    def sample_formats(self) -> dict[object, Entry]:
        """Return one entry for each value format. An empty string stands for a value that is too large for RESTORE."""
        samples = {bytes if type(entry[2]) is bytes else format_of(entry[2]): entry for entry in self.entries}
        return {kind: (*entry[:2], b"", None) if _is_too_large(entry[2]) else entry for kind, entry in samples.items()}

    @property
    def is_whole(self) -> bool:
        """Whether the entries have complete values, and not one part of a collection."""
        return self.is_first and self.is_last

    def is_split(self, entry: Entry) -> bool:
        """Return whether an entry's value takes more than one command."""
        return _is_too_large(entry[2]) or not (self.is_whole or isinstance(entry[2], bytes))

    def to_commands(self, *, in_batches: bool = True, replace: bool = True) -> Commands:
        """Yield the commands that write these keys, of which none may be split.

        Args:
            replace: If false, a command whose key exists fails with BUSYKEY, or is SET and replies with nil.
        """
        rewrite = partial(_rewrite, replace=replace)
        if in_batches:
            return (args for args, _ in encode_batches(self.entries, rewrite, replace=replace))
        return (args for entry in self.entries for args in rewrite(entry))


def _rewrite(entry: Entry, *, replace: bool) -> Commands:
    _, key, value, expiry_ms = entry
    if isinstance(value, bytes):
        [command] = rewrite_key(key, value, expiry_ms)
        yield command if replace else [*command, b"NX"]
    else:
        command = [b"RESTORE", key, b"%d" % (expiry_ms or 0), to_payload(value), b"ABSTTL"]
        yield [*command, b"REPLACE"] if replace else command


@dataclass(frozen=True, slots=True)
class Chunk:
    """What `size_bytes` of a file contain."""

    size_bytes: int
    groups: Sequence[KeyGroup]

    @property
    def key_count(self) -> int:
        """The number of keys that end in this chunk."""
        return sum(len(group.entries) for group in self.groups if group.is_last)


@dataclass(slots=True)
class Snapshot:
    """An open RDB file.

    Attributes:
        name: What error messages call it.
        slots: If given, keys in other slots are left out. A node's file can have keys of slots that it does not own.
        unsharded: The source's unsharded databases.
        is_from_cluster: Whether the source is known to be a cluster.
        addresses: The addresses of the source's nodes, if they are known.
        aux: The file's AUX fields, once it has been read.
        libraries: The code of each function library by name, once the file has been read.
        unowned: The number of keys that were left out in the last pass.
        has_foreign_metadata: Whether a C module saved data outside of keys, once the file has been read.
    """

    name: str
    file: IO[bytes]
    databases: DatabaseMap = field(default_factory=DatabaseMap)
    slots: frozenset[int] | None = None
    unsharded: Collection[int] = ()
    is_from_cluster: bool = False
    addresses: Collection[str] = ()
    aux: Mapping[bytes, bytes] = field(default_factory=dict)
    libraries: Mapping[bytes, bytes] = field(default_factory=dict)
    unowned: int = 0
    has_foreign_metadata: bool = False
    _is_owned: bytes | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        if self.slots is not None and len(self.slots) < SLOT_COUNT:
            self._is_owned = slot_flags(self.slots)

    def read(self, *, in_parts: bool = True) -> Iterator[Chunk]:
        """Parse the file from its start. Raise OperatorError if it is invalid."""
        reader = SnapshotReader(prepare_decoding(), DATABASES_MAX)
        self.aux, self.unowned = reader.aux, 0
        self.file.seek(0)
        is_first = True
        while not reader.finished:
            data = self.file.read(_READ_BYTES)
            try:
                if not data:
                    reader.close()
                entries = reader.feed(data)
                part = reader.take_part() if in_parts and not entries else None  # Only if it fills the chunk.
            except RdbFormatError as error:
                raise OperatorError(f"{self.name}: {error}") from error
            groups: list[KeyGroup] = []
            if entries and not is_first:
                groups += self._group([entries.pop(0)], is_first=False, is_last=True)
                is_first = True
            groups += self._group(entries, is_first=True, is_last=True)
            if part is not None:
                groups += self._group([part], is_first=is_first, is_last=False)
                is_first = False
            yield Chunk(len(data), groups)
        try:
            self.libraries = {parse_shebang(code)[0]: code for code in reader.functions}
        except CommandError as error:
            raise OperatorError(f"{self.name} has an invalid function library: {error}") from error
        self.has_foreign_metadata = reader.module_aux_skipped > 0
        if reader.leftover or self.file.read(1):
            raise OperatorError(
                f"{self.name} has more data after the end of its snapshot, at offset {reader.offset}. "
                "If it is an append-only file, give it the suffix .aof."
            )

    def read_number(self, name: bytes) -> int:
        """Return a numeric AUX field, or 0, once the file has been read."""
        value = self.aux.get(name, b"")
        return int(value) if value.isdigit() and len(value) < 20 else 0

    def read_metadata(self) -> dict[int, metadata.Metadata]:
        """Return the metadata of modules by target database, once the file has been read."""
        try:
            return {self.databases[index]: each for index, each in metadata.from_aux(self.aux).items() if each.entries}
        except RdbFormatError as error:
            raise OperatorError(f"{self.name}: {error}") from error

    def _group(self, entries: list[Entry], *, is_first: bool, is_last: bool) -> Iterator[KeyGroup]:
        for database, run in groupby(entries, itemgetter(0)):
            found = owned = [*run]
            if self._is_owned is not None:
                owned = [*compress(found, map(self._is_owned.__getitem__, _slots_of(found, database, self.unsharded)))]
            if is_last:
                self.unowned += len(found) - len(owned)
            if owned:
                yield KeyGroup(self.databases[database], owned, is_first, is_last)

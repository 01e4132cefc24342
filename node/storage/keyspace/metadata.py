"""Metadata: what modules store in a database besides keys, such as the definition of an index.

It is saved and replicated with the keys. In a cluster, that is a copy of the catalog's (see `cluster.catalog`).
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from ...protocol.errors import CommandError
from ..codecs.errors import RdbFormatError
from ..journal.journal import Journal

if TYPE_CHECKING:
    from .database import Database
    from .keyspace import Keyspace

SIZE_MAX_BYTES: Final = 16 << 20
"""The limit on the names and values of one database."""

AUX_FIELD: Final = b"pyredis-metadata"
HISTORY_BITS: Final = 32

Entries = Mapping[str, Mapping[bytes, bytes]]
"""Values by module and name."""

Changes = Mapping[str, Mapping[bytes, bytes | None]]
"""Like `Entries`, with None for a deletion."""


class Metadata(NamedTuple):
    """An immutable version of a database's metadata. Version 0 means that there has never been any."""

    version: int = 0
    entries: Entries = {}

    def apply(self, changes: Changes, version: int) -> Metadata:
        """Return a copy with some changes."""
        entries = dict(self.entries)
        for module, changed in changes.items():
            merged = {**entries.pop(module, {}), **changed}
            if kept := {name: value for name, value in merged.items() if value is not None}:
                entries[module] = kept
        return Metadata(version, entries)

    def changes_since(self, older: Metadata) -> Changes:
        changes = {}
        for module in {**older.entries, **self.entries}:
            old, new = older.entries.get(module, {}), self.entries.get(module, {})
            changes[module] = {name: new.get(name) for name in {**old, **new} if old.get(name) != new.get(name)}
        return changes

    @property
    def size_bytes(self) -> int:
        return sum(len(name) + len(value) for each in self.entries.values() for name, value in each.items())


def next_version(database: Database) -> int:
    """Return a higher version. Its random part tells it from those of other databases and histories."""
    count = (database.metadata.version >> HISTORY_BITS) + 1
    return count << HISTORY_BITS | database.keyspace.rng.getrandbits(HISTORY_BITS)


def check(database: Database, metadata: Metadata) -> Changes:
    """Return how new metadata differs from a database's.

    Raises:
        CommandError: If it is too large, or if a module is missing or rejects an entry.
    """
    if metadata.size_bytes > SIZE_MAX_BYTES:
        raise CommandError(f"The metadata of a database is limited to {SIZE_MAX_BYTES} bytes")
    changes = metadata.changes_since(database.metadata)
    database.keyspace.hooks.check_metadata(changes, metadata.entries)
    return changes


def replace(database: Database, metadata: Metadata, journal: Journal | None) -> None:
    """Replace a database's metadata and journal the difference, or raise as `check` does."""
    keyspace, changes = database.keyspace, check(database, metadata)
    database.metadata = metadata
    keyspace.dirty += 1
    if journal is not None:
        numbers = b"%d" % database.index, b"%d" % metadata.version
        journal.append(database.index, [b"METADATA", b"UPDATE", *numbers, msgpack.packb(changes)])
    for hook in keyspace.on_metadata_changed:
        hook(database)


def decode_changes(payload: bytes) -> Changes:
    """Decode and validate `Changes` in MessagePack, or raise CommandError."""
    try:
        changes: Changes = msgpack.unpackb(payload)
        if all(
            isinstance(module, str) and isinstance(name, bytes) and isinstance(value, bytes | None)
            for module, changed in changes.items()
            for name, value in changed.items()
        ):
            return changes
    except ValueError, AttributeError:
        pass
    raise CommandError("The metadata is corrupt")


def to_aux(keyspace: Keyspace) -> dict[bytes, bytes]:
    """Return the metadata of all databases as an AUX field of a snapshot, if there has ever been any."""
    used = [each for each in keyspace.databases if each.metadata.version]
    rows = [(each.index, each.metadata.version, msgpack.packb(each.metadata.entries)) for each in used]
    return {AUX_FIELD: msgpack.packb(rows)} if rows else {}


def from_aux(aux: Mapping[bytes, bytes]) -> dict[int, Metadata]:
    """Return a snapshot's metadata by database number, or raise RdbFormatError."""
    try:
        rows = msgpack.unpackb(aux[AUX_FIELD]) if AUX_FIELD in aux else ()
        return {int(index): Metadata().apply(decode_changes(payload), int(version)) for index, version, payload in rows}
    except ValueError, TypeError, CommandError:
        raise RdbFormatError("the metadata is corrupt") from None


def load_aux(keyspace: Keyspace, aux: Mapping[bytes, bytes]) -> None:
    """Replace the metadata of all databases with a snapshot's, or raise RdbFormatError."""
    loaded = from_aux(aux)
    try:
        for database in keyspace.databases:
            if (metadata := loaded.pop(database.index, Metadata())) != database.metadata:
                replace(database, metadata, None)
    except CommandError as error:
        raise RdbFormatError(error.message) from None
    if any(metadata.entries for metadata in loaded.values()):
        raise RdbFormatError(f"the snapshot needs more than this node's {len(keyspace.databases)} databases")

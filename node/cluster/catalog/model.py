"""The catalog as an immutable value. Each change makes the next version.

A later release adds state under new keys, which this one stores and passes on. Fields that it appends are ignored.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgpack
from pyredis_cluster.gossip.model.member import NO_CATALOG, CatalogStamp

from ...config.table import SECRET_LINES
from ...persistence.rdb.writer import CLUSTER_ID_AUX, CLUSTER_NAME_AUX
from ...protocol.errors import CommandError

SIZE_MAX_BYTES: Final = 24 << 20
"""The limit on the metadata, which applications write, and separately on the rest, which administrators write."""
CHANGE_TIMEOUT_MS: Final = 120_000
"""The limit on a change that keeps making progress, or waits for others that do."""
REPLY_TIMEOUT_MS: Final = CHANGE_TIMEOUT_MS + 30_000
"""Longer than the limit on the change itself, whose error says more."""
HISTORY_MAX: Final = 128

USERS: Final = "users"
"""The key `(USERS,)` has all users, as the lines of ACL LIST."""
EDITED: Final = "edited"
"""`(EDITED,)` is written with the users if only some change. It has their previous version, and then those names."""
REVOKED: Final = "revoked"
"""`(REVOKED,)` has the digests of the revoked logins and permissions, the oldest first."""
EVICTION: Final = "eviction"
"""`(EVICTION,)` is empty. Its version is that of the last change that was allowed to evict keys."""
CONFIGURED: Final = "configured"
"""`(CONFIGURED,)` is empty. Its version is that of the last change of the users or settings."""
SETTING: Final = "setting"
"""`(SETTING, directive)` has the value as CONFIG GET shows it."""
METADATA: Final = "metadata"
"""`(METADATA, database, module, name)` has a module's entry. Each change of one also writes `(METADATA, database)`."""
BACKUP: Final = "backup"
"""`(BACKUP,)` has the Unix time of the last backup, in seconds."""

Key = tuple[Any, ...]
Writes = dict[Key, bytes | None]
"""New values, with None for a deletion."""


class Entry(NamedTuple):
    value: bytes
    version: int
    """The version of the catalog that wrote it."""


class Change(NamedTuple):
    """`id` is random. `summary` says who changes what, without secrets. `removals` is that of `CatalogStamp`."""

    id: int
    summary: str
    writes: Writes
    removals: int = 0

    @classmethod
    def decode(cls, fields: Any) -> Change:
        return cls(*fields[: len(cls._fields)])


class Catalog(NamedTuple):
    """`history` has the summaries of the latest changes by their IDs, the oldest first."""

    stamp: CatalogStamp = NO_CATALOG
    entries: Mapping[Key, Entry] = {}
    history: Mapping[int, str] = {}

    @classmethod
    def decode(cls, fields: Any) -> Catalog:
        stamp, entries, history, *_ = fields
        return cls(CatalogStamp(*stamp), {key: Entry(*each[:2]) for key, each in entries.items()}, history)

    def stamp_after(self, change: Change) -> CatalogStamp:
        stamp, removals = self.stamp, max(self.stamp.removals, change.removals)
        return CatalogStamp(stamp.origin or change.id, removals, stamp.version + 1, change.id)

    def apply(self, change: Change) -> Catalog:
        stamp = self.stamp_after(change)
        kept = {key: entry for key, entry in self.entries.items() if key not in change.writes}
        written = {key: Entry(value, stamp.version) for key, value in change.writes.items() if value is not None}
        history = [*self.history.items(), (change.id, change.summary)]
        return Catalog(stamp, kept | written, dict(history[-HISTORY_MAX:]))

    def select(self, *prefix: object) -> dict[Key, Entry]:
        """Return the entries whose keys continue a prefix, by the rest of their keys."""
        size = len(prefix)
        return {key[size:]: entry for key, entry in self.entries.items() if key[:size] == prefix and key[size:]}

    def identity_aux(self) -> dict[bytes, bytes]:
        """Return the fields that say which cluster a snapshot is from."""
        name, origin = self.entries.get((SETTING, "cluster-name")), self.stamp.origin
        return {CLUSTER_ID_AUX: b"%016x" % origin, CLUSTER_NAME_AUX: name.value if name else b""} if origin else {}

    def check_size(self) -> None:
        """Raise CommandError if the metadata or the rest is too large."""
        for part, is_metadata in {"module metadata": True, "users and settings": False}.items():
            entries = {key: entry for key, entry in self.entries.items() if (key[0] == METADATA) == is_metadata}
            if len(pack(entries)) > SIZE_MAX_BYTES:
                raise CommandError(f"The catalog is limited to {SIZE_MAX_BYTES} bytes of {part}")

    def find_change_id(self, version: int) -> int | None:
        """Return the ID of the change that made a version, if the history still has it."""
        age = self.stamp.version - version
        return [*self.history][-1 - age] if age < len(self.history) else None

    def version_of(self, *key: object) -> int:
        """Return the version that wrote an entry, or 0 if there is none."""
        return self.entries[key].version if key in self.entries else 0


class Holding(NamedTuple):
    """What a node has: a version that has been chosen, and the latest known proposal for the next, with its epoch."""

    catalog: Catalog = Catalog()
    epoch: int = 0
    proposal: Change | None = None

    @property
    def stamp(self) -> CatalogStamp:
        return self.catalog.stamp._replace(proposal_epoch=self.epoch)

    @property
    def has_credentials(self) -> bool:
        """Whether it has users or a password."""
        keys = *self.catalog.entries, *(self.proposal.writes if self.proposal else ())
        return any(key[0] == USERS or (key[0] == SETTING and key[1] in SECRET_LINES) for key in keys)


def pack(value: object) -> bytes:
    packed: bytes = msgpack.packb(value, unicode_errors="surrogatepass")
    return packed


def unpack(data: bytes) -> Any:
    return msgpack.unpackb(data, use_list=False, strict_map_key=False, unicode_errors="surrogatepass")

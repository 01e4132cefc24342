"""The catalog's module metadata, such as index definitions.

Each primary copies it into its databases through the journal, so replicas, snapshots and backups have it too. A flush
must not wait for the catalog. So the owner of the database's home slot marks its copy as *flushed*, which is as durable
as the deletion of its keys, and then has the entries up to that version deleted.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

from pyredis_cluster.gossip.core import ClusterCore

from ...execution.blocking import Blocking
from ...execution.context import NodeContext
from ...protocol.errors import CommandError
from ...storage.keyspace import metadata
from ...storage.keyspace.database import Database
from ...storage.keyspace.metadata import HISTORY_BITS, Changes, Metadata
from ..routing import ClusterRouter
from .local import Plan
from .model import METADATA, Catalog, Writes

_NO_METADATA: Final = Metadata()
_FLUSHED: Final = 1
_HISTORY_MASK: Final = (1 << HISTORY_BITS) - 1


def find_version(catalog: Catalog, index: int) -> int:
    """Return the `Metadata.version` of a database that is up to date."""
    version = catalog.version_of(METADATA, index)
    return version and version << HISTORY_BITS | catalog.stamp.origin & _HISTORY_MASK & ~_FLUSHED


def read_metadata(catalog: Catalog, index: int) -> Metadata:
    entries: dict[str, dict[bytes, bytes]] = {}
    for (module, name), entry in catalog.select(METADATA, index).items():
        entries.setdefault(module, {})[name] = entry.value
    return Metadata(find_version(catalog, index), entries)


def to_writes(index: int, changes: Changes) -> Writes:
    writes: Writes = {(METADATA, index): b""}
    for module, changed in changes.items():
        writes |= {(METADATA, index, module, name): value for name, value in changed.items()}
    return writes


def _plan_flush(index: int, version: int, catalog: Catalog) -> Writes:
    is_flushed = version & _HISTORY_MASK == find_version(catalog, index) & _HISTORY_MASK | _FLUSHED
    entries = catalog.select(METADATA, index).items() if is_flushed else ()
    keys = [(METADATA, index, *key) for key, entry in entries if entry.version <= version >> HISTORY_BITS]
    return to_writes(index, {}) | dict.fromkeys(keys) if keys else {}


def plan_adoption(database: Database, catalog: Catalog) -> Writes:
    """Return the writes for metadata from a data file, unless the catalog has ever had any for that database."""
    entries = database.metadata.entries
    return to_writes(database.index, entries) if entries and not find_version(catalog, database.index) else {}


class SharedMetadata:
    """Keeps a primary's databases equal to the catalog.

    Attributes:
        errors: Why a database differs, by its name.
    """

    def __init__(self, core: ClusterCore, context: NodeContext, *, blocking: Blocking, router: ClusterRouter) -> None:
        self.errors: dict[str, str] = {}
        self._core = core
        self._context = context
        self._blocking = blocking
        self._router = router
        self._cache: tuple[Catalog, dict[int, Metadata]] = Catalog(), {}

    def _read(self, catalog: Catalog, index: int) -> Metadata:
        if self._cache[0] is not catalog:
            indexes = {key[0] for key in catalog.select(METADATA)}
            self._cache = catalog, {each: read_metadata(catalog, each) for each in indexes}
        return self._cache[1].get(index, _NO_METADATA)

    def flush(self, catalog: Catalog, database: Database) -> None:
        has_entries = database.metadata.entries or catalog.select(METADATA, database.index)
        if has_entries and self._router.is_in_shard(database.home_slot):
            flushed = Metadata(find_version(catalog, database.index) | _FLUSHED)
            metadata.replace(database, flushed, self._context.journal)

    def is_current(self, catalog: Catalog, database: Database) -> bool:
        version = find_version(catalog, database.index)
        return self._context.state.is_replica or not version or database.metadata.version & ~_FLUSHED == version

    def list_differences(self, catalog: Catalog) -> Iterator[str]:
        for database in () if self._core.myself.is_witness else self._context.keyspace.databases:
            if find_version(catalog, database.index) not in (0, database.metadata.version):
                yield f"the metadata of database {database.index}"

    def apply(self, catalog: Catalog) -> tuple[str, Plan] | None:
        """Update the databases. Return the summary and the plan of a change, if the catalog has to follow instead."""
        core, databases, needed = self._core, self._context.keyspace.databases, None
        stale = [each for each in databases if each.metadata != self._read(catalog, each.index)]
        self.errors = {}
        for database in stale if stale and self._can_write(catalog) else ():
            flush = partial(_plan_flush, database.index, database.metadata.version)
            adopt = partial(plan_adoption, database)
            if flush(catalog):
                needed = f"A flush deleted the metadata of database {database.index}", flush
            elif adopt(catalog) and core.myself.owned:
                needed = f"The metadata of database {database.index} was taken from a data file", adopt
            elif len(core.nodes) > 1 or not adopt(catalog):
                try:
                    metadata.replace(database, self._read(catalog, database.index), self._context.journal)
                except CommandError as error:
                    self.errors[f"the metadata of database {database.index}"] = error.message
        return needed

    def _can_write(self, catalog: Catalog) -> bool:
        state, core = self._context.state, self._core
        if state.is_replica or state.is_stopping or core.myself.is_witness or core.replication.loading():
            return False
        is_frozen = self._context.expiry_rule.is_halted or self._blocking.pauses.active or core.health.may_be_replaced
        is_behind = any(not node.failed for node in core.view.find_later_catalogs(catalog.stamp))
        return core.health.confirmed and not is_frozen and not is_behind

"""The databases of a node and the state that they share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import compress, count
from random import Random
from typing import Protocol

from pyredis_cluster.gossip.model.slots import pinned_slot_of

from ...config.config import Config
from ...host.clock import Clock
from ..journal.journal import Journal
from ..lazy_free import LazyFree
from .accesses import Accesses
from .database import Database
from .expiry_rule import ExpiryPolicy
from .metadata import Changes, Entries
from .observer import Observer


class KeyspaceHooks(Protocol):
    """What the keyspace needs from the layers above."""

    def publish_event(self, database: Database, key: bytes, event: bytes) -> None:
        """Publish a keyspace event without notifying the observers."""

    def check_metadata(self, changes: Changes, entries: Entries) -> None:
        """Raise CommandError unless the modules accept changes of metadata, and their result."""

    def is_leftover(self, slot: int) -> bool:
        """Return whether a slot's keys are stale copies that await a purge after a migration."""

    def hidden_slots(self) -> int:
        """Return the bitmap of slots that KEYS, SCAN and related commands skip during a migration."""


class Keyspace:
    """All databases, with their shared clock, statistics, expiry policy and hooks."""

    __slots__ = (
        "_journal",
        "clock",
        "databases",
        "dirty",
        "expired_keys",
        "expired_subkeys",
        "expiry_policy",
        "hits",
        "hooks",
        "importing_slots",
        "is_reclaiming",
        "lazy_free",
        "locally_expiring",
        "misses",
        "observers",
        "on_flush",
        "on_metadata_changed",
        "on_miss",
        "ready",
        "reports_overwrites",
        "reports_subkeys",
        "rng",
    )

    def __init__(
        self, config: Config, clock: Clock, rng: Random, journal: Journal, lazy_free: LazyFree, hooks: KeyspaceHooks
    ) -> None:
        self.clock = clock
        self.rng = rng
        self._journal = journal
        self.lazy_free = lazy_free
        self.hooks = hooks
        self.dirty = 0
        """The number of changes since start-up. A command that does not increase it is not propagated."""
        self.hits = 0
        self.misses = 0
        self.expired_keys = 0
        self.expired_subkeys = 0
        self.expiry_policy = ExpiryPolicy.DELETE
        self.importing_slots: set[int] = set()
        """Slots that an atomic migration is filling. Their keys are incomplete and must not expire or be evicted."""
        self.is_reclaiming = False
        """Whether the current change is an expiry or an eviction, and so not the running command's own."""
        self.ready: dict[tuple[int, bytes], None] = {}
        """The changed keys that clients are blocked on, as (database index, key), in order."""
        self.locally_expiring: dict[tuple[int, bytes], None] = {}
        """The keys whose TTL was set on this writable replica, as (database index, key)."""
        self.on_flush: list[Callable[[], None]] = []
        """Called after a non-empty database was flushed."""
        self.on_miss: Callable[[Database, bytes], None] | None = None
        """If set, called with each key that a read command did not find."""
        self.reports_overwrites = False
        """Whether `overwritten` or `type_changed` events are enabled."""
        self.reports_subkeys = False
        """Whether the events of hashes must be `SubkeyEvent`s."""
        self.on_metadata_changed: list[Callable[[Database], None]] = []
        self.observers: tuple[Observer, ...] = ()
        database_count = config.cluster_databases if config.cluster_enabled else config.databases
        unsharded = config.cluster_unsharded_databases if config.cluster_enabled else ()
        self.databases = [Database(self, config, index) for index in range(database_count)]
        self.set_unsharded(frozenset(unsharded))

    def set_unsharded(self, unsharded: frozenset[int]) -> list[Database]:
        """Set which databases are unsharded, and return those whose setting has changed."""
        changed = [
            database
            for database in self.databases
            if (database.pinned_slot is not None) != (database.index in unsharded)
        ]
        for database in changed:
            database.pinned_slot = pinned_slot_of(database.index) if database.index in unsharded else None
        return changed

    def propagate_expiry(self, database: Database, key: bytes, fields: list[bytes]) -> None:
        """Journal the deletion of an expired key, or of some fields of its hash."""
        self._journal.append(database.index, [b"HDEL", key, *fields] if fields else [b"DEL", key])

    def observe(self, observer: Observer, *, wanted: bool) -> None:
        """Add or remove an observer of all key changes."""
        others = tuple(known for known in self.observers if known is not observer)
        self.observers = (*others, observer) if wanted else others
        for database in self.databases:
            database.update_listener()

    def track_accesses(self, accesses: Accesses | None) -> None:
        """Start recording LRU or LFU metadata with `accesses`, or stop if it is None."""
        for database in self.databases:
            database.accesses = accesses

    @contextmanager
    def without_touching(self) -> Iterator[None]:
        """Do not update LRU or LFU metadata in this context (CLIENT NO-TOUCH)."""
        if (accesses := self.databases[0].accesses) is None:
            yield
            return
        before, accesses.tracks_reads = accesses.tracks_reads, False
        try:
            yield
        finally:
            accesses.tracks_reads = before

    def flush(self, lazily: bool = False, counted: bool = True) -> int:
        """Flush all databases and return the number of deleted keys. See `Database.flush`."""
        return sum(database.flush(lazily, counted) for database in self.databases)

    def count_in_slot(self, slot: int) -> int:
        """Return the number of keys in a slot, across all databases."""
        return sum(len(database.keys_in_slot(slot)) for database in self.databases)

    def list_used_slots(self) -> list[int]:
        """Return the slots that have keys in any database. O(slots)."""
        used: set[int] = set()
        for each in filter(None, self.databases):
            used.update(compress(count(), each.slots) if each.pinned_slot is None else [each.pinned_slot])
        return sorted(used)

    def swap(self, first: int, second: int) -> None:
        """Exchange the contents of two databases (SWAPDB). Clients keep their database numbers."""
        self.databases[first].swap_contents(self.databases[second])

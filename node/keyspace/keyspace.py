"""All databases of a node, and what they share.

Law: who changes a key raises `dirty`, and nobody else does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random

from pyredis_cluster.gossip.model.slots import pinned_slot_of

from ..clock import Clock
from .accesses import Accesses
from .database import Database
from .expiry_rule import ExpiryPolicy
from .observer import Observer


class Keyspace:
    """All databases of a node, and what they share: clock, change counter, expiry policy, listeners."""

    __slots__ = (
        "clock",
        "databases",
        "dirty",
        "expired_keys",
        "expired_subkeys",
        "expiring_here",
        "expiry_policy",
        "free_later",
        "hits",
        "importing_slots",
        "misses",
        "observers",
        "on_expired",
        "on_flush",
        "on_miss",
        "ready",
        "rng",
    )

    def __init__(self, database_count: int, clock: Clock, rng: Random, unsharded: Iterable[int] = ()) -> None:
        self.clock = clock
        self.rng = rng
        self.dirty = 0
        """Changes since the start; a command that did not raise it is not propagated."""
        self.hits = 0
        self.misses = 0
        self.expired_keys = 0
        self.expired_subkeys = 0
        self.expiry_policy = ExpiryPolicy.DELETE
        self.importing_slots: set[int] = set()
        """Slots that an atomic migration is filling. Their keys are incomplete and must not expire or be evicted."""
        self.ready: dict[tuple[int, bytes], None] = {}
        """(database index, key) of changed keys that parked clients wait for, in order."""
        self.expiring_here: dict[tuple[int, bytes], None] = {}
        """(database index, key) of keys whose time to live was set under the policy LOCAL."""
        self.on_expired: Callable[[Database, bytes, list[bytes]], None] = lambda database, key, fields: None
        """Called when a primary deleted an expired key, or these fields of its hash: propagates the deletion."""
        self.on_flush: list[Callable[[], None]] = []
        """Called when a database that had keys was emptied."""
        self.on_miss: Callable[[Database, bytes], None] | None = None
        """Called with each key that a reader didn't find; None while nobody wants to know."""
        self.free_later: Callable[[object, int], None] | None = None
        """Called with what was removed and may be large, and as how many values it counts, to be freed in small
        steps; None frees it at once."""
        self.observers: tuple[Observer, ...] = ()
        self.databases = [Database(self, index) for index in range(database_count)]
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

    def observe(self, observer: Observer, *, wanted: bool) -> None:
        """observe(observer, wanted=True): it is told of each change of a key, until `wanted=False`. O(databases)."""
        others = tuple(known for known in self.observers if known is not observer)
        self.observers = (*others, observer) if wanted else others
        for database in self.databases:
            database.listen()

    def note(self, accesses: Accesses | None) -> None:
        """note(accesses): uses of keys are noted there from now on; None: nowhere."""
        for database in self.databases:
            database.accesses = accesses

    def flush(self, lazily: bool = False, counted: bool = True) -> int:
        """flush() -> how many keys there were in all databases; none are left. The options are Database.flush's."""
        return sum(database.flush(lazily, counted) for database in self.databases)

    def count_in_slot(self, slot: int) -> int:
        """count_in_slot(5) -> how many keys the slot has in all databases."""
        return sum(len(database.keys_in_slot(slot)) for database in self.databases)

    def swap(self, first: int, second: int) -> None:
        """swap(0, 1) exchanges two databases' contents (SWAPDB); clients keep their database numbers."""
        self.databases[first].swap_contents(self.databases[second])

"""One database: its keys by hash slot, their expiry times, and the notification of changes.

Only this module modifies the slots. Every change to a key goes through `mark_modified` or an equivalent, which counts
it in `dirty`, fails WATCH and wakes blocked clients. Lookups never return an expired key. Small idle collections may be
stored packed (see `types.packed`); packing and unpacking do not count as changes.
"""

from collections.abc import Callable, Collection, Iterator
from itertools import chain, compress
from typing import TYPE_CHECKING, Any

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...config.config import Config
from ...native.binding import overridden_in_c
from ...protocol.errors import WrongTypeError
from ..expiry_index import AnyExpiryIndex, ExpiryIndex, SmallExpiryIndex, set_expiry_time
from ..table import CompactDict, Mapping, Table, scan_keys
from ..types.array.value import Array
from ..types.base import type_of
from ..types.module import Box
from ..types.packed import COLLECTIONS, Packed, first_expiry_ms, has_field_ttls, kind_of, packed, unpack
from ..types.stream.value import Stream
from .accesses import Accesses
from .expiry_rule import ExpiryPolicy
from .metadata import Metadata
from .observer import Event
from .slots import AllKeys, Keys, key_slot, random_key, scan_slots
from .unpacked import PackingQueue
from .watch import Watch

if TYPE_CHECKING:
    from .keyspace import Keyspace

Value = Any
"""A string (`bytes` or `bytearray`), a `Packed` collection, or an instance of a registered value type."""


SLOT_DICT_MAX_ENTRIES = 2048
"""A slot with more keys becomes a `Table`, so that SCAN and RANDOMKEY do bounded work."""

SLOTS_PER_STEP = 1024
"""The number of slots that `drop_empty_slots` visits between two yields."""
_LOCAL = ExpiryPolicy.LOCAL  # Looking up an enum member takes as long as a call.
_NO_KEYS: Mapping[Value] = CompactDict()
"""The shared, read-only placeholder for empty slots."""


@overridden_in_c("KeyExpiries")
def _new_expiries(slots: list[Mapping[Value]]) -> ExpiryIndex:
    """Return an empty index for the keys in `slots`.

    The C version stores each time in its key's entry, so a key must be in its slot for as long as it has a TTL.
    """
    return ExpiryIndex()


class Database:
    """One numbered database. Operations on a single key are O(1) unless stated otherwise."""

    __slots__ = (
        "access_metadata",
        "accesses",
        "blocked",
        "config",
        "expires",
        "index",
        "keyspace",
        "large_slots",
        "listener",
        "metadata",
        "pinned_slot",
        "served",
        "size",
        "slots",
        "subexpires",
        "unpacked",
        "watched",
    )  # fmt: skip

    def __init__(self, keyspace: Keyspace, config: Config, index: int) -> None:
        self.keyspace = keyspace
        self.config = config
        self.index = index
        self.accesses: Accesses | None = None
        self.access_metadata: Table[int] = Table()
        """The LRU or LFU metadata of each key. The C extension stores it with the key instead."""
        self.pinned_slot: int | None = None
        """The hash slot of all keys if the database is unsharded, otherwise None."""
        self.served: bytearray | None = None
        """For each slot, whether a single-key command may run without asking the router. None outside a cluster."""
        self.slots: list[Mapping[Value]] = [_NO_KEYS] * SLOT_COUNT
        self.large_slots: dict[int, None] = {}
        """The slots that are stored as a `Table`."""
        self.expires = _new_expiries(self.slots)
        self.subexpires: AnyExpiryIndex = SmallExpiryIndex()
        """For each hash with field TTLs, the earliest time at which a field may expire."""
        self.unpacked = PackingQueue()
        self.size = 0
        self.metadata = Metadata()
        self.watched: dict[bytes, list[Watch]] = {}
        self.blocked: dict[bytes, dict[Any, None]] = {}
        """The clients that are blocked on each key, in order of arrival."""
        self.listener: Callable[[bytes, bool, Event], None] | None = None
        """Called with each changed key, whether it is new, and the event. None while nothing needs to know."""

    def __len__(self) -> int:
        return self.size

    # Lookups

    @overridden_in_c("database_lookup_read")
    def lookup_read(self, key: bytes) -> Value | None:
        """Return a key's value for a read command, or None. Count a keyspace hit or miss."""
        value = self.get_raw(key)
        if value is not None and not self._expire_if_due(key):
            self.keyspace.hits += 1
            if self.accesses is not None:
                self.accesses.read(self, key)
            return value
        self.keyspace.misses += 1
        if self.keyspace.on_miss is not None:
            self.keyspace.on_miss(self, key)
        return None

    @overridden_in_c("database_lookup_notouch")
    def lookup_notouch(self, key: bytes) -> Value | None:
        """Like `lookup_read`, but leave the key's LRU and LFU metadata unchanged."""
        return self._without_touching(self.lookup_read, key)

    def _without_touching(self, look_up: Callable[[bytes], Value | None], key: bytes) -> Value | None:
        accesses, self.accesses = self.accesses, None
        try:
            return look_up(key)
        finally:
            self.accesses = accesses

    @overridden_in_c("database_lookup_write")
    def lookup_write(self, key: bytes) -> Value | None:
        """Return a key's value for a write command, or None. This does not count as a hit or miss."""
        value = self.get_raw(key)
        if value is None or self._expire_if_due(key):
            if value is not None and self.keyspace.expiry_policy is _LOCAL:
                self.expire(key)
            return None
        if self.accesses is not None:
            self.accesses.read(self, key)
        return value

    def exists(self, key: bytes) -> bool:
        """Return whether the key exists and has not expired."""
        return key in self.slots[key_slot(key)] and not self._expire_if_due(key)

    def get_raw(self, key: bytes) -> Value | None:
        """Return the stored value, even if it has expired, without any side effects."""
        return self.slots[key_slot(key)].get(key)

    def list_linked_keys(self, key: bytes) -> Collection[bytes]:
        """Return the keys that a module's value names. They need not exist."""
        stored = self.get_raw(key)
        return stored.value.linked_keys() if isinstance(stored, Box) else ()

    def _expire_if_due(self, key: bytes) -> bool:
        keyspace = self.keyspace
        when_ms = self.expires.get(key)
        if when_ms is None or when_ms > keyspace.clock.unix_ms or keyspace.expiry_policy is ExpiryPolicy.IGNORE:
            return False
        if keyspace.expiry_policy is ExpiryPolicy.DELETE and not self.is_importing(key):
            self.expire(key)
        return True

    def is_importing(self, key: bytes) -> bool:
        """Return whether the key's slot is being filled by an atomic migration."""
        slots = self.keyspace.importing_slots
        return bool(slots) and self.slot_of(key) in slots

    # Modification

    @overridden_in_c("database_mark_modified")
    def mark_modified(self, key: bytes, event: Event = None) -> None:
        """Record that a key's value was modified in place."""
        self.keyspace.dirty += 1
        if self.accesses is not None:
            self.accesses.record_write(self, key)
        if self.listener is not None:
            self.listener(key, False, event)

    def notify(self, key: bytes, event: Event) -> None:
        """Emit an additional keyspace event for a key."""
        if self.listener is not None:
            self.listener(key, False, event)

    def notify_overwritten(self, key: bytes, old: Value | None, new: Value) -> None:
        """Emit `overwritten` and `type_changed` for a value that replaces another as a whole, if there was one."""
        if old is not None and self.keyspace.reports_overwrites:
            self.keyspace.hooks.publish_event(self, key, b"overwritten")
            if type_of(old) is not type_of(new):
                self.keyspace.hooks.publish_event(self, key, b"type_changed")

    # Listeners

    def update_listener(self) -> None:
        """Install or remove `listener` after the watchers, blocked clients or observers have changed."""
        self.listener = self._notify_listeners if self.watched or self.blocked or self.keyspace.observers else None

    def add_waiter(self, key: bytes, client: object) -> None:
        """Register a blocked client. When the key changes, it is added to `Keyspace.ready`."""
        self.blocked.setdefault(key, {})[client] = None
        self.update_listener()

    def remove_waiter(self, key: bytes, client: object) -> None:
        """Undo `add_waiter`, if it was called."""
        waiting = self.blocked.get(key)
        if waiting is not None:
            waiting.pop(client, None)
            if not waiting:
                del self.blocked[key]
                self.update_listener()

    def _notify_listeners(self, key: bytes, created: bool, event: Event) -> None:
        for watch in self.watched.get(key, ()):
            watch.on_key_changed(self, key)
        if key in self.blocked:
            self.keyspace.ready[self.index, key] = None
        for observer in self.keyspace.observers:
            observer.on_key_changed(self, key, created, event)

    @overridden_in_c("database_set")
    def set(self, key: bytes, value: Value) -> None:
        """Store a value and remove the key's TTL."""
        if self.accesses is not None:
            self.accesses.read(self, key)
        if self.listener is not None and self.is_expired(key):
            self.lookup_write(key)  # emits the `expired` event first
        self.expires.discard(key)
        if self.keyspace.reports_overwrites:
            self.notify_overwritten(key, self.get_raw(key), value)
        self.put(key, value)

    @overridden_in_c("database_put")
    def put(self, key: bytes, value: Value, event: Event = None) -> None:
        """Store a value and keep the key's TTL. A large old value is freed in the background."""
        slot = key_slot(key)
        keys = self.slots[slot]
        if keys is _NO_KEYS:
            self.slots[slot] = keys = CompactDict()
        before = keys.get(key)
        keys[key] = value
        if before is None:
            self.size += 1
            if type(value) in COLLECTIONS:
                self.unpacked.recent[key] = None
            if type(keys) is CompactDict and len(keys) > SLOT_DICT_MAX_ENTRIES:
                self.slots[slot] = Table(keys)
                self.large_slots[slot] = None
        elif type(before) is not bytes and before is not value:
            if not has_field_ttls(value):
                self.subexpires.discard(key)
            if type(before) in COLLECTIONS or type(before) is Array:
                self.keyspace.lazy_free.add(before, 0)
        self.keyspace.dirty += 1
        if self.accesses is not None:
            self.accesses.record_write(self, key)
        if self.listener is not None:
            self.listener(key, before is None, event)

    def store(self, key: bytes, value: Value) -> None:
        """Like `set`, for a value of any type, which may have field TTLs or need packing."""
        self.set(key, value)
        if type(value) in COLLECTIONS or isinstance(value, Box):
            self.unpacked.recent[key] = None
        if type(value) is not bytes:
            self.index_field_ttls(key, value)

    def replace(self, key: bytes, value: Value) -> Value | None:
        """Like `store`, but report the key as new, because Redis deletes the old one first.

        Returns:
            The old value if there is a listener. Pass it to `notify_overwritten` after the command's own events.
        """
        old = None if self.listener is None else self.get_raw(key)
        if old is not None:
            self.drop(key, event=b"")
            self.keyspace.dirty -= 1
        self.store(key, value)
        return old

    @overridden_in_c("database_delete")
    def delete(self, key: bytes, counted: int = 0) -> bool:
        """Delete a key and return whether it existed and had not expired. See `drop`."""
        if self._without_touching(self.lookup_write, key) is None:
            return False
        self.drop(key, counted)
        return True

    def drop(self, key: bytes, counted: int = 0, event: Event = b"del") -> None:
        """Remove a key, even an expired one. A large value is freed lazily, adding `counted` to `lazyfreed_objects`."""
        value = self.remove(key, event)
        if type(value) is not bytes and type(value) is not Packed:
            self.keyspace.lazy_free.add(value, counted)

    @overridden_in_c("database_remove")
    def remove(self, key: bytes, event: Event = b"del") -> Value | None:
        """Remove a key, even an expired one, and return its value or None."""
        self.expires.discard(key)
        value = self.slots[key_slot(key)].pop(key, None)
        if value is None:
            return None
        self.size -= 1
        self.subexpires.discard(key)
        self.access_metadata.pop(key)
        self.mark_modified(key, event)
        return value

    def release_empty_slot(self, key: bytes) -> None:
        """Free the table of the key's slot if the slot is now empty."""
        if not self.slots[slot := key_slot(key)]:
            self.slots[slot] = _NO_KEYS

    @overridden_in_c("database_mark_shrunk")
    def mark_shrunk(self, key: bytes, value: Any, event: Event = None) -> None:
        """Record that elements were removed from a collection, and delete the key if none remain.

        A packed `value` is an edited copy, which replaces the stored one.
        """
        if len(value) == 0:
            self.notify(key, event)
            self.remove(key, b"del")
        elif type(value) is Packed:
            self.put(key, value, event)
        else:
            self.mark_modified(key, event)

    def reclaim(self, key: bytes, counted: int, event: bytes, shrunk: Any = None) -> None:
        """Drop an expired or evicted key or, given its `shrunk` hash, record the expiry of fields.

        A key that is left over in a slot of another shard emits no event, because it may still exist there.
        """
        keyspace = self.keyspace
        is_silent = keyspace.observers and keyspace.hooks.is_leftover(self.slot_of(key))
        keyspace.is_reclaiming = True
        try:
            if shrunk is None or (is_silent and not len(shrunk)):
                self.drop(key, counted, b"" if is_silent else event)
            else:
                self.mark_shrunk(key, shrunk, b"" if is_silent else event)
        finally:
            keyspace.is_reclaiming = False

    def expire(self, key: bytes) -> None:
        """Delete an expired key, count it and propagate the deletion."""
        keyspace = self.keyspace
        self.reclaim(key, 1, b"expired")
        keyspace.dirty -= 1  # the deletion is propagated separately from the current command
        keyspace.expired_keys += 1
        keyspace.propagate_expiry(self, key, [])

    def flush(self, lazily: bool = False, counted: bool = True) -> int:
        """Delete all keys and return how many there were.

        Args:
            lazily: Free the keys in the background.
            counted: Include them in INFO's count of lazily freed objects.
        """
        removed = self.size
        for key in self.blocked:
            if self.get_raw(key) is not None:
                self.keyspace.ready[self.index, key] = None
        for key, watches in self.watched.items():
            for watch in watches:
                watch.on_db_replaced(self, key, None)
        if lazily and removed:
            self.keyspace.lazy_free.add([*filter(None, self.slots)], removed if counted else 0)
            self.keyspace.lazy_free.add([self.expires, self.subexpires, self.access_metadata], 0)
        if removed:
            self.slots = [_NO_KEYS] * SLOT_COUNT
            self.large_slots, self.access_metadata = {}, Table()
            self.expires, self.subexpires, self.unpacked = _new_expiries(self.slots), SmallExpiryIndex(), PackingQueue()
            self.size = 0
            for hook in self.keyspace.on_flush:
                hook()
        self.keyspace.dirty += removed
        for observer in self.keyspace.observers:
            observer.on_db_emptied(self)
        return removed

    def drop_empty_slots(self) -> Iterator[None]:
        """Free the tables of all empty slots, yielding between steps."""
        for first in range(0, SLOT_COUNT, SLOTS_PER_STEP):
            part = slice(first, first + SLOTS_PER_STEP)
            self.slots[part] = [keys or _NO_KEYS for keys in self.slots[part]]
            yield

    def swap_contents(self, other: Database) -> None:
        """Exchange the keys and metadata of two databases. WATCH fails for keys that exist in either."""
        for database, replacement in ((self, other), (other, self)):
            for key, watches in database.watched.items():
                for watch in watches:
                    watch.on_db_replaced(database, key, replacement)
        self.slots, other.slots = other.slots, self.slots
        self.large_slots, other.large_slots = other.large_slots, self.large_slots
        self.expires, other.expires = other.expires, self.expires
        self.subexpires, other.subexpires = other.subexpires, self.subexpires
        self.unpacked, other.unpacked = other.unpacked, self.unpacked
        self.access_metadata, other.access_metadata = other.access_metadata, self.access_metadata
        self.size, other.size = other.size, self.size
        self.metadata, other.metadata = other.metadata, self.metadata
        self.keyspace.dirty += 1
        for database in (self, other):
            for observer in database.keyspace.observers:
                observer.on_db_emptied(database)
            for hook in database.keyspace.on_metadata_changed:
                hook(database)
            for key in database.blocked:
                self.keyspace.ready[database.index, key] = None

    # Packing

    def unpack_for_write[Kind](self, key: bytes, value: Value, kind: type[Kind]) -> Kind:
        """Return the mutable form of a looked-up value that is not exactly of class `kind`.

        A packed value is replaced by its unpacked form, in O(n).

        Raises:
            WrongTypeError: If the value is of another type.
        """
        if type(value) is not Packed or kind_of(value) is not kind:
            raise WrongTypeError
        collection: Kind = unpack(value)
        self.slots[key_slot(key)][key] = collection
        self.unpacked.recent[key] = None
        return collection

    def pack(self, key: bytes) -> None:
        """Pack a small collection, a module's value, or the open blocks of a stream. No command may be using it."""
        keys = self.slots[key_slot(key)]
        value = keys.get(key)
        if type(value) in COLLECTIONS:
            compact = keys[key] = packed(value)
            if type(compact) is Stream:
                compact.pack_open_blocks()
        elif isinstance(value, Box):
            value.value.pack()

    # TTLs

    def expiry_ms(self, key: bytes) -> int | None:
        """Return the key's expiry time in Unix milliseconds, or None."""
        return self.expires.get(key)

    def has_passed(self, when_ms: int) -> bool:
        """Return whether setting this expiry time deletes at once. Replicas and loading nodes wait for a deletion."""
        return when_ms <= self.keyspace.clock.unix_ms and self.keyspace.expiry_policy is ExpiryPolicy.DELETE

    def set_expiry(self, key: bytes, when_ms: int) -> None:
        """Set the expiry time of an existing key. The caller must also call `mark_modified`."""
        self.expires.set(key, when_ms)
        if self.keyspace.expiry_policy is _LOCAL:
            self.keyspace.locally_expiring[self.index, key] = None

    def clear_expiry(self, key: bytes) -> bool:
        """Remove the key's TTL and return whether it had one. The caller must also call `mark_modified`."""
        return self.expires.discard(key)

    def schedule_field_expiry(self, key: bytes, when_ms: int) -> None:
        """Make active expiry visit a hash with field TTLs no later than `when_ms`."""
        before_ms = self.subexpires.get(key)
        if before_ms is None or when_ms < before_ms:
            self.subexpires = set_expiry_time(self.subexpires, key, when_ms)

    def index_field_ttls(self, key: bytes, value: Value) -> None:
        """Schedule the expiry of a newly stored value's fields, if it is a hash with field TTLs."""
        if has_field_ttls(value):
            self.schedule_field_expiry(key, first_expiry_ms(value))

    # WATCH

    def watch(self, key: bytes, watch: Watch) -> None:
        """Make any later change of the key fail `watch`."""
        if (self, key) not in watch.keys:
            watch.add(self, key)
            self.watched.setdefault(key, []).append(watch)
            self.update_listener()

    def unwatch(self, key: bytes, watch: Watch) -> None:
        watches = self.watched[key]
        watches.remove(watch)
        if not watches:
            del self.watched[key]
            self.update_listener()

    # Iteration

    def keys(self) -> Iterator[bytes]:
        """Iterate over all keys, including expired ones. The database must not be modified meanwhile."""
        return chain.from_iterable(filter(None, self.slots))

    def slot_of(self, key: bytes) -> int:
        """Return the cluster slot of a key."""
        return key_slot(key) if self.pinned_slot is None else self.pinned_slot

    @property
    def home_slot(self) -> int:
        """The slot whose owner answers for the database as a whole."""
        return self.pinned_slot or 0

    def keys_in_slot(self, slot: int) -> Keys:
        """Return a read-only view of a slot's keys, whose `len` is O(1)."""
        if self.pinned_slot is None:
            return self.slots[slot]
        return AllKeys(self.slots, self.size) if slot == self.pinned_slot else ()

    def scan_slot(self, slot: int, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Like `scan`, for the keys of one slot."""
        if self.pinned_slot is None:
            return scan_keys(self.slots[slot], cursor, count)
        return self.scan(cursor, count) if slot == self.pinned_slot else (0, [])

    def is_expired(self, key: bytes) -> bool:
        """Return whether the key has expired, without deleting it."""
        when_ms = self.expires.get(key)
        return when_ms is not None and when_ms <= self.keyspace.clock.unix_ms

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and about `count` keys, including expired ones.

        The low 14 bits of the cursor are a slot, and the rest is a `Table` cursor. Small slots are returned whole.
        """
        return scan_slots(self.slots, cursor, count)

    def random_key(self) -> bytes | None:
        """Return a uniformly random key, possibly an expired one, or None. O(slots)."""
        return random_key(self.slots, self.size, self.keyspace.rng)

    def _check(self) -> None:
        is_unused = self.slots.count(_NO_KEYS) == SLOT_COUNT  # Most databases are, and this is the fastest scan.
        occupied = {} if is_unused else dict(compress(enumerate(self.slots), self.slots))
        assert self.size == sum(map(len, occupied.values()))
        assert not _NO_KEYS
        assert len(set(self.expires)) == self.expires.count
        for key in (*self.expires, *self.access_metadata):
            assert self.get_raw(key) is not None
        for slot, keys in occupied.items():
            for key, value in keys.items():
                assert key_slot(key) == slot
                assert packed(value) is value or key in self.unpacked
                assert has_field_ttls(value) is (self.subexpires.get(key) is not None)

"""The databases: 16,384 slots each, expiry, and who is told when a key changes.

Laws: only this module changes a slot; every change of a key's value goes through `modified` (or a
method that calls it), which counts `dirty`, fails WATCHers and wakes parked clients; an expired key is
never seen by a reader. A small collection that is not in use may stand packed: that is no change, and who needs its
elements asks `opened`. Nothing here knows clients, sockets or replies.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar, cast

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, hash_tag, key_slot

from ..errors import WrongTypeError
from ..native.binding import overridden_in_c
from ..values.common import SHARED_MAX_DIGITS, SHARED_STRINGS
from ..values.expiring_hash import ExpiringHash
from ..values.expiry_index import ExpiryIndex, FewTimes, Times
from ..values.hash import Hash
from ..values.list import List
from ..values.packed import COLLECTIONS, Packed, has_times, kind_of, packed, unpack
from ..values.stream.stream import Stream
from ..values.table import CompactDict, Mapping, Table, scan_step
from . import field_expiry
from .accesses import Accesses
from .expiry_rule import ExpiryPolicy
from .observer import Event
from .packed_values import PackedValues
from .slots import AllKeys, Keys, random_key, scan_slots
from .unpacked import Unpacked
from .watch import Watch

if TYPE_CHECKING:
    from .keyspace import Keyspace

Value = Any
"""bytes | bytearray | List | Hash | Set | SortedSet | Stream | Packed; a class of values/ for each but strings."""

Collection = TypeVar("Collection")

SLOT_DICT_MAX_ENTRIES = 2048
"""A slot of more keys becomes a `Table`, so that SCAN and RANDOMKEY stay bounded."""

COPIED_MAX_BYTES = 512
"""To unpack no more than that for each reading command takes less than to keep it and to pack it again."""

SLOTS_PER_STEP = 1024
_NO_KEYS: Mapping[Value] = CompactDict()
"""Stands in every slot that was never written; it is never written itself."""


class Database(PackedValues):
    """One numbered database. Keys are bytes; a value's type is its class; strings are bytes or bytearray."""

    __slots__ = (
        "accesses",
        "blocked",
        "expires",
        "index",
        "keyspace",
        "large_slots",
        "listener",
        "notes",
        "pinned_slot",
        "served",
        "size",
        "slots",
        "subexpires",
        "unpacked",
        "watched",
    )  # fmt: skip

    def __init__(self, keyspace: Keyspace, index: int) -> None:
        self.keyspace = keyspace
        self.index = index
        self.accesses: Accesses | None = None
        self.notes: Table[int] = Table()
        """What `accesses` knows of each key, in plain Python."""
        self.pinned_slot: int | None = None
        """The slot of all keys of an unsharded database, or None if each key has its own."""
        self.served: bytearray | None = None
        """For each slot of a key, whether a command on it may run here without another thought; None: any may."""
        self.slots: list[Mapping[Value]] = [_NO_KEYS] * SLOT_COUNT
        self.large_slots: dict[int, None] = {}
        """Those that are a `Table`."""
        self.expires = ExpiryIndex()
        self.subexpires: Times = FewTimes()
        """Each key whose hash has fields with times, and when to look for due ones."""
        self.unpacked = Unpacked()
        self.size = 0
        self.watched: dict[bytes, list[Watch]] = {}
        self.blocked: dict[bytes, dict[Any, None]] = {}
        """key -> the parked clients waiting for it, first come first served."""
        self.listener: Callable[[bytes, bool, Event], None] | None = None
        """Called with each key whose value changed, whether it is new, and the event; None while nobody cares."""

    def __len__(self) -> int:
        return self.size

    # -- reading

    @overridden_in_c("database_read")
    def read(self, key: bytes) -> Value | None:
        """read(key) -> the value for a reading command, or None; counts a keyspace hit or miss. O(1)."""
        # 123 is `{`; to look for it as a number takes a tenth of the time that `b"{" in key` takes.
        slot = crc_hqx(hash_tag(key) if 123 in key else key, 0) & 16383
        value = self.slots[slot].get(key)
        if value is not None and not (self.expires.count and self._expire_if_due(key)):
            self.keyspace.hits += 1
            if self.accesses is not None:
                self.accesses.read(self, key)
            return value
        self.keyspace.misses += 1
        if self.keyspace.on_miss is not None:
            self.keyspace.on_miss(self, key)
        return None

    @overridden_in_c("database_look")
    def look(self, key: bytes) -> Value | None:
        """look(key): as `read`, but that isn't noted as a use of the key. O(1)."""
        return self._unnoted(self.read, key)

    def _unnoted(self, look_up: Callable[[bytes], Value | None], key: bytes) -> Value | None:
        accesses, self.accesses = self.accesses, None
        try:
            return look_up(key)
        finally:
            self.accesses = accesses

    @overridden_in_c("database_find")
    def find(self, key: bytes) -> Value | None:
        """find(key) -> the value for a writing command, or None; no statistics. O(1)."""
        slot = crc_hqx(hash_tag(key) if 123 in key else key, 0) & 16383
        value = self.slots[slot].get(key)
        if value is None or (self.expires.count and self._expire_if_due(key)):
            if value is not None and self.keyspace.expiry_policy is ExpiryPolicy.LOCAL:
                self.expire(key)
            return None
        if self.accesses is not None:
            self.accesses.read(self, key)
        return value

    def exists(self, key: bytes) -> bool:
        """exists(key) -> whether the key is there and not expired. O(1)."""
        return key in self.slots[key_slot(key)] and not (self.expires.count and self._expire_if_due(key))

    def peek(self, key: bytes) -> Value | None:
        """peek(key) -> the stored value even if expired; for introspection, snapshots and the stream."""
        return self.slots[key_slot(key)].get(key)

    def _expire_if_due(self, key: bytes) -> bool:
        keyspace = self.keyspace
        when_ms = self.expires.get(key)
        if when_ms is None or when_ms > keyspace.clock.now_ms or keyspace.expiry_policy is ExpiryPolicy.IGNORE:
            return False
        if keyspace.expiry_policy is ExpiryPolicy.DELETE and not self.is_importing(key):
            self.expire(key)
        return True

    def is_importing(self, key: bytes) -> bool:
        """Return whether the key's slot is being filled by an atomic migration."""
        slots = self.keyspace.importing_slots
        return bool(slots) and self.slot_of(key) in slots

    # -- writing

    @overridden_in_c("database_modified")
    def modified(self, key: bytes, event: Event = None) -> None:
        """modified(key): the key's value was changed in place (or inserted). O(1)."""
        self.keyspace.dirty += 1
        if self.accesses is not None:
            self.accesses.written(self, key)
        if self.listener is not None:
            self.listener(key, False, event)

    def tell(self, key: bytes, event: Event) -> None:
        """tell(key, b"expire"): what was done to the key has this event, too. O(1)."""
        if self.listener is not None:
            self.listener(key, False, event)

    # -- listeners

    def listen(self) -> None:
        """listen(): who watches, waits or observes has changed; `listener` is there as long as there is anybody."""
        self.listener = self._tell if self.watched or self.blocked or self.keyspace.observers else None

    def wait(self, key: bytes, client: object) -> None:
        """wait(key, client): when the key changes it is in `Keyspace.ready`, and the client in `blocked[key]`. O(1)."""
        self.blocked.setdefault(key, {})[client] = None
        self.listen()

    def stop_waiting(self, key: bytes, client: object) -> None:
        """stop_waiting(key, client) undoes `wait`; nothing happens if it didn't wait. O(1)."""
        waiting = self.blocked.get(key)
        if waiting is not None:
            waiting.pop(client, None)
            if not waiting:
                del self.blocked[key]
                self.listen()

    @overridden_in_c("database__tell")
    def _tell(self, key: bytes, created: bool, event: Event) -> None:
        for watch in self.watched.get(key, ()):
            watch.touched(self, key)
        if key in self.blocked:
            self.keyspace.ready[self.index, key] = None
        for observer in self.keyspace.observers:
            observer.changed(self, key, created, event)

    @overridden_in_c("database_set")
    def set(self, key: bytes, value: Value) -> None:
        """set(key, value) stores a value, whatever was there, and drops its time to live. O(1)."""
        if self.accesses is not None:
            self.accesses.read(self, key)
        if self.expires.count:
            if self.listener is not None:
                self.find(key)  # if it has expired, that is told before
            self.expires.discard(key)
        self.put(key, value)

    @overridden_in_c("database_put")
    def put(self, key: bytes, value: Value, event: Event = None) -> None:
        """put(key, value) stores a value and keeps the key's time to live.

        O(1): a large value in whose place it comes is freed in small steps.
        """
        slot = crc_hqx(hash_tag(key) if 123 in key else key, 0) & 16383
        keys = self.slots[slot]
        if keys is _NO_KEYS:
            self.slots[slot] = keys = CompactDict()
        before = keys.get(key)
        if type(value) is bytes and len(value) <= SHARED_MAX_DIGITS and value in SHARED_STRINGS:
            value = SHARED_STRINGS[value]
        keys[key] = value
        if before is None:
            self.size += 1
            if type(value) in COLLECTIONS:
                self.unpacked.noted[key] = None
            if type(keys) is CompactDict and len(keys) > SLOT_DICT_MAX_ENTRIES:
                self.slots[slot] = Table(keys)
                self.large_slots[slot] = None
        elif type(before) is not bytes and before is not value:
            self.subexpires.discard(key)
            if type(before) in COLLECTIONS and self.keyspace.free_later is not None:
                self.keyspace.free_later(before, 0)
        self.keyspace.dirty += 1
        if self.accesses is not None:
            self.accesses.written(self, key)
        if self.listener is not None:
            self.listener(key, before is None, event)

    def store(self, key: bytes, value: Value) -> None:
        """store(key, value): as `set`, for a value of any type that may come in the place of another one. O(1)."""
        self.set(key, value)
        if type(value) in COLLECTIONS:
            self.unpacked.noted[key] = None
        if has_times(value):
            field_expiry.arrived(self, key, value)

    def replace(self, key: bytes, value: Value) -> None:
        """replace(key, value): as `store`, but to listeners the key is new: Redis deletes the old one first. O(1)."""
        if self.listener is not None and self.peek(key) is not None:
            self.drop(key, event=b"")
            self.keyspace.dirty -= 1
        self.store(key, value)

    @overridden_in_c("database_delete")
    def delete(self, key: bytes, counted: int = 0) -> bool:
        """delete(key) -> whether a living key was removed (DEL's count); see `drop`. O(1)."""
        if (self.find(key) if self.accesses is None else self._unnoted(self.find, key)) is None:
            return False
        self.drop(key, counted)
        return True

    def drop(self, key: bytes, counted: int = 0, event: Event = b"del") -> None:
        """drop(key) takes the key out, expired or not; a large value is freed in steps, as `counted` objects. O(1)"""
        value = self.remove(key, event)
        if type(value) is not bytes and self.keyspace.free_later is not None:
            self.keyspace.free_later(value, counted)

    def remove(self, key: bytes, event: Event = b"del") -> Value | None:
        """remove(key) -> the value taken out, expired or not, with its time to live; None if not there."""
        value = self.slots[key_slot(key)].pop(key, None)
        if value is None:
            return None
        self.size -= 1
        if self.expires.count:
            self.expires.discard(key)
        if self.subexpires:
            self.subexpires.discard(key)
        if self.notes:
            self.notes.pop(key)
        self.modified(key, event)
        return value

    def give_back(self, key: bytes) -> None:
        """give_back(key): if that was the last key of its slot, the slot doesn't keep the room for others. O(1)."""
        slot = key_slot(key)
        self.slots[slot] = self.slots[slot] or _NO_KEYS

    @overridden_in_c("database_shrunk")
    def shrunk(self, key: bytes, value: Any, event: Event = None) -> None:
        """shrunk(key, collection): entries were taken out in place; an empty collection's key goes. O(1)."""
        if len(value) == 0:
            self.tell(key, event)
            self.remove(key)
        else:
            self.modified(key, event)

    def expire(self, key: bytes) -> None:
        """expire(key) deletes a key whose time has come, counts it, and propagates the deletion. O(1), as `drop`."""
        keyspace = self.keyspace
        self.drop(key, 1, b"expired")
        keyspace.dirty -= 1  # a lazy deletion is propagated by itself, not with the command that met it
        keyspace.expired_keys += 1
        keyspace.on_expired(self, key, [])

    def flush(self, lazily: bool = False, counted: bool = True) -> int:
        """flush() -> how many keys there were; the database is empty now. WATCHed keys fail, as in FLUSHDB.

        O(n), or O(slots) with `lazily`: `Keyspace.free_later` frees them, `counted` as lazily freed objects or not.
        """
        removed = self.size
        for key in self.blocked:
            if self.peek(key) is not None:
                self.keyspace.ready[self.index, key] = None
        for key, watches in self.watched.items():
            for watch in watches:
                watch.replaced(self, key, None)
        if lazily and removed and self.keyspace.free_later is not None:
            self.keyspace.free_later([*filter(None, self.slots)], removed if counted else 0)
            self.keyspace.free_later([self.expires, self.subexpires, self.notes], 0)
        if removed:
            self.slots = [_NO_KEYS] * SLOT_COUNT
            self.large_slots, self.notes = {}, Table()
            self.expires, self.subexpires, self.unpacked = ExpiryIndex(), FewTimes(), Unpacked()
            self.size = 0
            for hook in self.keyspace.on_flush:
                hook()
        self.keyspace.dirty += removed
        for observer in self.keyspace.observers:
            observer.emptied(self)
        return removed

    def drop_empty_slots(self) -> Iterator[None]:
        """drop_empty_slots(): a slot whose keys are gone keeps the room for them; after the last step not any more."""
        for first in range(0, SLOT_COUNT, SLOTS_PER_STEP):
            part = slice(first, first + SLOTS_PER_STEP)
            self.slots[part] = [keys or _NO_KEYS for keys in self.slots[part]]
            yield

    def swap_contents(self, other: Database) -> None:
        """swap_contents(other) exchanges keys and times; watchers of keys that exist on either side fail."""
        for database, replacement in ((self, other), (other, self)):
            for key, watches in database.watched.items():
                for watch in watches:
                    watch.replaced(database, key, replacement)
        self.slots, other.slots = other.slots, self.slots
        self.large_slots, other.large_slots = other.large_slots, self.large_slots
        self.expires, other.expires = other.expires, self.expires
        self.subexpires, other.subexpires = other.subexpires, self.subexpires
        self.unpacked, other.unpacked = other.unpacked, self.unpacked
        self.notes, other.notes = other.notes, self.notes
        self.size, other.size = other.size, self.size
        self.keyspace.dirty += 1
        for database in (self, other):
            for observer in database.keyspace.observers:
                observer.emptied(database)
            for key in database.blocked:
                self.keyspace.ready[database.index, key] = None

    # -- packing

    def opened(self, key: bytes, value: Value, kind: type[Collection]) -> Collection:
        """opened(key, value, Hash) -> the key's value unpacked, which takes its place; WrongTypeError if it's no Hash.

        For a value of `read` or `find` that is not of the class wanted: packed, with expiring fields, or wrong. O(n).
        """
        if type(value) is Packed and kind_of(value) is kind:
            value = self.slots[key_slot(key)][key] = unpack(value)
            self.unpacked.noted[key] = None
        elif type(value) is not ExpiringHash or kind is not Hash:
            raise WrongTypeError
        if type(value) is ExpiringHash:
            field_expiry.look(self, key, value)
        return cast(Collection, value)

    def opened_to_read(self, key: bytes, value: Value, kind: type[Collection]) -> Collection:
        """opened_to_read(key, value, Hash): as `opened`; but of what is little, a copy that isn't stored. O(n)."""
        if type(value) is Packed and len(value) <= COPIED_MAX_BYTES and kind_of(value) is kind and not has_times(value):
            return cast(Collection, unpack(value))
        return self.opened(key, value, kind)

    def pack(self, key: bytes) -> None:
        """pack(key) packs the key's value if it is a small collection, or a part of a long list. Bounded.

        Not while a command holds the value.
        """
        keys = self.slots[key_slot(key)]
        value = keys.get(key)
        if type(value) in COLLECTIONS:
            made = keys[key] = packed(value)
            if type(made) is Stream:
                made.rest()
            elif type(made) is List and made.pack_more():
                self.unpacked.again(key)

    # -- time to live

    def expiry_ms(self, key: bytes) -> int | None:
        """expiry_ms(key) -> Unix time in milliseconds at which the key dies, or None."""
        return self.expires.get(key)

    def set_expiry(self, key: bytes, when_ms: int) -> None:
        """set_expiry(key, when_ms) sets the time of a key that exists. Callers call `modified` themselves."""
        self.expires.set(key, when_ms)
        if self.keyspace.expiry_policy is ExpiryPolicy.LOCAL:
            self.keyspace.expiring_here[self.index, key] = None

    def clear_expiry(self, key: bytes) -> bool:
        """clear_expiry(key) -> whether there was a time to drop (PERSIST). Callers call `modified`."""
        return self.expires.discard(key)

    # -- WATCH

    def watch(self, key: bytes, watch: Watch) -> None:
        """watch(key, watch): any later change of the key sets `watch.failed`. O(1)."""
        if (self, key) not in watch.keys:
            watch.add(self, key)
            self.watched.setdefault(key, []).append(watch)
            self.listen()

    def unwatch(self, key: bytes, watch: Watch) -> None:
        """unwatch(key, watch) undoes `watch`."""
        watches = self.watched[key]
        watches.remove(watch)
        if not watches:
            del self.watched[key]
            self.listen()

    # -- iteration

    def keys(self) -> Iterator[bytes]:
        """keys() -> every stored key, expired ones included; the database must not change meanwhile. O(n)."""
        for slot in self.slots:
            if slot:
                yield from slot

    def slot_of(self, key: bytes) -> int:
        """slot_of(key) -> the hash slot by which a cluster finds the key."""
        return key_slot(key) if self.pinned_slot is None else self.pinned_slot

    def keys_in_slot(self, slot: int) -> Keys:
        """keys_in_slot(slot) -> the hash slot's keys; read-only, and its len() is O(1)."""
        if self.pinned_slot is None:
            return self.slots[slot]
        return AllKeys(self.slots, self.size) if slot == self.pinned_slot else ()

    def scan_slot(self, slot: int, cursor: int, count: int) -> tuple[int, list[tuple[bytes, Value]]]:
        """scan_slot(slot, cursor, count) -> as `scan`, for the keys of one hash slot."""
        if self.pinned_slot is None:
            return scan_step(self.slots[slot], cursor, count)
        return self.scan(cursor, count) if slot == self.pinned_slot else (0, [])

    def is_expired(self, key: bytes) -> bool:
        """is_expired(key) -> whether its time has come; deletes nothing."""
        when_ms = self.expires.get(key)
        return when_ms is not None and when_ms <= self.keyspace.clock.now_ms

    def scan(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, Value]]]:
        """scan(cursor, count) -> (next cursor or 0, items): about `count` stored items, expired ones included.

        The cursor is a slot number in its low 14 bits and a `Table` position above them. Each slot is
        returned whole if it is small (at most SLOT_DICT_MAX_ENTRIES), in steps if it is a `Table`.
        """
        return scan_slots(self.slots, cursor, count)

    def random_key(self) -> bytes | None:
        """random_key() -> a uniformly random stored key, or None. O(slots)."""
        return random_key(self.slots, self.size, self.keyspace.rng)

    def _check(self) -> None:
        """Assert the laws; tests call this after each operation."""
        assert self.size == sum(map(len, self.slots))
        assert not _NO_KEYS
        for key in (*self.expires, *self.notes):
            assert self.peek(key) is not None
        for slot, keys in enumerate(self.slots):
            for key, value in keys.items() if keys else ():
                assert key_slot(key) == slot
                assert packed(value) is value or key in self.unpacked
                assert has_times(value) is (self.subexpires.get(key) is not None)

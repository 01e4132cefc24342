"""Client-side caching: track the keys that clients may have cached and send invalidations (Redis: tracking.c).

A key is tracked before its value is sent, and untracked when its invalidation is sent. The table is bounded by
`tracking-table-max-keys`. A RESP3 client is notified when its redirect target is gone.

BCAST reports only the keys that the client's user may read. Other modes report keys that the client has named itself.
A client that loses a permission has everything invalidated.
"""

import sys
from collections.abc import Collection, Iterable, Sequence
from copy import copy

import hiredis
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...networking.reactor import Reactor
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import RESP2, RESP3, bulk, encode_message, integer
from ...storage.keyspace.database import Database
from ...storage.keyspace.observer import Event
from ...storage.keyspace.slots import key_slot
from ..client import CLIENT_CACHING, CLIENT_PUBSUB, CLIENT_TRACKING, Client, TrackingState
from ..command import Command
from ..context import NodeContext
from ..dispatch.dispatcher import Dispatcher
from ..interfaces import Principal

CHANNEL = b"__redis__:invalidate"
"""The channel on which a RESP2 redirect target receives invalidations."""

PREFIXES_MAX = 1024
EVICTION_BATCH_MAX = 100
"""The most keys evicted from the table in one call when it is over its limit."""


class _Prefix:
    """The BCAST listeners and pending invalidations of one key prefix."""

    __slots__ = ("changed", "listeners")

    def __init__(self) -> None:
        self.listeners: dict[TrackingState, None] = {}
        self.changed: dict[tuple[bytes, int], TrackingState | None] = {}
        """The keys changed in this event-loop iteration, with their databases, and the tracking client that did it."""


Holders = dict[bytes, tuple[TrackingState, ...]]
_NO_KEYS: Holders = {}
"""A shared placeholder for slots without tracked keys. Never modified."""


class Tracking:
    """The tracking table. It observes the keyspace while any client has tracking enabled."""

    def __init__(
        self, context: NodeContext, dispatcher: Dispatcher, reactor: Reactor, clients: dict[int, Client]
    ) -> None:
        self._config = context.config
        self._context = context
        self._dispatcher = dispatcher
        self._keyspace = context.keyspace
        self._reactor = reactor
        self._clients_by_id = clients
        self._clients: dict[TrackingState, None] = {}
        self._slots: list[Holders] = [_NO_KEYS] * SLOT_COUNT
        """For each slot, maps keys to the clients that may have cached them."""
        self._prefixes: dict[bytes, _Prefix] = {}
        self._keys = self._items = 0
        self._keys_max = 0
        self._eviction_slot = 0
        """The slot to evict keys from next."""
        self._are_caches_empty = False
        """Whether everything was invalidated in this event-loop iteration, and no tracking client has read since."""
        self._apply_limit()
        self._config.on_change("tracking-table-max-keys", self._apply_limit)

    def _apply_limit(self) -> None:
        self._keys_max = self._config.tracking_table_max_keys or sys.maxsize
        self.cron()

    def clients_fields(self) -> dict[str, object]:
        return {"tracking_clients": len(self._clients)}

    def stats_fields(self) -> dict[str, object]:
        return {
            "tracking_total_keys": self._keys,
            "tracking_total_items": self._items,
            "tracking_total_prefixes": len(self._prefixes),
        }

    # -- Enabling and disabling

    def enable(self, wanted: TrackingState) -> None:
        """Enable tracking for `wanted.client` with the options in `wanted`."""
        client = wanted.client
        # Update the existing object in place: the keys that the client has read refer to it.
        tracked = client.tracking = client.tracking or wanted
        tracked.redirect_id, tracked.redirect_broken = wanted.redirect_id, False
        tracked.opt_in, tracked.opt_out, tracked.no_loop = wanted.opt_in, wanted.opt_out, wanted.no_loop
        tracked.prefixes = tracked.prefixes | wanted.prefixes
        client.flags |= CLIENT_TRACKING
        if client.frontend is not None:
            return  # A gateway client's keys are tracked by the nodes that serve them.
        self._clients[tracked], tracked.as_tuple = None, (tracked,)
        for prefix in tracked.prefixes:
            self._prefixes.setdefault(prefix, _Prefix()).listeners[tracked] = None
        self._keyspace.observe(self, wanted=True)

    def disable(self, client: Client) -> None:
        """Disable tracking, if enabled. The client's table entries are removed lazily, as the keys change."""
        tracked, client.tracking = client.tracking, None
        if tracked is None:
            return
        client.flags &= ~CLIENT_CACHING
        client.stop_pushes(CLIENT_TRACKING)
        if client.frontend is not None:
            return
        del self._clients[tracked]
        tracked.as_tuple = ()
        for name in tracked.prefixes:
            prefix = self._prefixes[name]
            del prefix.listeners[tracked]
            if not prefix.listeners:
                del self._prefixes[name]
        if not self._clients:
            self._forget_all()
            self._keyspace.observe(self, wanted=False)

    def restart(self, client: Client) -> None:
        """Invalidate a tracking client's whole cache, and stop reporting the keys that it has read."""
        tracked = client.tracking
        assert tracked is not None
        caching = client.flags & CLIENT_CACHING
        self.disable(client)
        self.enable(fresh := copy(tracked))
        client.flags |= caching
        self.invalidate(fresh, None)

    def _forget_all(self) -> None:
        self._slots = [_NO_KEYS] * SLOT_COUNT
        self._keys = self._items = 0

    # -- Reads

    def remember(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Track the keys that a read command has accessed, subject to the client's options. O(keys)."""
        tracked, self._are_caches_empty = client.tracking, False
        if tracked is None or tracked.is_broadcast or not command.reads_keys:
            return
        if (tracked.opt_in and not tracked.caching) or (tracked.opt_out and tracked.caching):
            return
        for position in command.key_positions(args):
            self._add(tracked, args[position])
        self.cron()

    def _add(self, tracked: TrackingState, key: bytes) -> None:
        slot = key_slot(key)
        keys = self._slots[slot]
        if keys is _NO_KEYS:
            keys = self._slots[slot] = {}
        known = keys.get(key)
        if known is None:
            keys[key] = tracked.as_tuple or (tracked,)
            self._keys += 1
        elif tracked in known:
            return
        else:
            keys[key] = (*known, tracked)
        self._items += 1

    def cron(self) -> None:
        """Evict keys over the limit. They are invalidated, because later changes would go unreported."""
        for _ in range(min(self._keys - self._keys_max, EVICTION_BATCH_MAX)):
            while not self._slots[self._eviction_slot]:
                self._eviction_slot = (self._eviction_slot + 1) % SLOT_COUNT
            self._invalidate_removed_key(*self._slots[self._eviction_slot].popitem(), author=None)

    # -- Changes: the keyspace's `Observer` interface

    def on_key_changed(self, database: Database, key: bytes, created: bool, event: Event) -> None:
        holders = self._slots[key_slot(key)].pop(key, None) if self._keys else None
        if holders is not None:
            self._invalidate_removed_key(key, holders, self._author)
        if self._prefixes:
            has_author = event not in (b"expired", b"hexpired")
            self._queue_broadcast(key, database.index, self._author if has_author else None)

    def _invalidate_removed_key(
        self, key: bytes, holders: tuple[TrackingState, ...], author: TrackingState | None
    ) -> None:
        """Update the counters and notify the holders of a key that was removed from the table."""
        self._keys -= 1
        self._items -= len(holders)
        for tracked in holders:
            is_tracking = tracked.client.tracking is tracked and not tracked.is_broadcast
            if is_tracking and not (tracked.no_loop and tracked is author):
                self.invalidate(tracked, encode_message([key]))

    @property
    def _author(self) -> TrackingState | None:
        """The tracking state of the client whose command is running, if any."""
        caller = self._dispatcher.caller
        return caller.tracking if caller is not None else None

    def _queue_broadcast(self, key: bytes, database: int, author: TrackingState | None) -> None:
        """Queue a change for BCAST clients, which are notified at the end of the event-loop iteration."""
        for name, prefix in self._prefixes.items():
            if key.startswith(name):
                prefix.changed[key, database] = author
                self._reactor.schedule(self)

    def on_db_emptied(self, database: Database) -> None:
        self._forget_all()
        if not self._are_caches_empty:  # FLUSHALL reports each database.
            self._are_caches_empty = True
            self._invalidate_all(self._recipients(self._clients))
            self._reactor.schedule(self)

    def flush(self) -> None:
        """Send queued invalidations at the end of an event-loop iteration, before output is flushed."""
        self._are_caches_empty = False
        self.send_broadcasts()

    def send_broadcasts(self) -> None:
        """Send each BCAST client the queued keys that its user may read. O(keys * distinct permissions + clients)."""
        for prefix in [each for each in self._prefixes.values() if each.changed]:
            changed, prefix.changed = prefix.changed, {}
            messages: dict[object, bytes] = {}
            for tracked in self._recipients(prefix.listeners):
                user = tracked.client.user
                audience = tracked if tracked.no_loop else user.reads_all_data or user
                if audience not in messages:
                    keys = {
                        key: None
                        for (key, database), author in changed.items()
                        if author is not audience and (user.reads_all_data or user.can_read(key, database))
                    }
                    messages[audience] = encode_message([*keys]) if keys else b""
                if messages[audience]:
                    self.invalidate(tracked, messages[audience])

    def _recipients(self, clients: Iterable[TrackingState]) -> list[TrackingState]:
        """On a replica, leave out gateways: the primary reports the same changes to them."""
        return [each for each in clients if each.client.backend is None or not self._context.state.is_replica]

    def invalidate_slots(self, slots: Sequence[int]) -> None:
        """Invalidate the tracked keys of slots that have moved to another node. O(slots + their tracked keys)."""
        if not self._reactor.is_working:
            # 1. The reactor flushes each message at once, and so holds it for a commit. 2. This method sends it anyway.
            # 3. The commit releases that many bytes of a later reply, whose write no replica has.
            self._reactor.batch(lambda: self.invalidate_slots(slots))
            return
        held: dict[TrackingState, list[bytes]] = {}
        for slot in slots if self._keys else ():
            keys, self._slots[slot] = self._slots[slot], _NO_KEYS
            for key, holders in keys.items():
                self._keys -= 1
                self._items -= len(holders)
                for tracked in holders:
                    held.setdefault(tracked, []).append(key)
        broadcast = [tracked for tracked in self._clients if tracked.is_broadcast] if slots else []
        # Invalidate before the new owner learns that it may write. Replies must wait for the commit barrier.
        connections = {tracked.client.connection for tracked in (*held, *broadcast)}
        idle = [each for each in connections if each is not None and not each.has_pending_replies]
        for tracked, lost in held.items():
            if tracked.client.tracking is tracked:
                self.invalidate(tracked, encode_message(lost))
        self._invalidate_all(broadcast)
        for connection in idle:
            connection.flush()

    # -- Messages

    def _invalidate_all(self, clients: Iterable[TrackingState]) -> None:
        for tracked in clients:
            self.invalidate(tracked, None)

    def invalidate(self, tracked: TrackingState, keys: bytes | None) -> None:
        """Send an invalidation for an encoded array of keys, or for all keys if `keys` is None."""
        client = tracked.client
        if client.backend is not None:
            client.backend.invalidate(keys)
            return
        if tracked.redirect_id:
            target = self._clients_by_id.get(tracked.redirect_id)
            if target is None:
                tracked.redirect_broken = True
                if client.resp is RESP3:
                    client.push(RESP3.push([bulk(b"tracking-redir-broken"), integer(tracked.redirect_id)]))
                return
            client = target
        payload = client.resp.null if keys is None or self._would_reveal(keys, tracked, client.user) else keys
        if client.resp is RESP3:
            client.push(RESP3.push([bulk(b"invalidate"), payload]))
        elif tracked.redirect_id and client.flags & CLIENT_PUBSUB:
            client.push(RESP2.push([bulk(b"message"), bulk(CHANNEL), payload]))

    def _would_reveal(self, keys: bytes, tracked: TrackingState, recipient: Principal) -> bool:
        """Return whether the keys were chosen under other permissions than the recipient's, and it may not read one.

        That takes a REDIRECT to another user's connection, or a gateway's client, whose keys the nodes choose by their
        own copy of the rules. Leaving the key out would leave it in the cache, so everything is invalidated instead.
        """
        user = tracked.client.user
        is_filtered_elsewhere = tracked.is_broadcast and tracked.client.frontend is not None
        if recipient.reads_all_data or (recipient is user and not is_filtered_elsewhere):
            return False
        reader = hiredis.Reader()
        reader.feed(keys)
        for key in reader.gets():
            databases = [each.index for each in self._keyspace.databases if user.can_read(key, each.index)]
            if not databases or not all(recipient.can_read(key, index) for index in databases):
                return True
        return False


def check_prefixes(known: Collection[bytes], wanted: Sequence[bytes]) -> None:
    """Raise CommandError if a `wanted` prefix overlaps another one or a `known` one, or if they are too many."""
    if len(known) + len(wanted) > PREFIXES_MAX:  # This check is quadratic, and every write compares each prefix.
        raise CommandError(f"A client can track at most {PREFIXES_MAX} prefixes: use fewer, shorter ones")
    for index, prefix in enumerate(wanted):
        for other in known:
            if prefix.startswith(other) or other.startswith(prefix):
                raise CommandError(
                    f"Prefix '{as_text(prefix)}' overlaps with an existing prefix '{as_text(other)}'. "
                    "Prefixes for a single client must not overlap."
                )
        for other in wanted[index + 1 :]:
            if prefix.startswith(other) or other.startswith(prefix):
                raise CommandError(
                    f"Prefix '{as_text(prefix)}' overlaps with another provided prefix '{as_text(other)}'. "
                    "Prefixes for a single client must not overlap."
                )

"""Client-side caching: which client may hold which keys, and who is told when they change (Redis: tracking.c).

Laws: a key is remembered before the reply that holds its value leaves, and forgotten with the message that it changed.
What is remembered is bounded by `tracking-table-max-keys`. A client that can't be told any more has to be told that.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot

from ..errors import CommandError, as_text
from ..keyspace.database import Database
from ..keyspace.observer import Event
from ..networking.client import CLIENT_CACHING, CLIENT_PUBSUB, CLIENT_TRACKING, Client
from ..resp.reply import RESP2, RESP3, bulk, bulk_array, integer

if TYPE_CHECKING:
    from ..dispatch.command import Command
    from ..server import Server

CHANNEL = b"__redis__:invalidate"
"""Where clients of RESP2 hear it, on the connection that it is redirected to."""

FORGOTTEN_AT_ONCE_MAX = 100
"""So many keys over the limit are given up for each one that comes."""


class Tracked:
    """CLIENT TRACKING ON of one client: its options, and whom to tell."""

    __slots__ = ("alone", "client", "is_broadcast", "no_loop", "opt_in", "opt_out", "prefixes",
                 "redirect_broken", "redirect_id")  # fmt: skip

    def __init__(self, client: Client) -> None:
        self.client = client
        self.redirect_id = 0
        """The client that is told; 0: this one."""
        self.redirect_broken = False
        self.is_broadcast = self.opt_in = self.opt_out = self.no_loop = False
        self.prefixes: dict[bytes, None] = {}
        self.alone = (self,)
        """What most keys have, in common."""

    @property
    def caching(self) -> bool:
        """caching -> whether CLIENT CACHING said the opposite of the rule for the command that runs."""
        return bool(self.client.flags & CLIENT_CACHING)

    @property
    def flags(self) -> list[bytes]:
        """flags -> as CLIENT TRACKINGINFO has them."""
        marks = (
            (b"on", True),
            (b"bcast", self.is_broadcast),
            (b"optin", self.opt_in),
            (b"caching-yes", self.opt_in and self.caching),
            (b"optout", self.opt_out),
            (b"caching-no", self.opt_out and self.caching),
            (b"noloop", self.no_loop),
            (b"broken_redirect", self.redirect_broken),
        )
        return [mark for mark, holds in marks if holds]


class _Prefix:
    """What clients in broadcasting mode hear of the keys that begin alike."""

    __slots__ = ("changed", "listeners")

    def __init__(self) -> None:
        self.listeners: dict[Tracked, None] = {}
        self.changed: dict[bytes, Tracked | None] = {}
        """Keys that changed in this round, and by whom."""


Holders = dict[bytes, tuple[Tracked, ...]]
_NOBODY: Holders = {}
"""Stands in every slot of whose keys none was read; it is never written itself."""


class Tracking:
    """Tracking(server): an observer of the keyspace while any client tracks."""

    __slots__ = ("_clients", "_emptied", "_items", "_keys", "_keys_max", "_prefixes", "_server", "_shrinking", "_slots")

    def __init__(self, server: Server) -> None:
        self._server = server
        self._clients: dict[Tracked, None] = {}
        self._slots: list[Holders] = [_NOBODY] * SLOT_COUNT
        """For each slot, key -> who may hold it."""
        self._prefixes: dict[bytes, _Prefix] = {}
        self._keys = self._items = 0
        self._keys_max = 0
        self._shrinking = 0
        """The slot whose keys are given up next."""
        self._emptied = False
        """Whether the databases were emptied in this round."""
        self._limit()
        server.config.on_change("tracking-table-max-keys", self._limit)
        server.info.contribute("clients", lambda: {"tracking_clients": len(self._clients)})
        server.info.contribute("stats", self._facts)

    def _limit(self) -> None:
        self._keys_max = self._server.config.tracking_table_max_keys or sys.maxsize
        self.cron()

    def _facts(self) -> dict[str, object]:
        return {
            "tracking_total_keys": self._keys,
            "tracking_total_items": self._items,
            "tracking_total_prefixes": len(self._prefixes),
        }

    # -- who tracks

    def enable(self, wanted: Tracked) -> None:
        """enable(wanted): its client tracks from now on, as `wanted` says. CommandError if prefixes overlap."""
        client = wanted.client
        # Update the existing object in place: the keys that the client has read refer to it.
        tracked = client.tracking = client.tracking or wanted
        tracked.redirect_id, tracked.redirect_broken = wanted.redirect_id, False
        tracked.opt_in, tracked.opt_out, tracked.no_loop = wanted.opt_in, wanted.opt_out, wanted.no_loop
        tracked.prefixes = tracked.prefixes | wanted.prefixes
        client.flags |= CLIENT_TRACKING
        if client.frontend is not None:
            return  # A gateway client's keys are tracked by the nodes that serve them.
        self._clients[tracked] = None
        for prefix in tracked.prefixes:
            self._prefixes.setdefault(prefix, _Prefix()).listeners[tracked] = None
        self._server.keyspace.observe(self, wanted=True)

    def disable(self, client: Client) -> None:
        """disable(client): nothing changes if it doesn't track. What it may hold is forgotten as the keys change."""
        tracked, client.tracking = client.tracking, None
        if tracked is None:
            return
        client.flags &= ~CLIENT_CACHING
        client.stop_pushes(CLIENT_TRACKING)
        if client.frontend is not None:
            return
        del self._clients[tracked]
        for name in tracked.prefixes:
            prefix = self._prefixes[name]
            del prefix.listeners[tracked]
            if not prefix.listeners:
                del self._prefixes[name]
        if not self._clients:
            self._forget_all()
            self._server.keyspace.observe(self, wanted=False)

    def _forget_all(self) -> None:
        self._slots = [_NOBODY] * SLOT_COUNT
        self._keys = self._items = 0

    # -- what they read

    def remember(self, client: Client, command: Command, args: list[bytes]) -> None:
        """remember(client, command, args): it has read these keys, unless the command is none that reads. O(keys)."""
        tracked = client.tracking
        if tracked is None or tracked.is_broadcast or not command.reads_keys:
            return
        if (tracked.opt_in and not tracked.caching) or (tracked.opt_out and tracked.caching):
            return
        for position in command.key_positions(args):
            self._add(tracked, args[position])
        self.cron()

    def _add(self, tracked: Tracked, key: bytes) -> None:
        slot = key_slot(key)
        keys = self._slots[slot]
        if keys is _NOBODY:
            keys = self._slots[slot] = {}
        known = keys.get(key)
        if known is None:
            keys[key] = tracked.alone
            self._keys += 1
        elif tracked in known:
            return
        else:
            keys[key] = (*known, tracked)
        self._items += 1

    def cron(self) -> None:
        """Keys that aren't remembered any more count as changed: nobody would hear of the next change."""
        for _ in range(min(self._keys - self._keys_max, FORGOTTEN_AT_ONCE_MAX)):
            while not self._slots[self._shrinking]:
                self._shrinking = (self._shrinking + 1) % SLOT_COUNT
            self._forgotten(*self._slots[self._shrinking].popitem(), author=None)

    # -- what changed: the keyspace's `Observer`

    def changed(self, database: Database, key: bytes, created: bool, event: Event) -> None:
        holders = self._slots[key_slot(key)].pop(key, None) if self._keys else None
        if holders is not None:
            self._forgotten(key, holders, self._author)
        if self._prefixes:
            has_author = event not in (b"expired", b"hexpired")
            self._note(key, self._author if has_author else None)

    def _forgotten(self, key: bytes, holders: tuple[Tracked, ...], author: Tracked | None) -> None:
        """The key is in the table no more: its holders are told."""
        self._keys -= 1
        self._items -= len(holders)
        for tracked in holders:
            has_it = tracked.client.tracking is tracked and not tracked.is_broadcast
            if has_it and not (tracked.no_loop and tracked is author):
                self.invalidate(tracked, bulk_array([key]))

    @property
    def _author(self) -> Tracked | None:
        """Whose command runs now, if that client tracks."""
        caller = self._server.dispatcher.caller
        return caller.tracking if caller is not None else None

    def _note(self, key: bytes, author: Tracked | None) -> None:
        """For the clients in broadcasting mode, who hear of all changes of a round at its end."""
        for name, prefix in self._prefixes.items():
            if key.startswith(name):
                prefix.changed[key] = author
                self._server.reactor.schedule(self)

    def emptied(self, database: Database) -> None:
        self._forget_all()
        self._emptied = True
        self._server.reactor.schedule(self)

    def flush(self) -> None:
        """flush(): the end of a round, before what was written to clients is sent."""
        if self._emptied:
            self._emptied = False
            self._invalidate_all(self._audience(self._clients))
        for prefix in self._prefixes.values():
            changed, prefix.changed = prefix.changed, {}
            everything = bulk_array([*changed]) if changed else b""
            for tracked in self._audience(prefix.listeners) if changed else ():
                if tracked.no_loop:
                    others = [key for key, author in changed.items() if author is not tracked]
                    if others:
                        self.invalidate(tracked, bulk_array(others))
                else:
                    self.invalidate(tracked, everything)

    def _audience(self, clients: Iterable[Tracked]) -> list[Tracked]:
        """On a replica, leave out gateways: the primary reports the same changes to them."""
        return [each for each in clients if each.client.backend is None or not self._server.is_replica]

    def on_fault(self) -> None:
        return None

    def lose_slots(self, slots: Sequence[int]) -> None:
        """lose_slots(slots): their keys change at another node from now on. What was read of them is told at once.

        O(slots + keys remembered of them)
        """
        held: dict[Tracked, list[bytes]] = {}
        for slot in slots:
            keys, self._slots[slot] = self._slots[slot], _NOBODY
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
                self.invalidate(tracked, bulk_array(lost))
        self._invalidate_all(broadcast)
        for connection in idle:
            connection.flush()

    # -- messages

    def _invalidate_all(self, clients: Iterable[Tracked]) -> None:
        for tracked in clients:
            self.invalidate(tracked, None)

    def invalidate(self, tracked: Tracked, keys: bytes | None) -> None:
        """Send an invalidation for an encoded array of keys, or for all keys if `keys` is None."""
        client = tracked.client
        if client.backend is not None:
            client.backend.invalidate(keys)
            return
        if tracked.redirect_id:
            target = self._server.clients.get(tracked.redirect_id)
            if target is None:
                tracked.redirect_broken = True
                if client.resp is RESP3:
                    client.push(RESP3.push([bulk(b"tracking-redir-broken"), integer(tracked.redirect_id)]))
                return
            client = target
        payload = client.resp.null if keys is None else keys
        if client.resp is RESP3:
            client.push(RESP3.push([bulk(b"invalidate"), payload]))
        elif tracked.redirect_id and client.flags & CLIENT_PUBSUB:
            client.push(RESP2.push([bulk(b"message"), bulk(CHANNEL), payload]))


def check_prefixes(known: Iterable[bytes], wanted: Sequence[bytes]) -> None:
    """check_prefixes(known, wanted): CommandError if a key could begin with two of them."""
    for place, prefix in enumerate(wanted):
        for other in known:
            if prefix.startswith(other) or other.startswith(prefix):
                raise CommandError(
                    f"Prefix '{as_text(prefix)}' overlaps with an existing prefix '{as_text(other)}'. "
                    "Prefixes for a single client must not overlap."
                )
        for other in wanted[place + 1 :]:
            if prefix.startswith(other) or other.startswith(prefix):
                raise CommandError(
                    f"Prefix '{as_text(prefix)}' overlaps with another provided prefix '{as_text(other)}'. "
                    "Prefixes for a single client must not overlap."
                )

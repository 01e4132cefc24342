"""Client-side caching of single-key reads.

Each node sends invalidations on a dedicated connection (CLIENT TRACKING with REDIRECT). A cached reply is served
only after that has been drained, and is stored only if its key was not invalidated while the read was in flight.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from copy import deepcopy
from dataclasses import dataclass
from math import inf
from threading import Lock
from typing import Any, Final

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.command_table import COMMAND_TABLE, CommandSpec, Keys, Target, find_spec, first_key
from ..protocol.errors import ClientError
from ..protocol.resp import encode_command, to_args
from ..transport.options import CacheSettings
from ..transport.process_local import ProcessLocal
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address, Wire
from .effects import Batch, Close, Listen, Open
from .locking import call_locked
from .operations import Operation, Operations
from .plans import Command
from .routing import Deployment, Request, Router

INVALIDATIONS: Final = b"__redis__:invalidate"
FLUSHES: Final = frozenset([b"FLUSHALL", b"FLUSHDB", b"SWAPDB"])
# A frozen or unreachable primary sends no invalidations, so its entries are served only this long after a read.
SILENCE_MAX_MS: Final = 2000.0
PING_INTERVAL_MS: Final = 100.0
"""A read that goes to a node also tests the invalidation connection, at most this often."""


class Entry:
    """A cached reply, or a placeholder for one that is in flight."""

    __slots__ = ("address", "expires_ms", "key", "reply", "slot", "wire")

    def __init__(self, key: bytes, slot: int, address: Address) -> None:
        self.key = key
        self.slot = slot
        self.address = address
        self.reply: Any = _PENDING
        self.expires_ms = inf
        self.wire: Wire | None = None
        """The connection that read the reply. The node stops tracking the key when it closes."""


_PENDING: Final = object()


class ReplyCache:
    """An LRU cache of replies, keyed by command. Not thread-safe.

    Attributes:
        hits: Reads that were served from the cache.
        misses: Cacheable reads that were sent to a node.
    """

    def __init__(self, settings: CacheSettings) -> None:
        self.settings = settings
        self.hits = 0
        self.misses = 0
        self._entries: OrderedDict[tuple[bytes, ...], Entry] = OrderedDict()
        self._by_key: dict[bytes, set[tuple[bytes, ...]]] = {}

    @property
    def size(self) -> int:
        """The number of entries."""
        return len(self._entries)

    def get(self, command: tuple[bytes, ...]) -> Entry | None:
        """Return a command's entry and mark it as recently used."""
        entry = self._entries.get(command)
        if entry is not None:
            self._entries.move_to_end(command)
        return entry

    def add(self, command: tuple[bytes, ...], entry: Entry) -> None:
        """Add or replace an entry, evicting the least recently used one if the cache is full."""
        self.drop(command)
        self._by_key.setdefault(entry.key, set()).add(command)  # First, in case a signal handler raises in between.
        self._entries[command] = entry
        if len(self._entries) > self.settings.get_max_size():
            self.drop(next(iter(self._entries)))

    def drop(self, command: tuple[bytes, ...]) -> None:
        """Remove a command's entry, if any."""
        entry = self._entries.pop(command, None)
        if entry is not None:
            commands = self._by_key[entry.key]
            commands.discard(command)
            if not commands:
                del self._by_key[entry.key]

    def drop_keys(self, keys: Iterable[bytes]) -> None:
        """Remove all entries that read one of `keys`."""
        for key in keys:
            for command in [*self._by_key.get(key, ())]:
                self.drop(command)

    def drop_node(self, address: Address) -> None:
        """Remove all entries from one node. O(entries)."""
        for command in [command for command, entry in self._entries.items() if entry.address == address]:
            self.drop(command)

    def flush(self) -> int:
        """Remove all entries and return how many there were."""
        count = len(self._entries)
        self._entries.clear()
        self._by_key.clear()
        return count


@dataclass(slots=True)
class _Feed:
    """A node's invalidation connection. The times say when a request was sent, not when its reply arrived.

    Attributes:
        tracking: The CLIENT TRACKING command that redirects invalidations to `push`.
        answered_ms: The last request that the node has answered on `push`.
        pinged_ms: The PING that it has yet to answer there.
        read_ms: The last cacheable read that it has answered.
    """

    push: PushConnection
    tracking: bytes
    answered_ms: float
    pinged_ms: float | None = None
    read_ms: float = -inf


class Tracker:
    """A cache and the connections that keep it valid. Call its methods while holding `lock`."""

    def __init__(self, router: Router, clock_ms: Callable[[], float], settings: CacheSettings) -> None:
        self.lock = Lock()
        self.cache = ReplyCache(settings)
        self.feeds: dict[Address, _Feed] = {}
        self.opening: set[Address] = set()
        """The nodes whose feed a caller is opening. Otherwise a burst of reads would open one connection each."""
        self._router = router
        self._clock_ms = clock_ms

    def look_up(self, name: tuple[bytes, ...]) -> Entry | None:
        """Return a valid entry or None, and count the hit or miss."""
        entry = self._fresh_entry(name)
        if entry is None:
            self.cache.misses += 1
        else:
            self.cache.hits += 1
        return entry

    def _fresh_entry(self, name: tuple[bytes, ...]) -> Entry | None:
        """Return the entry if it is still valid, and its node owns the slot and has answered recently."""
        entry = self.cache.get(name)
        if entry is None or entry.reply is _PENDING or (entry.wire is not None and entry.wire.has_ended()):
            return None
        shard = self._router.slots.shards[entry.slot]
        if shard is None or shard.primary != entry.address:
            return None
        self._apply_invalidations(feed := self.feeds[entry.address])
        # 1. The node's machine reboots, and the feed hears nothing. 2. Another client gets the feed's ID.
        # 3. Reads succeed again, but their invalidations go to that client. So the feed itself must answer too.
        if self._clock_ms() >= min(min(feed.read_ms, feed.answered_ms) + SILENCE_MAX_MS, entry.expires_ms):
            return None
        return entry if self.cache.get(name) is entry else None

    def check_feed(self, address: Address) -> _Feed | None:
        """Return a node's feed, unless it has failed or stays silent. Send a PING on it if one is due."""
        if feed := self.feeds.get(address):
            self._apply_invalidations(feed)
            now_ms = self._clock_ms()
            if feed.pinged_ms is None and now_ms >= feed.answered_ms + PING_INTERVAL_MS:
                feed.pinged_ms, feed.push.outgoing = now_ms, encode_command([b"PING"])
                feed.push.send()
            elif feed.pinged_ms is not None and now_ms >= feed.pinged_ms + SILENCE_MAX_MS:
                self._drop_feed(feed)
        return self.feeds.get(address)

    def _apply_invalidations(self, feed: _Feed) -> None:
        connection = feed.push
        try:
            connection.has_activity = True
            while connection.has_activity:  # This ends, because the node invalidates a key only once per read.
                connection.has_activity = False
                connection.receive()
            replies, connection.incoming = connection.incoming, []
            for reply in replies:
                if not _is_invalidation(reply):
                    if feed.pinged_ms is not None:
                        feed.answered_ms, feed.pinged_ms = feed.pinged_ms, None
                elif reply[-1] is None:
                    self.cache.drop_node(connection.address)
                else:
                    self.cache.drop_keys(to_args(reply[-1]))
        except BaseException:  # A signal handler has raised it, and invalidations may have been lost.
            self._drop_feed(feed)
            raise
        if connection.error is not None:
            self._drop_feed(feed)

    def _drop_feed(self, feed: _Feed) -> None:
        self.cache.drop_node(feed.push.address)
        self.feeds.pop(feed.push.address, None)
        feed.push.wire.close()

    def add_pending(self, name: tuple[bytes, ...], entry: Entry, feed: _Feed) -> None:
        """Add a placeholder for a read that is about to be sent, unless its feed has been dropped."""
        if self.feeds.get(entry.address) is feed:
            self.cache.add(name, entry)

    def complete_pending(self, name: tuple[bytes, ...], entry: Entry, request: Request, sent_ms: float) -> None:
        """Store a read's reply, unless its placeholder has been invalidated."""
        if self.cache.get(name) is not entry:
            return
        if isinstance(request.reply, ClientError) or not request.executed:
            self.cache.drop(name)
        else:
            self.feeds[entry.address].read_ms = sent_ms
            # 1. A key is missing. 2. Its slot migrates. 3. The key is created on the target, which does not track it.
            if self._router.deployment is Deployment.CLUSTER and not _shows_key(request.reply):
                entry.expires_ms = sent_ms + SILENCE_MAX_MS
            entry.wire, entry.reply = request.wire, _copy_reply(request.reply)

    def invalidate(self, commands: Iterable[Command]) -> None:
        """Drop the entries that these commands may have changed."""
        for command in commands:
            if command.args[0].upper() in FLUSHES:
                self.cache.flush()
            self.cache.drop_keys(command.args[1:])

    def take_connections(self) -> list[PushConnection]:
        """Empty the cache, and return the connections for the caller to close."""
        self.cache.flush()
        feeds, self.feeds = self.feeds, {}
        return [feed.push for feed in feeds.values()]


class CachingOperations(Operations):
    """Operations that serve single-key reads from a cache."""

    def __init__(self, router: Router, clock_ms: Callable[[], float], settings: CacheSettings) -> None:
        super().__init__(router, clock_ms)
        self._settings = settings
        self._trackers = ProcessLocal(lambda: Tracker(router, clock_ms, settings))

    @property
    def cache(self) -> ReplyCache:
        """This process's cache."""
        return self._trackers.get().cache

    def execute(self, command: Command) -> Operation[Any]:
        """Return a command's result from the cache or from its node."""
        args, key = command.args, None
        if command.nodes is None and self._settings.is_allowed_to_cache(args[0].decode(errors="replace").upper()):
            spec = find_spec(args, COMMAND_TABLE) or (yield from self._find_unlisted_spec(args, self.ask))
            key = first_key(spec, args) if _is_single_key_read(spec) else None
        if key is None:
            try:
                return (yield from super().execute(command))
            finally:
                self.invalidate([command])
        name, tracker = tuple(command.args), self._trackers.get()
        if (entry := call_locked(tracker.lock, tracker.look_up, name)) is not None:
            return command.result(_copy_reply(entry.reply))
        return (yield from self._fetch(command, name, key))

    def start_fast_path(self, command: Command) -> Batch | None:
        """Disable the fast path, which would bypass the cache."""
        return None

    def invalidate(self, commands: Iterable[Command]) -> None:
        """Invalidate immediately, so that a client reads its own writes before the node's invalidation arrives."""
        tracker = self._trackers.get()
        call_locked(tracker.lock, tracker.invalidate, commands)

    def _fetch(self, command: Command, name: tuple[bytes, ...], key: bytes) -> Operation[Any]:
        """Read from the slot's primary with tracking on. If that fails, fall back to an uncached read."""
        if not self.router.has_slot_map:
            yield from self.connect()
        slot = key_slot(key)
        shard = self.router.slots.shards[slot]
        feed = None if shard is None else (yield from self._ensure_feed(shard.primary))
        if shard is None or feed is None:
            return (yield from super().execute(command))
        entry, tracker = Entry(key, slot, shard.primary), self._trackers.get()
        # The redirect ID is valid on this node only.
        request = Request(feed.tracking + encode_command(command.args), fixed=shard.primary, repeatable=True, count=2)
        call_locked(tracker.lock, tracker.add_pending, name, entry, feed)
        sent_ms = self.clock_ms()
        try:
            yield from self.run([request])
        finally:
            call_locked(tracker.lock, tracker.complete_pending, name, entry, request, sent_ms)
        if isinstance(request.reply, ClientError):
            plan = yield from self.plan(command)
            plan.requests[0].losses = request.losses
            yield from self.run(plan.requests)
            return plan.result()
        return command.result(request.reply)

    def _ensure_feed(self, address: Address) -> Operation[_Feed | None]:
        """Return a node's feed, opening it if needed. Return None if that fails, or if another caller is at it."""
        tracker = self._trackers.get()
        if known := call_locked(tracker.lock, tracker.check_feed, address):
            return known
        if address in tracker.opening:
            return None
        try:
            tracker.opening.add(address)
            return (yield from self._open_feed(tracker, address))
        finally:
            tracker.opening.discard(address)

    def _open_feed(self, tracker: Tracker, address: Address) -> Operation[_Feed | None]:
        opening = Open(address)
        yield opening
        connection = opening.connection
        if connection is None:
            return None
        connection.outgoing = encode_command([b"CLIENT", b"ID"]) + encode_command([b"SUBSCRIBE", INVALIDATIONS])
        sent_ms = self.clock_ms()
        while connection.error is None and len(connection.incoming) < 2:
            yield Listen([connection], self.router.options.request_timeout_ms)
            if not connection.has_activity:
                break
            connection.has_activity = False
        if connection.error is not None or len(connection.incoming) < 2 or not isinstance(connection.incoming[0], int):
            yield Close(connection)
            return None
        client_id = b"%d" % connection.incoming[0]
        connection.incoming = connection.incoming[2:]
        tracking = encode_command([b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", client_id])
        feed = call_locked(tracker.lock, tracker.feeds.setdefault, address, _Feed(connection, tracking, sent_ms))
        if feed.push is not connection:  # another thread was faster
            yield Close(connection)
        return feed

    def close_connections(self) -> Operation[None]:
        """Close the invalidation connections and empty the cache."""
        tracker = self._trackers.get()
        for connection in call_locked(tracker.lock, tracker.take_connections):
            yield Close(connection)


def _is_single_key_read(spec: CommandSpec) -> bool:
    return spec.keys is Keys.AT and spec.replica and spec.target is Target.SLOT and spec.last == 0


def _shows_key(reply: Any) -> bool:
    """Return whether a reply proves that its key exists. For a missing key, TYPE returns "none" and TTL returns -2."""
    if isinstance(reply, list):
        return any(map(_shows_key, reply))
    return reply > 0 if isinstance(reply, int) else bool(reply) and reply not in ("none", b"none")


def _copy_reply(reply: Any) -> Any:
    """Copy a mutable reply, so that the caller cannot modify the cache."""
    return deepcopy(reply) if isinstance(reply, list | dict | set) else reply


def _is_invalidation(reply: Any) -> bool:
    """Return whether a RESP2 or RESP3 message ends with a list of keys, or with None for all keys."""
    return isinstance(reply, list) and isinstance(reply[-1], list | None)

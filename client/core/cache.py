"""Client-side caching: replies to reads of one key, until its node says that the key has changed.

Each node has a link on which it tells that (CLIENT TRACKING with REDIRECT). The law: a reply is served only after the
link to its node has been looked at, and kept only if nothing was said about its key since it was asked for.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from os import getpid
from threading import Lock
from typing import Any, Final

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.command_table import COMMAND_TABLE, Keys, Target, find_spec, first_key
from ..protocol.errors import ClientError
from ..protocol.resp import encode_command, to_args
from ..transport.options import CacheSettings
from ..transport.push_connection import Link
from ..transport.socket_stream import Address, Wire
from .effects import Batch, Close, Listen, Open
from .operations import Operation, Operations
from .plans import Command
from .routing import Request, Router

INVALIDATIONS: Final = b"__redis__:invalidate"
# An entry is invalidated by one key only, and these commands may read several.
MULTI_KEY_READS: Final = frozenset([b"LCS", b"PFCOUNT", b"SDIFF", b"SINTER", b"SORT_RO", b"SUNION"])
FLUSHES: Final = frozenset([b"FLUSHALL", b"FLUSHDB", b"SWAPDB"])
# A frozen or unreachable primary sends no invalidations, so its entries are served only this long after a read.
SILENCE_MAX_MS: Final = 2000.0


class Entry:
    """One reply, or the place of one that is on its way."""

    __slots__ = ("address", "key", "reply", "slot", "wire")

    def __init__(self, key: bytes, slot: int, address: Address) -> None:
        self.key = key
        self.slot = slot
        self.address = address
        self.reply: Any = _PENDING
        self.wire: Wire | None = None
        """The connection that read the reply. The node stops tracking the key when it closes."""


_PENDING: Final = object()


class ReplyCache:
    """ReplyCache(settings): replies by their commands, the least recently used first. Not thread-safe by itself."""

    def __init__(self, settings: CacheSettings) -> None:
        self.settings = settings
        self.hits = 0
        self.misses = 0
        self._entries: OrderedDict[tuple[bytes, ...], Entry] = OrderedDict()
        self._by_key: dict[bytes, set[tuple[bytes, ...]]] = {}

    @property
    def size(self) -> int:
        """How many replies are kept."""
        return len(self._entries)

    def get(self, command: tuple[bytes, ...]) -> Entry | None:
        """get((b"GET", b"key")) -> its entry, which counts as used now."""
        entry = self._entries.get(command)
        if entry is not None:
            self._entries.move_to_end(command)
        return entry

    def add(self, command: tuple[bytes, ...], entry: Entry) -> None:
        """add(command, entry): in place of another one; the least recently used goes if they are too many."""
        self.drop(command)
        self._entries[command] = entry
        self._by_key.setdefault(entry.key, set()).add(command)
        if len(self._entries) > self.settings.get_max_size():
            self.drop(next(iter(self._entries)))

    def drop(self, command: tuple[bytes, ...]) -> None:
        """drop(command): forget its reply."""
        entry = self._entries.pop(command, None)
        if entry is not None:
            commands = self._by_key[entry.key]
            commands.discard(command)
            if not commands:
                del self._by_key[entry.key]

    def drop_keys(self, keys: Iterable[bytes]) -> None:
        """drop_keys([b"key"]): forget all replies about these. O(keys)."""
        for key in keys:
            for command in [*self._by_key.get(key, ())]:
                self.drop(command)

    def drop_node(self, address: Address) -> None:
        """drop_node(address): forget what that node has told. O(replies)."""
        for command in [command for command, entry in self._entries.items() if entry.address == address]:
            self.drop(command)

    def flush(self) -> int:
        """flush() -> how many replies were kept until now."""
        count = len(self._entries)
        self._entries.clear()
        self._by_key.clear()
        return count


class CachingOperations(Operations):
    """Operations whose reads of one key are answered from a cache."""

    def __init__(self, router: Router, clock_ms: Callable[[], float], settings: CacheSettings) -> None:
        super().__init__(router, clock_ms)
        self.cache = ReplyCache(settings)
        self._links: dict[Address, tuple[Link, bytes]] = {}
        """For each node the link on which it tells what has changed, and what makes it do so for a connection."""
        self._trusted_until_ms: dict[Address, float] = {}
        self._lock = Lock()
        self._pid = getpid()

    def execute(self, command: Command) -> Operation[Any]:
        """execute(command) -> its result, maybe from the cache. Raises ClientError."""
        key = self._cacheable_key(command)
        if key is None:
            try:
                return (yield from super().execute(command))
            finally:
                self.forget([command])
        name = tuple(command.args)
        if self._pid != getpid():
            self._abandon()
        with self._lock:
            entry = self._fresh_entry(name)
            if entry is not None:
                self.cache.hits += 1
                return command.result(_copied(entry.reply))
            self.cache.misses += 1
        return (yield from self._fetch(command, name, key))

    def direct(self, command: Command) -> tuple[Request, Batch] | None:
        """direct(command) -> None: everything passes the cache."""
        return None

    def forget(self, commands: Iterable[Command]) -> None:
        """forget(commands): who writes doesn't find the old value, even if its node's word is still on the way."""
        with self._lock:
            for command in commands:
                if command.args[0].upper() in FLUSHES:
                    self.cache.flush()
                self.cache.drop_keys(command.args[1:])

    def _abandon(self) -> None:
        """The links belong to the parent process, which would miss what the child reads from them."""
        self._pid = getpid()
        self._lock = Lock()
        self._links = {}
        self.cache.flush()

    def _cacheable_key(self, command: Command) -> bytes | None:
        spec = find_spec(command.args, COMMAND_TABLE)
        if spec is None or spec.keys is not Keys.AT or not spec.replica or spec.target is not Target.SLOT:
            return None
        if command.args[0].upper() in MULTI_KEY_READS:
            return None
        allowed = command.nodes is None and self.cache.settings.is_allowed_to_cache(command.args[0].decode().upper())
        return first_key(spec, command.args) if allowed else None

    def _fresh_entry(self, name: tuple[bytes, ...]) -> Entry | None:
        """Return the entry if it is still valid, and its node owns the slot and has answered recently."""
        entry = self.cache.get(name)
        if entry is None or entry.reply is _PENDING or (entry.wire is not None and entry.wire.has_ended()):
            return None
        shard = self.router.slots.shards[entry.slot]
        if shard is None or shard.primary != entry.address:
            return None
        self._hear(entry.address)
        if self.clock_ms() >= self._trusted_until_ms[entry.address]:
            return None
        return entry if self.cache.get(name) is entry else None

    def _hear(self, address: Address) -> None:
        link, _ = self._links[address]
        link.receive()
        replies, link.incoming = link.incoming, []
        for reply in replies:
            keys = _invalidated(reply)
            if keys is None:
                self.cache.drop_node(address)
            else:
                self.cache.drop_keys(keys)
        if link.error is not None:
            del self._links[address]
            self.cache.drop_node(address)

    def _fetch(self, command: Command, name: tuple[bytes, ...], key: bytes) -> Operation[Any]:
        """Ask the owner of the slot, who notes that we know the key now. One that can't is asked in the plain way."""
        if not self.router.known:
            yield from self.connect()
        slot = key_slot(key)
        shard = self.router.slots.shards[slot]
        tracking = None if shard is None else (yield from self._tracking(shard.primary))
        if shard is None or tracking is None:
            return (yield from super().execute(command))
        entry = Entry(key, slot, shard.primary)
        with self._lock:
            self.cache.add(name, entry)
        # The redirect ID is valid on this node only.
        request = Request(tracking + encode_command(command.args), fixed=shard.primary, repeatable=True, count=2)
        sent_ms = self.clock_ms()
        try:
            yield from self.run([request])
        finally:
            with self._lock:
                if self.cache.get(name) is entry:
                    if isinstance(request.reply, ClientError) or not request.executed:
                        self.cache.drop(name)
                    else:
                        entry.reply, entry.wire = _copied(request.reply), request.wire
                        self._trusted_until_ms[entry.address] = sent_ms + SILENCE_MAX_MS
        if isinstance(request.reply, ClientError):
            plan = yield from self.plan(command)
            plan.requests[0].losses = request.losses
            yield from self.run(plan.requests)
            return plan.result()
        return command.result(request.reply)

    def _tracking(self, address: Address) -> Operation[bytes | None]:
        """The command that makes the node tell changes on its link, which is opened first if there is none."""
        known = self._links.get(address)
        if known is not None:
            return known[1]
        opening = Open(address)
        yield opening
        link = opening.link
        if link is None:
            return None
        link.outgoing = encode_command([b"CLIENT", b"ID"]) + encode_command([b"SUBSCRIBE", INVALIDATIONS])
        while link.error is None and len(link.incoming) < 2:
            yield Listen([link], self.router.options.request_timeout_ms)
            if not link.heard:
                break
            link.heard = False
        if link.error is not None or len(link.incoming) < 2 or not isinstance(link.incoming[0], int):
            yield Close(link)
            return None
        client_id = b"%d" % link.incoming[0]
        link.incoming = link.incoming[2:]
        tracking = encode_command([b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", client_id])
        with self._lock:
            other = self._links.setdefault(address, (link, tracking))
        if other[0] is not link:  # another thread or task was faster
            yield Close(link)
        return other[1]

    def close_links(self) -> Operation[None]:
        """close_links(): nothing is known any more."""
        with self._lock:
            links, self._links = [link for link, _ in self._links.values()], {}
            self.cache.flush()
        for link in links:
            yield Close(link)


def _copied(reply: Any) -> Any:
    """The reply for a caller, who may change what he gets."""
    return deepcopy(reply) if isinstance(reply, list | dict | set) else reply


def _invalidated(reply: Any) -> Sequence[bytes] | None:
    """The keys of an invalidation; None for all keys. A message with RESP2, or with RESP3 a push of its own."""
    keys = reply[-1] if isinstance(reply, list) else ()
    return None if keys is None else to_args(keys)

"""Messages between the nodes of a cluster: a node with subscribers asks the others for what these may want.

Laws: a message crosses each connection once, in the order in which it was published, and only to nodes that asked for
its channel's slot. Nothing is sent twice: what was on its way when a connection broke is lost, as in Redis, and
counted.
Nobody who publishes waits for another node; who subscribes waits until the others know, or SUBSCRIBE_WAIT_MS.
"""

from __future__ import annotations

import logging
from array import array
from collections import Counter, deque
from typing import TYPE_CHECKING

import hiredis
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import Node
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot

from ..errors import CommandError
from ..networking.client import Client
from ..networking.outgoing import Lost
from ..networking.tls_outgoing import outgoing
from ..resp.reply import RESP2, bulk
from .channels import PubSub, Topic

if TYPE_CHECKING:
    from ..server import Server

log = logging.getLogger("pyredis")

SUBSCRIBE_WAIT_MS = 500
"""A node that hasn't taken note of a subscription by then isn't waited for again until it answers."""

SLOTS_LISTED_MAX = 1024
"""Who wants channels of more slots than that gets all messages."""

FEED_IDLE_MS = 10_000
"""How long a connection is kept when nobody here is subscribed to anything any more."""

REVIEW_DELAY_MS = 2 * SUBSCRIBE_WAIT_MS
"""So long after the last change the others are told what is not wanted any more."""

ASK_INTERVAL_MS = 1000
SILENCE_TIMEOUT_MS = 5000


class Feed:
    """Feed(peers, node): the messages of one other node. `start` connects.

    It answers each request with an integer; all else that comes is a message.
    """

    def __init__(self, peers: Peers, node: Node) -> None:
        self.node_id = node.id
        self.is_late = False
        """Whether it was waited for in vain."""
        self.known_version = -1
        """What the other node knows: a version of `Peers.wanted`."""
        self._peers = peers
        self._reader = hiredis.Reader()
        self._asked: deque[int] = deque()
        """The versions that it was told of, and hasn't taken note of yet."""
        self._asked_ms = 0
        tls = peers.server.config.tls_cluster
        address = peers.server.cluster.router.ip(node), node.record.client_port(tls)
        self._connection = outgoing(peers.server, self, address, tls=tls)

    def start(self) -> None:
        """start(): a failure is told to `Peers.lost`, maybe at once."""
        self._connection.connect()

    def on_connected(self) -> None:
        self.ask()

    def ask(self) -> None:
        """ask(): the other node is told what is wanted here now, unless it was, and how many messages have come."""
        peers = self._peers
        now_ms = peers.server.clock.now_ms
        is_told = peers.version == (self._asked[-1] if self._asked else self.known_version)
        if not self._connection.connected or (is_told and now_ms - self._asked_ms < ASK_INTERVAL_MS):
            return
        self._asked.append(peers.version)
        self._asked_ms = now_ms
        me = [peers.server.cluster.my_id.encode(), peers.server.run_id.encode()]
        words = [*me, slot_set.encode(peers.wanted), b"%d" % peers.received[self.node_id]]
        self._connection.send(encode_command([b"CLUSTER", b"SYNCCHANNELS", *words]))

    def on_data(self, data: bytes) -> None:
        try:
            self._reader.feed(data)
            while self._connection.connected and (reply := self._reader.gets()) is not False:
                self._take(reply)
        except hiredis.ProtocolError:
            self._give_up("it doesn't answer in RESP")

    def _take(self, reply: object) -> None:
        if isinstance(reply, list) and len(reply) == 3:
            self._peers.received[self.node_id] += 1
            self._peers.deliver(*reply)
        elif isinstance(reply, int) and self._asked:
            self.known_version = self._asked.popleft()
            self.is_late = False
            self._peers.server.blocking.check_conditions()
        else:
            self._give_up(f"it refused: {reply!r}")

    def cron(self) -> None:
        """cron(): a word now and then, so that a connection that is gone without one is noticed."""
        self.ask()
        if self._asked:
            self._connection.expire(SILENCE_TIMEOUT_MS)

    def on_drained(self) -> None:
        return None

    def on_fault(self) -> None:
        self._peers.lost(self)

    def on_lost(self, why: Lost, detail: str) -> None:
        log.debug("Messages of node %s: %s %s", self.node_id, why.value, detail)
        self._peers.lost(self)

    def _give_up(self, reason: str) -> None:
        self.close()
        self.on_lost(Lost.CLOSED, reason)

    def close(self) -> None:
        """close(): no more messages."""
        self._connection.close()


class Listener:
    """Another node that wants messages of ours, on connections that it makes."""

    def __init__(self, node_id: str, run_id: str) -> None:
        self.node_id = node_id
        self.run_id = run_id
        """Of its process: another one knows nothing of what this one received."""
        self.client: Client | None = None
        """Its connection."""
        self.wants = bytearray(SLOT_COUNT)
        """A flag for each slot."""
        self.sent = self.received = 0
        """Messages, by our count, and by what it has said of its own."""


class Peers:
    """Peers(server, pubsub): `publish` reaches the subscribers of other nodes, `announce` has theirs reach ours."""

    def __init__(self, server: Server, pubsub: PubSub) -> None:
        self.server = server
        self._pubsub = pubsub
        self._feeds: dict[str, Feed] = {}
        self._listeners: dict[str, Listener] = {}
        """By the node's id."""
        self._channels = array("L", bytes(array("L").itemsize * SLOT_COUNT))
        """How many channels with subscribers each slot has."""
        self.wanted = 0
        """The slots whose messages the others send: those of subscribed channels, and for a while of others."""
        self.version = 0
        self._idle_since_ms = self._review_at_ms = 0
        self.received: Counter[str] = Counter()
        """Node id -> messages that came from it."""
        self.lost_messages = 0
        """Those that were on their way to another node when its connection, or itself, ended."""
        self.is_delivering = False
        """True while a message that was published on another node is passed to local subscribers."""
        pubsub.on_change = self._changed
        server.info.contribute("stats", lambda: {"pubsub_messages_lost": self.lost_messages})

    # -- what is wanted here

    def _changed(self, topic: Topic, name: bytes, present: bool) -> None:
        if topic is not self._pubsub.patterns:
            self._channels[key_slot(name)] += 1 if present else -1
        if not present or topic is self._pubsub.shard_channels:
            self._review_at_ms = self._review_at_ms or self.server.clock.now_ms + REVIEW_DELAY_MS

    def _needed(self) -> int:
        """The slots of what is subscribed to now."""
        slots = [slot for slot, count in enumerate(self._channels) if count]
        is_all = len(self._pubsub.patterns) or len(slots) > SLOTS_LISTED_MAX
        return slot_set.ALL_SLOTS if is_all else slot_set.mask_of(slots)

    def subscribe(self, client: Client, args: list[bytes], topic: Topic) -> bytes:
        """subscribe(client, [b"SUBSCRIBE", channel], topic) -> the confirmations, or NO_REPLY while others don't know.

        So a message that anybody publishes after the confirmation gets here, on whatever node that is.
        """
        self._idle_since_ms = self.server.clock.now_ms  # connections that are made for this are not idle
        more = slot_set.ALL_SLOTS if topic is self._pubsub.patterns else 0
        if topic is self._pubsub.channels:
            more = slot_set.mask_of(map(key_slot, args[1:]))
        if more & ~self.wanted:
            wanted = self.wanted | more
            self.wanted = wanted if wanted.bit_count() <= SLOTS_LISTED_MAX else slot_set.ALL_SLOTS
            self.version += 1
            self._review_at_ms = self.server.clock.now_ms + REVIEW_DELAY_MS  # it may never be subscribed to
        self._connect(only_shard=topic is self._pubsub.shard_channels)
        for feed in [*self._feeds.values()]:
            feed.ask()
        version = self.version

        def when_known() -> bytes | None:
            return self._pubsub.subscribe(client, topic, args[1:]) if self._is_known(version) else None

        def anyway(_: Client) -> bytes:
            for feed in self._feeds.values():
                feed.is_late = feed.is_late or feed.known_version < version
            return self._pubsub.subscribe(client, topic, args[1:])

        if self._is_known(version) or not client.may_block:
            return self._pubsub.subscribe(client, topic, args[1:])
        return self.server.blocking.block_until(client, args, SUBSCRIBE_WAIT_MS, when_known, anyway)

    def _is_known(self, version: int) -> bool:
        """Whether every node that answers knows what was wanted then."""
        return all(feed.known_version >= version or feed.is_late for feed in self._feeds.values())

    def _in_my_shard(self, node_id: str) -> bool:
        core = self.server.cluster.core
        node, me = core.nodes.get(node_id), core.myself
        return node is not None and (node.primary_id or node.id) == (me.primary_id or me.id)

    def _connect(self, *, only_shard: bool) -> None:
        """Connect to all who may have messages for the subscribers here."""
        core = self.server.cluster.core
        for node in core.nodes.values():
            if node.id in self._feeds or node is core.myself or node.failed:
                continue
            if not only_shard or self._in_my_shard(node.id):
                feed = self._feeds[node.id] = Feed(self, node)
                feed.start()

    def lost(self, feed: Feed) -> None:
        """lost(feed): its connection ended; cron makes another."""
        if self._feeds.get(feed.node_id) is feed:
            del self._feeds[feed.node_id]
            self.server.blocking.check_conditions()

    def cron(self) -> None:
        pubsub, now_ms = self._pubsub, self.server.clock.now_ms
        if pubsub.channels or pubsub.patterns or pubsub.shard_channels:
            self._idle_since_ms = now_ms
            self._connect(only_shard=not (pubsub.channels or pubsub.patterns))
        if self._review_at_ms and now_ms >= self._review_at_ms:
            self._review_at_ms = 0
            needed = self._needed()
            if needed != self.wanted:
                self.wanted = needed
                self.version += 1
        nodes = self.server.cluster.core.nodes
        for feed in [*self._feeds.values()]:
            node = nodes.get(feed.node_id)
            if node is None or node.failed or now_ms - self._idle_since_ms > FEED_IDLE_MS:
                feed.close()
                self.lost(feed)
            else:
                feed.cron()
        for listener in [*self._listeners.values()]:
            node = nodes.get(listener.node_id)
            if node is None or node.failed:
                self._give_up(listener)

    def deliver(self, kind: bytes, channel: bytes, message: bytes) -> None:
        """deliver(b"message", channel, message): another node's subscribers and ours hear the same."""
        self.is_delivering = True
        try:
            if kind == b"smessage":
                self._pubsub.publish_in_shard(channel, message)
            else:
                self._pubsub.publish(channel, message)
        finally:
            self.is_delivering = False

    # -- what the others want

    def publish(self, channel: bytes, message: bytes, *, in_shard: bool = False) -> None:
        """publish(channel, message): to the nodes that want it; `in_shard`: to this shard's that listen. O(nodes)."""
        if not self._listeners:
            return
        slot = key_slot(channel)
        encoded = b""
        for listener in self._listeners.values():
            if not (self._in_my_shard(listener.node_id) if in_shard else listener.wants[slot]):
                continue
            client = listener.client
            if client is None:
                self.lost_messages += listener.wants[slot]
                continue
            if not encoded:
                kind = b"smessage" if in_shard else b"message"
                encoded = RESP2.push([bulk(kind), bulk(channel), bulk(message)])
            listener.sent += 1
            client.push(encoded)

    def listen(self, client: Client, node_id: str, run_id: str, wanted: bytes, received: int) -> None:
        """listen(client, id, run_id, wanted, received): that node wants those slots' messages, on this connection.

        `received`: how many its process ever got from here. CommandError for what is no set of slots.
        """
        try:
            slots = slot_set.decode(wanted)
        except Dropped:
            raise CommandError("Invalid set of slots") from None
        listener = self._listeners.get(node_id)
        if listener is not None and listener.run_id != run_id:
            self._give_up(listener)
            listener = None
        if listener is None:
            listener = self._listeners[node_id] = Listener(node_id, run_id)
            listener.sent = received
        if listener.client is not client:
            before, listener.client = listener.client, client
            if before is not None and before.connection is not None:
                before.connection.close("the node has another connection for messages")
            self.lost_messages += listener.sent - received
            listener.sent = received
            if client.connection is not None:
                client.connection.kind = "pubsub"
        listener.received = received
        listener.wants = bytearray(SLOT_COUNT)
        for slot in slot_set.slots_of(slots):
            listener.wants[slot] = 1

    def _give_up(self, listener: Listener) -> None:
        """Its process has ended, with whatever it has not confirmed."""
        del self._listeners[listener.node_id]
        self.lost_messages += listener.sent - listener.received
        if listener.client is not None and listener.client.connection is not None:
            listener.client.connection.close("the node it belongs to has failed")

    def forget(self, client: Client) -> None:
        """forget(client): it is gone. If it was a node's, that one makes another and says what it got."""
        for listener in self._listeners.values():
            if listener.client is client:
                listener.client = None

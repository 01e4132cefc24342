"""Pub/sub across a cluster: a node with subscribers asks the other nodes for the slots that it needs.

Messages cross each connection once, in publication order, and only to nodes that asked for the channel's slot. Nothing
is retransmitted: messages in flight on a broken connection are lost, as in Redis, and counted. Publishers never wait.
A subscriber waits until the other nodes acknowledge the subscription, for at most SUBSCRIBE_WAIT_MS.
"""

import logging
import math
from array import array
from collections import Counter, deque

from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import ClusterNode
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...networking.link import Link
from ...networking.outgoing import Connector, DisconnectReason
from ...protocol.errors import CommandError
from ...protocol.reply import encode_message
from ...storage.keyspace.slots import key_slot
from ..acl.users import node_credentials
from ..blocking import Blocking
from ..client import Client
from .channels import PubSub, Topic

log = logging.getLogger("pyredis")

SUBSCRIBE_WAIT_MS = 500
"""How long to wait for an acknowledgement. A node that misses it is not waited for again until it replies."""

SLOTS_LISTED_MAX = 1024
"""A node that needs more slots than this asks for all messages."""

FEED_IDLE_MS = 10_000
"""How long connections stay open after the last local subscription ends."""

WITHDRAW_DELAY_MS = 2 * SUBSCRIBE_WAIT_MS
"""The delay before other nodes are notified of slots that are no longer needed."""

HEARTBEAT_INTERVAL_MS = 1000
SILENCE_TIMEOUT_MS = 5000


class Feed(Link):
    """A link that receives the messages of one other node.

    The node acknowledges each request with an integer. Everything else that it sends is a message.
    """

    def __init__(self, peers: Peers, node: ClusterNode) -> None:
        self.node_id = node.id
        self.is_late = False
        """Whether the node missed an acknowledgement deadline."""
        self.acked_version = -1
        """The last version of `Peers.wanted` that the node acknowledged."""
        self._peers = peers
        self._unacked_versions: deque[int] = deque()
        """The versions that were sent but not yet acknowledged."""
        self._last_request_ms = self._next_login_ms = 0
        self._login = node_credentials(peers.connector.config)
        self._unanswered_login: tuple[bytes, bytes] | None = None
        tls = peers.connector.config.tls_cluster
        address = node.known_ip, node.record.client_port(tls)
        super().__init__(peers.connector, address, tls=tls, reply_max_bytes=math.inf)

    def on_connected(self) -> None:
        self.send_request()

    def send_request(self) -> None:
        """Send the wanted slots and the received count, if the slots changed or a heartbeat is due."""
        peers = self._peers
        now_ms = peers.clock.monotonic_ms
        is_current = peers.version == (self._unacked_versions[-1] if self._unacked_versions else self.acked_version)
        if not self.connection.connected or (is_current and now_ms - self._last_request_ms < HEARTBEAT_INTERVAL_MS):
            return
        self._unacked_versions.append(peers.version)
        self._last_request_ms = now_ms
        me = [peers.core.myself.id.encode(), peers.run_id.encode()]
        words = [*me, slot_set.encode(peers.wanted), b"%d" % peers.received[self.node_id]]
        self.connection.send(encode_command([b"CLUSTER", b"SYNCCHANNELS", *words]))

    def _renew_login(self) -> None:
        """Follow a change of `masterauth`, so that removing the old password does not cut off the messages."""
        login, now_ms = node_credentials(self._peers.connector.config), self._peers.clock.monotonic_ms
        is_due = self.connection.connected and self._unanswered_login is None and now_ms >= self._next_login_ms
        if login != self._login and login[1] and is_due:
            self._unanswered_login, self._next_login_ms = login, now_ms + HEARTBEAT_INTERVAL_MS
            self.connection.send(encode_command([b"AUTH", *login]))

    def on_replies(self, replies: list[object]) -> None:
        peers = self._peers
        for reply in replies:
            if isinstance(reply, list) and len(reply) == 3:
                peers.received[self.node_id] += 1
                peers.deliver(*reply)
            elif isinstance(reply, int) and self._unacked_versions:
                self.acked_version = self._unacked_versions.popleft()
                self.is_late = False
                peers.blocking.check_conditions()
            elif self._unanswered_login is not None:
                if reply == b"OK":  # Otherwise the node may not have the new password yet.
                    self._login = self._unanswered_login
                self._unanswered_login = None
            else:
                self.connection.disconnect(detail=f"request rejected: {reply!r}")
                return

    def cron(self) -> None:
        """Send a heartbeat and time out a silent connection, or an attempt to connect to a node's former address."""
        self._renew_login()
        self.send_request()
        if self._unacked_versions or not self.connection.connected:
            self.connection.expire(int(self._peers.core.clock.stretch_ms(SILENCE_TIMEOUT_MS)))

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        log.debug("Lost the pub/sub link to node %s: %s %s", self.node_id, why.value, detail)
        self._peers.drop_feed(self)


class Listener:
    """Another node that connects to this one to receive messages."""

    def __init__(self, node_id: str, run_id: str) -> None:
        self.node_id = node_id
        self.run_id = run_id
        """Identifies the node's process. Its received count starts over after a restart."""
        self.client: Client | None = None
        """The node's current connection, if any."""
        self.wants = bytearray(SLOT_COUNT)
        """One flag per slot: whether the node wants its messages."""
        self.sent = self.received = 0
        """The number of messages sent to the node, and the number that it has confirmed."""


class Peers:
    """Forwards local messages to other nodes, and fetches theirs for local subscribers."""

    def __init__(
        self, pubsub: PubSub, core: ClusterCore, connector: Connector, blocking: Blocking, run_id: str
    ) -> None:
        self.core = core
        self.connector = connector
        self.clock = connector.clock
        self.blocking = blocking
        self.run_id = run_id
        self._pubsub = pubsub
        self._feeds: dict[str, Feed] = {}
        self._listeners: dict[str, Listener] = {}
        """Keyed by node ID."""
        self._channels = array("L", bytes(array("L").itemsize * SLOT_COUNT))
        """The number of subscribed channels in each slot."""
        self.wanted = 0
        """A bitmask of the slots requested from other nodes. It may briefly include slots no longer needed."""
        self.version = 0
        self._idle_since_ms = self._withdraw_at_ms = 0
        self.received: Counter[str] = Counter()
        """The number of messages received from each node ID."""
        self.lost_messages = 0
        """The number of messages lost because the receiving node or its connection failed."""
        self.is_delivering = False
        """True while a message that was published on another node is passed to local subscribers."""
        pubsub.peers = self

    # -- Receiving from other nodes

    def on_subscription_change(self, topic: Topic, name: bytes, present: bool) -> None:
        if topic is not self._pubsub.patterns:
            self._channels[key_slot(name)] += 1 if present else -1
        if not present or topic is self._pubsub.shard_channels:
            self._withdraw_at_ms = self._withdraw_at_ms or self.clock.monotonic_ms + WITHDRAW_DELAY_MS

    def _needed_slots(self) -> int:
        """Return the bitmask of the slots that the completed subscriptions need."""
        slots = [slot for slot, count in enumerate(self._channels) if count]
        is_all = len(self._pubsub.patterns) or len(slots) > SLOTS_LISTED_MAX
        return slot_set.ALL_SLOTS if is_all else slot_set.mask_of(slots)

    def _has_waiting_subscriber(self) -> bool:
        """Return whether a client is blocked in `subscribe`, and so relies on slots that `_needed_slots` omits."""
        return any(client.blocked is not None and "pubsub" in client.blocked.command.flags for client in self.blocking)

    def subscribe(self, client: Client, args: list[bytes], topic: Topic) -> bytes:
        """Subscribe and return the confirmations, or block and return NO_REPLY until other nodes acknowledge.

        Waiting ensures that a message published on any node after the confirmation reaches this client.
        """
        self._idle_since_ms = self.clock.monotonic_ms  # Keep the new connections from being closed as idle.
        more = slot_set.ALL_SLOTS if topic is self._pubsub.patterns else 0
        if topic is self._pubsub.channels:
            more = slot_set.mask_of(map(key_slot, args[1:]))
        if more & ~self.wanted:
            wanted = self.wanted | more
            self.wanted = wanted if wanted.bit_count() <= SLOTS_LISTED_MAX else slot_set.ALL_SLOTS
            self.version += 1
            self._withdraw_at_ms = self.clock.monotonic_ms + WITHDRAW_DELAY_MS  # The subscription may never complete.
        self._connect(only_shard=topic is self._pubsub.shard_channels)
        for feed in [*self._feeds.values()]:
            feed.send_request()
        version = self.version

        def subscribe_if_acknowledged() -> bytes | None:
            return self._pubsub.subscribe(client, topic, args[1:]) if self._is_acknowledged(version) else None

        def on_timeout(_: Client) -> bytes:
            for feed in self._feeds.values():
                feed.is_late = feed.is_late or feed.acked_version < version
            return self._pubsub.subscribe(client, topic, args[1:])

        if self._is_acknowledged(version) or not client.may_block:
            return self._pubsub.subscribe(client, topic, args[1:])
        return self.blocking.block_until(client, args, SUBSCRIBE_WAIT_MS, subscribe_if_acknowledged, on_timeout)

    def _is_acknowledged(self, version: int) -> bool:
        """Return whether every responsive node has acknowledged `version`."""
        return all(feed.acked_version >= version or feed.is_late for feed in self._feeds.values())

    def _in_my_shard(self, node_id: str) -> bool:
        core = self.core
        node, me = core.nodes.get(node_id), core.myself
        return node is not None and (node.primary_id or node.id) == (me.primary_id or me.id)

    def _connect(self, *, only_shard: bool) -> None:
        """Connect to every node that may have messages for local subscribers."""
        core = self.core
        for node in core.nodes.values():
            if node.id in self._feeds or node is core.myself or node.failed:
                continue
            if (not only_shard or self._in_my_shard(node.id)) and (feed := Feed(self, node)).loss is None:
                self._feeds[node.id] = feed

    def drop_feed(self, feed: Feed) -> None:
        """Close and forget a feed. `cron` reconnects."""
        feed.close()
        if self._feeds.get(feed.node_id) is feed:
            del self._feeds[feed.node_id]
            self.blocking.check_conditions()

    def cron(self) -> None:
        pubsub, now_ms = self._pubsub, self.clock.monotonic_ms
        if pubsub.channels or pubsub.patterns or pubsub.shard_channels:
            self._idle_since_ms = now_ms
            self._connect(only_shard=not (pubsub.channels or pubsub.patterns))
        if self._withdraw_at_ms and now_ms >= self._withdraw_at_ms and not self._has_waiting_subscriber():
            self._withdraw_at_ms = 0
            needed = self._needed_slots()
            if needed != self.wanted:
                self.wanted = needed
                self.version += 1
        nodes = self.core.nodes
        for feed in [*self._feeds.values()]:
            node = nodes.get(feed.node_id)
            if node is None or node.failed or now_ms - self._idle_since_ms > FEED_IDLE_MS:
                self.drop_feed(feed)
            else:
                feed.cron()
        for listener in [*self._listeners.values()]:
            node = nodes.get(listener.node_id)
            if node is None or node.failed:
                self._drop(listener)

    def deliver(self, kind: bytes, channel: bytes, message: bytes) -> None:
        """Deliver a message from another node to local subscribers."""
        self.is_delivering = True
        try:
            if kind == b"smessage":
                self._pubsub.publish_in_shard(channel, message)
            else:
                self._pubsub.publish(channel, message)
        finally:
            self.is_delivering = False

    # -- Sending to other nodes

    def publish(self, channel: bytes, message: bytes, *, in_shard: bool = False) -> None:
        """Forward a message to the nodes that want its slot, or with `in_shard` to this shard's nodes. O(nodes)."""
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
                encoded = encode_message([kind, channel, message])
            listener.sent += 1
            client.push(encoded)

    def listen(self, client: Client, node_id: str, run_id: str, wanted: bytes, received: int) -> None:
        """Register `client` as the connection on which a node receives the messages of the `wanted` slots.

        `received` is the total number of messages that the node's process has received from this node.

        Raises:
            CommandError: If `wanted` is not a valid slot set.
        """
        try:
            slots = slot_set.decode(wanted)
        except Dropped:
            raise CommandError("Invalid set of slots") from None
        listener = self._listeners.get(node_id)
        if listener is not None and listener.run_id != run_id:
            self._drop(listener)
            listener = None
        if listener is None:
            listener = self._listeners[node_id] = Listener(node_id, run_id)
            listener.sent = received
        if listener.client is not client:
            previous, listener.client = listener.client, client
            if previous is not None and previous.connection is not None:
                previous.connection.close("replaced by a newer pub/sub link")
            self.lost_messages += listener.sent - received
            listener.sent = received
            if client.connection is not None:
                client.connection.kind = "pubsub"
        listener.received = received
        listener.wants = bytearray(SLOT_COUNT)
        for slot in slot_set.slots_of(slots):
            listener.wants[slot] = 1

    def _drop(self, listener: Listener) -> None:
        """Drop a failed or restarted node, and count its unconfirmed messages as lost."""
        del self._listeners[listener.node_id]
        self.lost_messages += listener.sent - listener.received
        if listener.client is not None and listener.client.connection is not None:
            listener.client.connection.close("peer node failed")

    def forget(self, client: Client) -> None:
        """Detach a closed client. If it was a node's link, the node reconnects and reports its received count."""
        for listener in self._listeners.values():
            if listener.client is client:
                listener.client = None

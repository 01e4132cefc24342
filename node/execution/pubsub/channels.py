"""Subscriptions and message delivery on this node (Redis: pubsub.c).

A message is encoded once per protocol, regardless of the number of subscribers. A channel or pattern exists only while
it has subscribers. `Peers` carries messages between nodes.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from ...native.binding import overridden_in_c
from ...protocol.arguments.glob import Matcher, check_patterns, matcher
from ...protocol.reply import LARGE_REPLY_BYTES, RESP2, bulk, encode_message, integer
from ..client import CLIENT_PUBSUB, Client

if TYPE_CHECKING:
    from .peers import Peers

Subscribers = dict[Client, None]
"""An ordered set of clients, in subscription order."""
Subject = tuple[bytes, int]
"""The key that a keyspace notification is about, and the number of its database."""


def _select_readers(subscribers: Subscribers, subject: Subject) -> Subscribers:
    for client in subscribers:
        if not client.user.reads_all_data:
            return {each: None for each in subscribers if each.user.can_read(*subject)}
    return subscribers


class Topic:
    """The subscriptions of one kind: channels, patterns or shard channels.

    `word` is the prefix of the kind's push messages, such as the `s` of `ssubscribe`.
    """

    __slots__ = ("subscribers", "word")

    def __init__(self, word: bytes) -> None:
        self.word = word
        self.subscribers: dict[bytes, Subscribers] = {}

    def __len__(self) -> int:
        return len(self.subscribers)

    def count(self, name: bytes) -> int:
        """Return the number of subscribers to `name`. O(1)."""
        return len(self.subscribers.get(name, ()))

    def names_of(self, client: Client) -> dict[bytes, None]:
        """Return the client's subscriptions, in subscription order."""
        return client.subscriptions.get(self.word, {})

    def add(self, client: Client, name: bytes) -> bool:
        """Subscribe the client and return whether `name` now has exactly one subscriber. O(1)."""
        client.subscriptions.setdefault(self.word, {})[name] = None
        if client.frontend is not None:
            return False  # A gateway client receives messages through its upstream connections.
        subscribers = self.subscribers.setdefault(name, {})
        subscribers[client] = None
        return len(subscribers) == 1

    def discard(self, client: Client, name: bytes) -> bool:
        """Unsubscribe the client and return whether it was the last subscriber. O(1)."""
        names = self.names_of(client)
        if name not in names:
            return False
        del names[name]
        if not names:
            del client.subscriptions[self.word]
        if client.frontend is not None:
            return False
        subscribers = self.subscribers[name]
        del subscribers[client]
        if not subscribers:
            del self.subscribers[name]
        return not subscribers


class PubSub:
    """This node's subscriptions. `publish` delivers to local subscribers only."""

    __slots__ = ("_matchers", "channels", "patterns", "peers", "shard_channels")

    def __init__(self) -> None:
        self.channels = Topic(b"")
        self.patterns = Topic(b"p")
        self.shard_channels = Topic(b"s")
        self._matchers: dict[bytes, Matcher] = {}
        """The compiled form of each subscribed pattern."""
        self.peers: Peers | None = None
        """The links to other nodes, or None outside cluster mode."""

    def info_fields(self) -> dict[str, object]:
        return {
            "pubsub_channels": len(self.channels),
            "pubsub_patterns": len(self.patterns),
            "pubsubshard_channels": len(self.shard_channels),
        }

    # -- Messages

    def publish(self, channel: bytes, message: bytes, subject: Subject | None = None) -> int:
        """Deliver a message locally and return the number of deliveries. O(subscribers + patterns).

        A message with a `subject` reaches only the subscribers that may read that key.
        """
        count = 0
        subscribers = self.channels.subscribers.get(channel)
        if subscribers is not None:
            if subject is not None:
                subscribers = _select_readers(subscribers, subject)
            count = self._deliver(subscribers, encode_message([b"message", channel, message]))
        return count + self._publish_to_patterns(channel, message, subject) if self._matchers else count

    def _publish_to_patterns(self, channel: bytes, message: bytes, subject: Subject | None) -> int:
        count = encoded_bytes = 0
        for pattern, matches in [*self._matchers.items()]:
            if matches(channel) and (subscribers := self.patterns.subscribers.get(pattern)):
                if subject is not None:
                    subscribers = _select_readers(subscribers, subject)
                encoded = encode_message([b"pmessage", pattern, channel, message])
                count += self._deliver(subscribers, encoded)
                if count > len(subscribers) and (encoded_bytes := encoded_bytes + len(encoded)) >= LARGE_REPLY_BYTES:
                    for client in [*subscribers]:  # A client gets a copy for each of its patterns.
                        if client.connection is not None:
                            client.dispatcher.output_limits.check(client.connection, len(client.pushed) * len(encoded))
        return count

    def publish_in_shard(self, channel: bytes, message: bytes) -> int:
        """Like `publish`, but for a shard channel (SPUBLISH). Patterns do not apply."""
        subscribers = self.shard_channels.subscribers.get(channel)
        return 0 if subscribers is None else self._deliver(subscribers, encode_message([b"smessage", channel, message]))

    @overridden_in_c("pubsub__deliver")
    def _deliver(self, subscribers: Subscribers, message: bytes) -> int:
        """Send a RESP2 array to each subscriber, as a push in RESP3, and return the number of subscribers."""
        pushed = b""
        receivers = [*subscribers]  # Copied because a push can close a client, which unsubscribes it.
        for client in receivers:
            if client.resp is RESP2:
                client.push(message)
            else:
                pushed = pushed or b">" + message[1:]
                client.push(pushed)
        return len(receivers)

    # -- Subscriptions

    def count_of(self, client: Client, topic: Topic) -> int:
        """Return the subscription count for confirmations. Channels and patterns are counted together."""
        if topic is self.shard_channels:
            return len(topic.names_of(client))
        return len(self.channels.names_of(client)) + len(self.patterns.names_of(client))

    def subscribe(self, client: Client, topic: Topic, names: Sequence[bytes]) -> bytes:
        """Subscribe the client and return one confirmation per name. Raises CommandError for an overlong pattern."""
        if topic is self.patterns:
            check_patterns(name for name in names if name not in self._matchers)
        confirmations = []
        for name in names:
            if topic.add(client, name):
                if topic is self.patterns and name not in self._matchers:
                    self._matchers[name] = matcher(name)
                if self.peers is not None:
                    self.peers.on_subscription_change(topic, name, True)
            confirmations.append(self._confirmation(client, topic, b"subscribe", name))
        client.flags |= CLIENT_PUBSUB
        if client.connection is not None:
            client.connection.kind = "pubsub"
        return b"".join(confirmations)

    def unsubscribe(self, client: Client, topic: Topic, names: Iterable[bytes] | None = None) -> bytes:
        """Unsubscribe the client from `names`, or from all if None, and return the confirmations. O(names)."""
        chosen: list[bytes | None] = [*(topic.names_of(client) if names is None else names)]
        confirmations = []
        for name in chosen or [None]:
            if name is not None:
                self._discard(client, topic, name)
            confirmations.append(self._confirmation(client, topic, b"unsubscribe", name))
        if not client.subscriptions:
            self._leave(client)
        return b"".join(confirmations)

    def _discard(self, client: Client, topic: Topic, name: bytes) -> None:
        if topic.discard(client, name):
            if topic is self.patterns:
                del self._matchers[name]
            if self.peers is not None:
                self.peers.on_subscription_change(topic, name, False)

    @staticmethod
    def _leave(client: Client) -> None:
        """Leave pub/sub mode after the client's last subscription ends."""
        client.stop_pushes(CLIENT_PUBSUB)
        if client.connection is not None:
            client.connection.kind = "normal"

    def _confirmation(self, client: Client, topic: Topic, word: bytes, name: bytes | None) -> bytes:
        count = integer(self.count_of(client, topic))
        return client.resp.push([bulk(topic.word + word), client.resp.bulk_or_null(name), count])

    def forget(self, client: Client) -> None:
        """Remove the subscriptions of a closed or reset client, without confirmations."""
        if self.peers is not None:
            self.peers.forget(client)
        for topic in (self.channels, self.patterns, self.shard_channels) if client.subscriptions else ():
            for name in [*topic.names_of(client)]:
                self._discard(client, topic, name)
        if client.flags & CLIENT_PUBSUB:
            self._leave(client)

    def close_shard_channels(self, is_ours: Callable[[bytes], bool]) -> None:
        """Unsubscribe and notify the subscribers of shard channels that fail `is_ours`. O(shard channels)."""
        for channel in [*self.shard_channels.subscribers]:
            if not is_ours(channel):
                for client in [*self.shard_channels.subscribers[channel]]:
                    if client.backend is None:  # A gateway subscribes on every node.
                        client.push(self.unsubscribe(client, self.shard_channels, [channel]))

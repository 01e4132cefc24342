"""Who is subscribed to what on this node, and how a message reaches them (Redis: pubsub.c).

Laws: a message is encoded once for each protocol, however many get it. A channel or pattern is known while it has
subscribers, and no longer. Nothing here knows other nodes: `Peers` carries messages between them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from ..arguments.glob import Matcher, matcher
from ..native.binding import overridden_in_c
from ..networking.client import CLIENT_PUBSUB, Client
from ..resp.reply import RESP2, bulk, bulk_array, integer

if TYPE_CHECKING:
    from .peers import Peers

Subscribers = dict[Client, None]
"""In the order in which they came."""


class Topic:
    """One of the three kinds of subscription: names, and who is subscribed to each.

    `word` begins what its subscribers hear: b"s" of ssubscribe, sunsubscribe, smessage.
    """

    __slots__ = ("subscribers", "word")

    def __init__(self, word: bytes) -> None:
        self.word = word
        self.subscribers: dict[bytes, Subscribers] = {}

    def __len__(self) -> int:
        return len(self.subscribers)

    def count(self, name: bytes) -> int:
        """count(name) -> how many are subscribed to it. O(1)."""
        return len(self.subscribers.get(name, ()))

    def names_of(self, client: Client) -> dict[bytes, None]:
        """names_of(client) -> what it is subscribed to, in order."""
        return client.subscriptions.get(self, {})

    def add(self, client: Client, name: bytes) -> bool:
        """add(client, name) -> whether it is the first one subscribed to that. O(1)."""
        client.subscriptions.setdefault(self, {})[name] = None
        if client.frontend is not None:
            return False  # A gateway client receives messages through its upstream connections.
        subscribers = self.subscribers.setdefault(name, {})
        subscribers[client] = None
        return len(subscribers) == 1

    def discard(self, client: Client, name: bytes) -> bool:
        """discard(client, name) -> whether it was the last one subscribed to that. O(1)."""
        names = self.names_of(client)
        if name not in names:
            return False
        del names[name]
        if not names:
            del client.subscriptions[self]
        if client.frontend is not None:
            return False
        subscribers = self.subscribers[name]
        del subscribers[client]
        if not subscribers:
            del self.subscribers[name]
        return not subscribers


class PubSub:
    """PubSub(server): `publish` reaches the subscribers on this node."""

    __slots__ = ("_matchers", "_of_channels", "channels", "on_change", "patterns", "peers", "shard_channels")

    def __init__(self) -> None:
        self.channels = Topic(b"")
        self._of_channels = self.channels.subscribers
        self.patterns = Topic(b"p")
        self.shard_channels = Topic(b"s")
        self._matchers: dict[bytes, Matcher] = {}
        """Of the patterns that have subscribers."""
        self.on_change: Callable[[Topic, bytes, bool], None] = lambda topic, name, present: None
        """Called when a channel or pattern has got its first subscriber (`present`), or lost its last one."""
        self.peers: Peers | None = None
        """The other nodes; None outside of a cluster."""

    def info_fields(self) -> dict[str, object]:
        return {
            "pubsub_channels": len(self.channels),
            "pubsub_patterns": len(self.patterns),
            "pubsubshard_channels": len(self.shard_channels),
        }

    # -- messages

    @overridden_in_c("pubsub_publish")
    def publish(self, channel: bytes, message: bytes) -> int:
        """publish(channel, message) -> how many subscriptions on this node got it.

        O(subscribers of the channel + patterns).
        """
        count = 0
        subscribers = self._of_channels.get(channel)
        if subscribers is not None:
            count = self._deliver(subscribers, bulk_array([b"message", channel, message]))
        if self._matchers:
            for pattern, matches in [*self._matchers.items()]:
                if matches(channel) and pattern in self.patterns.subscribers:
                    words = [b"pmessage", pattern, channel, message]
                    count += self._deliver(self.patterns.subscribers[pattern], bulk_array(words))
        return count

    def publish_in_shard(self, channel: bytes, message: bytes) -> int:
        """publish_in_shard(channel, message) -> as `publish`, for SPUBLISH, which knows no patterns."""
        subscribers = self.shard_channels.subscribers.get(channel)
        return 0 if subscribers is None else self._deliver(subscribers, bulk_array([b"smessage", channel, message]))

    @overridden_in_c("pubsub__deliver")
    def _deliver(self, subscribers: Subscribers, message: bytes) -> int:
        """How many they were. The message is an array; in RESP3 it has another first byte."""
        pushed = b""
        receivers = [*subscribers]  # one that is closed on the way leaves them
        for client in receivers:
            if client.resp is RESP2:
                client.push(message)
            else:
                pushed = pushed or b">" + message[1:]
                client.push(pushed)
        return len(receivers)

    # -- subscriptions

    def count_of(self, client: Client, topic: Topic) -> int:
        """count_of(client, topic) -> the number in its confirmations: channels and patterns count together."""
        if topic is self.shard_channels:
            return len(topic.names_of(client))
        return len(self.channels.names_of(client)) + len(self.patterns.names_of(client))

    def subscribe(self, client: Client, topic: Topic, names: Iterable[bytes]) -> bytes:
        """subscribe(client, topic, names) -> the confirmations, one for each name. CommandError for a pattern too long.

        O(names)
        """
        confirmations = []
        for name in names:
            matches = matcher(name) if topic is self.patterns else None
            if topic.add(client, name):
                if matches is not None:
                    self._matchers[name] = matches
                self.on_change(topic, name, True)
            confirmations.append(self._confirmation(client, topic, b"subscribe", name))
        client.flags |= CLIENT_PUBSUB
        if client.connection is not None:
            client.connection.kind = "pubsub"
        return b"".join(confirmations)

    def unsubscribe(self, client: Client, topic: Topic, names: Iterable[bytes] | None = None) -> bytes:
        """unsubscribe(client, topic, names) -> the confirmations; without names, from all. O(names)."""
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
            self.on_change(topic, name, False)

    @staticmethod
    def _leave(client: Client) -> None:
        """Its last subscription has ended."""
        client.stop_pushes(CLIENT_PUBSUB)
        if client.connection is not None:
            client.connection.kind = "normal"

    def _confirmation(self, client: Client, topic: Topic, word: bytes, name: bytes | None) -> bytes:
        count = integer(self.count_of(client, topic))
        return client.resp.push([bulk(topic.word + word), client.resp.bulk_or_null(name), count])

    def forget(self, client: Client) -> None:
        """forget(client): it is gone, or reset: no confirmations."""
        if self.peers is not None:
            self.peers.forget(client)
        for topic, names in [*client.subscriptions.items()]:
            for name in [*names]:
                self._discard(client, topic, name)
        if client.flags & CLIENT_PUBSUB:
            self._leave(client)

    def close_shard_channels(self, is_ours: Callable[[bytes], bool]) -> None:
        """close_shard_channels(is_ours): the subscriptions to all others end, and their clients are told so.

        O(shard channels).
        """
        for channel in [*self.shard_channels.subscribers]:
            if not is_ours(channel):
                for client in [*self.shard_channels.subscribers[channel]]:
                    if client.backend is None:  # A gateway subscribes on every node.
                        client.push(self.unsubscribe(client, self.shard_channels, [channel]))

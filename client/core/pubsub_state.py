"""A subscriber's sans-IO state: its topics, the connection that carries each, and which are confirmed.

`pubsub_operations` chooses the nodes. A connection answers commands in order, so anything else that arrives is either
a message or the end of a shard-channel subscription whose slot has moved.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.errors import ConnectionLostError, ResponseError
from ..protocol.resp import Argument, encode_command, to_bytes
from ..transport.push_connection import PushConnection
from .routing import Request
from .slot_map import as_text

Topic = tuple[bytes, bytes]
"""A command prefix (CHANNEL, PATTERN or SHARD_CHANNEL) and a name."""

CHANNEL: Final = b""
PATTERN: Final = b"p"
SHARD_CHANNEL: Final = b"s"

PING: Final = b"PING"

COMMAND_TOPICS_MAX: Final = 1000
"""The most names in one command, so that a large subscription does not stall the node."""


class Message(NamedTuple):
    """A received message. Strings are bytes, or str with `decode_responses`.

    `kind` is "message", "pmessage" (which matched `pattern`) or "smessage". With `report_confirmations` it can also be
    "subscribe", "psubscribe" or "ssubscribe". A repeated confirmation means that messages may have been lost.
    """

    kind: str
    channel: Any
    data: Any
    pattern: Any = None


class Status(Enum):
    """The status of a subscription."""

    NEW = auto()
    CONFIRMED = auto()
    LOST = auto()  # was confirmed, and must be resubscribed


@dataclass(slots=True, eq=False)
class Group:
    """Topics that share a node: the shard channels of one slot, or (with no slot) all channels and patterns.

    A group without a connection gets one at `retry_at_ms`. `request` tracks redirects and failures since `since_ms`.
    """

    slot: int | None
    topics: dict[Topic, Status] = field(default_factory=dict)
    connection: NodeConnection | None = None
    request: Request | None = None
    since_ms: float = 0.0
    retry_at_ms: float = 0.0
    is_connecting: bool = False


class NodeConnection:
    """A push connection with the groups that it carries and its unanswered commands.

    The node must send something by `due_ms`. None means that the timeout starts with the next wait.
    """

    __slots__ = ("due_ms", "groups", "pending", "push", "unsent")

    def __init__(self, push: PushConnection) -> None:
        self.push = push
        self.due_ms: float | None = None
        self.groups: dict[Group, None] = {}
        self.pending: deque[tuple[bytes, deque[Topic]]] = deque()
        self.unsent = b""
        """Commands that `push` does not have yet, because another thread may be sending from its buffer."""

    def send_command(self, command: bytes, topics: Iterable[Topic] = ()) -> None:
        """Queue a command. The node sends one reply per topic."""
        if not self.pending:
            self.due_ms = None
        named = deque(topics)
        self.unsent += encode_command([command, *[name for _, name in named]])
        self.pending.append((command, named))

    def prepare_push(self) -> PushConnection:
        """Pass the queued commands to the push connection, and return it."""
        self.push.outgoing, self.unsent = self.push.outgoing + self.unsent, b""
        return self.push

    def consume_reply(self, command: bytes, topic: Topic) -> bool:
        """Consume a reply if it is the next one expected, and return whether it was."""
        if not self.pending or self.pending[0][0] != command or self.pending[0][1][0] != topic:
            return False
        self.pending[0][1].popleft()
        if not self.pending[0][1]:
            self.pending.popleft()
        return True

    def is_unsubscribing(self) -> bool:
        """Return whether the node may still send messages of dropped topics. Any thread may call this."""
        return any(command.endswith(b"UNSUBSCRIBE") for command, _ in [*self.pending])

    def is_awaiting(self, command: bytes, topic: Topic) -> bool:
        """Return whether a reply to this command and topic is outstanding. O(pending topics)."""
        return any(asked == command and topic in topics for asked, topics in self.pending)


@dataclass(slots=True)
class Rejection:
    """An error reply to a command for topics that are still subscribed."""

    topics: list[Topic]
    error: ResponseError


_MESSAGES: Final[dict[Any, tuple[str, bytes]]] = {
    word: (kind, prefix)
    for kind, prefix in (("message", CHANNEL), ("pmessage", PATTERN), ("smessage", SHARD_CHANNEL))
    for word in (kind, kind.encode())
}


class SubscriptionState:
    """The state of one subscriber. `on_reply` takes input and `next_message` returns messages."""

    def __init__(self, *, report_confirmations: bool = False) -> None:
        self.gaps = 0
        """How many times a topic had to be resubscribed."""
        self.groups: dict[int | None, Group] = {}
        self.unassigned: dict[Group, None] = {}
        """The groups without a connection."""
        self.connections: dict[tuple[str, int], NodeConnection] = {}
        self._report_confirmations = report_confirmations
        self._messages: deque[Message] = deque()

    # Topics

    def copy_topics(self) -> SubscriptionState:
        """Return this state as if it had lost its connections and unread messages."""
        copy = SubscriptionState(report_confirmations=self._report_confirmations)
        copy.gaps = self.gaps
        for slot, group in self.groups.items():
            copy.groups[slot] = Group(slot, dict(group.topics))
            copy.detach(copy.groups[slot])
        return copy

    def add_topics(self, topics: Iterable[Topic]) -> list[Topic]:
        """Add topics and return those that are new."""
        new = []
        by_connection: dict[NodeConnection, list[Topic]] = {}
        for topic in topics:
            slot = slot_of(topic)
            group = self.groups.get(slot)
            if group is None:
                group = self.groups[slot] = Group(slot)
                self.unassigned[group] = None
            if topic not in group.topics:
                group.topics[topic] = Status.NEW
                new.append(topic)
                if group.connection is not None:
                    by_connection.setdefault(group.connection, []).append(topic)
        for connection, added in by_connection.items():
            self._command(connection, b"SUBSCRIBE", added)
        return new

    def drop(self, topics: Iterable[Topic]) -> list[NodeConnection]:
        """Remove topics, and return their connections. Messages keep arriving until the nodes have confirmed that."""
        by_connection: dict[NodeConnection, list[Topic]] = {}
        for topic in topics:
            group = self.group_of(topic)
            if group is None or group.topics.pop(topic, None) is None:
                continue
            if group.connection is not None:
                by_connection.setdefault(group.connection, []).append(topic)
            if not group.topics:
                del self.groups[group.slot]
                self.unassigned.pop(group, None)
                if group.connection is not None:
                    group.connection.groups.pop(group, None)
        for connection, dropped in by_connection.items():
            self._command(connection, b"UNSUBSCRIBE", dropped)
        return [*by_connection]

    def topics(self, prefix: bytes) -> list[Topic]:
        """Return all topics of one kind."""
        return [topic for group in self.groups.values() for topic in group.topics if topic[0] == prefix]

    def is_unconfirmed(self, topic: Topic) -> bool:
        """Return whether a topic is subscribed but not confirmed."""
        return self._status_of(topic) not in (Status.CONFIRMED, None)

    @property
    def expects_messages(self) -> bool:
        """Whether more messages can arrive."""
        return bool(self.groups) or any(each.is_unsubscribing() for each in [*self.connections.values()])

    def group_of(self, topic: Topic) -> Group | None:
        """Return the group that a topic belongs in, if it exists."""
        return self.groups.get(slot_of(topic))

    def _status_of(self, topic: Topic) -> Status | None:
        group = self.group_of(topic)
        return None if group is None else group.topics.get(topic)

    # Connections

    def attach(self, group: Group, connection: NodeConnection) -> None:
        """Subscribe a whole group on a connection."""
        self.unassigned.pop(group, None)
        group.connection = connection
        connection.groups[group] = None
        self._command(connection, b"SUBSCRIBE", group.topics)

    def ask_separately(self, connection: NodeConnection, topics: Iterable[Topic]) -> None:
        """Subscribe with one command per topic, to learn which of them the node rejects."""
        for topic in topics:
            self._command(connection, b"SUBSCRIBE", [topic])

    def detach(self, group: Group) -> None:
        """Detach a group from its connection and mark its confirmed topics as lost."""
        if group.connection is not None:
            group.connection.groups.pop(group, None)
            group.connection = None
        self.unassigned[group] = None
        for topic, status in group.topics.items():
            if status is Status.CONFIRMED:
                group.topics[topic] = Status.LOST

    def remove_connection(self, connection: NodeConnection) -> list[Group]:
        """Forget a closed connection and return the groups that it carried."""
        self.connections.pop(connection.push.address, None)
        connection.pending.clear()
        groups = [*connection.groups]
        for group in groups:
            self.detach(group)
        return groups

    def _command(self, connection: NodeConnection, command: bytes, topics: Iterable[Topic]) -> None:
        """Send one command per kind of topic and slot, because a node rejects shard channels that span slots."""
        together: dict[tuple[bytes, int | None], list[Topic]] = {}
        for topic in topics:
            together.setdefault((topic[0], slot_of(topic)), []).append(topic)
        for (prefix, _), named in together.items():
            for start in range(0, len(named), COMMAND_TOPICS_MAX):
                connection.send_command(prefix.upper() + command, named[start : start + COMMAND_TOPICS_MAX])

    # Receiving

    def on_reply(self, connection: NodeConnection, reply: Any) -> Rejection | None:
        """Process one reply or message. Return a Rejection if it is an error reply.

        Raises:
            ConnectionLostError: For an unsolicited error, which a node sends before it disconnects.
        """
        if isinstance(reply, ResponseError):
            if not connection.pending:
                raise ConnectionLostError(
                    f"{connection.push.address[0]}:{connection.push.address[1]} closed the connection: {reply}"
                )
            topics = connection.pending.popleft()[1]
            return Rejection([topic for topic in topics if self._status_of(topic) is not None], reply)
        if not isinstance(reply, list):
            reply = [reply]  # PONG, which is already an array on a subscribed RESP2 connection
        message = _MESSAGES.get(reply[0])
        if message is not None:
            kind, prefix = message
            pattern = reply[1] if prefix == PATTERN else None
            self._messages.append(Message(kind, reply[-2], reply[-1], pattern))
            return None
        word = to_bytes(reply[0]).upper()
        if word == b"PONG":
            if connection.pending and connection.pending[0][0] == PING:
                connection.pending.popleft()
        elif word.endswith(b"UNSUBSCRIBE"):
            topic = word.removesuffix(b"UNSUBSCRIBE").lower(), to_bytes(reply[1])
            if not connection.consume_reply(word, topic) and not connection.is_awaiting(
                topic[0].upper() + b"SUBSCRIBE", topic
            ):
                self._on_ended(connection, topic)
        elif word.endswith(b"SUBSCRIBE"):
            topic = word.removesuffix(b"SUBSCRIBE").lower(), to_bytes(reply[1])
            connection.consume_reply(word, topic)
            self._on_confirmed(connection, topic, reply)
        return None

    def _on_confirmed(self, connection: NodeConnection, topic: Topic, reply: list[Any]) -> None:
        group = self.group_of(topic)
        if group is None or group.connection is not connection or topic not in group.topics:
            return
        if group.topics[topic] is Status.LOST:
            self.gaps += 1
        if self._report_confirmations:
            self._messages.append(Message(as_text(reply[0]), reply[1], reply[2]))
        group.topics[topic] = Status.CONFIRMED
        group.request = None

    def _on_ended(self, connection: NodeConnection, topic: Topic) -> None:
        """Handle an unsolicited unsubscribe, which means that the slot has moved with all of its channels."""
        group = self.group_of(topic)
        if group is not None and group.connection is connection and topic in group.topics:
            self.detach(group)

    def next_message(self) -> Message | None:
        """Return the oldest message, or None."""
        return self._messages.popleft() if self._messages else None

    @property
    def unread_count(self) -> int:
        """The number of unread messages."""
        return len(self._messages)


def to_topics(prefix: bytes, names: Iterable[Argument]) -> list[Topic]:
    """Convert one or more names to topics."""
    if isinstance(names, (str, bytes)):  # do not iterate over its characters
        names = [names]
    return [(prefix, to_bytes(name)) for name in names]


def slot_of(topic: Topic) -> int | None:
    """Return the key of a topic's group."""
    return key_slot(topic[1]) if topic[0] == SHARD_CHANNEL else None

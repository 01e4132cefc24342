"""What a subscriber wants to hear, on which connection it has asked for that, and what is confirmed.

Pure: replies in, messages out, commands into the `outgoing` of the links. Which node is asked, and when again, is
decided in `listening`. Law: a link answers its commands in order, so that what answers none of them is a message, or
the end of a subscription to a shard channel whose slot has moved.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.errors import ConnectionLostError, ResponseError
from ..protocol.resp import Argument, encode_command, to_bytes
from ..transport.push_connection import Link
from .routing import Request
from .slot_map import as_text

Topic = tuple[bytes, bytes]
"""What can be subscribed to: one of the three prefixes below, which its commands begin with, and a name."""

CHANNEL: Final = b""
PATTERN: Final = b"p"
SHARD_CHANNEL: Final = b"s"

PING: Final = b"PING"

COMMAND_TOPICS_MAX: Final = 1000
"""So many names are in one command, so that a node serves others in between."""


class Message(NamedTuple):
    """What a subscriber hears. Text is bytes, or str with `decode_responses`.

    `kind` is "message", "pmessage" (it matched `pattern`), "smessage" (of a shard channel), or with
    `tell_confirmations` also "subscribe", "psubscribe" and "ssubscribe". One that comes again says that messages may be
    missing here.
    """

    kind: str
    channel: Any
    data: Any
    pattern: Any = None


class Standing(Enum):
    """How it stands with something that is wanted."""

    NEW = auto()
    CONFIRMED = auto()
    LOST = auto()  # it was confirmed, and has to be again


@dataclass(slots=True, eq=False)
class Group:
    """What is subscribed to in one place: the shard channels of one slot, or, without a slot, all else.

    Without a line it waits for one until `retry_at_ms`; `request` is its way there, with what it met since `since_ms`.
    """

    slot: int | None
    topics: dict[Topic, Standing] = field(default_factory=dict)
    line: Line | None = None
    request: Request | None = None
    since_ms: float = 0.0
    retry_at_ms: float = 0.0


class Line:
    """A link with its groups, and the commands that it has not answered yet.

    It has to say something until `due_ms`; None stands for a time limit that begins when somebody listens again.
    """

    __slots__ = ("asked", "due_ms", "groups", "link")

    def __init__(self, link: Link) -> None:
        self.link = link
        self.due_ms: float | None = None
        self.groups: set[Group] = set()
        self.asked: deque[tuple[bytes, deque[Topic]]] = deque()

    def ask(self, command: bytes, topics: Iterable[Topic] = ()) -> None:
        """ask(b"SUBSCRIBE", topics): send it; each topic is answered on its own."""
        if not self.asked:
            self.due_ms = None
        named = deque(topics)
        self.link.outgoing += encode_command([command, *[name for _, name in named]])
        self.asked.append((command, named))

    def answer(self, command: bytes, topic: Topic) -> bool:
        """answer(b"SUBSCRIBE", topic) -> whether that is what the link has to answer next; then it has."""
        if not self.asked or self.asked[0][0] != command or self.asked[0][1][0] != topic:
            return False
        self.asked[0][1].popleft()
        if not self.asked[0][1]:
            self.asked.popleft()
        return True

    def awaits(self, command: bytes, topic: Topic) -> bool:
        """awaits(b"SUBSCRIBE", topic) -> whether an answer to that is still to come. O(what was asked)."""
        return any(asked == command and topic in topics for asked, topics in self.asked)


@dataclass(slots=True)
class Refusal:
    """A node has answered a command for these topics, which are still wanted, with an error."""

    topics: list[Topic]
    error: ResponseError


_MESSAGES: Final[dict[Any, tuple[str, bytes]]] = {
    word: (kind, prefix)
    for kind, prefix in (("message", CHANNEL), ("pmessage", PATTERN), ("smessage", SHARD_CHANNEL))
    for word in (kind, kind.encode())
}


class SubscriptionState:
    """SubscriptionState(): one subscriber; `on_reply` takes replies, `next_message` gives messages."""

    def __init__(self, *, tell_confirmations: bool = False) -> None:
        self.gaps = 0
        """How often a channel or pattern had to be subscribed to again."""
        self.groups: dict[int | None, Group] = {}
        self.homeless: dict[Group, None] = {}
        """The groups without a line."""
        self.lines: dict[tuple[str, int], Line] = {}
        self._tell_confirmations = tell_confirmations
        self._messages: deque[tuple[Topic, Message]] = deque()

    # -- what is wanted

    def want(self, topics: Iterable[Topic]) -> list[Topic]:
        """want(topics) -> those that are new. O(topics)."""
        new = []
        by_line: dict[Line, list[Topic]] = {}
        for topic in topics:
            slot = _slot_of(topic)
            group = self.groups.get(slot)
            if group is None:
                group = self.groups[slot] = Group(slot)
                self.homeless[group] = None
            if topic not in group.topics:
                group.topics[topic] = Standing.NEW
                new.append(topic)
                if group.line is not None:
                    by_line.setdefault(group.line, []).append(topic)
        for line, added in by_line.items():
            self._command(line, b"SUBSCRIBE", added)
        return new

    def drop(self, topics: Iterable[Topic]) -> None:
        """drop(topics): they are not wanted any more, and no message of theirs comes out. O(topics)."""
        by_line: dict[Line, list[Topic]] = {}
        for topic in topics:
            group = self.group_of(topic)
            if group is None or group.topics.pop(topic, None) is None:
                continue
            if group.line is not None:
                by_line.setdefault(group.line, []).append(topic)
            if not group.topics:
                del self.groups[group.slot]
                self.homeless.pop(group, None)
                if group.line is not None:
                    group.line.groups.discard(group)
        for line, dropped in by_line.items():
            self._command(line, b"UNSUBSCRIBE", dropped)

    def topics(self, prefix: bytes) -> list[Topic]:
        """topics(CHANNEL) -> all that is wanted of that kind."""
        return [topic for group in self.groups.values() for topic in group.topics if topic[0] == prefix]

    def awaits(self, topic: Topic) -> bool:
        """awaits(topic) -> whether it's wanted, but no messages of it arrive yet."""
        return self._standing(topic) not in (Standing.CONFIRMED, None)

    def group_of(self, topic: Topic) -> Group | None:
        """group_of(topic) -> the group that it belongs to, if that has any topic."""
        return self.groups.get(_slot_of(topic))

    def _standing(self, topic: Topic) -> Standing | None:
        group = self.group_of(topic)
        return None if group is None else group.topics.get(topic)

    # -- where

    def settle(self, group: Group, line: Line) -> None:
        """settle(group, line): ask for the whole group there."""
        self.homeless.pop(group, None)
        group.line = line
        line.groups.add(group)
        self._command(line, b"SUBSCRIBE", group.topics)

    def leave(self, group: Group) -> None:
        """leave(group): its line has no subscriptions of it any more."""
        if group.line is not None:
            group.line.groups.discard(group)
            group.line = None
        self.homeless[group] = None
        for topic, standing in group.topics.items():
            if standing is Standing.CONFIRMED:
                group.topics[topic] = Standing.LOST

    def lose(self, line: Line) -> list[Group]:
        """lose(line) -> the groups that were there: the link has ended."""
        self.lines.pop(line.link.address, None)
        groups = [*line.groups]
        for group in groups:
            self.leave(group)
        return groups

    def _command(self, line: Line, command: bytes, topics: Iterable[Topic]) -> None:
        """Commands of one kind of topic each, and of one slot for shard channels: a node takes no more at once."""
        together: dict[tuple[bytes, int | None], list[Topic]] = {}
        for topic in topics:
            together.setdefault((topic[0], _slot_of(topic)), []).append(topic)
        for (prefix, _), named in together.items():
            for start in range(0, len(named), COMMAND_TOPICS_MAX):
                line.ask(prefix.upper() + command, named[start : start + COMMAND_TOPICS_MAX])

    # -- what comes

    def on_reply(self, line: Line, reply: Any) -> Refusal | None:
        """on_reply(line, reply): one answer or message of that link, or the Refusal that it is.

        Raises ConnectionLostError for an error that answers nothing: the node says it before it hangs up.
        """
        if isinstance(reply, ResponseError):
            if not line.asked:
                raise ConnectionLostError(f"{line.link.address[0]}:{line.link.address[1]} hung up: {reply}")
            topics = line.asked.popleft()[1]
            return Refusal([topic for topic in topics if self._standing(topic) is not None], reply)
        if not isinstance(reply, list):
            reply = [reply]  # PONG; as an array while something is subscribed to in RESP2
        message = _MESSAGES.get(reply[0])
        if message is not None:
            kind, prefix = message
            pattern = reply[1] if prefix == PATTERN else None
            topic = prefix, to_bytes(reply[1])
            self._messages.append((topic, Message(kind, reply[-2], reply[-1], pattern)))
            return None
        word = to_bytes(reply[0]).upper()
        if word == b"PONG":
            if line.asked and line.asked[0][0] == PING:
                line.asked.popleft()
        elif word.endswith(b"UNSUBSCRIBE"):
            topic = word.removesuffix(b"UNSUBSCRIBE").lower(), to_bytes(reply[1])
            if not line.answer(word, topic) and not line.awaits(topic[0].upper() + b"SUBSCRIBE", topic):
                self._on_ended(line, topic)
        elif word.endswith(b"SUBSCRIBE"):
            topic = word.removesuffix(b"SUBSCRIBE").lower(), to_bytes(reply[1])
            line.answer(word, topic)
            self._on_confirmed(line, topic, reply)
        return None

    def _on_confirmed(self, line: Line, topic: Topic, reply: list[Any]) -> None:
        group = self.group_of(topic)
        if group is None or group.line is not line or topic not in group.topics:
            return
        if group.topics[topic] is Standing.LOST:
            self.gaps += 1
        if self._tell_confirmations:
            self._messages.append((topic, Message(as_text(reply[0]), reply[1], reply[2])))
        group.topics[topic] = Standing.CONFIRMED
        group.request = None

    def _on_ended(self, line: Line, topic: Topic) -> None:
        """The node has ended a subscription: the slot has moved, with all its channels."""
        group = self.group_of(topic)
        if group is not None and group.line is line and topic in group.topics:
            self.leave(group)

    def next_message(self) -> Message | None:
        """next_message() -> the oldest one that is still wanted, or None."""
        while self._messages:
            topic, message = self._messages.popleft()
            if self._standing(topic) is not None:
                return message
        return None

    @property
    def waiting(self) -> int:
        """How many messages `next_message` has in store."""
        return len(self._messages)


def to_topics(prefix: bytes, names: Iterable[Argument]) -> list[Topic]:
    """to_topics(PATTERN, ["user:*"]) -> topics. A single name will do, too. Raises TypeError."""
    if isinstance(names, (str, bytes)):  # which would be a name for each letter
        names = [names]
    return [(prefix, to_bytes(name)) for name in names]


def _slot_of(topic: Topic) -> int | None:
    return key_slot(topic[1]) if topic[0] == SHARD_CHANNEL else None

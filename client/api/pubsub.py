"""Subscriptions with redis-py's methods, whichever way their client waits; `listening` finds the nodes for them."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Any

from redis.cluster import ClusterNode

from ..core.operations import Operation
from ..core.pubsub_operations import Listener
from ..core.pubsub_state import CHANNEL, PATTERN, SHARD_CHANNEL, Message, Topic, to_topics
from ..protocol.resp import Argument, to_bytes
from .commands import address_of

if TYPE_CHECKING:
    from .base import ClientCore

Handler = Callable[[dict[str, Any]], Any]

_PREFIXES = {"message": CHANNEL, "pmessage": PATTERN, "smessage": SHARD_CHANNEL}


class SubscriberCore:
    """What is published to some channels, on whatever node.

    When the node that it listens to dies, or a shard channel's slot moves, it subscribes again elsewhere. A node that
    is silent for `socket_timeout` is sent a PING, and has as long to answer. What is published meanwhile is lost, as
    ever with Redis: `gaps` counts how often that befell a channel or pattern, and its "subscribe" message comes again.
    It notices only while messages are asked for. Those that nobody asks for stay with the node, which hangs up when
    they are too many (client-output-buffer-limit): a gap, too.

    If no node takes the subscription within `retry_timeout_ms`, that is a ConnectionError; the next call tries again.
    """

    def __init__(
        self, client: ClientCore, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False
    ) -> None:
        self._client = client
        address = None if node is None else address_of(node)
        self._listener = Listener(client.operations, tell_confirmations=not ignore_subscribe_messages, node=address)
        self._handlers: dict[Topic, Handler] = {}

    @property
    def gaps(self) -> int:
        """How often a channel or pattern had to be subscribed to again; messages may be missing."""
        return self._listener.state.gaps

    @property
    def subscribed(self) -> bool:
        """Whether there is anything to wait for."""
        return bool(self._listener.state.groups) and not self._listener.closed

    def _run(self, operation: Operation[Any]) -> Any:
        """The operation's result, or an awaitable of it: one at a time."""
        raise NotImplementedError

    def subscribe(self, *channels: Argument, **handlers: Handler) -> Any:
        """subscribe("news", sports=function): what is published after this has returned is heard.

        A message with a handler goes there, and isn't returned. Raises what a client does; then nothing new is wanted.
        """
        return self._subscribe(CHANNEL, channels, handlers)

    def psubscribe(self, *patterns: Argument, **handlers: Handler) -> Any:
        """psubscribe("user:*"): as `subscribe`, for all channels that match."""
        return self._subscribe(PATTERN, patterns, handlers)

    def ssubscribe(self, *channels: Argument, **handlers: Handler) -> Any:
        """ssubscribe("orders"): as `subscribe`, for shard channels, which may be in any slots: what SPUBLISH sends."""
        return self._subscribe(SHARD_CHANNEL, channels, handlers)

    def _subscribe(self, prefix: bytes, names: tuple[Argument, ...], handlers: dict[str, Handler]) -> Any:
        for name in names:
            self._handlers.pop((prefix, to_bytes(name)), None)
        self._handlers.update({(prefix, name.encode()): handler for name, handler in handlers.items()})
        return self._run(self._listener.subscribe(to_topics(prefix, [*names, *handlers])))

    def unsubscribe(self, *channels: Argument) -> Any:
        """unsubscribe("news"): no more messages of these; without arguments, of no channel."""
        return self._run(self._listener.unsubscribe(to_topics(CHANNEL, channels), CHANNEL))

    def punsubscribe(self, *patterns: Argument) -> Any:
        """punsubscribe("user:*"): no more messages of these; without arguments, of no pattern."""
        return self._run(self._listener.unsubscribe(to_topics(PATTERN, patterns), PATTERN))

    def sunsubscribe(self, *channels: Argument) -> Any:
        """sunsubscribe("orders"): no more messages of these shard channels; without arguments, of none."""
        return self._run(self._listener.unsubscribe(to_topics(SHARD_CHANNEL, channels), SHARD_CHANNEL))

    def _next(self, timeout_s: float | None, ignore_subscribe_messages: bool) -> Operation[Message | None]:
        """The next message that is wanted, or None in time."""
        clock_ms = self._client.operations.clock_ms
        until_ms = inf if timeout_s is None else clock_ms() + timeout_s * 1000
        while True:
            message = yield from self._listener.next_message(max(until_ms - clock_ms(), 0.0))
            if message is None or not ignore_subscribe_messages or message.kind in _PREFIXES:
                return message

    def _handler_of(self, message: Message) -> Handler | None:
        prefix = _PREFIXES.get(message.kind)
        if prefix is None or not self._handlers:
            return None
        return self._handlers.get((prefix, to_bytes(message.pattern if prefix == PATTERN else message.channel)))


def as_dict(message: Message) -> dict[str, Any]:
    """as_dict(message) -> it in redis-py's form."""
    return {"type": message.kind, "pattern": message.pattern, "channel": message.channel, "data": message.data}

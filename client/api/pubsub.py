"""The base class of the blocking and async subscribers."""

from __future__ import annotations  # So that `inspect` can read annotations with type-only imports.

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from math import inf
from typing import TYPE_CHECKING, Any

from redis.cluster import ClusterNode

from ..core.effects import Wakeup
from ..core.operations import Operation
from ..core.pubsub_operations import Listener
from ..core.pubsub_state import CHANNEL, PATTERN, SHARD_CHANNEL, Message, Topic, to_topics
from ..protocol.resp import Argument, to_bytes
from ..transport.process_local import ProcessLocal
from .commands import address_of

if TYPE_CHECKING:
    from .base import ClientCore

Handler = Callable[[dict[str, Any]], Any]

_PREFIXES = {"message": CHANNEL, "pmessage": PATTERN, "smessage": SHARD_CHANNEL}


class SubscriberCore:
    """Receives messages from channels, patterns and shard channels anywhere in the cluster.

    If a node fails or a shard channel's slot moves, the subscriber resubscribes on another node. A node that is silent
    for `socket_timeout` gets a PING, and counts as failed after another `socket_timeout`. Messages published in the
    meantime are lost, as always in Redis pub/sub: `gaps` is incremented and the "subscribe" message is repeated.

    There is no background task, so failures are detected only while you wait for messages. Unread messages stay on
    the node, which disconnects the subscriber at its `client-output-buffer-limit`. That also counts as a gap.
    So does a fork: the child resubscribes on connections of its own.

    If no node accepts a subscription within `retry_timeout_ms`, the call raises `redis.ConnectionError` and the next
    call tries again.
    """

    def __init__(
        self, client: ClientCore, node: ClusterNode | None = None, *, ignore_subscribe_messages: bool = False
    ) -> None:
        self._client = client
        address = None if node is None else address_of(node)
        self._listeners = ProcessLocal(
            lambda: Listener(client.operations, report_confirmations=not ignore_subscribe_messages, node=address),
            inherit=Listener.copy_subscriptions,
        )
        self._handlers: dict[Topic, Handler] = {}

    @property
    def _listener(self) -> Listener:
        return self._listeners.get()

    @property
    def gaps(self) -> int:
        """How many times a channel or pattern had to be resubscribed. Messages may have been lost each time."""
        return self._listener.state.gaps

    @property
    def subscribed(self) -> bool:
        """Whether the subscriber is open and has a subscription or unread messages."""
        state = self._listener.state
        return (state.expects_messages or state.unread_count > 0) and not self._listener.closed

    def _run(self, operation: Operation[Any]) -> Any:
        """Run an operation of the listener, and return its result or an awaitable of it."""
        raise NotImplementedError

    def _open_wakeup(self) -> AbstractContextManager[Wakeup]:
        return nullcontext(Wakeup())

    def subscribe(self, *channels: Argument, **handlers: Handler) -> Any:
        """Subscribe to channels and wait for the confirmation.

        Args:
            *channels: Channels whose messages `get_message` returns.
            **handlers: Channels whose messages `get_message` passes to the given function instead.

        Raises:
            redis.RedisError: If the subscription fails. None of the new channels is then subscribed.
        """
        return self._subscribe(CHANNEL, channels, handlers)

    def psubscribe(self, *patterns: Argument, **handlers: Handler) -> Any:
        """Subscribe to glob-style patterns such as `user:*`. Otherwise the same as `subscribe`."""
        return self._subscribe(PATTERN, patterns, handlers)

    def ssubscribe(self, *channels: Argument, **handlers: Handler) -> Any:
        """Subscribe to shard channels (SPUBLISH) in any slots. Otherwise the same as `subscribe`."""
        return self._subscribe(SHARD_CHANNEL, channels, handlers)

    def _subscribe(self, prefix: bytes, names: tuple[Argument, ...], handlers: dict[str, Handler]) -> Any:
        for topic in self._topics(prefix, names):
            self._handlers.pop(topic, None)
        self._handlers.update(zip(self._topics(prefix, handlers), handlers.values(), strict=True))
        return self._run(self._add_topics(self._topics(prefix, [*names, *handlers])))

    def _add_topics(self, topics: list[Topic]) -> Operation[None]:
        with self._open_wakeup() as wakeup:
            yield from self._listener.subscribe(topics, wakeup)

    def _drop_topics(self, prefix: bytes, names: Iterable[Argument]) -> Operation[None]:
        with self._open_wakeup() as wakeup:
            yield from self._listener.unsubscribe(self._topics(prefix, names), wakeup, prefix)

    def _topics(self, prefix: bytes, names: Iterable[Argument]) -> list[Topic]:
        return to_topics(prefix, self._client.codec.encode_all(names))

    def unsubscribe(self, *channels: Argument) -> Any:
        """Unsubscribe from the given channels, or from all channels if none is given. Unread messages are kept."""
        return self._run(self._drop_topics(CHANNEL, channels))

    def punsubscribe(self, *patterns: Argument) -> Any:
        """Unsubscribe from the given patterns, or from all patterns if none is given."""
        return self._run(self._drop_topics(PATTERN, patterns))

    def sunsubscribe(self, *channels: Argument) -> Any:
        """Unsubscribe from the given shard channels, or from all shard channels if none is given."""
        return self._run(self._drop_topics(SHARD_CHANNEL, channels))

    def _read(self, timeout_s: float | None, wakeup: Wakeup, *, skip_confirmations: bool) -> Operation[Message | None]:
        """Return the next message, or None on timeout."""
        clock_ms = self._client.operations.clock_ms
        until_ms = inf if timeout_s is None else clock_ms() + timeout_s * 1000
        while True:
            message = yield from self._listener.next_message(max(until_ms - clock_ms(), 0.0), wakeup)
            if message is None or not skip_confirmations or message.kind in _PREFIXES:
                return message

    def _handler_of(self, message: Message) -> Handler | None:
        prefix = _PREFIXES.get(message.kind)
        if prefix is None or not self._handlers:
            return None
        return self._handlers.get((prefix, to_bytes(message.pattern if prefix == PATTERN else message.channel)))

    def _as_dict(self, message: Message) -> dict[str, Any]:
        """Convert a message to redis-py's format."""
        pattern, channel, data = self._client.codec.decode([message.pattern, message.channel, message.data])
        return {"type": message.kind, "pattern": pattern, "channel": channel, "data": data}

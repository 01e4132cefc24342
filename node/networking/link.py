"""Commands to another node, and their decoded replies."""

import math
import re
import weakref
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import hiredis
import trio
from pyredis_cluster.client.protocol.errors import reply_error
from pyredis_cluster.client.protocol.resp import encode_command, encode_commands, to_args

from .outgoing import Address, Connector, DisconnectReason, Owner

REPLY_MAX_BYTES: Final = 4 << 20
"""The default limit, for replies that carry no user data."""
_HUGE_AGGREGATE: Final = re.compile(rb"[*%~>|]\d{6,20}\r")
"""hiredis allocates an array as soon as it is announced, so a few such bytes could stall the node for seconds."""
_HEADER_MAX_BYTES: Final = 22


class LinkError(Exception):
    """The link was lost before a reply. `detail` is the system's or the peer's message, if any."""

    def __init__(self, why: DisconnectReason, detail: str) -> None:
        super().__init__(f"{why.value}: {detail}" if detail else why.value)
        self.why = why
        self.detail = detail


@dataclass(slots=True)
class Request:
    """Commands that were sent together. `ended` is set once all are answered, or the link is lost."""

    commands: int
    size_bytes: int
    replies: list[Any] = field(default_factory=list)
    ended: trio.Event = field(default_factory=trio.Event)


class Link:
    """A connection on which requests are pipelined. It starts connecting at once, and is not reopened once lost.

    Error replies are returned as `ResponseError` values. Tasks may share a link, and cancelling one does not affect
    the others. To handle replies as they arrive, without a task, override `on_replies` and `on_lost`.

    Args:
        authenticate: Send AUTH with masteruser and masterauth first, if they are set.
        encoding: If set, strings are decoded to `str`.
        options: Those of `Connector.create`.
    """

    def __init__(
        self,
        connector: Connector,
        address: Address,
        *,
        authenticate: bool = True,
        reply_max_bytes: float = REPLY_MAX_BYTES,
        encoding: str | None = None,
        **options: Any,
    ) -> None:
        self.has_connected = False
        self.loss: tuple[DisconnectReason, str] | None = None
        self.unanswered_bytes = 0
        self._reactor = connector.reactor
        self._attempt_ended = trio.Event()
        self._unanswered: deque[Request] = deque()
        self._decoder = hiredis.Reader(
            replyError=reply_error, encoding=encoding, errors="surrogateescape", notEnoughData=...
        )
        self._undecoded_bytes = 0
        self._last_bytes = b""
        self._reply_max_bytes = reply_max_bytes
        self.connection = connector.create(weakref.proxy(self), address, **options)  # No reference cycle
        self.connection.connect()
        user, password = connector.config.masteruser, connector.config.masterauth
        self._is_logging_in = authenticate and bool(password)
        if self._is_logging_in:
            self.connection.output += encode_command(to_args(["AUTH", user, password] if user else ["AUTH", password]))

    async def wait_until_connected(self) -> None:
        """Wait for the connection, or raise `LinkError`. Sending does not need this."""
        await self._reactor.wait(self._attempt_ended)
        self._require_open()

    async def call(self, *args: bytes) -> Any:
        """Send a command and return its reply, or raise `LinkError`."""
        [reply] = await self.receive(self.send(args))
        return reply

    def send(self, *commands: Sequence[bytes]) -> Request:
        """Queue commands, which leave once they have passed the commit barrier and the link is connected."""
        return self.send_encoded(encode_commands(commands), len(commands))

    def send_encoded(self, data: bytes, commands: int) -> Request:
        request = Request(commands, len(data))
        if self.loss is not None:
            request.ended.set()
            return request
        if not self._unanswered:
            self.connection.last_received_ms = self._reactor.clock.monotonic_ms  # No reply was due until now.
        self._unanswered.append(request)
        self.unanswered_bytes += len(data)
        self.connection.send(data)
        return request

    async def receive(self, request: Request) -> list[Any]:
        """Return all replies to a request, or raise `LinkError`."""
        if not request.ended.is_set():
            await self._reactor.wait(request.ended)
        return self._require_replies(request)

    def receive_blocking(self, request: Request, timeout_ms: int) -> list[Any]:
        """Like `receive`, but the node does nothing else meanwhile. `timeout_ms` limits each silence."""
        if not self.connection.wait_for(request.ended.is_set, timeout_ms):
            self.close(DisconnectReason.TIMED_OUT)
        return self._require_replies(request)

    def _require_replies(self, request: Request) -> list[Any]:
        if len(request.replies) < request.commands:
            self._require_open()
        return request.replies

    def _require_open(self) -> None:
        if self.loss is not None:
            raise LinkError(*self.loss)

    def hand_over(self, owner: Owner) -> None:
        """Give the connection to the owner of a stream that does not consist of replies, or raise `LinkError`."""
        self._require_open()
        assert not self._unanswered
        self.connection.owner = owner

    def expire(self, timeout_ms: int) -> None:
        """Drop the link if a reply is due and nothing has arrived for `timeout_ms`."""
        if self._unanswered:
            self.connection.expire(timeout_ms)

    def close(self, why: DisconnectReason = DisconnectReason.CLOSED, detail: str = "") -> None:
        """Close the connection and fail the unanswered requests. This does not call `on_lost`."""
        self.loss = self.loss or (why, detail)
        self.connection.close()
        self._reactor.wake(self._attempt_ended)
        while self._unanswered:
            self._reactor.wake(self._unanswered.popleft().ended)

    def on_replies(self, replies: list[Any]) -> None:
        """Give replies to the oldest requests."""
        while replies and self._unanswered:
            request = self._unanswered[0]
            missing = request.commands - len(request.replies)
            request.replies += replies[:missing]
            del replies[:missing]
            if len(request.replies) == request.commands:
                self.unanswered_bytes -= self._unanswered.popleft().size_bytes
                self._reactor.wake(request.ended)
        if replies:
            self.connection.disconnect(detail="unexpected reply")

    # Callbacks of `Outgoing`

    def on_connected(self) -> None:
        self.has_connected = True
        self._reactor.wake(self._attempt_ended)

    def on_data(self, data: bytes) -> None:
        replies: list[Any] = []
        try:
            self._check_announced_sizes(data)
            self._decoder.feed(data)
            replies += iter(self._decoder.gets, ...)
            self._undecoded_bytes = 0 if replies else self._undecoded_bytes + len(data)
            is_valid = self._undecoded_bytes <= self._reply_max_bytes
        except hiredis.ProtocolError, MemoryError, TypeError:  # A huge array, or an array as a map's key
            is_valid = False
        if self._is_logging_in and replies:
            self._is_logging_in = False
            if (reply := replies.pop(0)) != b"OK":
                self.connection.disconnect(DisconnectReason.AUTH_FAILED, f"-{reply}")
                return
        self.on_replies(replies)
        if not is_valid:
            self.connection.disconnect(detail="the reply is too long or not valid RESP")

    def _check_announced_sizes(self, data: bytes) -> None:
        if self._reply_max_bytes < math.inf:
            if _HUGE_AGGREGATE.search(data := self._last_bytes + data):
                raise hiredis.ProtocolError
            self._last_bytes = data[-_HEADER_MAX_BYTES:]

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        self.close(why, detail)

    def on_fault(self) -> None:
        self.on_lost(DisconnectReason.CLOSED, "internal error, see the log")

"""Non-blocking I/O on one connection. `Wire` moves the bytes, and the drivers wait for readiness.

By itself, a wire carries one exchange at a time. Any failure closes it, because its next reply would belong to an old
request. For the same reason, only the process that opened a wire can use it.
"""

import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from os import getpid
from typing import Any, NamedTuple

from ..protocol.errors import ConnectionLostError, ProtocolViolationError, RequestTimeoutError, TransportError
from ..protocol.resp import INCOMPLETE, PushNotification, ReplyDecoder
from . import clock
from .polling import PEER_CLOSED, READABLE, WRITABLE, create_poller, poll_timeout
from .tls_socket import TlsSocket

Address = tuple[str, int]

RECEIVE_BYTES = 64 * 1024

Keepalive = Mapping[int, int | bytes]
"""TCP-level socket options that tune keepalive."""

DEFAULT_KEEPALIVE: Keepalive = {
    getattr(socket, name): value
    for name, value in (("TCP_KEEPIDLE", 30), ("TCP_KEEPALIVE", 30), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 3))
    if hasattr(socket, name)
}


class Watchdog(NamedTuple):
    """Lets the caller of a blocking client give up before the client does.

    Attributes:
        check: Called every `interval_ms` with the node whose reply is awaited, and with None before a retry. It may
            raise an exception to end the call.
    """

    interval_ms: float
    check: Callable[[Address | None], None]


WATCHDOG: ContextVar[Watchdog | None] = ContextVar("watchdog", default=None)


def configure_socket(sock: socket.socket | TlsSocket, keepalive: Keepalive | None = DEFAULT_KEEPALIVE) -> None:
    """Make a socket non-blocking, disable Nagle's algorithm and enable TCP keepalive, unless `keepalive` is None."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if keepalive is not None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in keepalive.items():
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


def describe_loss(cause: OSError | None) -> str:
    """Return why a connection has ended. Without a `cause`, the peer has closed it."""
    return "closed by the peer" if cause is None else cause.strerror or str(cause)


class Wire:
    """A connected socket, its reply decoder and its current exchange. I/O methods raise ConnectionLostError."""

    __slots__ = ("_decoder", "_pid", "_poll", "_unsent", "address", "closed", "expected", "replies", "sent_any", "sock")

    def __init__(
        self,
        sock: socket.socket | TlsSocket,
        address: Address,
        *,
        decode_responses: bool = False,
        keepalive: Keepalive | None = DEFAULT_KEEPALIVE,
    ) -> None:
        configure_socket(sock, keepalive)
        self.sock = sock
        self.address = address
        self.closed = False
        self.replies: list[Any] = []
        self.expected = 0
        self.sent_any = False
        self._unsent: memoryview | None = None
        self._decoder = ReplyDecoder(decode_responses=decode_responses)
        self._poll = create_poller()
        self._poll.register(sock.fileno(), READABLE)
        self._pid = getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the one that opened the wire."""
        return self._pid != getpid()

    def _own_socket(self) -> socket.socket | TlsSocket:
        if self._pid != getpid():
            raise OSError("it was opened before this process was forked")
        return self.sock

    def begin(self, payload: bytes, expected: int) -> None:
        """Start an exchange of `expected` replies, sending as much as the socket accepts."""
        self.replies = []
        self.expected = expected
        # A TLS socket may deliver whole commands before it reports any progress.
        self.sent_any = isinstance(self.sock, TlsSocket)
        try:
            sent = self._own_socket().send(payload)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            raise self.close_as_lost(error) from error
        self.sent_any |= sent > 0
        self._unsent = memoryview(payload)[sent:] if sent < len(payload) else None

    def finish(self, timeout_ms: float, *, limits_silence: bool = False) -> list[Any]:
        """Block until the exchange is complete and return its replies, or raise TransportError.

        With `limits_silence`, the timeout starts again whenever bytes are sent or received.
        """
        deadline = clock.monotonic() + timeout_ms / 1000
        watchdog = WATCHDOG.get()
        while True:
            left_ms = (deadline - clock.monotonic()) * 1000
            wait_ms = min(left_ms, watchdog.interval_ms) if watchdog else left_ms
            if self.wants_write:
                ready = self.wait_any(wait_ms)
                self.on_writable()
            else:
                ready = self.wait_readable(wait_ms)
            if ready:
                if self.on_readable():
                    return self.replies
                if limits_silence:
                    deadline = clock.monotonic() + timeout_ms / 1000
            elif watchdog and wait_ms < left_ms:
                watchdog.check(self.address)
            else:
                raise self.close_as_timed_out(timeout_ms)

    @property
    def wants_write(self) -> bool:
        return self._unsent is not None

    def on_writable(self) -> None:
        """Send more of the payload."""
        unsent = self._unsent
        if unsent is None:
            return
        try:
            sent = self._own_socket().send(unsent)
        except BlockingIOError:
            return
        except OSError as error:
            raise self.close_as_lost(error) from error
        self.sent_any = True
        self._unsent = unsent[sent:] if sent < len(unsent) else None

    def on_readable(self) -> bool:
        """Read and decode, and return whether all expected replies are in `replies`.

        If this raises ConnectionLostError or ProtocolViolationError, `replies` keeps the earlier replies.
        """
        self.receive()
        replies, expected, next_reply = self.replies, self.expected, self._decoder.next_reply
        try:
            while len(replies) < expected:
                reply = next_reply()
                if reply is INCOMPLETE:
                    return False
                if type(reply) is not PushNotification:
                    replies.append(reply)
        except ProtocolViolationError as error:
            error.maybe_applied = self.sent_any
            self.close()
            raise
        return True

    def next_message(self) -> Any:
        """Return the next buffered reply or push message, or INCOMPLETE."""
        return self._decoder.next_reply()

    def receive(self) -> int:
        """Feed up to RECEIVE_BYTES to the decoder, and return how many bytes there were."""
        try:
            data = self._own_socket().recv(RECEIVE_BYTES)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise self.close_as_lost(error) from error
        if not data:
            raise self.close_as_lost(None)
        self._decoder.feed(data)
        return len(data)

    def is_stale(self) -> bool:
        """Return whether an idle wire is closed or has unsolicited data."""
        return self.closed or self._decoder.has_data() or bool(self._poll.poll(0))

    def has_ended(self) -> bool:
        """Return whether either side has closed the connection. Safe while another thread is using it.

        Outside Linux, it also returns True while a reply is waiting to be read.
        """
        if self.closed:
            return True
        poll = create_poller()
        try:
            poll.register(self.sock.fileno(), PEER_CLOSED)
        except ValueError:  # Another thread has just closed it.
            return True
        return self.closed or bool(poll.poll(0))

    def wait_readable(self, timeout_ms: float) -> bool:
        """Block until the socket is readable. Return False on timeout."""
        return bool(self._poll.poll(poll_timeout(timeout_ms)))

    def wait_any(self, timeout_ms: float) -> bool:
        """Block until the socket is readable or writable. Return False on timeout."""
        poll = create_poller()
        poll.register(self.sock.fileno(), READABLE | WRITABLE)
        return bool(poll.poll(poll_timeout(timeout_ms)))

    def close_as_lost(self, cause: OSError | None) -> TransportError:
        """Close the wire and return a ConnectionLostError."""
        host, port = self.address
        self.close()
        message = f"connection to {host}:{port} lost: {describe_loss(cause)}"
        return ConnectionLostError(message, maybe_applied=self.sent_any)

    def close_as_timed_out(self, limit_ms: float) -> RequestTimeoutError:
        """Close the wire and return a RequestTimeoutError."""
        host, port = self.address
        self.close()
        return RequestTimeoutError(f"no reply from {host}:{port} within {limit_ms:.0f} ms", maybe_applied=self.sent_any)

    def hang_up(self) -> None:
        """Shut the connection down without closing the socket, which wakes any thread that is polling it."""
        with suppress(OSError):
            self._own_socket().shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """End the connection, even if a forked child has a copy of the socket. Idempotent.

        In such a child, this only marks the wire as closed.
        """
        if not self.closed:
            self.closed = True
            if not self.is_inherited:
                self._before_close()
                self.hang_up()
                self.sock.close()

    def _before_close(self) -> None:
        """Unregister the socket from an event loop, and wake the tasks that wait for it."""

"""A blocking connection to one node, without redirects or retries. The CLI, nodes and tests use it directly."""

import socket
import ssl
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from math import inf
from types import TracebackType
from typing import Any

from ..protocol.errors import ConnectionLostError, RequestTimeoutError, ResponseError
from ..protocol.resp import INCOMPLETE, Argument, encode_command, encode_commands, to_args
from . import clock
from .options import Handshake, handshake_commands
from .socket_stream import DEFAULT_KEEPALIVE, Keepalive, Wire
from .tls import start_tls
from .tls_socket import TlsSocket

DEFAULT_TIMEOUT_MS = 5000.0


def open_socket(host: str, port: int, timeout_ms: float) -> socket.socket:
    """Open a TCP socket, or raise RequestTimeoutError or ConnectionLostError."""
    with convert_connect_errors(host, port, timeout_ms):
        return socket.create_connection((host, port), timeout=None if timeout_ms == inf else max(timeout_ms, 1) / 1000)


def open_tls_socket(host: str, port: int, timeout_ms: float, tls: ssl.SSLContext, name: str = "") -> TlsSocket:
    """Open a non-blocking TLS socket, or raise RequestTimeoutError or ConnectionLostError."""
    raw = open_socket(host, port, timeout_ms)
    with convert_connect_errors(host, port, timeout_ms):
        return start_tls(raw, name or host, tls, timeout_ms)


@contextmanager
def convert_connect_errors(host: str, port: int, timeout_ms: float) -> Iterator[None]:
    """Convert the errors of connecting to client errors."""
    try:
        yield
    except TimeoutError as error:
        raise RequestTimeoutError(f"no connection to {host}:{port} within {timeout_ms:.0f} ms") from error
    except OSError as error:
        raise ConnectionLostError(f"can't connect to {host}:{port}: {error.strerror or error}") from error


class Connection:
    """A connection that is opened by its constructor. Leaving a `with` block closes it.

    The constructor raises ResponseError if the node rejects the handshake. Any method can raise ConnectionLostError or
    RequestTimeoutError, after which the connection stays closed.

    Args:
        timeout_ms: The limit for connecting, and for each call until its last reply byte.
        resp: The protocol version, 2 or 3.
        handshake: The commands to send first. By default they follow from `username`, `password` and `resp`.
        tls: The TLS context, or None for plaintext.
        tls_name: The name that the server's certificate must have, if that is not `host`.
        keepalive: The TCP keepalive settings, or None to turn keepalive off.
    """

    __slots__ = ("timeout_ms", "wire")

    def __init__(
        self,
        host: str,
        port: int,
        timeout_ms: float = DEFAULT_TIMEOUT_MS,
        *,
        username: str = "default",
        password: str | None = None,
        resp: int = 2,
        decode_responses: bool = False,
        handshake: Handshake | None = None,
        tls: ssl.SSLContext | None = None,
        tls_name: str = "",
        keepalive: Keepalive | None = DEFAULT_KEEPALIVE,
    ) -> None:
        self.timeout_ms = timeout_ms
        sock = (
            open_socket(host, port, timeout_ms)
            if tls is None
            else open_tls_socket(host, port, timeout_ms, tls, tls_name)
        )
        self.wire = Wire(sock, (host, port), decode_responses=decode_responses, keepalive=keepalive)
        if handshake is None:
            commands = handshake_commands(username=username, password=password, resp=resp, client_name=None)
            handshake = Handshake(encode_commands(map(to_args, commands)), len(commands))
        try:
            if handshake.replies:
                handshake.check(self.exchange(handshake.payload, handshake.replies))
        except BaseException:
            self.close()
            raise

    def call(self, *args: Argument, timeout_ms: float | None = None) -> Any:
        """Run a command and return its reply, or raise ResponseError."""
        reply = self.exchange(encode_command(to_args(args)), 1, timeout_ms)[0]
        if isinstance(reply, ResponseError):
            raise reply
        return reply

    def pipeline(self, commands: Iterable[Sequence[Argument]], timeout_ms: float | None = None) -> list[Any]:
        """Run commands and return their replies in order. Error replies are returned as ResponseError objects."""
        encoded = [to_args(command) for command in commands]
        return self.exchange(encode_commands(encoded), len(encoded), timeout_ms) if encoded else []

    def exchange(self, payload: bytes, count: int, timeout_ms: float | None = None) -> list[Any]:
        """Send encoded commands and return `count` replies.

        Sending and receiving are interleaved, so a large pipeline cannot deadlock.
        """
        self.begin(payload, count)
        return self.finish(timeout_ms)

    def begin(self, payload: bytes, count: int) -> None:
        """Start sending encoded commands. Splitting `exchange` in two lets several nodes work concurrently."""
        self._check_open()
        self.wire.begin(payload, count)

    def finish(self, timeout_ms: float | None = None) -> list[Any]:
        """Wait for the replies to `begin` and return them."""
        return self.wire.finish(self.timeout_ms if timeout_ms is None else timeout_ms)

    def send(self, *args: Argument) -> None:
        """Send a command without waiting for its reply."""
        self._check_open()
        self.wire.begin(encode_command(to_args(args)), 0)
        deadline = clock.monotonic() + self.timeout_ms / 1000
        while self.wire.wants_write:
            left_ms = (deadline - clock.monotonic()) * 1000
            if left_ms <= 0 or not self.wire.wait_any(left_ms):
                raise self.wire.close_as_timed_out(self.timeout_ms)
            self.wire.on_writable()
            self.wire.receive()  # Otherwise an unread message would end every wait at once.

    def receive(self, timeout_ms: float | None = None) -> Any:
        """Return the next reply or push message. A ResponseError is returned, not raised."""
        self._check_open()
        limit_ms = self.timeout_ms if timeout_ms is None else timeout_ms
        deadline = clock.monotonic() + limit_ms / 1000
        while (message := self.wire.next_message()) is INCOMPLETE:
            if not self.wire.wait_readable((deadline - clock.monotonic()) * 1000):
                raise self.wire.close_as_timed_out(limit_ms)
            self.wire.receive()
        return message

    def _check_open(self) -> None:
        if self.wire.closed:
            host, port = self.wire.address
            raise ConnectionLostError(f"the connection to {host}:{port} is closed")

    def close(self) -> None:
        """Close the socket. Idempotent."""
        self.wire.close()

    def __enter__(self) -> Connection:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

"""The HTTP endpoints on `metrics-port`: the metrics, and the liveness and readiness probes.

The reactor serves them, because Trio tasks do not run during a busy script, and a failed liveness probe would get the
node killed. Connections, request sizes and durations are bounded. Protected mode applies as it does to clients.
"""

import importlib
import logging
import socket
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import NamedTuple

import trio

from ...host.clock import start_time_slice
from ...networking.fairness import FairSet, owner_of_address
from ...networking.listeners import listen
from ...networking.reactor import READABLE, WRITABLE, Handler
from ..base import Server
from .readiness import find_unreadiness

log = logging.getLogger("pyredis")

CONNECTIONS_MAX = 8
REQUEST_MAX_BYTES = 8192
REQUEST_TIMEOUT_MS = 10_000
"""The time limit of a whole exchange."""
SWEEP_INTERVAL_S = 1
TIME_SLICE_NS = 500_000


class MetricsServer:
    """Serves HTTP on each address of `bind`, one request per connection."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._sockets: list[socket.socket] = []
        self._exchanges: FairSet[_Exchange] = FairSet(CONNECTIONS_MAX)

    def listen(self) -> None:
        """Open the port if one is configured. Raise `ListenError` on failure."""
        config = self._server.config
        if not config.metrics_port:
            return
        for name in (".collector", "h11"):  # These imports are slow, so do them before clients are served.
            importlib.import_module(name, __package__)
        sockets = [listen(address, config.metrics_port, config.tcp_backlog) for address in config.bind]
        self._sockets = [sock for sock in sockets if sock is not None]
        for sock in self._sockets:
            self._server.reactor.add(sock.fileno(), _Listener(sock, self._accept))
        log.info("Serving metrics on port %d", config.metrics_port)

    async def run(self) -> None:
        """Close overdue connections and resume suspended listeners. Unlike a cron hook, this runs during a load."""
        while self._sockets:
            await trio.sleep(SWEEP_INTERVAL_S)
            for exchange in [*self._exchanges.owners]:
                if self._server.clock.monotonic_ms > exchange.deadline_ms:
                    exchange.close()
            for sock in self._sockets:
                self._server.reactor.modify(sock.fileno(), READABLE)

    def _accept(self, listener: socket.socket) -> None:
        try:
            sock, address = listener.accept()
            if not (address and self._server.users.allows_host(address[0])):
                sock.close()
                return
            exchange = _Exchange(self._server, sock, self._exchanges.discard)
        except BlockingIOError, ConnectionError:
            return
        except OSError:  # out of file descriptors
            self._server.reactor.modify(listener.fileno(), 0)
            return
        if evicted := self._exchanges.add(exchange, owner_of_address(address[0])):
            evicted.close()


@dataclass
class _Listener(Handler):
    sock: socket.socket
    accept: Callable[[socket.socket], None]

    def on_readable(self) -> None:
        self.accept(self.sock)


class _Exchange(Handler):
    """One connection. Its steps are a generator that yields the event to wait for."""

    def __init__(self, server: Server, sock: socket.socket, on_close: Callable[[_Exchange], None]) -> None:
        self._server = server
        self._sock = sock
        self._on_close = on_close
        self._steps = self._run()
        self.deadline_ms = server.clock.monotonic_ms + REQUEST_TIMEOUT_MS
        sock.setblocking(False)
        server.reactor.add(sock.fileno(), self)

    def on_readable(self) -> None:
        try:
            self._server.reactor.modify(self._sock.fileno(), next(self._steps))
        except StopIteration, OSError:
            self.close()

    def close(self) -> None:
        self._steps.close()
        self._server.reactor.remove(self._sock.fileno())
        self._sock.close()
        self._on_close(self)

    on_writable = on_readable
    on_fault = close

    def _run(self) -> Generator[int]:
        import h11

        http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_MAX_BYTES)
        try:
            while (request := http.next_event()) is h11.NEED_DATA:
                http.receive_data((yield from self._receive()))
        except h11.RemoteProtocolError as error:
            response = _reject(HTTPStatus(error.error_status_hint))
        else:
            if not isinstance(request, h11.Request):
                return
            response = _respond(self._server, request.method, request.target.partition(b"?")[0])
        status, body = response.status, (yield from _join(response.parts))
        headers = [("Content-Type", response.content_type), ("Content-Length", str(len(body))), ("Connection", "close")]
        # The body bypasses h11, which would reject one in response to HEAD.
        yield from self._send(http.send(h11.Response(status_code=status, reason=status.phrase, headers=headers)) + body)
        self._sock.shutdown(socket.SHUT_WR)
        while (yield from self._receive()):
            pass  # Closing with unread input would reset the connection and discard the response.

    def _receive(self) -> Generator[int, None, bytes]:
        while True:
            yield READABLE
            with suppress(BlockingIOError):
                return self._sock.recv(REQUEST_MAX_BYTES)

    def _send(self, data: bytes) -> Iterator[int]:
        unsent = memoryview(data)
        while unsent:
            yield WRITABLE
            with suppress(BlockingIOError):
                unsent = unsent[self._sock.send(unsent) :]


def _join(parts: Iterable[bytes]) -> Generator[int, None, bytes]:
    """Render a body in time slices. Nothing has been sent yet, so the socket is writable in the next iteration."""
    rendered = []
    has_time = start_time_slice(TIME_SLICE_NS)
    for part in parts:
        rendered.append(part)
        if not has_time():
            yield WRITABLE
            has_time = start_time_slice(TIME_SLICE_NS)
    return b"".join(rendered)


class _Response(NamedTuple):
    status: HTTPStatus
    parts: Iterable[bytes]
    content_type: str = "text/plain; charset=utf-8"


def _respond(server: Server, method: bytes, path: bytes) -> _Response:
    from .collector import CONTENT_TYPE, text

    if method != b"GET":
        return _reject(HTTPStatus.METHOD_NOT_ALLOWED)
    if path in (b"/metrics", b"/"):
        return _Response(HTTPStatus.OK, text(server), CONTENT_TYPE)
    if path == b"/readyz" and (reason := find_unreadiness(server)):
        return _Response(HTTPStatus.SERVICE_UNAVAILABLE, [f"{reason}\n".encode()])
    return _Response(HTTPStatus.OK, [b"ok\n"]) if path in (b"/livez", b"/readyz") else _reject(HTTPStatus.NOT_FOUND)


def _reject(status: HTTPStatus) -> _Response:
    return _Response(status, [f"{status.phrase}: use GET /metrics, /livez or /readyz\n".encode()])

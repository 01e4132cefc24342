"""metrics-port: the metrics over HTTP, for Prometheus and for curl.

Law: the data plane doesn't notice it. Connections, a request's size and its time are bounded, and others have their
turn after TIME_SLICE_NS. Who may not connect as a client may not ask here either.
"""

from __future__ import annotations

import logging
import socket
from time import perf_counter_ns
from typing import TYPE_CHECKING

import trio

from ...networking.listeners import is_allowed_by_protected_mode, listen

if TYPE_CHECKING:
    from ...server import Server

log = logging.getLogger("pyredis")

PATHS = (b"/metrics", b"/")
CONNECTIONS_MAX = 8
REQUEST_MAX_BYTES = 8192
REQUEST_TIMEOUT_S = 10
"""For the whole of it, from the first byte of the request to the last one of the reply."""

TIME_SLICE_NS = 500_000
"""After so much work the others have their turn."""

_BACKLOG = 16
_REST_S = 0.1
_END_OF_HEADERS = b"\r\n\r\n"


def _reply(status: str, kind: str, body: bytes) -> bytes:
    head = f"HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    return head.encode() + body


def _refusal(status: str) -> bytes:
    return _reply(status, "text/plain; charset=utf-8", f"{status}: GET /metrics\n".encode())


class MetricsServer:
    """Listens on metrics-port of each address of `bind` while the server runs."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._sockets: list[socket.socket] = []
        self._open = 0
        if server.config.metrics_port:
            server.before_serving.append(self._listen)
            server.tasks.append(self._run)

    def _listen(self) -> None:
        """Raises ListenError, as for `port`."""
        from . import collector as metrics  # noqa: F401 - where it takes time, nobody waits yet

        config = self._server.config
        found = [listen(address, config.metrics_port, _BACKLOG) for address in config.bind]
        self._sockets = [sock for sock in found if sock is not None]
        log.info("Metrics are served on port %d", config.metrics_port)

    async def _run(self) -> None:
        async with trio.open_nursery() as nursery:
            for sock in self._sockets:
                nursery.start_soon(self._accept, trio.SocketListener(trio.socket.from_stdlib_socket(sock)), nursery)

    async def _accept(self, listener: trio.SocketListener, nursery: trio.Nursery) -> None:
        while True:
            try:
                stream = await listener.accept()
            except OSError:  # no descriptor is left
                await trio.sleep(_REST_S)
                continue
            peer = stream.socket.getpeername()[0] if self._open < CONNECTIONS_MAX else None
            if peer is None or not is_allowed_by_protected_mode(self._server, peer):
                await trio.aclose_forcefully(stream)
                continue
            self._open += 1
            nursery.start_soon(self._serve, stream)

    async def _serve(self, stream: trio.SocketStream) -> None:
        try:
            with trio.move_on_after(REQUEST_TIMEOUT_S):
                request = await self._request(stream)
                if request:
                    await stream.send_all(await self._answer(request))
                    await stream.send_eof()
                    while await stream.receive_some(REQUEST_MAX_BYTES):
                        pass  # to close earlier would take back what was sent
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
        finally:
            self._open -= 1
            await trio.aclose_forcefully(stream)

    @staticmethod
    async def _request(stream: trio.SocketStream) -> bytes:
        """All headers; what has come where they are too long; nothing if the client is gone."""
        received = b""
        while _END_OF_HEADERS not in received and len(received) <= REQUEST_MAX_BYTES:
            data = await stream.receive_some(REQUEST_MAX_BYTES)
            if not data:
                return b""
            received += data
        return received

    async def _answer(self, request: bytes) -> bytes:
        head, whole, _ = request.partition(_END_OF_HEADERS)
        words = head.split(b"\r\n", 1)[0].split(b" ")
        if not whole:
            return _refusal("431 Request Header Fields Too Large")
        if len(words) != 3 or not words[2].startswith(b"HTTP/1."):
            return _refusal("400 Bad Request")
        if words[0] != b"GET":
            return _refusal("405 Method Not Allowed")
        if words[1].partition(b"?")[0] not in PATHS:
            return _refusal("404 Not Found")
        from .collector import CONTENT_TYPE, text

        parts = []
        turn_ends_ns = perf_counter_ns() + TIME_SLICE_NS
        for part in text(self._server):
            parts.append(part)
            if perf_counter_ns() > turn_ends_ns:
                await trio.lowlevel.checkpoint()
                turn_ends_ns = perf_counter_ns() + TIME_SLICE_NS
        return _reply("200 OK", CONTENT_TYPE, b"".join(parts))

"""The HTTP endpoint on `metrics-port`.

Connections, request sizes and durations are bounded, and rendering yields to other tasks regularly. Protected mode
applies as it does to clients.
"""

from __future__ import annotations

import importlib
import logging
import socket
from http import HTTPStatus
from typing import TYPE_CHECKING

import trio

from ...host.clock import start_time_slice
from ...networking.fairness import serve_fairly
from ...networking.listeners import listen
from ..base import Server

if TYPE_CHECKING:
    import h11


log = logging.getLogger("pyredis")

PATHS = (b"/metrics", b"/")
CONNECTIONS_MAX = 8
REQUEST_MAX_BYTES = 8192
REQUEST_TIMEOUT_S = 10
"""The time limit of a whole exchange."""

TIME_SLICE_NS = 500_000


class MetricsServer:
    """Serves the metrics on each address of `bind`, one request per connection."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._sockets: list[socket.socket] = []

    def listen(self) -> None:
        """Open the port if one is configured. Raise `ListenError` on failure."""
        config = self._server.config
        if not config.metrics_port:
            return
        for name in (".collector", "h11"):  # These imports are slow, so do them before clients are served.
            importlib.import_module(name, __package__)
        sockets = [listen(address, config.metrics_port, config.tcp_backlog) for address in config.bind]
        self._sockets = [sock for sock in sockets if sock is not None]
        log.info("Serving metrics on port %d", config.metrics_port)

    async def run(self) -> None:
        is_allowed = self._server.users.allows_host
        await serve_fairly(map(trio.socket.from_stdlib_socket, self._sockets), self._serve, CONNECTIONS_MAX, is_allowed)

    async def _serve(self, stream: trio.SocketStream) -> None:
        with trio.move_on_after(REQUEST_TIMEOUT_S):
            await self._exchange(stream)

    async def _exchange(self, stream: trio.SocketStream) -> None:
        import h11

        http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_MAX_BYTES)
        try:
            while (request := http.next_event()) is h11.NEED_DATA:
                http.receive_data(await stream.receive_some(REQUEST_MAX_BYTES))
        except h11.RemoteProtocolError as error:
            status = HTTPStatus(error.error_status_hint)
        else:
            if not isinstance(request, h11.Request):
                return
            status = _status_of(request)
        if status is HTTPStatus.OK:
            content_type, body = await self._render()
        else:
            content_type, body = "text/plain; charset=utf-8", f"{status.phrase}: use GET /metrics\n".encode()
        headers = [("Content-Type", content_type), ("Content-Length", str(len(body))), ("Connection", "close")]
        # The body bypasses h11, which would reject one in response to HEAD.
        await stream.send_all(http.send(h11.Response(status_code=status, reason=status.phrase, headers=headers)) + body)
        await stream.send_eof()
        while await stream.receive_some(REQUEST_MAX_BYTES):
            pass  # Closing with unread input would reset the connection and discard the response.

    async def _render(self) -> tuple[str, bytes]:
        from .collector import CONTENT_TYPE, text

        parts = []
        has_time = start_time_slice(TIME_SLICE_NS)
        for part in text(self._server):
            parts.append(part)
            if not has_time():
                await trio.lowlevel.checkpoint()
                has_time = start_time_slice(TIME_SLICE_NS)
        return CONTENT_TYPE, b"".join(parts)


def _status_of(request: h11.Request) -> HTTPStatus:
    if request.method != b"GET":
        return HTTPStatus.METHOD_NOT_ALLOWED
    return HTTPStatus.OK if request.target.partition(b"?")[0] in PATHS else HTTPStatus.NOT_FOUND

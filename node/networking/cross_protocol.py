"""Cross-protocol scripting: a web page has the visitor's browser send a request whose body holds commands.

Law: a line or command named `POST` or `Host:` ends its connection, and nothing that stands behind it runs
(Redis: securityWarningCommand). Browsers send one of them before any body.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from .client import GUARD_CLOSING, Client

if TYPE_CHECKING:
    from ..server import Server

log = logging.getLogger("pyredis")

HTTP_WORDS = frozenset({b"post", b"host:"})
LOG_INTERVAL_MS = 60_000
"""A page may try as often as it likes; the log tells of one attempt in this time."""


class HttpRequests:
    """`abort(client)` for a client that speaks HTTP."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._logged_ms = -LOG_INTERVAL_MS

    def abort(self, client: Client) -> None:
        """abort(client) ends its connection without another reply, and logs where it came from."""
        now_ms = self._server.clock.now_ms
        if now_ms - self._logged_ms >= LOG_INTERVAL_MS:
            self._logged_ms = now_ms
            log.warning(
                "Possible SECURITY ATTACK detected. A client sent POST or Host:, as a browser does whose user visits "
                "a page that tries to reach this server (cross-protocol scripting). Connection from %s aborted.",
                client.peer.decode("ascii", "backslashreplace"),
            )
        client.out.clear()
        client.guard |= GUARD_CLOSING
        if client.connection is not None:
            client.connection.finish("it speaks HTTP")

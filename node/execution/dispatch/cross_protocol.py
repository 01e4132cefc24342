"""Protection against cross-protocol scripting, in which a web page makes a browser send commands in an HTTP body.

Browsers send `POST` or `Host:` before any body, so either closes the connection (Redis: securityWarningCommand).
"""

import logging

from ...host.clock import Clock
from ..client import CLIENT_CLOSING, Client

log = logging.getLogger("pyredis")

HTTP_WORDS = frozenset({b"post", b"host:"})
LOG_INTERVAL_MS = 60_000
"""The minimum time between two warnings."""


class HttpRequests:
    """Disconnects clients that send HTTP requests."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._logged_ms = -LOG_INTERVAL_MS

    def abort(self, client: Client) -> None:
        """Close the connection without further replies, and log its origin."""
        now_ms = self._clock.monotonic_ms
        if now_ms - self._logged_ms >= LOG_INTERVAL_MS:
            self._logged_ms = now_ms
            log.warning(
                "Possible SECURITY ATTACK detected. A client sent POST or Host:, as a browser does whose user visits "
                "a page that tries to reach this server (cross-protocol scripting). Connection from %s aborted.",
                client.peer.decode("ascii", "backslashreplace"),
            )
        client.out.clear()
        client.flags |= CLIENT_CLOSING
        if client.connection is not None:
            client.connection.finish("HTTP request")

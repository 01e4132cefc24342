"""Enforcement of client-output-buffer-limit.

Clients are checked after each partial send and ten times a second. If the `normal` class has a hard limit, replies are
also checked before sending, so an oversized one is never sent even to a fast reader.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from ..config.config import Config
from ..host.allocated import Allocated
from ..networking.reactor import Reactor
from ..networking.traffic import Stats
from .client import CLIENT_MONITOR, CLIENT_REPLICA, Client

if TYPE_CHECKING:
    from .connection import Connection

log = logging.getLogger("pyredis")


class OutputLimits:
    """Disconnects clients whose pending output exceeds their limits."""

    def __init__(
        self, config: Config, reactor: Reactor, clients: dict[int, Client], allocated: Allocated, stats: Stats
    ) -> None:
        self._config = config
        self._reactor = reactor
        self._clients = clients
        self._allocated = allocated
        self._stats = stats
        self._next_bytes = 0
        """Below this total memory use, no `normal` client can be over its hard limit."""
        self._config.on_change("client-output-buffer-limit", self._configure)
        self._configure()

    def _configure(self) -> None:
        hooks = self._reactor.before_send
        is_limited = self._config.client_output_buffer_limit["normal"].hard_bytes > 0
        if (self._before_send in hooks) is not is_limited:
            if is_limited:
                hooks.append(self._before_send)
            else:
                hooks.remove(self._before_send)
        self._next_bytes = 0

    def _before_send(self) -> None:
        allocated = self._allocated
        hard_bytes = self._config.client_output_buffer_limit["normal"].hard_bytes
        if allocated.latest() >= self._next_bytes or not allocated.is_current:
            for client in [*self._clients.values()]:
                if client.connection is not None and client.connection.unsent_bytes > hard_bytes:
                    self.check(client.connection)
            self._next_bytes = allocated.latest() + hard_bytes
        self._next_bytes = min(self._next_bytes, allocated.latest() + hard_bytes)

    def check(self, connection: Connection, coming_bytes: int = 0) -> None:
        """Close the connection if its output, plus `coming_bytes`, violates the hard or the soft limit."""
        limits = self._config.client_output_buffer_limit
        limit = limits[connection.kind]
        if connection.client.flags & CLIENT_MONITOR and not (limit.hard_bytes or limit.soft_bytes):
            limit = limits["pubsub"]  # a monitor's output is unsolicited, so it always needs a bound
        size = connection.unsent_bytes + coming_bytes
        hard_bytes, soft_bytes = limit.hard_bytes, limit.soft_bytes
        if connection.client.flags & CLIENT_REPLICA and connection.client.feed is not None:
            size = connection.client.feed.unsent_bytes(connection.client)
            # A limit below the backlog size would disconnect replicas that the backlog can still serve.
            if size <= self._config.repl_backlog_size:
                hard_bytes = soft_bytes = 0
        now_ms = self._reactor.clock.monotonic_ms
        if soft_bytes and size > soft_bytes:
            connection.over_soft_since_ms = connection.over_soft_since_ms or now_ms
        else:
            connection.over_soft_since_ms = 0
        too_long = connection.over_soft_since_ms and now_ms - connection.over_soft_since_ms > limit.soft_seconds * 1000
        if (hard_bytes and size > hard_bytes) or too_long:
            self._stats.output_limit_disconnections += 1
            log.warning("Client id=%d closed for overcoming of output buffer limits.", connection.client.id)
            connection.close("output buffer limit")

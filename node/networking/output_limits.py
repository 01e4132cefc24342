"""client-output-buffer-limit: who has more to take than its class may have is disconnected.

Law: a client that is behind is judged at each partial send, and ten times a second. Where the class `normal` has a
hard limit, replies are measured before they are sent, too: one that is over it never goes out, however fast its client
reads.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from ..errors import CommandError
from ..resp.reply import EMPTY_BULK
from .client import GUARD_MONITOR, GUARD_REPLICA, Client

if TYPE_CHECKING:
    from ..server import Server
    from .connection import Connection

log = logging.getLogger("pyredis")

REPEATS_MAX = 16 << 20
"""HRANDFIELD, SRANDMEMBER and ZRANDMEMBER may be asked for any number; more than this would exhaust the memory."""


class OutputLimits:
    """`check(connection)` judges one client."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._next_bytes = 0
        """With less memory in use no reply of the class `normal` can be over its hard limit."""
        server.config.on_change("client-output-buffer-limit", self._configure)
        self._configure()

    def _configure(self) -> None:
        hooks = self._server.reactor.before_send
        is_limited = self._server.config.client_output_buffer_limit["normal"].hard_bytes > 0
        if (self._after_round in hooks) is not is_limited:
            if is_limited:
                hooks.append(self._after_round)
            else:
                hooks.remove(self._after_round)
        self._next_bytes = 0

    def _after_round(self) -> None:
        server, allocated = self._server, self._server.allocated
        hard_bytes = server.config.client_output_buffer_limit["normal"].hard_bytes
        if allocated.latest() >= self._next_bytes or not allocated.is_current:
            for client in [*server.clients.values()]:
                if client.connection is not None and client.connection.unsent_bytes > hard_bytes:
                    self.check(client.connection)
            self._next_bytes = allocated.latest() + hard_bytes
        self._next_bytes = min(self._next_bytes, allocated.latest() + hard_bytes)

    def admit_repeats(self, client: Client, count: int) -> None:
        """admit_repeats(client, count): CommandError if a reply of so many elements is too long to be made.

        A client that it would bring over its hard limit is disconnected, as by Redis in the middle of that reply.
        """
        if count > REPEATS_MAX:
            if client.connection is not None:
                self.check(client.connection, count * len(EMPTY_BULK))
            raise CommandError("value is out of range")

    def check(self, connection: Connection, coming_bytes: int = 0) -> None:
        """check(connection) closes a client whose pending output, with what is coming, is over its class's limits.

        Over the hard limit at once, over the soft one for longer than its seconds.
        """
        server = self._server
        limits = server.config.client_output_buffer_limit
        limit = limits[connection.kind]
        if connection.client.guard & GUARD_MONITOR and not (limit.hard_bytes or limit.soft_bytes):
            limit = limits["pubsub"]  # nobody asked for what it is sent: it is never without a bound
        size = connection.unsent_bytes + coming_bytes
        hard_bytes, soft_bytes = limit.hard_bytes, limit.soft_bytes
        if connection.client.guard & GUARD_REPLICA:
            size = server.replication.primary.unsent_bytes(connection.client)
            # A limit below the backlog's size would cut off replicas that the backlog can serve.
            hard_bytes, soft_bytes = (
                max(bound, server.config.repl_backlog_size) if bound else 0 for bound in (hard_bytes, soft_bytes)
            )
        now_ms = server.clock.now_ms
        if soft_bytes and size > soft_bytes:
            connection.over_soft_since_ms = connection.over_soft_since_ms or now_ms
        else:
            connection.over_soft_since_ms = 0
        too_long = connection.over_soft_since_ms and now_ms - connection.over_soft_since_ms > limit.soft_seconds * 1000
        if (hard_bytes and size > hard_bytes) or too_long:
            server.stats.output_limit_disconnections += 1
            log.warning("Client id=%d closed for overcoming of output buffer limits.", connection.client.id)
            connection.close("output buffer limit")

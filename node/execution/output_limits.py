"""Enforcement of client-output-buffer-limit.

Clients are checked after each partial send and ten times a second. If the `normal` class has a hard limit, replies are
also checked before sending, so an oversized one is never sent even to a fast reader.

A large reply is checked while it is being built. A read stops at the limit. A write or a transaction is never stopped:
it finishes, and its reply is dropped.
"""

import logging
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from ..config.config import Config
from ..config.kinds import Automatic
from ..host.allocated import Allocated
from ..networking.reactor import Reactor
from ..networking.traffic import Stats
from ..protocol.errors import CommandError
from .client import CLIENT_MONITOR, CLIENT_REPLICA, CLIENT_TRUSTED, Client

if TYPE_CHECKING:
    from .connection import Connection

log = logging.getLogger("pyredis")

IMPLICIT_LIMIT_MIN_BYTES = 64 << 20
IMPLICIT_LIMIT_MAX_BYTES = 1 << 30
"""Without a hard limit, one reply may reach `maxmemory` within these bounds, and all unread output the upper bound."""

SHARES_WITH_DATA = 6
"""In a container, the data and the clients may together take this many times the automatic `maxmemory-clients`."""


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
        self.on_large_reply: list[Callable[[], None]] = []
        """Called while a command builds a large reply."""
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

    @property
    def _implicit_max_bytes(self) -> int:
        return int(max(IMPLICIT_LIMIT_MAX_BYTES, 2 * self._config.proto_max_bulk_len))

    def find_container_room(self, clients_bytes: int = 0) -> int:
        """Return the memory that a container has left beyond `clients_bytes`, or 0 if no automatic limit applies."""
        if not isinstance(share_bytes := self._config.maxmemory_clients, Automatic) or not share_bytes:
            return 0
        return max(2 * share_bytes, SHARES_WITH_DATA * share_bytes - self._allocated.latest() + clients_bytes)

    def reply_max_bytes(self, client: Client) -> int:
        """Return the size of the largest reply that a client can get."""
        if client.flags & CLIENT_TRUSTED:
            return sys.maxsize
        if client.script is not None:
            return int(self._config.lua_memory_max)
        kind = "normal" if client.connection is None else client.connection.kind
        hard_bytes = 0 if client.called_from else self._config.client_output_buffer_limit[kind].hard_bytes
        highest = self._implicit_max_bytes
        if room_bytes := self.find_container_room():
            highest = min(highest, room_bytes // 2)  # A reply briefly takes twice its size.
        return hard_bytes or int(min(highest, max(IMPLICIT_LIMIT_MIN_BYTES, self._config.maxmemory or highest)))

    def admit_reply(self, client: Client, size_bytes: int) -> None:
        """Raise CommandError if a reply is too large. As in Redis, a configured limit also disconnects the client."""
        if size_bytes > (limit_bytes := self.reply_max_bytes(client)):
            connection = client.connection
            if connection is not None and self._config.client_output_buffer_limit[connection.kind].hard_bytes:
                self.disconnect(connection)
            remedy = "request less data at a time" + (
                ", or enlarge the container" if self.find_container_room() else ""
            )
            raise CommandError(f"the reply would be larger than {limit_bytes} bytes: {remedy}")
        for callback in self.on_large_reply:
            callback()

    def check(self, connection: Connection, coming_bytes: int = 0) -> bool:
        """Close the connection and return False if its output, plus `coming_bytes`, violates a limit."""
        limits = self._config.client_output_buffer_limit
        limit = limits[connection.kind]
        if connection.client.flags & CLIENT_MONITOR and not (limit.hard_bytes or limit.soft_bytes):
            limit = limits["pubsub"]  # a monitor's output is unsolicited, so it always needs a bound
        size = connection.unsent_bytes + coming_bytes
        hard_bytes, soft_bytes = limit.hard_bytes, limit.soft_bytes
        if connection.client.flags & CLIENT_REPLICA and connection.client.feed is not None:
            size = connection.client.feed.count_limited_bytes(connection.client)
            # A limit below the backlog size would disconnect replicas that the backlog can still serve.
            if size <= self._config.repl_backlog_size:
                hard_bytes = soft_bytes = 0
        elif not hard_bytes:
            hard_bytes = self._implicit_max_bytes
        now_ms = self._reactor.clock.monotonic_ms
        if soft_bytes and size > soft_bytes:
            connection.over_soft_since_ms = connection.over_soft_since_ms or now_ms
        else:
            connection.over_soft_since_ms = 0
        too_long = connection.over_soft_since_ms and now_ms - connection.over_soft_since_ms > limit.soft_seconds * 1000
        if (hard_bytes and size > hard_bytes) or too_long:
            self.disconnect(connection)
            return False
        return True

    def disconnect(self, connection: Connection) -> None:
        """Close a connection that has exceeded a limit. During EXEC, which needs the client's state, only mark it."""
        client = connection.client
        client.pushed.clear()
        if client.running and client.transaction is not None:
            client.transaction.exceeds_output_limit = True
        elif not connection.closed:
            self._stats.output_limit_disconnections += 1
            log.warning("Client id=%d closed for overcoming of output buffer limits.", client.id)
            connection.close("output buffer limit")

"""maxmemory-clients: while the clients together take more than that, those that take the most are disconnected.

Law: clients are measured, one by one, when as much memory came into use since the last time as was left to them then,
and ten times a second; so the limit costs nothing while it's far. What output limits forbid counts first: who is over
one goes for that.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING

from ..networking.client_info import client_type, info_line, memory_bytes, output_bytes
from ..networking.traffic import request_bytes

if TYPE_CHECKING:
    from ..networking.client import Client
    from ..server import Server

log = logging.getLogger("pyredis")

NEVER_NS = 1 << 62
NEAR_SHARE = 4
"""While less than this part of the limit is left, the clients are also measured as often as REST_FACTOR allows: what is
freed elsewhere hides what they take more."""

REST_FACTOR = 4
"""Between two such measurements passes so many times what one takes."""


def _held_bytes(client: Client) -> int:
    """What a client takes, without a reply that may go out at once."""
    goes_out = client.connection is not None and not client.connection.writing
    return memory_bytes(client) - (output_bytes(client) if goes_out else 0)


class ClientEviction:
    """`review()` measures the clients if they may be over the limit, and disconnects some if they are."""

    def __init__(self, server: Server, counter_ns: Callable[[], int] = perf_counter_ns) -> None:
        self._server = server
        self._counter_ns = counter_ns
        self._next_bytes = 0
        """With so much memory in use the clients are measured again."""
        self._total_bytes = 0
        """What they took the last time."""
        self._next_ns = NEVER_NS
        """Or at this time."""
        self.evicted = 0
        for name in ("maxmemory-clients", "maxmemory"):
            server.config.on_change(name, self._configure)
        server.cron.append(self.measure)
        server.info.contribute("stats", lambda: {"evicted_clients": self.evicted})
        server.info.on_reset.append(self._reset)
        self._configure()

    @property
    def limit_bytes(self) -> int:
        """What the clients may take together; 0: there is no limit."""
        config = self._server.config
        limit: int = config.maxmemory_clients
        return limit if limit >= 0 else config.maxmemory * -limit // 100

    def _configure(self) -> None:
        hooks = self._server.reactor.before_send
        if (self._after_round in hooks) is not bool(self.limit_bytes):
            if self.limit_bytes:
                hooks.append(self._after_round)
            else:
                hooks.remove(self._after_round)
        self._next_bytes = 0

    def _after_round(self) -> None:
        self._server.reactor.schedule(self)  # behind those that have messages for clients

    def flush(self) -> None:
        """flush(): the round's messages are with their clients."""
        self.review()

    def on_fault(self) -> None:
        """on_fault(): cron goes on with it."""

    def review(self) -> None:
        """review(): whenever clients may take more."""
        if self._server.allocated.latest() >= self._next_bytes or self._counter_ns() >= self._next_ns:
            self.measure()

    def came_large(self, client: Client, commands: list[list[bytes]]) -> None:
        """came_large(client, commands): much has come of a command; it is the first of these, if it is whole.

        One that says that it will take all that the clients may take isn't waited for.
        """
        limit_bytes = self.limit_bytes
        if not limit_bytes or client.connection is None:
            return
        whole_bytes = request_bytes(commands[0]) if commands else client.connection.parser.wanted_bytes
        if whole_bytes >= limit_bytes and not client.no_evict:
            self._evict(client)
        elif self._total_bytes + whole_bytes + memory_bytes(client) > limit_bytes:
            self.measure()

    def measure(self) -> None:
        """measure(): as `review`, whether they may be over or not. O(clients)."""
        limit_bytes = self.limit_bytes
        if not limit_bytes:
            return
        server, began_ns = self._server, self._counter_ns()
        for client in [*server.clients.values()]:
            if client.connection is not None and client.connection.unsent_bytes:
                server.output_limits.check(client.connection)
        counted = [each for each in server.clients.values() if client_type(each) in ("normal", "pubsub")]
        sizes = {client: _held_bytes(client) for client in counted}
        total_bytes = sum(sizes.values())
        if total_bytes > limit_bytes:
            for client in sorted(sizes, key=sizes.__getitem__, reverse=True):
                if total_bytes <= limit_bytes:
                    break
                if not client.no_evict and client.connection is not None:
                    total_bytes -= sizes[client]
                    self._evict(client)
        self._total_bytes = total_bytes
        left_bytes = limit_bytes - total_bytes
        self._next_bytes = server.allocated.latest() + left_bytes
        now_ns = self._counter_ns()
        is_near = left_bytes < limit_bytes // NEAR_SHARE
        self._next_ns = now_ns + REST_FACTOR * (now_ns - began_ns) if is_near else NEVER_NS

    def _evict(self, client: Client) -> None:
        log.info("Evicting client: %s", info_line(client).decode("ascii", "replace"))
        self.evicted += 1
        assert client.connection is not None
        client.connection.close("evicted: maxmemory-clients")

    def _reset(self) -> None:
        self.evicted = 0

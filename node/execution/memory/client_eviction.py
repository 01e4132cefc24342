"""Enforcement of `maxmemory-clients`: the largest clients are disconnected while all together exceed the limit.

Clients are measured ten times a second, and whenever total memory has grown by the headroom that they had left. Output
buffer limits are applied first. In a container, the clients may also use the memory that the data leaves free. So the
automatic limit does not cut off a large value that is being restored or popped.
"""

import logging

from ...config.config import Config
from ...host.allocated import Allocated
from ...host.logging import user_data
from ...host.system import HOST
from ...networking.reactor import Reactor
from ...networking.traffic import request_bytes
from ..client import CLIENT_TRUSTED, Client
from ..client_info import client_type, info_line, memory_bytes, output_bytes
from ..connection import STRANGER_READ_BYTES
from ..output_limits import OutputLimits

log = logging.getLogger("pyredis")

STRANGERS_MAX_BYTES = 4 << 20
SEND_BYTES = 1 << 20
"""About what a socket takes at once."""
NEVER_NS = 1 << 62
NEAR_SHARE = 4
"""With less than a quarter of the limit left, clients are also measured on a timer.

Memory that is freed elsewhere could otherwise hide their growth.
"""

INTERVAL_FACTOR = 4
"""The interval of that timer, as a multiple of a measurement's duration."""


def _held_bytes(client: Client) -> int:
    """Return a client's memory, excluding the part of a reply that is about to be sent."""
    is_sending = client.connection is not None and not client.connection.writing
    return memory_bytes(client) - (min(output_bytes(client), SEND_BYTES) if is_sending else 0)


def _may_evict(client: Client) -> bool:
    return not (client.no_evict or client.flags & CLIENT_TRUSTED)  # A slot migration must carry any stored value.


class ClientEviction:
    """Disconnects clients that use too much memory."""

    def __init__(
        self, config: Config, reactor: Reactor, clients: dict[int, Client], allocated: Allocated, limits: OutputLimits
    ) -> None:
        self._config = config
        self._reactor = reactor
        self._clients = clients
        self._allocated = allocated
        self._output_limits = limits
        self._next_bytes = 0
        """The total memory use that triggers the next measurement."""
        self._total_bytes = 0
        """The clients' memory at the last measurement."""
        self._next_ns = NEVER_NS
        """The time that triggers the next measurement."""
        self.evicted = 0
        limits.on_large_reply.append(self._on_large_reply)
        for name in ("maxmemory-clients", "maxmemory"):
            self._config.on_change(name, self._configure)
        self._configure()

    @property
    def limit_bytes(self) -> int:
        """The least memory that all clients together may use, or 0 if there is no limit."""
        config = self._config
        limit: int = config.maxmemory_clients
        return limit if limit >= 0 else config.maxmemory * -limit // 100

    def _find_current_limit(self, clients_bytes: int) -> int:
        """Return the limit while the clients have these buffers. A part of a container's room is for the next reply."""
        return max(self.limit_bytes, self._output_limits.find_container_room(clients_bytes) - self.limit_bytes)

    def _configure(self) -> None:
        hooks = self._reactor.before_send
        if (self._before_send in hooks) is not bool(self.limit_bytes):
            if self.limit_bytes:
                hooks.append(self._before_send)
            else:
                hooks.remove(self._before_send)
        self._next_bytes = 0

    def _before_send(self) -> None:
        self._reactor.schedule(self)  # runs after the handlers that deliver messages to clients

    def flush(self) -> None:
        self.check_limit()

    def check_limit(self) -> None:
        """Measure the clients if they may have exceeded the limit."""
        if self._allocated.latest() >= self._next_bytes or HOST.monotonic_ns() >= self._next_ns:
            self.measure()

    def _on_large_reply(self) -> None:
        """Check the limit now, because one iteration can build a large reply for each of many clients."""
        if self.limit_bytes and self._allocated.latest() >= self._next_bytes + SEND_BYTES:
            self.measure(spares_running=True)

    def on_large_request(self, client: Client, commands: list[list[bytes]]) -> None:
        """Check the limit after receiving part of a large request, which is `commands[0]` if it is complete.

        A client is evicted as soon as the declared size of its request exceeds the limit.
        """
        limit_bytes = self.limit_bytes
        if not limit_bytes or client.connection is None:
            return
        request_size = request_bytes(commands[0]) if commands else client.connection.parser.wanted_bytes
        if request_size >= limit_bytes:  # A request briefly takes twice its size.
            held_bytes = memory_bytes(client) + (request_size if commands else 0)
            limit_bytes = max(limit_bytes, self._output_limits.find_container_room(held_bytes) // 2)
        if request_size >= limit_bytes and _may_evict(client):
            self._evict(client)
        elif self._total_bytes + request_size + memory_bytes(client) > limit_bytes:
            self.measure()

    def measure(self, *, spares_running: bool = False) -> None:
        """Measure all clients and evict the largest until they fit. O(clients)."""
        if not self.limit_bytes:
            return
        began_ns = HOST.monotonic_ns()
        clients = [each for each in self._clients.values() if not (spares_running and each.running)]
        for client in clients:
            if client.connection is not None and client.connection.unsent_bytes:
                self._output_limits.check(client.connection)
        counted = [each for each in clients if each.id in self._clients and client_type(each) in ("normal", "pubsub")]
        sizes = {client: _held_bytes(client) for client in counted}
        total_bytes = sum(sizes.values())
        limit_bytes = self._find_current_limit(total_bytes)
        if total_bytes > limit_bytes:
            for client in sorted(sizes, key=sizes.__getitem__, reverse=True):
                if total_bytes <= limit_bytes:
                    break
                if _may_evict(client) and client.connection is not None:
                    total_bytes -= sizes[client]
                    self._evict(client)
        self._total_bytes = total_bytes
        left_bytes = limit_bytes - total_bytes
        self._next_bytes = self._allocated.latest() + left_bytes
        now_ns = HOST.monotonic_ns()
        is_near = left_bytes < limit_bytes // NEAR_SHARE
        self._next_ns = now_ns + INTERVAL_FACTOR * (now_ns - began_ns) if is_near else NEVER_NS

    def limit_strangers(self) -> None:
        """Bound the buffers of all clients that have never logged in, or they could cause keys to be evicted."""
        total_bytes = 0
        for client in [each for each in self._clients.values() if each.is_stranger]:
            if (connection := client.connection) is not None:
                total_bytes += (size_bytes := connection.input_bytes + connection.unsent_bytes)
                if total_bytes > STRANGERS_MAX_BYTES and size_bytes > STRANGER_READ_BYTES:
                    self.evicted += 1
                    connection.close("evicted before login")

    def _evict(self, client: Client) -> None:
        log.info("Evicting client: %s", user_data(info_line(client).decode("ascii", "replace")))
        self.evicted += 1
        assert client.connection is not None
        client.connection.close("evicted: maxmemory-clients")
        client.out.clear()  # The client itself lives until this iteration ends.

"""MONITOR: clients that are sent every command as it runs (Redis: replicationFeedMonitors).

Law: an administrator's commands aren't shown, and nothing secret is. The limits of a client's output bound what a
monitor doesn't read.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..dispatch.command import Command
from ..networking.client import CLIENT_MONITOR, CLIENT_SCRIPT, Client
from ..resp.quoting import quote
from .secrets import redacted

if TYPE_CHECKING:
    from .observation import Observation

_HIDDEN = frozenset({"admin", "skip_monitor"})


class Monitors:
    """The clients in MONITOR mode. An observer of commands while there are any."""

    def __init__(self, observation: Observation) -> None:
        self._observation = observation
        self._clients: dict[Client, None] = {}
        self._served: Client | None = None
        """Who was parked, and whose command runs again: it was shown before."""

    def add(self, client: Client) -> None:
        """add(client): it is sent every command from now on."""
        if not self._clients:
            self._observation.watch(self)
        self._clients[client] = None
        client.flags |= CLIENT_MONITOR

    def remove(self, client: Client) -> None:
        """remove(client): no longer; also if it never was."""
        if client in self._clients:
            del self._clients[client]
            client.flags &= ~CLIENT_MONITOR
            if not self._clients:
                self._observation.unwatch(self)

    def began(self, client: Client, command: Command, args: list[bytes]) -> None:
        """A script is shown before its calls."""
        self._served = client if client.blocked is not None else None
        if "skip_monitor" in command.flags:
            self._show(client, command, args)

    def ended(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """Anything else is shown when it has run: EXEC after the transaction's commands."""
        if client is not self._served and _HIDDEN.isdisjoint(command.flags):
            self._show(client, command, args)

    def _show(self, client: Client, command: Command, args: list[bytes]) -> None:
        server = client.server
        if server.loading or not self._clients:
            return
        seconds, microseconds = divmod(server.clock.present_us(), 1_000_000)
        words = b" ".join(map(quote, redacted(command, args)))
        line = b"+%d.%06d [%d %b] %b\r\n" % (seconds, microseconds, client.db.index, _place(client), words)
        for monitor in [*self._clients]:
            if monitor.frontend is None:  # A gateway client monitors every node through its upstream connections.
                monitor.push(line)


def _place(client: Client) -> bytes:
    """Where a command came from: an address, `unix:path` or `lua`."""
    if client.flags & CLIENT_SCRIPT:
        return b"lua"
    return b"unix:" + client.peer.removesuffix(b":0") if client.peer.startswith(b"/") else client.peer

"""Fault injection for application tests: failing commands, full memory, delays and network partitions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from ..errors import OOM, CommandError
from ..networking.client import CLIENT_TRUSTED, Client
from ..networking.outgoing import Outgoing
from .command import CHECK_ANY, CHECK_DENYOOM, Command

if TYPE_CHECKING:
    from ..server import Server

_FAILING, _FULL, _DELAY = "failing commands", "full memory", "delay"
_RANK = 30
"""After the checks that reject commands for real reasons."""


class Faults:
    """The injected faults of a node. `end` removes them all."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._failing: dict[str, list[CommandError]] = {}
        """The errors for the next calls of each command, by its full name."""
        self.unreachable: frozenset[int] = frozenset()
        """The ports of the nodes that this one is cut off from."""
        self.silent: dict[Outgoing, None] = {}
        """The connections to those nodes."""

    def fail_next(self, command: Command, error: CommandError, count: int) -> None:
        """Fail the next `count` calls of a command with `error`, without running them."""
        self._failing[command.full_name] = [error] * count
        self._server.dispatcher.add_admission_check(_FAILING, CHECK_ANY, _RANK, self._fail)

    def _fail(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        errors = self._failing.get(command.full_name)
        if not errors or client.flags & CLIENT_TRUSTED:
            return None
        error = errors.pop()
        if not any(self._failing.values()):
            self._server.dispatcher.remove_admission_check(_FAILING)
        return error

    def fill_memory(self, *, full: bool) -> None:
        """Reject commands as if `maxmemory` had been reached under the noeviction policy."""
        if full:
            self._server.dispatcher.add_admission_check(
                _FULL,
                CHECK_DENYOOM,
                _RANK,
                lambda client, command, args: None if client.flags & CLIENT_TRUSTED else OOM,
            )
        else:
            self._server.dispatcher.remove_admission_check(_FULL)

    def delay(self, delay_ms: int) -> None:
        """Delay each data command by `delay_ms` without blocking other clients. 0 removes the delay."""
        self._server.blocking.delay(delay_ms)
        if delay_ms:
            self._server.dispatcher.add_admission_check(_DELAY, CHECK_ANY, _RANK, lambda client, command, args: None)
        else:
            self._server.dispatcher.remove_admission_check(_DELAY)

    # Partitions

    def cut_off(self, ports: Iterable[int], *, inbound: bool = True, outbound: bool = True) -> None:
        """Silently drop all traffic to and from the nodes on `ports`, and restore it for all others.

        Connections stay open. The other side must be cut off as well. If `inbound` or `outbound` is false, bus
        datagrams still pass in that direction, but TCP does not.
        """
        server = self._server
        self.unreachable = frozenset(ports)
        if server.config.cluster_enabled:
            server.cluster.bus.cut_off(self.unreachable, inbound=inbound, outbound=outbound)
        for connection in [*self.silent]:
            # Breaking off one connection can make its owner close others.
            if connection in self.silent and connection.address[1] not in self.unreachable:
                del self.silent[connection]
                connection.disconnect()
        if self.unreachable:
            for handler in server.reactor.handlers():
                if isinstance(handler, Outgoing):
                    self.silences(handler)

    def silences(self, connection: Outgoing) -> bool:
        """Silence a connection if it leads to an unreachable node. Return whether it does."""
        if connection.address[1] not in self.unreachable:
            return False
        self.silent[connection] = None
        connection.drop_all_traffic()
        return True

    def end(self) -> None:
        """Remove all injected faults."""
        self._failing.clear()
        self._server.dispatcher.remove_admission_check(_FAILING)
        self.fill_memory(full=False)
        self.delay(0)
        self.cut_off(())

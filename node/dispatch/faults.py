"""What a node does wrong on purpose, for the tests of those who use it: it fails, dawdles, or doesn't hear its peers.

Law: what isn't asked for costs nothing. Commands see it through a closed gate, peers through one empty set.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from ..errors import OOM, CommandError
from ..networking.client import GUARD_TRUSTED, Client
from ..networking.outgoing import Outgoing
from .command import GATE_ANY, GATE_DENYOOM, Command

if TYPE_CHECKING:
    from ..server import Server

_FAILING, _FULL, _DELAY = "failing commands", "full memory", "delay"
_RANK = 30
"""Behind what refuses a command for a reason of its own."""


class Faults:
    """`fail_next`, `fill_memory`, `delay`, `cut_off`; `end` makes all of it good again."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._failing: dict[str, list[CommandError]] = {}
        """By the command's full name, what its next calls are told."""
        self.unreachable: frozenset[int] = frozenset()
        """Ports of nodes that this one is cut off from."""
        self.silent: dict[Outgoing, None] = {}
        """Connections to them."""

    def fail_next(self, command: Command, error: CommandError, count: int) -> None:
        """fail_next(command, error, 2): its next two calls have no effect, and get this error."""
        self._failing[command.full_name] = [error] * count
        self._server.dispatcher.close_gate(_FAILING, GATE_ANY, _RANK, self._fail)

    def _fail(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        errors = self._failing.get(command.full_name)
        if not errors or client.guard & GUARD_TRUSTED:
            return None
        error = errors.pop()
        if not any(self._failing.values()):
            self._server.dispatcher.open_gate(_FAILING)
        return error

    def fill_memory(self, *, full: bool) -> None:
        """fill_memory(full=True): what may need memory is refused, as if `maxmemory` were reached with noeviction."""
        if full:
            self._server.dispatcher.close_gate(
                _FULL,
                GATE_DENYOOM,
                _RANK,
                lambda client, command, args: None if client.guard & GUARD_TRUSTED else OOM,
            )
        else:
            self._server.dispatcher.open_gate(_FULL)

    def delay(self, delay_ms: int) -> None:
        """delay(50): each command on data waits so long before it runs, while others are served; 0: none does."""
        self._server.blocking.delay(delay_ms)
        if delay_ms:
            self._server.dispatcher.close_gate(_DELAY, GATE_ANY, _RANK, lambda client, command, args: None)
        else:
            self._server.dispatcher.open_gate(_DELAY)

    # -- the network

    def cut_off(self, ports: Iterable[int], *, inbound: bool = True, outbound: bool = True) -> None:
        """cut_off([7001]): nothing is sent to the nodes on these ports, or heard from them; to all others it is.

        As in a network that loses everything, nobody is told: connections stay open, and fall silent. The other side
        has to be cut off, too. Without `inbound` or `outbound`, bus datagrams still pass in that direction; TCP
        needs both.
        """
        server = self._server
        self.unreachable = frozenset(ports)
        if server.config.cluster_enabled:
            server.cluster.bus.cut_off(self.unreachable, inbound=inbound, outbound=outbound)
        for connection in [*self.silent]:
            # Breaking off one connection can make its owner close others.
            if connection in self.silent and connection.address[1] not in self.unreachable:
                del self.silent[connection]
                connection.break_off()
        if self.unreachable:
            for handler in server.reactor.handlers():
                if isinstance(handler, Outgoing):
                    self.silences(handler)

    def silences(self, connection: Outgoing) -> bool:
        """silences(connection) -> whether it leads to a node that can't be reached; then it is silent from now on."""
        if connection.address[1] not in self.unreachable:
            return False
        self.silent[connection] = None
        connection.fall_silent()
        return True

    def end(self) -> None:
        """end(): the node does nothing wrong any more."""
        self._failing.clear()
        self._server.dispatcher.open_gate(_FAILING)
        self.fill_memory(full=False)
        self.delay(0)
        self.cut_off(())

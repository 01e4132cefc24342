"""MONITOR: stream commands to clients as they run (Redis: replicationFeedMonitors).

Admin commands are omitted and secrets are redacted. Output buffer limits apply to slow monitors.
"""

from typing import TYPE_CHECKING

from ...protocol.quoting import quote
from ..client import CLIENT_MONITOR, CLIENT_SCRIPT, Client
from ..command import Command

if TYPE_CHECKING:
    from .observation import Observation

_HIDDEN = frozenset({"admin", "skip_monitor"})


class Monitors:
    """The clients in MONITOR mode. Observes commands only while there are any."""

    def __init__(self, observation: Observation) -> None:
        self._observation = observation
        self._clients: dict[Client, None] = {}
        self._resumed: Client | None = None
        """The client whose blocked command is running again, and so has already been shown."""

    def add(self, client: Client) -> None:
        """Put the client in MONITOR mode."""
        if not self._clients:
            self._observation.watch(self)
        self._clients[client] = None
        client.flags |= CLIENT_MONITOR

    def remove(self, client: Client) -> None:
        """Take the client out of MONITOR mode, if it is in it."""
        if client in self._clients:
            del self._clients[client]
            client.stop_pushes(CLIENT_MONITOR)
            if not self._clients:
                self._observation.unwatch(self)

    def before_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Show a script before the commands that it calls."""
        self._resumed = client if client.blocked is not None else None
        if "skip_monitor" in command.flags:
            self.show(client, command, args)

    def after_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        """Show other commands after they run, so that EXEC follows the transaction's commands."""
        is_postponed = command.name == "exec" and client.blocked is not None
        if client is not self._resumed and not is_postponed and _HIDDEN.isdisjoint(command.flags):
            self.show(client, command, args)

    def show(self, client: Client, command: Command, args: list[bytes]) -> None:
        if client.context.state.is_loading or not self._clients:
            return
        seconds, microseconds = divmod(client.clock.uncached_unix_us(), 1_000_000)
        words = b" ".join(map(quote, self._observation.redact(command, args)))
        line = b"+%d.%06d [%d %b] %b\r\n" % (seconds, microseconds, client.db.index, _origin(client), words)
        for monitor in [*self._clients]:
            if monitor.frontend is None:  # A gateway client monitors every node through its upstream connections.
                monitor.push(line)


def _origin(client: Client) -> bytes:
    """Return the source of a command: an address, `unix:path`, `lua` or `module`."""
    if client.flags & CLIENT_SCRIPT:
        return b"lua" if client.called_from is None else b"module"
    return b"unix:" + client.peer.removesuffix(b":0") if client.peer.startswith(b"/") else client.peer

"""The last commands that applications sent, for tests that ask what an application did.

Law: what clients and tools ask about the server itself isn't shown, and nothing secret is.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from ..dispatch.command import Command
from ..networking.client import CLIENT_REPLICA, CLIENT_SCRIPT, CLIENT_TRUSTED, Client
from .command_log import shortened
from .secrets import redacted

if TYPE_CHECKING:
    from .observation import Observation


class Recorder:
    """record(1000, client) begins; `entries` are (Unix microseconds, arguments), the oldest first."""

    def __init__(self, observation: Observation) -> None:
        self._observation = observation
        self._listener: Client | None = None
        self.entries: deque[tuple[int, list[bytes]]] = deque(maxlen=0)

    def record(self, entries_max: int, listener: Client) -> None:
        """record(1000, client): begin anew, and keep so many of what others than this client send; 0: none."""
        self._listener = listener if entries_max else None
        self._observation.unwatch(self)
        self.entries = deque(maxlen=entries_max)
        if entries_max:
            self._observation.watch(self)

    def began(self, client: Client, command: Command, args: list[bytes]) -> None:
        if client is self._listener:
            return
        if client.flags & (CLIENT_SCRIPT | CLIENT_TRUSTED | CLIENT_REPLICA) or client.blocked is not None:
            return  # a script's calls, other nodes' streams, and a command that runs again
        if command.is_data_command:
            self.entries.append((client.server.clock.present_us(), shortened(redacted(command, args))))

    def ended(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        return None

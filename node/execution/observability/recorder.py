"""Record the latest data commands, so that an application's tests can check what it sent. Secrets are redacted."""

import re
from collections import deque
from sys import getsizeof
from typing import TYPE_CHECKING

from ...host.allocated import block_bytes
from ...protocol.reply import array, bulk, integer
from ..client import CLIENT_REPLICA, CLIENT_SCRIPT, CLIENT_TRUSTED, Client
from ..command import Command
from .command_log import truncate_args

if TYPE_CHECKING:
    from .observation import Observation

_INTERNAL_NAME = re.compile(rb"sentinel-\w{8}-(cmd|pubsub)|pyredis-faults")


class Recorder:
    """Records commands in `entries`, oldest first. Each is a RESP array of Unix microseconds and the arguments."""

    def __init__(self, observation: Observation) -> None:
        self._observation = observation
        self._listener: Client | None = None
        self.entries: deque[bytes] = deque(maxlen=0)
        self._entries_bytes = 0

    @property
    def used_bytes(self) -> int:
        """The memory of the recording, which does not count towards `maxmemory`."""
        return self._entries_bytes + getsizeof(self.entries) if self.entries else 0

    def clear(self) -> None:
        self.entries.clear()
        self._entries_bytes = 0

    def record(self, entries_max: int, listener: Client) -> None:
        """Start over, keeping the last `entries_max` commands of clients other than `listener`. 0 stops recording."""
        self._listener = listener if entries_max else None
        self._observation.unwatch(self)
        self.entries, self._entries_bytes = deque(maxlen=entries_max), 0
        if entries_max:
            self._observation.watch(self)

    def before_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        if command.name != "exec":
            self._append(client, command, args)

    def after_command(self, client: Client, command: Command, args: list[bytes], took_ns: int, reply: bytes) -> None:
        if command.name == "exec":  # The client sent it after the queued commands, which are recorded as they run.
            self._append(client, command, args)

    def _append(self, client: Client, command: Command, args: list[bytes]) -> None:
        if client is self._listener or command.name in ("migrate", "restore-asking"):
            return
        if client.flags & (CLIENT_SCRIPT | CLIENT_TRUSTED | CLIENT_REPLICA) or client.blocked is not None:
            return  # Skip script calls, traffic between nodes and blocked commands that run again.
        if command.is_data_command and self.entries.maxlen and not _INTERNAL_NAME.fullmatch(client.name):
            words = truncate_args(self._observation.redact(command, args))
            entry = array([integer(client.clock.uncached_unix_us()), *map(bulk, words)])
            if len(self.entries) == self.entries.maxlen:
                self._entries_bytes -= block_bytes(getsizeof(self.entries.popleft()))
            self.entries.append(entry)
            self._entries_bytes += block_bytes(getsizeof(entry))

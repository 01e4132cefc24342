"""Let a test stop each request before it runs, and withhold its reply (DEBUG INTERCEPT).

The node decides nothing. It reports each request to a controller, such as `pyredis_cluster.testing`, and stalls that
connection until the controller says what to do. Both directions of their link carry msgpack arrays:

    node:        ["request", fields]
    controller:  [verb, client ID, arguments...]
    node:        ["status", fields], or ["status", None] if that client is gone

When the link closes, all connections continue normally.
"""

from enum import Enum, auto
from typing import Any

import msgpack

from ..execution.admission import Admission
from ..execution.client import CLIENT_BLOCKED, CLIENT_FORWARDING, CLIENT_REPLICA, CLIENT_TRUSTED, Client
from ..execution.command import CHECK_ANY, Command
from ..execution.connection import Connection
from ..execution.observability.command_log import truncate_args
from ..execution.observability.observation import Observation
from ..host.system import HOST
from ..networking.outgoing import Connector, DisconnectReason, Owner
from ..networking.reactor import READABLE
from ..protocol.errors import CommandError

_OUTPUT_MAX_BYTES = 1 << 30
"""The link never holds more than one report per client, but a report has all the keys of a request."""


class Interceptor(Owner):
    """The link to a controller on this machine, and a `_Tap` on each client."""

    def __init__(self, connector: Connector, observation: Observation, port: int) -> None:
        self._observation = observation
        self._reactor = connector.reactor
        self._taps: dict[int, _Tap] = {}
        self._input = msgpack.Unpacker()
        self.is_open = True
        self._reactor.before_commit.append(self._withhold_replies)
        self._link = connector.create(
            self, ("127.0.0.1", port), tls=False, carries_data=False, output_max_bytes=_OUTPUT_MAX_BYTES
        )
        self._link.connect()

    def attach(self, connection: Connection) -> None:
        if self.is_open:
            self._taps[connection.client.id] = _Tap(self, connection)

    def forget(self, client: Client) -> None:
        if (tap := self._taps.pop(client.id, None)) is not None:
            tap.detach()

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._link.close()
            self._reactor.before_commit.remove(self._withhold_replies)
        while self._taps:
            self._taps.popitem()[1].detach()

    def report(self, connection: Connection, command: Command, args: list[bytes]) -> None:
        """Describe a request to the controller. EXEC has the keys and the flags of its queued commands."""
        client = connection.client
        calls = [(command, args), *(client.queued_commands() if command.name == "exec" else ())]
        keys = [words[position] for each, words in calls for position in each.key_positions(words)]
        fields = {
            "client_id": client.id,
            "client_name": client.name,
            "peer": connection.peer.decode(errors="replace"),
            "route": "gateway" if client.frontend else "forwarded" if client.backend else "direct",
            "command": command.name,
            "words": truncate_args(self._observation.redact(command, args)),
            "keys": keys,
            "database": client.db.index,
            "slot": client.db.slot_of(keys[0]) if keys else None,
            "commands_run": [each.name for each, _ in calls],
            "is_data_command": command.is_data_command,
            "may_write": any(each.writes_keys for each, _ in calls),
            "is_queued": client.transaction is not None and command.name != "exec",
        }
        self._link.send(msgpack.packb(["request", fields]))

    def _withhold_replies(self) -> None:
        for tap in self._taps.values():
            tap.take_output()

    # Callbacks of `Outgoing`

    def on_data(self, data: bytes) -> None:
        self._input.feed(data)
        for verb, client_id, *arguments in self._input:
            tap = self._taps.get(client_id)
            self._link.send(msgpack.packb(["status", tap and tap.obey(verb, *arguments)]))

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        self.close()

    def on_fault(self) -> None:
        self.close()


class _State(Enum):
    """The progress of a connection's latest request. It goes through these in order."""

    REPORTED = auto()
    ALLOWED = auto()
    STARTED = auto()


class _Tap:
    """Stands between a connection and whatever runs its commands, and passes them on one at a time."""

    def __init__(self, interceptor: Interceptor, connection: Connection) -> None:
        self._interceptor = interceptor
        self._connection = connection
        self._client = connection.client
        self._runner, connection.dispatcher = connection.dispatcher, self
        self._request: list[bytes] | None = None
        self._state = _State.STARTED
        self._error: CommandError | None = None
        self._is_stalled = self._is_ignored = False
        self._withheld = bytearray()
        self._withheld_from: int | None = None
        """The position in all of the connection's output from which it is withheld."""

    def detach(self) -> None:
        if self._connection.dispatcher is self:
            self._connection.dispatcher = self._runner
        self._deliver()

    # Requests

    def run(self, client: Client, commands: list[list[bytes]]) -> int:
        """Run the first command if it may run now, and return how many commands ran."""
        args = commands[0]
        if client.flags & CLIENT_FORWARDING:
            return 0
        if args is self._request:  # After a pause, the same request comes again.
            if self._state is _State.REPORTED:
                return self._stall()
            self._state = _State.STARTED
            return self._pass_on(args) if self._error is None else self._pass_on_failing(args)
        if self._withheld_from is not None:
            return self._stall()
        if (command := self._find_reportable(args)) is None:
            return self._pass_on(args)
        self._request, self._state = args, _State.REPORTED
        self._interceptor.report(self._connection, command, args)
        return self._stall()

    def _find_reportable(self, args: list[bytes]) -> Command | None:
        if self._is_ignored or self._client.flags & (CLIENT_TRUSTED | CLIENT_REPLICA):
            return None
        try:
            command = self._client.context.table.resolve(args)
        except CommandError:
            return None
        return command if command.takes(len(args)) else None

    def _pass_on(self, args: list[bytes]) -> int:
        connection = self._connection
        connection.dispatcher = self._runner
        try:
            return self._runner.run(self._client, [args])
        finally:
            if self._interceptor.is_open and not connection.closed:
                if connection.dispatcher is not self._runner:  # CLUSTER GATEWAY: it carries a client's commands now.
                    self._runner, self._is_ignored = connection.dispatcher, False
                connection.dispatcher = self

    def _pass_on_failing(self, args: list[bytes]) -> int:
        def take_error(*_: object) -> CommandError | None:
            error, self._error = self._error, None
            return error

        admission = self._client.context.admission
        admission.add(Admission.INJECTED_ERROR, CHECK_ANY, take_error)
        try:
            return self._pass_on(args)
        finally:
            admission.remove(Admission.INJECTED_ERROR)

    def _stall(self) -> int:
        self._is_stalled = True
        self._client.flags |= CLIENT_FORWARDING
        return 0

    def _resume(self) -> None:
        if self._is_stalled:
            self._is_stalled = False
            self._client.flags &= ~CLIENT_FORWARDING
        self._connection.resume()

    # Replies

    def take_output(self) -> None:
        """Remove what is to be withheld from the connection's output."""
        if self._withheld_from is not None:
            self._connection.merge_messages()
            start = max(0, self._withheld_from - self._client.net_output_bytes)
            self._withheld += self._client.out[start:]
            del self._client.out[start:]

    def _deliver(self, size_bytes: int | None = None) -> None:
        self.take_output()
        self._client.out += self._withheld[:size_bytes]
        self._withheld, self._withheld_from = bytearray(), None
        self._resume()

    # The controller

    def obey(self, *order: Any) -> dict[str, int] | None:
        """Carry out an order, and return the status of the latest request."""
        connection, client = self._connection, self._client
        match order:
            case ["run"] | ["ignore"]:
                self._is_ignored = order[0] == "ignore"
                self._allow(None)
            case ["withhold", error]:
                self._withheld_from = client.net_output_bytes + connection.unsent_bytes
                self._allow(error and CommandError(*error))
            case ["deliver"]:
                self._deliver()
            case ["close", size_bytes]:
                self._deliver(size_bytes)
                if client.blocked is not None:
                    connection.close("injected fault")
                else:
                    connection.finish("injected fault")
                return None
        self.take_output()
        poll = HOST.create_poll()
        poll.register(connection.sock, READABLE)
        is_waiting = client.flags & (CLIENT_BLOCKED | CLIENT_FORWARDING) and not self._is_stalled
        return {
            "has_ended": self._state is _State.STARTED and not is_waiting,
            "has_unused_error": self._error is not None,
            "withheld_bytes": len(self._withheld),
            "input_bytes": client.net_input_bytes + bool(poll.poll(0)),
        }

    def _allow(self, error: CommandError | None) -> None:
        self._state, self._error = _State.ALLOWED, error
        self._resume()

"""MONITOR (Redis: monitorCommand)."""

from ...execution.client import CLIENT_MONITOR, CLIENT_REPLICA, Client
from ...execution.observability.observation import Observation
from ...protocol.errors import CommandError
from ...protocol.reply import NO_REPLY, OK
from ..components import observation_command


@observation_command("monitor", arity=1, flags="admin noscript loading stale", since="1.0.0", group="server")
def monitor(observation: Observation, client: Client, args: list[bytes]) -> bytes:
    """MONITOR -> OK, and then every command that the server runs

    Streams the commands of all clients until the connection is closed or RESET.
    Complexity: O(1)
    """
    if client.flags & (CLIENT_MONITOR | CLIENT_REPLICA):
        return NO_REPLY
    if not client.may_block:
        raise CommandError("MONITOR isn't allowed for DENY BLOCKING client")
    observation.monitors.add(client)
    return OK

"""The `enable-*` directives, which allow an action for all clients, local clients or none."""

import socket

from ..client import Client
from ..client_info import ip_address_of

NOT_ALLOWED = (
    '{} command not allowed. If the {} option is set to "local", you can run it from a local connection, '
    "otherwise you need to set this option in the configuration file, and then restart the server."
)


def is_local(client: Client) -> bool:
    """Return whether the client is connected over loopback or a Unix socket.

    The socket's peer decides. A gateway on this machine can withdraw that for a remote client, by naming its address,
    but no name makes a remote socket local. The stream of a primary has no such socket, so it is never local.
    """
    connection = client.origin.connection
    if connection is None:
        return False
    is_local_socket = connection.sock.family == socket.AF_UNIX or _is_loopback(connection.peer)
    named = connection.client.peer
    return is_local_socket and (named == connection.peer or _is_loopback(named))


def _is_loopback(peer: bytes) -> bool:
    address = ip_address_of(peer)
    return address is not None and address.is_loopback


def is_allowed(client: Client, setting: str) -> bool:
    """Return whether a `yes|no|local` setting allows the action for this client."""
    return setting == "yes" or (setting == "local" and is_local(client))

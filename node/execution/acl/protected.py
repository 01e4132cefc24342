"""The `enable-*` directives, which allow an action for all clients, local clients or none."""

from __future__ import annotations

import ipaddress
import socket

from ..client import CLIENT_CLOSING, Client

NOT_ALLOWED = (
    '{} command not allowed. If the {} option is set to "local", you can run it from a local connection, '
    "otherwise you need to set this option in the configuration file, and then restart the server."
)


def is_local(client: Client) -> bool:
    """Return whether the client is connected over loopback or a Unix socket."""
    connection = client.connection
    if connection is None:
        return not client.flags & CLIENT_CLOSING
    if connection.sock.family == socket.AF_UNIX:
        return True
    host = client.peer.rpartition(b":")[0].strip(b"[]").decode("ascii", "replace")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_allowed(client: Client, setting: str) -> bool:
    """Return whether a `yes|no|local` setting allows the action for this client."""
    return setting == "yes" or (setting == "local" and is_local(client))

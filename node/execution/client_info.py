"""The per-client figures of CLIENT LIST and INFO.

There is no fixed reply buffer, so `rbs`, `rbp` and `obl` are 0 and all pending output counts in `omem`.
"""

import contextlib
import socket
import sys
from ipaddress import IPv4Address, IPv6Address, ip_address

from ..host.allocated import buffer_bytes
from ..host.system import HOST
from ..networking.traffic import request_bytes
from ..protocol.errors import CommandError, as_text
from .client import (
    CLIENT_BLOCKED,
    CLIENT_CLOSING,
    CLIENT_MONITOR,
    CLIENT_NO_TOUCH,
    CLIENT_PRIMARY,
    CLIENT_PUBSUB,
    CLIENT_READONLY,
    CLIENT_REPLICA,
    Client,
)

CLIENT_TYPES = {
    b"normal": "normal",
    b"slave": "replica",
    b"replica": "replica",
    b"pubsub": "pubsub",
    b"master": "master",
}
WATCHED_KEY_OVERHEAD_BYTES = 250
"""The overhead of a watched key, apart from its name."""

INVALID_NAME = "Client names cannot contain spaces, newlines or special characters."


def is_valid_attribute(value: bytes) -> bool:
    """Return whether the value is printable ASCII without spaces, as CLIENT LIST requires."""
    return all(0x21 <= byte <= 0x7E for byte in value)


def check_client_name(name: bytes) -> None:
    """Raise `CommandError` if the name is not a valid client name."""
    if not is_valid_attribute(name):
        raise CommandError(INVALID_NAME)


def client_type(client: Client) -> str:
    """Return "normal", "replica", "pubsub" or "master"."""
    if client.flags & CLIENT_PRIMARY:
        return "master"
    if client.flags & CLIENT_REPLICA:
        return "replica"
    return "pubsub" if client.flags & CLIENT_PUBSUB else "normal"


def parse_client_type(word: bytes) -> str:
    """Parse the TYPE option of CLIENT LIST and CLIENT KILL."""
    found = CLIENT_TYPES.get(word.lower())
    if found is None:
        raise CommandError(f"Unknown client type '{as_text(word)}'")
    return found


def local_address(client: Client) -> bytes:
    """Return the server's end of the client's socket, as `ip:port` or `path:0`."""
    connection = client.connection
    if connection is None or connection.closed:
        return b""
    if connection.sock.family == socket.AF_UNIX:
        return client.peer
    with contextlib.suppress(OSError):
        host, port = connection.sock.getsockname()[:2]
        return (f"[{host}]:{port}" if ":" in host else f"{host}:{port}").encode()
    return b""


def age_seconds(client: Client) -> int:
    return (HOST.monotonic_ns() - client.created_ns) // 1_000_000_000


def idle_seconds(client: Client) -> int:
    return (client.clock.monotonic_ms - client.last_interaction_ms) // 1000


def query_bytes(client: Client) -> int:
    """Return the buffered size of the client's incomplete request."""
    return client.connection.parser.pending_bytes if client.connection is not None else 0


def queued_bytes(client: Client) -> int:
    """Return the size of the arguments that MULTI has queued."""
    return client.transaction.size_bytes if client.transaction is not None else 0


def output_bytes(client: Client) -> int:
    """Return the memory used by unsent replies, which can be twice their length after partial sends."""
    return buffer_bytes(client.out) if client.out else 0


def memory_bytes(client: Client) -> int:
    """Return the client's total memory, including buffers, queued commands, subscriptions and watched keys."""
    objects: list[object] = [client, client.peer]
    buffered_bytes = output_bytes(client)
    if client.connection is not None:
        objects += [client.connection, client.connection.parser, client.connection.queued]
        # The buffer for an argument is allocated as soon as its length is known.
        input_bytes = max(query_bytes(client), client.connection.parser.wanted_bytes)
        buffered_bytes += client.connection.messages_bytes + input_bytes
    for names in client.subscriptions.values():
        objects += [names, *names]
    if client.tracking is not None:
        objects += [client.tracking.prefixes, *client.tracking.prefixes]
    watched = client.watch.keys if client.watch is not None else []
    watched_bytes = sum(len(key) + WATCHED_KEY_OVERHEAD_BYTES for _, key in watched)
    return sum(map(sys.getsizeof, objects)) + buffered_bytes + queued_bytes(client) + watched_bytes


def flag_letters(client: Client) -> str:
    """Return the `flags` field of CLIENT LIST."""
    connection, tracked = client.connection, client.tracking
    shown = {"replica": "S", "master": "M", "pubsub": "P", "normal": ""}[client_type(client)]
    marks = (
        ("O", bool(client.flags & CLIENT_MONITOR)),
        ("x", client.transaction is not None),
        ("b", bool(client.flags & CLIENT_BLOCKED)),
        ("d", client.watch is not None and client.watch.failed),
        ("c", bool(client.flags & CLIENT_CLOSING)),
        ("U", connection is not None and not connection.closed and connection.sock.family == socket.AF_UNIX),
        ("r", bool(client.flags & CLIENT_READONLY)),
        ("t", tracked is not None),
        ("R", tracked is not None and tracked.redirect_broken),
        ("B", tracked is not None and tracked.is_broadcast),
        ("e", client.no_evict),
        ("T", bool(client.flags & CLIENT_NO_TOUCH)),
    )
    return shown + "".join(mark for mark, holds in marks if holds) or "N"


def host_of(client: Client) -> bytes:
    """Return the client's address without the port, or the path of its Unix socket."""
    return client.peer.rpartition(b":")[0].strip(b"[]")


def ip_address_of(peer: bytes) -> IPv4Address | IPv6Address | None:
    """Return the IP address in `host:port`, or None for anything else, such as the path of a Unix socket."""
    try:
        return ip_address(peer.rpartition(b":")[0].strip(b"[]").decode())
    except ValueError:
        return None


def info_line(client: Client, running: list[bytes] | None = None) -> bytes:
    """Return the client's line in CLIENT LIST. `running` holds the arguments of its current command."""
    connection = client.connection
    command = client.command or client.last_command
    argument_bytes = sum(map(len, running)) if running else 0
    # In Redis, the running command is still in the query buffer, and clients rely on that.
    received_bytes = request_bytes(running) if running else 0
    queue = client.transaction.commands if client.transaction is not None else None
    unsent_bytes = connection.unsent_bytes if connection is not None else 0
    events = "" if connection is None else "rw" if connection.writing else "r"
    fields: dict[str, object] = {
        "id": client.id,
        "addr": as_text(client.peer),
        "laddr": as_text(local_address(client)),
        "fd": connection.fd if connection is not None else -1,
        "name": client.name.decode("ascii", "surrogateescape"),
        "age": age_seconds(client),
        "idle": idle_seconds(client),
        "flags": flag_letters(client),
        "db": client.db.index,
        "sub": len(client.subscriptions.get(b"", ())),
        "psub": len(client.subscriptions.get(b"p", ())),
        "ssub": len(client.subscriptions.get(b"s", ())),
        "multi": -1 if queue is None else len(queue),
        "watch": 0 if client.watch is None else len(client.watch.keys),
        "qbuf": query_bytes(client) + received_bytes,
        "qbuf-free": 0,
        "argv-mem": argument_bytes,
        "multi-mem": queued_bytes(client),
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": 1 if unsent_bytes else 0,
        "omem": unsent_bytes,
        "omem-shared": 0,
        "omem-unshared": unsent_bytes,
        "tot-mem": memory_bytes(client) + argument_bytes,
        "events": events,
        "cmd": command.name if command is not None else "NULL",
        "user": as_text(client.user.name),
        "redir": client.tracking.redirect_id if client.tracking is not None else -1,
        "resp": client.resp.version,
        "lib-name": client.lib_name.decode("ascii"),
        "lib-ver": client.lib_version.decode("ascii"),
        "io-thread": 0,
        "tot-net-in": client.net_input_bytes,
        "tot-net-out": client.net_output_bytes,
        "tot-cmds": client.commands_processed,
        "read-events": client.reads_processed,
        "avg-pipeline-len-sum": client.pipelined_commands,
        "avg-pipeline-len-cnt": client.pipelines,
    }
    line = " ".join(f"{name}={value}" for name, value in fields.items())
    return line.encode("utf-8", "surrogateescape")

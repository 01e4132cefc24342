"""What CLIENT LIST and INFO tell about connected clients: type, memory, and the line of fields.

Law: read-only; every number is measured, none is made up. There is no fixed reply buffer here, so that rbs, rbp
and obl are 0 and all pending output counts in omem.
"""

from __future__ import annotations

import contextlib
import socket
import sys
from time import perf_counter_ns

from ..errors import CommandError, as_text
from ..process.allocated import buffer_bytes
from .client import (
    GUARD_CLOSING,
    GUARD_MONITOR,
    GUARD_NO_TOUCH,
    GUARD_PARKED,
    GUARD_PRIMARY,
    GUARD_PUBSUB,
    GUARD_READONLY,
    GUARD_REPLICA,
    Client,
)
from .traffic import request_bytes

CLIENT_TYPES = {
    b"normal": "normal",
    b"slave": "replica",
    b"replica": "replica",
    b"pubsub": "pubsub",
    b"master": "master",
}
WATCHED_BYTES = 250
"""What a watched key takes, the key itself apart: with the lists and dicts that it is in."""

NAME_REFUSED = "Client names cannot contain spaces, newlines or special characters."


def is_plain_attribute(value: bytes) -> bool:
    """is_plain_attribute(b"my-app") -> whether it fits into a CLIENT LIST line: printable ASCII without spaces."""
    return all(0x21 <= byte <= 0x7E for byte in value)


def check_client_name(name: bytes) -> None:
    """check_client_name(b"worker-1"): CommandError unless it may be a client's name."""
    if not is_plain_attribute(name):
        raise CommandError(NAME_REFUSED)


def client_type(client: Client) -> str:
    """client_type(client) -> "normal", "replica", "pubsub" or "master" (the link to our primary)."""
    if client.guard & GUARD_PRIMARY:
        return "master"
    if client.guard & GUARD_REPLICA:
        return "replica"
    return "pubsub" if client.guard & GUARD_PUBSUB else "normal"


def parse_client_type(word: bytes) -> str:
    """parse_client_type(b"slave") -> "replica"; CommandError for an unknown type."""
    found = CLIENT_TYPES.get(word.lower())
    if found is None:
        raise CommandError(f"Unknown client type '{as_text(word)}'")
    return found


def local_address(client: Client) -> bytes:
    """local_address(client) -> the server's end of its socket, `ip:port` or `path:0`."""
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
    """age_seconds(client) -> how long it has been connected."""
    return (perf_counter_ns() - client.created_ns) // 1_000_000_000


def idle_seconds(client: Client) -> int:
    """idle_seconds(client) -> how long ago it last sent something."""
    return max(0, client.server.clock.now_ms - client.last_interaction_ms) // 1000


def query_bytes(client: Client) -> int:
    """query_bytes(client) -> how much of an incomplete request is held for it."""
    return client.connection.parser.pending_bytes if client.connection is not None else 0


def queued_bytes(client: Client) -> int:
    """queued_bytes(client) -> the arguments of the commands that MULTI has queued."""
    return client.transaction.size_bytes if client.transaction is not None else 0


def output_bytes(client: Client) -> int:
    """output_bytes(client) -> what its unsent replies take: up to twice their length while they go out in parts."""
    return buffer_bytes(client.out) if client.out else 0


def memory_bytes(client: Client) -> int:
    """memory_bytes(client) -> what it occupies: objects, buffers, MULTI's queue, subscriptions, watches. O(these)."""
    objects: list[object] = [client, client.flags, client.peer]
    buffered_bytes = output_bytes(client)
    if client.connection is not None:
        objects += [client.connection, client.connection.parser, client.connection.queued]
        # The room for an argument is made when its length is known.
        input_bytes = max(query_bytes(client), client.connection.parser.wanted_bytes)
        buffered_bytes += client.connection.messages_bytes + input_bytes
    for names in client.subscriptions.values():
        objects += [names, *names]
    if client.tracking is not None:
        objects += [client.tracking.prefixes, *client.tracking.prefixes]
    watched = client.watch.keys if client.watch is not None else []
    watched_bytes = sum(len(key) + WATCHED_BYTES for _, key in watched)
    return sum(map(sys.getsizeof, objects)) + buffered_bytes + queued_bytes(client) + watched_bytes


def flag_letters(client: Client) -> str:
    """flag_letters(client) -> "xb", say: its flags in CLIENT LIST, "N" if it has none."""
    connection, tracked = client.connection, client.tracking
    shown = {"replica": "S", "master": "M", "pubsub": "P", "normal": ""}[client_type(client)]
    marks = (
        ("O", bool(client.guard & GUARD_MONITOR)),
        ("x", client.transaction is not None),
        ("b", bool(client.guard & GUARD_PARKED)),
        ("d", client.watch is not None and client.watch.failed),
        ("c", bool(client.guard & GUARD_CLOSING)),
        ("U", connection is not None and not connection.closed and connection.sock.family == socket.AF_UNIX),
        ("r", bool(client.guard & GUARD_READONLY)),
        ("t", tracked is not None),
        ("R", tracked is not None and tracked.redirect_broken),
        ("B", tracked is not None and tracked.is_broadcast),
        ("e", client.no_evict),
        ("T", bool(client.guard & GUARD_NO_TOUCH)),
    )
    return shown + "".join(mark for mark, holds in marks if holds) or "N"


def host_of(client: Client) -> bytes:
    """host_of(client) -> its address without the port, or the path of its socket."""
    return client.peer.rpartition(b":")[0].strip(b"[]")


def info_line(client: Client, running: list[bytes] | None = None) -> bytes:
    """info_line(client) -> its line in CLIENT LIST. `running`: the arguments of the command it is executing."""
    connection = client.connection
    command = client.command or client.last_command
    argument_bytes = sum(map(len, running)) if running else 0
    # Redis still has the running command in the query buffer; clients measure their own request by it.
    received_bytes = request_bytes(running) if running else 0
    queue = client.transaction.commands if client.transaction is not None else None
    pubsub = client.pubsub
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
        "sub": len(pubsub.channels.names_of(client)),
        "psub": len(pubsub.patterns.names_of(client)),
        "ssub": len(pubsub.shard_channels.names_of(client)),
        "multi": -1 if queue is None else len(queue),
        "qbuf": query_bytes(client) + received_bytes,
        "qbuf-free": 0,
        "argv-mem": argument_bytes,
        "multi-mem": queued_bytes(client),
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": 1 if unsent_bytes else 0,
        "omem": unsent_bytes,
        "tot-mem": memory_bytes(client) + argument_bytes,
        "events": events,
        "cmd": command.full_name if command is not None else "NULL",
        "user": as_text(client.user.name),
        "redir": client.tracking.redirect_id if client.tracking is not None else -1,
        "resp": client.resp.version,
        "lib-name": client.lib_name.decode("ascii"),
        "lib-ver": client.lib_version.decode("ascii"),
    }
    line = " ".join(f"{name}={value}" for name, value in fields.items())
    return line.encode("utf-8", "surrogateescape")

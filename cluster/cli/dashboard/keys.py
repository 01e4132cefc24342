"""The key browser and the console, on the same `Session` as `pyredis-cluster open`.

Keys and values travel quoted as by redis-cli, so any bytes survive JSON and no control character reaches the page.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pyredis_cluster.client.protocol.command_table import COMMAND_TABLE, Keys, Target
from pyredis_cluster.node.resp.quoting import quote, split_args

from ...admin.connections import Access
from ...admin.plan import Address
from ...admin.topology import Topology
from ...errors import OperatorError
from ..shell.replies import Reply, format_reply, is_text_command
from ..shell.session import Session
from .monitor import responding_addresses

REPLY_MAX_BYTES = 1 << 20
PAGE_KEYS = 50
SCANS_PER_PAGE_MAX = 20

_PREVIEWS = {
    "string": b"GETRANGE 0 4095",
    "list": b"LRANGE 0 99",
    "hash": b"HSCAN 0 COUNT 100",
    "set": b"SSCAN 0 COUNT 100",
    "zset": b"ZRANGE 0 99 WITHSCORES",
    "array": b"ARSCAN 0 18446744073709551614 LIMIT 100",
    "stream": b"XRANGE - + COUNT 100",
}
# CONFIG GET and ACL are left out, because they reveal passwords and their hashes.
_READS_WITHOUT_KEYS = frozenset(
    b"PING ECHO TIME INFO ROLE SCAN KEYS DBSIZE RANDOMKEY ACL|WHOAMI CLIENT|LIST SLOWLOG|GET SLOWLOG|LEN MEMORY|STATS "
    b"CLUSTER|INFO CLUSTER|NODES CLUSTER|SHARDS CLUSTER|SLOTS CLUSTER|KEYSLOT CLUSTER|EVENTS".split()
)


def open_session(topology: Topology, access: Access, database: int) -> Session:
    """Return a session with bounded replies, which connects on first use and only to reachable members."""
    members = responding_addresses(topology)
    announced = [member.myself.address for member in topology.members.values()]

    def require_member(slot: int, address: Address) -> None:
        # A script can forge a redirect, to make the dashboard send its credentials elsewhere.
        if address not in members and address not in announced:
            raise OperatorError(f"slot {slot} is served by {address}, which is not a reachable node of the cluster")

    return Session(members, access, database=database, reply_max_bytes=REPLY_MAX_BYTES, on_redirect=require_member)


def parse_line(line: str) -> list[bytes]:
    """Split a line with redis-cli's quoting rules, or raise OperatorError."""
    args = split_args(line.encode(errors="replace"))
    if not args:
        raise OperatorError("the input is empty or has unbalanced quotes")
    return args


def _name(args: Sequence[bytes]) -> bytes:
    name = args[0].upper()
    is_container = name in COMMAND_TABLE and COMMAND_TABLE[name].target is Target.CONTAINER
    return b"|".join(args[:2]).upper() if is_container else name


def is_read(args: Sequence[bytes]) -> bool:
    """Return whether a command is known to change nothing. Scripts do not count, because they can block a node."""
    name = _name(args)
    spec = COMMAND_TABLE.get(name)
    reads_keys = spec is not None and spec.repeatable and spec.keys is not Keys.NONE and not spec.runs_script
    return reads_keys or name in _READS_WITHOUT_KEYS


def run_command(session: Session, args: Sequence[bytes]) -> dict[str, Any]:
    """Run one command of the console."""
    name = _name(args)
    if name != b"SCAN" and name in COMMAND_TABLE and COMMAND_TABLE[name].target is Target.OWN_CONNECTION:
        raise OperatorError(f"{name.decode()} needs a lasting connection. Use `pyredis-cluster open`.")
    reply = session.run(args)
    text = format_reply(reply, as_text=is_text_command(args))
    return {"text": text, "is_error": reply.is_error, "address": str(session.address)}


def scan_page(session: Session, topology: Topology, cursor: str, pattern: str) -> dict[str, Any]:
    """Return about PAGE_KEYS keys of the reachable primaries. A selective pattern can leave a page empty.

    A cursor is a node ID and that node's own cursor. As with SCAN, the first and the last are "0".
    """
    node_ids = [each.node_id for each in sorted(topology.primaries, key=lambda each: each.myself.ranges)]
    node_id, _, position = cursor.rpartition(":")
    if node_id:
        if node_id not in node_ids:
            raise OperatorError("The node with this page is no longer a reachable primary. Search again.")
        del node_ids[: node_ids.index(node_id)]
    keys: list[bytes] = []
    for _ in range(SCANS_PER_PAGE_MAX):
        if not node_ids or len(keys) >= PAGE_KEYS:
            break
        args = [word.encode(errors="replace") for word in ("SCAN", position, "MATCH", pattern, "COUNT", str(PAGE_KEYS))]
        next_cursor, found = _require(session.ask(topology.members[node_ids[0]].address, args)).items
        position = next_cursor.text
        keys += (key.data for key in found.items)
        if position == "0":
            del node_ids[0]
    return {
        "cursor": f"{node_ids[0]}:{position}" if node_ids else "0",
        "keys": [quote(key).decode() for key in sorted(keys)],
        "missing": [
            f"{node.view.address} is unreachable" for node in topology.unreachable.values() if node.view.ranges
        ],
    }


def describe_key(session: Session, key: bytes) -> dict[str, Any]:
    """Return a key's type, TTL and size, and the start of its value."""
    kind = _require(session.run([b"TYPE", key])).text
    ttl_ms, size = session.run([b"PTTL", key]), session.run([b"MEMORY", b"USAGE", key])
    value = ""
    if kind in _PREVIEWS:
        name, *options = _PREVIEWS[kind].split()
        reply = _require(session.run([name, key, *options]))
        value = format_reply(reply.items[1] if name in (b"HSCAN", b"SSCAN") else reply)
    return {
        "type": kind,
        "ttl_ms": int(ttl_ms.data) if ttl_ms.kind == ":" else None,
        "size_bytes": int(size.data) if size.kind == ":" else None,
        "address": str(session.address),
        "value": value,
    }


def _require(reply: Reply) -> Reply:
    if reply.is_error:
        raise OperatorError(reply.text)
    return reply

"""The key browser and the console, on the same `Session` as `pyredis-cluster open`.

Keys and values travel quoted as by redis-cli, so any bytes survive JSON and no control character reaches the page.
"""

from collections.abc import Sequence
from typing import Any

from pyredis_cluster.client.protocol.command_table import COMMAND_TABLE, Target, find_spec
from pyredis_cluster.node.protocol.quoting import quote, split_args

from ..admin.connections import Access, AdminConnection
from ..admin.plan import Address
from ..admin.topology import ClusterIdentity, Topology
from ..errors import OperatorError
from ..shell.docs import read_command_info
from ..shell.replies import Reply, format_reply, is_text_command
from ..shell.session import Session
from .monitor import responding_addresses

REPLY_MAX_BYTES = 1 << 20
PAGE_KEYS = 50
SCANS_PER_PAGE_MAX = 20

# The server flags only reads of data as `readonly`. CONFIG GET and ACL are left out, because they reveal passwords.
_STATUS_COMMANDS = frozenset(
    b"PING ECHO TIME INFO ROLE COMMAND MODULE|LIST ACL|WHOAMI CLIENT|LIST SLOWLOG|GET SLOWLOG|LEN MEMORY|STATS "
    b"CLUSTER|INFO CLUSTER|NODES CLUSTER|SHARDS CLUSTER|SLOTS CLUSTER|KEYSLOT CLUSTER|EVENTS".split()
)


def open_session(
    topology: Topology, access: Access, database: int = 0, reply_max_bytes: int = REPLY_MAX_BYTES
) -> Session:
    """Return a session with bounded replies, which connects on first use and only to reachable members."""
    members = responding_addresses(topology)
    announced = [member.myself.address for member in topology.members.values()]

    def require_member(slot: int, address: Address) -> None:
        # A script can forge a redirect, to make the dashboard send its credentials elsewhere.
        if address not in members and address not in announced:
            raise OperatorError(f"slot {slot} is served by {address}, which is not a reachable node of the cluster")

    return Session(
        members,
        access,
        database=database,
        reply_max_bytes=reply_max_bytes,
        identity=ClusterIdentity(() if topology.is_standalone else topology.members),
        on_redirect=require_member,
    )


def parse_line(line: str) -> list[bytes]:
    """Split a line with redis-cli's quoting rules, or raise OperatorError."""
    args = split_args(line.encode(errors="replace"))
    if not args:
        raise OperatorError("the input is empty or has unbalanced quotes")
    return args


def is_read(topology: Topology, access: Access, args: Sequence[bytes]) -> bool:
    """Ask a node whether a command changes nothing. Scripts do not count, because they can block a node."""
    names = b"|".join(args[:2]).upper(), args[0].upper()
    if not _STATUS_COMMANDS.isdisjoint(names):
        return True
    with open_session(topology, access) as session:
        info = read_command_info(session, args)
    return "readonly" in info.flags and info.categories.isdisjoint({"@admin", "@scripting"})


def run_command(session: Session, args: Sequence[bytes]) -> dict[str, Any]:
    """Run one command of the console."""
    # No flag of the server marks the commands that change a connection's state, and modules cannot add any.
    name, spec = args[0].upper(), find_spec(args, COMMAND_TABLE)
    if name != b"SCAN" and spec is not None and spec.target is Target.OWN_CONNECTION:
        raise OperatorError(f"This {name.decode()} command needs a lasting connection. Use `pyredis-cluster open`.")
    reply = session.run(args)
    text = format_reply(reply, as_text=is_text_command(args))
    return {"text": text, "is_error": reply.is_error, "address": str(session.address)}


def scan_page(session: Session, topology: Topology, cursor: str, pattern: str, kind: str) -> dict[str, Any]:
    """Return about PAGE_KEYS keys of the reachable primaries. A selective pattern can leave a page empty.

    A cursor is a node ID and that node's own cursor. As with SCAN, the first and the last are "0". An empty `kind`
    selects all types.
    """
    node_ids = [each.node_id for each in sorted(topology.primaries, key=lambda each: each.myself.ranges)]
    node_id, _, position = cursor.rpartition(":")
    if node_id:
        if node_id not in node_ids:
            raise OperatorError("The node with this page is no longer a reachable primary. Search again.")
        del node_ids[: node_ids.index(node_id)]
    options = ["MATCH", pattern, "COUNT", str(PAGE_KEYS), *(["TYPE", kind] if kind else [])]
    keys: list[dict[str, Any]] = []
    for _ in range(SCANS_PER_PAGE_MAX):
        if not node_ids or len(keys) >= PAGE_KEYS:
            break
        args = [word.encode(errors="replace") for word in ("SCAN", position, *options)]
        address = topology.members[node_ids[0]].address
        next_cursor, found = require_success(session.ask(address, args)).items
        position = next_cursor.text
        keys += _summarize_keys(session, address, [key.data for key in found.items])
        if position == "0":
            del node_ids[0]
    return {
        "cursor": f"{node_ids[0]}:{position}" if node_ids else "0",
        "keys": sorted(keys, key=lambda each: each["key"]),
        "missing": [
            f"{node.view.address} is unreachable" for node in topology.unreachable.values() if node.view.ranges
        ],
    }


def _summarize_keys(session: Session, address: Address, keys: list[bytes]) -> list[dict[str, Any]]:
    """Return the keys of one node with their types and TTLs, which are None if the node does not reveal them."""
    if not keys:
        return []
    with AdminConnection(address, session.access) as connection:
        if session.database:
            connection.call("SELECT", session.database)
        replies = connection.pipeline([(name, key) for key in keys for name in ("TYPE", "PTTL")])
    return [
        {
            "key": quote(key).decode(),
            "type": kind.decode() if isinstance(kind, bytes) else None,
            "ttl_ms": ttl_ms if isinstance(ttl_ms, int) else None,
        }
        for key, kind, ttl_ms in zip(keys, replies[::2], replies[1::2], strict=True)
    ]


def require_success(reply: Reply) -> Reply:
    """Return a reply, or raise OperatorError if it is an error."""
    if reply.is_error:
        raise OperatorError(reply.text)
    return reply

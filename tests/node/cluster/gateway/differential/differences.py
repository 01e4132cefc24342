"""Which replies may differ between the gateway and a standalone server. All others must be identical."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of
from pyredis_cluster.node.execution.command import Command

from .grammar import CONSTANTS
from .wire import Frame

# docs/guides/gateway.md shows this table.
ALLOWED = {
    "Unsupported": "`SYNC`, `PSYNC`, `REPLCONF`, `REPLICAOF`, `SLAVEOF`, `FAILOVER`, `SHUTDOWN`, `MIGRATE`, "
    "`RESTORE-ASKING`, `SWAPDB` and `CONFIG SET` of a node's addresses, paths, zone or TLS return an error and abort "
    "an enclosing transaction. So do the cluster commands.",
    "Transactions": "Inside `MULTI`, a command that concerns the connection (such as `SELECT`, `AUTH`, `CLIENT`, "
    "`SUBSCRIBE`, `WAIT`) or several nodes (such as `FLUSHALL`, `CONFIG SET`, or `KEYS` in a sharded database) returns "
    "an error and aborts the transaction. `OOM` and `BUSY` are reported by `EXEC`, not while queueing. "
    "Scripts cannot run keyspace-wide commands that span shards.",
    "Slots": "In a sharded database, the keys of a command, script or transaction (including watched keys and `SORT` "
    "patterns) must share a slot. Outside `MULTI`, `MGET`, `MSET`, `DEL`, `UNLINK`, `EXISTS`, `TOUCH`, "
    "`JSON.MGET` and `TS.MADD` are split "
    "instead, and are then not atomic. `MOVE`, `COPY`, scripts and transactions cannot span databases with different "
    "slots. Scripts flagged `no-cluster` are rejected.",
    "Introspection": "`INFO`, `ROLE`, `CONFIG GET`, `SLOWLOG`, `LATENCY`, `MEMORY`, `DEBUG`, the count of `WAIT` and "
    "similar replies describe one node. `CLIENT LIST` and `CLIENT KILL` cover the clients of one gateway, and "
    "`tot-cmds` omits the calls of scripts.",
    "Script cache": "A script cached by `EVAL` is known only to the node that ran it. `SCRIPT LOAD` reaches all nodes.",
    "Topology changes": "After a migration or failover, `EXEC` with watched keys may return nil, tracking may send "
    "extra invalidations, and `WAIT` disconnects if the client's writes have moved. While a `SETSLOT` migration is "
    "open, a command that may need keys on both sides waits up to `gateway-retry-ms`, then returns `TRYAGAIN`. "
    "As in Redis Cluster, a script in a sharded database fails halfway if it then uses a key that it did not declare.",
    "Blocked commands": "A blocked command restarts on the new node when its key moves. It may lose its place among "
    "the waiting clients, fails if the key's type or the user's permissions no longer fit, and is "
    "briefly out of reach of `CLIENT UNBLOCK`.",
    "Pushes": "Messages and invalidations from different nodes, or caused by another connection, arrive "
    "asynchronously. A flush sends one invalidation for each shard that the client has used.",
    "Changed passwords": "If the nodes cannot log in to each other (`masterauth` is invalid), a client is "
    "disconnected when it first uses a node after changing its own password, or after it has "
    "lost the permission for state that it set earlier (such as `SELECT`).",
}


def markdown_table() -> str:
    return "| Area | Difference |\n| --- | --- |\n" + "".join(
        f"| {area} | {text} |\n" for area, text in ALLOWED.items()
    )


def _matcher(pattern: str) -> Callable[[str], object]:
    return re.compile(pattern).fullmatch


is_unsupported = _matcher("p?sync|replconf|replicaof|slaveof|failover|shutdown|migrate|restore-asking|swapdb")
is_banned_in_multi = _matcher(
    r"select|auth|hello|client\|.*|.*subscribe|monitor|wait.*|flushall|save|bgsave|bgrewriteaof|memory\|purge"
    r"|acl\|(log|setuser|deluser|load|save)|config\|(set|rewrite|resetstat)"
    r"|(script|function)\|(load|flush|kill|delete|restore)|module\|(load|loadex|unload)"
)
is_keyspace_wide = _matcher("keys|scan|dbsize|randomkey|flushdb")
is_split = _matcher("mget|mset|del|unlink|exists|touch|json.mget|ts.madd|s(un)?subscribe")
is_introspection = _matcher(
    r"info|role|wait.*|lastsave|config\|get|acl\|log|client\|(list|info)|function\|stats"
    r"|(slowlog|commandlog|latency|memory)\|.*"
)
depends_on_node_state = _matcher(r"save|bgsave|bgrewriteaof|hotkeys\|.*")

# These replies also differ between two standalone servers.
is_random = _matcher(r"time|lolwut|randomkey|.randmember|hrandfield|scan|dump|acl\|genpass|object\|.*|function\|dump")
is_unordered = _matcher(r"keys|smembers|sinter|sunion|sdiff|spop|hkeys|hvals|hgetall|[hs]scan|pubsub\|.*channels")
has_field_ttls = _matcher(r"h?p?ttl|h?p?expiretime|xpending|xinfo\|(stream|consumers)")
has_client_id = _matcher(r"hello|client\|(id|getredir|trackinginfo)")


def is_equivalent(name: str, expected: Frame, actual: Frame, client_ids: dict[bytes, bytes]) -> bool:
    """Compare two replies to the named command, ignoring what is inherently nondeterministic."""
    if expected == actual:
        return True
    if expected.kind != actual.kind or expected.kind == "-" or None in (expected.value, actual.value):
        return False
    if is_random(name):
        return True
    if expected.kind == ":":
        if has_field_ttls(name):
            low, high = sorted((int(expected.value), int(actual.value)))
            return low >= 0 and high - low < 100_000
        return bool(has_client_id(name)) and client_ids.get(expected.value) == actual.value
    if not isinstance(expected.value, tuple) or len(expected.value) != len(actual.value):
        return False
    if is_unordered(name) and expected.value[-1].kind != "*":
        return sorted(expected.value) == sorted(actual.value)
    return all(is_equivalent(name, *pair, client_ids) for pair in zip(expected.value, actual.value, strict=True))


class Rejection(NamedTuple):
    """An error that the gateway must return, and the command that has the same effect on the oracle."""

    area: str
    error: bytes
    substitute: bytes = b"REJECTED"

    def matches(self, reply: Frame) -> bool:
        # A standalone server's own admission checks may come first.
        pattern = self.error + rb"|NOAUTH|unauthenticated|NOPERM|Can't execute|not allowed inside|can't interact"
        return reply.kind == "-" and re.search(pattern, reply.value) is not None


@dataclass
class Session:
    """The connection state that decides whether the gateway rejects a command."""

    database: int = 0
    in_multi: bool = False
    watched_slots: set[int] = field(default_factory=set)
    queued_slots: set[int] = field(default_factory=set)

    def slots(self, command: Command, args: list[bytes]) -> set[int]:
        if self.database and (command.has_keys or is_keyspace_wide(command.name)):
            return {pinned_slot_of(self.database)}
        return {key_slot(args[position]) for position in command.key_positions(args)}

    def predict_rejection(self, command: Command, args: list[bytes]) -> Rejection | None:
        name, slots = command.name, self.slots(command, args)
        if is_unsupported(name) or args[:3] == [b"CONFIG", b"SET", b"port"]:
            return Rejection("Unsupported", b"is not supported (in a transaction )?through the gateway")
        if self.in_multi:
            if command.group == "cluster":
                return Rejection("Unsupported", b"cluster support disabled")
            if is_banned_in_multi(name) or (not self.database and (is_keyspace_wide(name) or name == "script|exists")):
                return Rejection("Transactions", b"is not supported in a transaction through the gateway")
            if name == "exec" and len(self.watched_slots | self.queued_slots) > 1:
                return Rejection("Slots", b"^EXECABORT", b"DISCARD")
            if slots and name != "watch" and len(slots | self.queued_slots) > 1:
                return Rejection("Slots", b"^CROSSSLOT")
        elif len(slots) > 1 and not is_split(name):
            return Rejection("Slots", b"^CROSSSLOT")
        return None

    def possible_failure(self, name: str, args: list[bytes]) -> tuple[str, bytes] | None:
        """Return the area and the pattern of an error that the command may return when it runs."""
        if name == "move" or (name == "copy" and b"DB" in args):
            return "Slots", b"slot|whole|unsharded"
        if self.database:
            return None
        if name in ("sort", "sort_ro") and (b"BY" in args or b"GET" in args):
            return "Slots", b"option of SORT denied"
        if name.startswith("eval") and args[1] in (CONSTANTS["$dbsize"], CONSTANTS["$sha-dbsize"]):
            return "Transactions", b"gateway"
        return None

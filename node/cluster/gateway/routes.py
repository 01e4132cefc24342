"""Where the gateway runs each command."""

import enum
from collections.abc import Sequence
from typing import Final

from ...config.kinds import Flags
from ...config.table import by_name, is_per_node, is_shared
from ...execution.command import Command, CommandTable
from ...execution.dispatch.dispatcher import SUBSCRIPTION_COMMANDS
from ...storage.keyspace.slots import key_slot
from .protocol import Args


class Route(enum.Enum):
    """The ways to run a command."""

    SLOT = "on the owner of its slot, pipelined with its neighbours"
    PRIMARY = "on the primary that represents the selected database"
    KEYSPACE = "on the owners of all slots of the database"
    PRIMARIES = "on every primary"
    LIVE_NODES = "on every primary and every reachable replica"
    ALL_NODES = "in the catalog if that covers the command, and otherwise on every node"
    WRITTEN = "on the nodes to which the client has written"
    LOCAL = "on the gateway, which holds the connection's state"
    CLUSTER = "not at all, as on a standalone server"
    UNSUPPORTED = "not at all"


_NAMES: Final = {
    Route.SLOT: "ping echo time publish",
    Route.KEYSPACE: "dbsize keys randomkey scan flushdb flushall",
    Route.PRIMARIES: """save bgsave bgrewriteaof memory|purge script|exists script|kill function|kill
        function|load function|delete function|flush function|restore""",
    Route.LIVE_NODES: "script|load script|flush client|pause client|unpause config|resetstat",
    Route.ALL_NODES: """acl|setuser acl|deluser acl|load acl|save config|set config|rewrite
        module|load module|loadex module|unload""",
    Route.WRITTEN: "wait waitaof",
    Route.LOCAL: "auth hello select reset quit monitor acl|log multi exec discard watch unwatch",
    Route.CLUSTER: "catalog|run catalog|covers",
    Route.UNSUPPORTED: "sync psync replconf replicaof slaveof failover shutdown migrate restore-asking swapdb",
}
_ROUTES: Final = {name: route for route, names in _NAMES.items() for name in names.split()}

SPLITTABLE: Final = frozenset({"mget", "mset", "del", "unlink", "exists", "touch", "json.mget", "ts.madd"})
"""Commands that are split by slot in a sharded database."""

_NODE_SETTINGS: Final = frozenset(
    name.encode()
    for name, each in by_name().items()
    if is_per_node(name) or not (is_shared(each) or Flags.IMMUTABLE in each.flags or name == "cluster-durability")
)
"""The settings that a node would lose at its next restart. `cluster-durability` spreads and lasts by itself."""

_DEBUG_WITH_KEYS: Final = frozenset({b"object", b"listpack", b"expire", b"digest-value"})


def route_of(command: Command, args: Sequence[bytes] = ()) -> Route:
    """Return a command's route. A command with keys needs no entry in this module."""
    name = command.name
    if name == "config|set" and not _NODE_SETTINGS.isdisjoint(map(bytes.lower, args[2::2])):
        return Route.UNSUPPORTED
    if name in _ROUTES:
        return _ROUTES[name]
    if name.startswith("client|") or name in SUBSCRIPTION_COMMANDS:
        return Route.LOCAL
    if command.group == "cluster":
        return Route.CLUSTER
    return Route.SLOT if command.key_specs else Route.PRIMARY


def slots_of(command: Command, args: Args, pinned_slot: int | None) -> set[int]:
    """Return the slots that a command needs. `pinned_slot` is that of the selected database, if it is unsharded."""
    if command.name == "debug" and args[1].lower() in _DEBUG_WITH_KEYS:
        keys = args[2:]
    elif command.key_specs:
        keys = [args[position] for position in command.key_positions(args)]
    else:
        return set()
    if pinned_slot is None or command.group == "pubsub":
        return {*map(key_slot, keys)}
    return {pinned_slot}


def can_use_undeclared_keys(command: Command) -> bool:
    """Return whether a command can access or list keys that its arguments do not name."""
    is_script = command.group == "scripting" and command.parent is None
    return is_script or command.calls_commands or command.name in ("sort", "sort_ro", "keys", "randomkey", "scan")


class Routes:
    """Lookup tables derived from a node's command table."""

    def __init__(self, table: CommandTable) -> None:
        self.update(table)

    def update(self, table: CommandTable) -> None:
        """Derive the tables again, after commands have been added or removed."""
        self.pipelined = {name: each for name, each in table.by_name.items() if route_of(each) is Route.SLOT}
        """Commands with `Route.SLOT`, by lower-case and upper-case name."""
        self.writes = frozenset(each for each in table.each() if _can_write(each))
        """Commands whose effects WAIT covers."""
        self.repeatable = frozenset(each for each in table.each() if _can_repeat(each))
        """Commands that may be sent again although they may have run."""
        self._names = {each.name: name for name, each in table.by_name.items()}

    def name(self, command: str) -> bytes:
        """Return the name under which nodes know a command, after `rename-command`."""
        return self._names.get(command) or command.encode()


def _can_repeat(command: Command) -> bool:
    is_read = "readonly" in command.flags or command.name in ("ping", "echo", "time", "info")
    # XREAD would resolve `$` again and skip entries. A cluster-wide command may advance a cursor.
    return is_read and "blocking" not in command.flags and not command.is_cluster_wide


def _can_write(command: Command) -> bool:
    return command.is_write or command.name in ("eval", "evalsha", "fcall")

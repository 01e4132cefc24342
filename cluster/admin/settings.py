"""Read, change and compare the settings of nodes. Errors never quote a value: it may be a password."""

import os
from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import chain

from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.config.kinds import Flags
from pyredis_cluster.node.config.table import REDIS_MODULE_NAMES, by_name, is_shared

from ..errors import NodeRefused
from .connections import AdminConnection, in_parallel
from .topology import Member, Topology

_TABLE = by_name()
_COMPARED = {each.name for each in _TABLE.values() if is_shared(each) and Flags.SENSITIVE not in each.flags}
_MODULE_DIRECTIVES = "*.*"


def canonical_name(name: str) -> str:
    """Return a directive's name in lower case, with an alias resolved."""
    name = name.lower()
    return _TABLE[name].name if name in _TABLE else REDIS_MODULE_NAMES.get(name, name)


def is_node_local(name: str) -> bool:
    """Return whether a directive cannot be in the catalog."""
    return name in _TABLE and not is_shared(_TABLE[name])


def read_settings(connection: AdminConnection, patterns: Iterable[str]) -> dict[str, str]:
    """Return a node's values for names or glob patterns."""
    words = [*map(os.fsdecode, connection.call("CONFIG", "GET", *map(os.fsencode, patterns)))]
    return dict(zip(words[::2], words[1::2], strict=True))


def read_shared_settings(connection: AdminConnection) -> dict[str, str]:
    """Return a node's values, apart from secrets and node-local directives."""
    return read_settings(connection, [*sorted(_COMPARED), _MODULE_DIRECTIVES])


def predict_settings(member: Member, old: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    """Return what a node's `old` settings would be after changes of the catalog. None unsets a setting."""
    new = {**old}
    for name in old.keys() & changes:
        if (value := changes[name]) is None:
            new[name] = member.info.get(f"cluster_unset_{name.replace('-', '_')}", old[name])
        else:
            new |= Config().parse_shared({name: value})
    return new


def apply_settings(connection: AdminConnection, values: Mapping[str, str]) -> None:
    """Set all of the values on a node, or none of them and raise NodeRefused."""
    try:
        connection.call("CONFIG", "SET", *map(os.fsencode, chain.from_iterable(values.items())))
    except NodeRefused as error:
        raise NodeRefused(connection.address, "CONFIG SET", error.message) from None


def persist_settings(connection: AdminConnection, values: Mapping[str, str]) -> None:
    """Make applied values survive a node's restart, or raise OperatorError."""
    connection.call("CONFIG", "REWRITE")
    if (
        "requirepass" in values and read_settings(connection, ["aclfile"])["aclfile"]
    ):  # That file overrides the password.
        connection.call("ACL", "SAVE")


def find_missing_settings(topology: Topology, new_node: AdminConnection) -> dict[str, str]:
    """Return the values that most nodes have and a new node lacks, apart from secrets and node-local directives."""
    connections = [member.connection for member in topology.members.values() if not member.myself.is_witness]
    own, *others = in_parallel(read_shared_settings, [new_node, *connections])
    return {
        name: value
        for (name, value), count in Counter(item for values in others for item in values.items()).items()
        if 2 * count > len(others) and own.get(name, value) != value
    }

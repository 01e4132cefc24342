"""Read, change and copy the settings that a cluster's nodes share. Errors never quote a value: it may be a password."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain

from pyredis_cluster.node.config.kinds import Flags
from pyredis_cluster.node.config.table import PATH_LINES, REDIS_MODULE_NAMES, by_name, is_per_node

from ..errors import NodeRefused, OperatorError
from .acl import DEFAULT_USER
from .connections import AdminConnection, in_parallel
from .durability import ALLOW_DATA_LOSS, MIN_REPLICAS
from .topology import Member, Topology

_TABLE = by_name()
_COPIED_DEFAULTS = {
    name: directive.text(directive.default)
    for name, directive in _TABLE.items()
    if name == directive.name
    and not directive.flags & (Flags.IMMUTABLE | Flags.SENSITIVE | Flags.PROTECTED)
    and not (is_per_node(name) or name in PATH_LINES or name.startswith("tls-"))
    and name not in ("availability-zone", "protected-mode", "cluster-durability", ALLOW_DATA_LOSS, MIN_REPLICAS)
}
"""The directives that a new node takes from the cluster, with their defaults.

Its location and access control are its own, and durability has its own rules.
"""
_MODULE_DIRECTIVES = "*.*"


def canonical_name(name: str) -> str:
    """Return a directive's name in lower case, with an alias resolved."""
    name = name.lower()
    return _TABLE[name].name if name in _TABLE else REDIS_MODULE_NAMES.get(name, name)


def read_settings(connection: AdminConnection, patterns: Iterable[str]) -> dict[str, str]:
    """Return a node's values for names or glob patterns."""
    words = [*map(os.fsdecode, connection.call("CONFIG", "GET", *map(os.fsencode, patterns)))]
    return dict(zip(words[::2], words[1::2], strict=True))


def with_replication_password(connection: AdminConnection, values: Mapping[str, str]) -> dict[str, str]:
    """Add `masterauth` to a change of `requirepass`, if nodes log in to each other as the default user."""
    if "requirepass" in values and {**read_settings(connection, ["masteruser"]), **values}["masteruser"] in (
        "",
        DEFAULT_USER,
    ):
        return {"masterauth": values["requirepass"], **values}
    return dict(values)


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


def find_missing_settings(topology: Topology, new_node: AdminConnection, *, with_defaults: bool) -> dict[str, str]:
    """Return the values that most nodes have and a new node lacks. Default values count only `with_defaults`."""
    connections = [member.connection for member in topology.members.values() if not member.myself.is_witness]
    patterns = [*_COPIED_DEFAULTS, _MODULE_DIRECTIVES]
    own, *others = in_parallel(lambda connection: read_settings(connection, patterns), [new_node, *connections])
    return {
        name: value
        for (name, value), count in Counter(item for values in others for item in values.items()).items()
        if 2 * count > len(others)
        and own.get(name, value) != value
        and (with_defaults or value != _COPIED_DEFAULTS.get(name))
    }


@contextmanager
def temporary_setting(members: Iterable[Member], name: str, usual: str, value: str) -> Iterator[None]:
    """Set a directive for the duration of a block, on those nodes where it has the `usual` value."""

    def restore(connection: AdminConnection) -> None:
        connection.close()  # An interrupt may have left a reply unread. The connection reconnects.
        with suppress(OperatorError):  # A node that has died restarts without the change.
            connection.call("CONFIG", "SET", name, usual)

    with ExitStack() as stack:
        for member in members:
            if member.connection.call("CONFIG", "GET", name)[1:] == [usual.encode()]:
                stack.callback(restore, member.connection)
                member.connection.call("CONFIG", "SET", name, value)
        yield

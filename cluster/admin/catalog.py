"""Read and change a cluster's catalog of users and settings. Errors never quote a value: it may be a password."""

import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import Any, NamedTuple

from pyredis_cluster.node.cluster.catalog.model import REPLY_TIMEOUT_MS, USERS

from ..errors import NodeRefused, NodeUnreachable, OperatorError
from .acl import find_password
from .connections import AdminConnection, in_parallel
from .losses import Loss, Risk
from .topology import Member

NODE_LOGIN = ("masteruser", "masterauth")
LOGIN_ENTRIES = (USERS, "requirepass", *NODE_LOGIN)
"""The entries that decide who can log in."""
NAME = "cluster-name"
SPEC = "cluster-spec"
"""The entry with the desired state, apart from the users and settings."""
REBALANCING = "cluster-rebalancing"
"""The entry by which `apply` tells an unfinished change of the number of shards from a deliberate imbalance."""
APPLY_ENTRIES = (NAME, SPEC, REBALANCING, "cluster-apply-receipt")
"""The entries that belong to `apply`, and to one cluster. Only 0.3.0 wrote the last."""
CHANGE_TIMEOUT_MS = REPLY_TIMEOUT_MS + 5000.0
"""Longer than the node's own limit, whose error says more."""


class CatalogStatus(NamedTuple):
    """A reply to CATALOG STATUS. `problems` are phrases whose subject is the node."""

    version: int
    problems: list[str]
    differences: list[str]

    def list_problems(self, version: int) -> list[str]:
        """Say why a version is not in effect on the node."""
        lag = [f"is behind: it has version {self.version} of the catalog, not {version}"]
        return lag + self.problems if self.version < version else self.problems


def read_status(connection: AdminConnection) -> CatalogStatus:
    version, *lists = connection.call("CATALOG", "STATUS")
    return CatalogStatus(version, *([text.decode(errors="replace") for text in each] for each in lists))


def read_catalog(members: Iterable[Member]) -> dict[str, str]:
    """Return the users and settings in the latest of the members' catalogs."""
    connections = [member.connection for member in members if member.has_catalog]
    if not any(versions := [status.version for status in in_parallel(read_status, connections)]):
        return {}
    words = [*map(os.fsdecode, connections[versions.index(max(versions))].call("CATALOG", "GET"))]
    return dict(zip(words[::2], words[1::2], strict=True))


def set_entries(members: Iterable[Member], values: Mapping[str, str]) -> int:
    """Set all of the values or none, as `change_catalog` does. The members' connections follow a new password."""
    members = [*members]
    version = change_catalog(members, "SET", chain.from_iterable(values.items()))
    if values.keys() & LOGIN_ENTRIES:
        in_parallel(lambda member: _follow_password(member.connection, values), members)
    return version


def _follow_password(connection: AdminConnection, values: Mapping[str, str]) -> None:
    """Let a connection use its user's new password, if the node has closed it because of the change."""
    try:
        connection.pipeline([("PING",)])
    except OperatorError:
        if (password := find_password(values, connection.access.username)) is not None:
            connection.access = replace(connection.access, password=password or None)


def encode_allowed(allowed: Collection[Risk]) -> dict[str, str]:
    """Return the options of CATALOG SET with which the nodes permit only these losses."""
    options = {} if Risk.REVOCATION in allowed else {"REVOKED": "KEEP"}
    return options | ({"EVICT": "YES"} if Risk.EVICTION in allowed else {})


def preview_entries(members: Iterable[Member], values: Mapping[str, str]) -> dict[str, str | None]:
    """Return what `set_entries` would write, as `read_catalog` would show it. None stands for a deletion."""
    words = _send(members, "SET", [*chain.from_iterable(values.items()), "DRYRUN"])
    pairs = zip(words[::2], words[1::2], strict=True)
    return {os.fsdecode(name): None if value is None else os.fsdecode(value) for name, value in pairs}


def list_revocation_losses(members: Iterable[Member], values: Mapping[str, str]) -> Iterator[Loss]:
    """Yield a loss if `set_entries` would restore a revoked login. The change itself reports other rejections."""
    members = [member for member in members if member.has_catalog]
    if members and values.keys() & LOGIN_ENTRIES:
        try:
            preview_entries(members, {**values, **encode_allowed(())})
        except NodeRefused as error:
            code, _, problem = error.message.partition(" ")
            if code == "REVOKED":
                yield Loss(Risk.REVOCATION, problem, "Check that your users and passwords are up to date")


def change_catalog(members: Iterable[Member], subcommand: str, words: Iterable[str]) -> int:
    """Send a change to the member that reaches the most others. Return the new version, or raise OperatorError."""
    try:
        return int(_send(members, subcommand, words, CHANGE_TIMEOUT_MS))
    except NodeUnreachable as error:
        raise NodeUnreachable(f"{error}. The change may still take effect.") from None


def _send(members: Iterable[Member], subcommand: str, words: Iterable[str], timeout_ms: float | None = None) -> Any:
    member = min(members, key=lambda each: sum(view.is_failing for view in each.views.values()))
    if not member.has_catalog:
        raise OperatorError(f"{member.address} has no catalog. Use `call --all` to change users or settings.")
    try:
        return member.connection.call("CATALOG", subcommand, *map(os.fsencode, words), timeout_ms=timeout_ms)
    except NodeRefused as error:
        raise NodeRefused(member.address, "the change", error.message.partition(", with args")[0]) from None

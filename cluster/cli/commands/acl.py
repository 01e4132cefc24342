"""The `acl apply` and `acl check` commands."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import IO

import click
from rich.text import Text

from ..._util.terminal import counted
from ...admin.acl import UserLines, apply_users, describe_differences, list_users, read_users
from ...admin.topology import Member, Topology, on_each
from ...errors import NodeRefused, OperatorError
from ...local.target import Target
from ..options import Operator, with_target

_TRIAL_USER = "pyredis-cluster-trial"
"""A temporary user for validating rules."""


@click.group()
def acl() -> None:
    """Manage ACL users on all nodes."""


def _read(member: Member) -> dict[str, bytes]:
    return list_users(member.connection)


def _check(member: Member, wanted: Mapping[str, Sequence[bytes]]) -> None:
    """Validate all rules on one node, using a disabled temporary user, before any real user changes."""
    try:
        for name, rules in wanted.items():
            try:
                member.connection.call("ACL", "SETUSER", _TRIAL_USER, "reset", *rules, "off")
            except NodeRefused as error:
                raise OperatorError(f"user {name}: {error.message}") from None
    finally:
        member.connection.call("ACL", "DELUSER", _TRIAL_USER)


def _compare(operator: Operator, topology: Topology, members: Sequence[Member], found: Sequence[object]) -> int:
    """Print each difference and unreachable node, and return their number."""
    nodes: dict[str, UserLines] = {
        str(member.address): users for member, users in zip(members, found, strict=True) if isinstance(users, dict)
    }
    absent = [f"{each.view.address or each.view.node_id}: {each.reason}" for each in topology.unreachable.values()]
    lines = [*describe_differences(nodes), *(f"could not check {text}" for text in absent)]
    for line in lines:
        operator.console.print(Text(line, "red"))
    if nodes and not lines:
        users = max(map(len, nodes.values()))
        operator.console.print(f"{counted(users, 'user')}, the same on {counted(len(nodes), 'node')}")
    return len(lines)


@acl.command()
@click.argument("file", type=click.File("rb"))
@with_target
def apply(operator: Operator, target: Target, file: IO[bytes]) -> None:
    """Apply the ACL file FILE to every node, and show any remaining differences.

    Each line has the form `user NAME RULE ...`. Users that are not in the file are deleted, except the default user.
    Use `-` to read from standard input.
    """
    wanted = read_users(file.read())
    with target.read(allow_standalone=True) as topology:
        members = [*topology.members.values()]
        _check(members[0], wanted)

        def change(member: Member) -> dict[str, bytes]:
            apply_users(member.connection, wanted)
            return _read(member)

        found = on_each(change, members)
        failures = operator.show_failures(found) + _compare(operator, topology, members, found)
    if failures:
        sys.exit(1)


@acl.command()
@with_target
def check(operator: Operator, target: Target) -> None:
    """Show the users that differ between nodes. Exits with 1 if there are any."""
    with target.read(allow_standalone=True) as topology:
        members = [*topology.members.values()]
        found = on_each(_read, members)
        failures = operator.show_failures(found) + _compare(operator, topology, members, found)
    if failures:
        sys.exit(1)

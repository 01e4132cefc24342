"""The `acl apply` and `acl check` commands."""

import os
import sys
from typing import IO

import click
from pyredis_cluster.node.cluster.catalog.model import USERS
from pyredis_cluster.node.execution.acl.file import read_lines
from rich.text import Text

from ..._util.terminal import counted
from ...admin.acl import describe_differences, list_users
from ...admin.losses import Risk
from ...admin.topology import on_each
from ...local.target import Target
from ..options import Operator, allow_options, with_target
from .config import change_values


@click.group()
def acl() -> None:
    """Manage ACL users on all nodes."""


@acl.command(short_help="Apply an ACL file to all nodes.")
@click.argument("file", type=click.File("rb"))
@click.option("--masteruser", help="Also change the user as which the nodes log in to each other.")
@click.option(
    "--masterauth",
    envvar="PYREDIS_CLUSTER_MASTERAUTH",
    help="That user's password, if FILE has only its hash (or PYREDIS_CLUSTER_MASTERAUTH).",
)
@allow_options(Risk.REVOCATION)
@with_target
def apply(operator: Operator, target: Target, file: IO[bytes], allowed: frozenset[Risk], **login: str | None) -> None:
    """Apply the ACL file FILE to all nodes, including those that are down or join later.

    Each line is `user NAME RULE ...`, or a `# comment`. Users that are not in the file are deleted, except the default
    user. Use `-` to read from standard input.
    """
    if not (lines := dict(read_lines(file.read()))):
        raise click.ClickException("the file is empty. To delete all other users, list only the default user.")
    if any(line.startswith((b"user  on ", b"user  off ")) for line in lines.values()):  # As ACL LIST writes it.
        raise click.ClickException("the file has a user with an empty name: give it a name, or remove its line")
    # Comments become blank lines, so that errors have the file's line numbers.
    text = b"\n".join(b" ".join(lines.get(number, b"").split()) for number in range(1, max(lines) + 1))
    settings = {name: value for name, value in login.items() if value is not None}
    change_values(operator, target, {USERS: os.fsdecode(text), **settings}, allowed)


@acl.command()
@with_target
def check(operator: Operator, target: Target) -> None:
    """Show the users that differ between nodes. Exits with 1 if there are any."""
    with target.read(allow_standalone=True) as topology:
        members = [*topology.members.values()]
        found = on_each(lambda member: list_users(member.connection), members)
    nodes = {str(each.address): users for each, users in zip(members, found, strict=True) if isinstance(users, dict)}
    lines = [*describe_differences(nodes), *map(str, topology.unreachable.values())]
    for line in lines:
        operator.console.print(Text(line, "red"))
    if operator.show_failures(found) or lines:
        sys.exit(1)
    operator.console.print(
        f"{counted(max(map(len, nodes.values())), 'user')}, the same on {counted(len(nodes), 'node')}"
    )

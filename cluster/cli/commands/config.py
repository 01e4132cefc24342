"""The `config get` and `config set` commands."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import click
from pyredis_cluster.node.config.kinds import quote_argument
from pyredis_cluster.node.config.table import SECRET_LINES, is_per_node

from ..._util import interrupts
from ..._util.terminal import counted
from ...admin.settings import (
    apply_settings,
    canonical_name,
    persist_settings,
    read_settings,
    with_replication_password,
)
from ...admin.topology import Member, Topology, on_each
from ...errors import NodeRefused, OperatorError
from ...local.launcher import make_movable
from ...local.target import Target
from ..options import Operator, with_target


@click.group()
def config() -> None:
    """Read or change settings on all nodes."""


@config.command("get")
@click.argument("patterns", nargs=-1, required=True, metavar="PATTERN...")
@with_target
def get_command(operator: Operator, target: Target, patterns: tuple[str, ...]) -> None:
    """Show the settings that match names or glob patterns, and where nodes differ.

    A password is shown only if it is named exactly. Exits with 1 if a node cannot be read.
    """
    patterns = tuple(pattern.lower() for pattern in patterns)
    with target.read(allow_standalone=True) as topology:
        members, missed = _list_members(topology)
        results = on_each(lambda member: read_settings(member.connection, patterns), members)
    missed += [str(result) for result in results if isinstance(result, OperatorError)]
    nodes = {
        str(each.address): result for each, result in zip(members, results, strict=True) if isinstance(result, dict)
    }
    names = sorted({name for values in nodes.values() for name in values})
    for name in names:
        _show_setting(name, nodes, is_secret=name in SECRET_LINES and name not in patterns)
    if missed:
        raise _missed_error(missed, "Their settings may differ.")
    unknown = [pattern for pattern in patterns if pattern not in names and not set(pattern) & set("*?[")]
    if unknown or not names:
        raise OperatorError(f"no setting matches {', '.join(unknown or patterns)}")


def _show_setting(name: str, nodes: Mapping[str, Mapping[str, str]], *, is_secret: bool) -> None:
    by_value: dict[str | None, list[str]] = {}
    for address, values in nodes.items():
        by_value.setdefault(values.get(name), []).append(address)
    for value, addresses in by_value.items():
        shown = "(missing)" if value is None else "(redacted)" if is_secret and value else quote_argument(value)
        click.echo(f"{name} {shown}" + (f"  # only on {', '.join(addresses)}" if len(by_value) > 1 else ""))


@config.command("set", context_settings={"ignore_unknown_options": True})  # A value may be negative.
@click.argument("words", nargs=-1, required=True, metavar="NAME VALUE [NAME VALUE]...")
@with_target
def set_command(operator: Operator, target: Target, words: tuple[str, ...]) -> None:
    """Change settings on every node, and save them in the nodes' config files.

    Nodes that `add-node` adds later get them too. Exits with 1 and names each node that is unreachable, rejects the
    change or cannot save it.
    """
    values = _parse_pairs(words)
    if target.local is not None:
        values = {name: make_movable(name, value, target.directory) for name, value in values.items()}
    with target.lock(), target.read(allow_standalone=True) as topology, interrupts.deferred():
        members, missed = _list_members(topology)
        if missed and "requirepass" in values:
            raise _missed_error(missed, "Nothing was changed, because all nodes must have the same password.")
        values = with_replication_password(members[0].connection, values)
        changed, failures = _apply(members, values)
        missed += map(str, failures)
        for error in filter(None, on_each(lambda member: persist_settings(member.connection, values), changed)):
            missed.append(f"{error} (it has the change only until it restarts)")
        total = counted(len(members) + len(topology.unreachable), "node")
        click.echo(f"{', '.join(values)} set on {len(changed)} of {total}")
        if changed and target.local is not None:
            target.local.save_settings(values)
    if missed:
        raise _missed_error(missed, "Fix the cause and run this command again.")


def _parse_pairs(words: Sequence[str]) -> dict[str, str]:
    if len(words) % 2:
        raise click.UsageError("expected pairs of NAME and VALUE. Quote a value that has spaces.")
    values: dict[str, str] = {}
    for name, value in zip(map(canonical_name, words[::2]), words[1::2], strict=True):
        if name in values:
            raise click.UsageError(f"'{name}' is given twice")
        if is_per_node(name):
            raise click.UsageError(f"each node has its own '{name}'. Use `call --cluster HOST:PORT config set`.")
        values[name] = value
    return values


def _apply(members: Sequence[Member], values: Mapping[str, str]) -> tuple[list[Member], list[OperatorError]]:
    """Return the changed members and the errors of the others. Raise OperatorError if all reject the values alike."""
    changed, failures = [], []
    for member in members:  # One at a time, because some directives start a cluster-wide agreement.
        try:
            apply_settings(member.connection, values)
            changed.append(member)
        except OperatorError as error:
            failures.append(error)
    rejections = [error.message for error in failures if isinstance(error, NodeRefused)]
    if len(rejections) == len(members) and len(set(rejections)) == 1:
        raise OperatorError(f"nothing was changed: {rejections[0]}")
    return changed, failures


def _list_members(topology: Topology) -> tuple[list[Member], list[str]]:
    """Return the reachable nodes by address, and a message for each of the others."""
    return sorted(topology.members.values(), key=lambda member: member.address), [
        *map(str, topology.unreachable.values())
    ]


def _missed_error(missed: Sequence[str], advice: str) -> OperatorError:
    return OperatorError("\n  ".join([f"missed {counted(len(missed), 'node')}:", *missed]) + f"\n{advice}")

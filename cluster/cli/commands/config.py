"""The `config get`, `config set` and `config unset` commands."""

import os
import sys
from collections.abc import Collection, Mapping, Sequence

import click
from pyredis_cluster.node.cluster.catalog.model import USERS
from pyredis_cluster.node.config.kinds import quote_argument
from pyredis_cluster.node.config.table import SECRET_LINES, is_per_node
from pyredis_cluster.node.execution.memory.eviction_hold import LIMIT_SETTINGS

from ..._util import interrupts
from ..._util.terminal import counted
from ...admin.acl import apply_users, find_password, read_users
from ...admin.catalog import LOGIN_ENTRIES, encode_allowed, list_revocation_losses, read_status, set_entries
from ...admin.durability import MODE, wait_for_aof
from ...admin.evictions import hold_eviction, list_setting_losses
from ...admin.losses import Risk, require_allowed
from ...admin.settings import apply_settings, canonical_name, is_node_local, persist_settings, read_settings
from ...admin.topology import Member, Topology, on_each
from ...errors import NodeRefused, NodeUnreachable, OperatorError
from ...local.config_file import make_movable
from ...local.target import Target
from ..options import Operator, allow_options, with_target


@click.group()
def config() -> None:
    """Read or change settings on all nodes."""


@config.command("get", short_help="Show settings, and where nodes differ.")
@click.argument("patterns", nargs=-1, required=True, metavar="PATTERN...")
@with_target
def get_command(operator: Operator, target: Target, patterns: tuple[str, ...]) -> None:
    """Show the settings that match names or glob patterns, and where nodes differ.

    A password is shown only if it is named exactly. Exits with 1 if a node cannot be read.
    """
    patterns = tuple(pattern.lower() for pattern in patterns)
    with target.read(allow_standalone=True) as topology:
        members = sorted(topology.members.values(), key=lambda member: member.address)
        results = on_each(lambda member: read_settings(member.connection, patterns), members)
    missed = [*map(str, topology.unreachable.values())]
    missed += [str(result) for result in results if isinstance(result, OperatorError)]
    nodes = {
        str(each.address): result for each, result in zip(members, results, strict=True) if isinstance(result, dict)
    }
    names = sorted({name for values in nodes.values() for name in values})
    for name in names:
        _show_setting(name, nodes, is_secret=name in SECRET_LINES and name not in patterns)
    if missed:
        raise OperatorError(
            "\n  ".join([f"missed {counted(len(missed), 'node')}, whose settings may differ:", *missed])
        )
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


@config.command(
    "set",
    short_help="Change settings on all nodes.",
    context_settings={"ignore_unknown_options": True},  # A value may be negative.
)
@click.argument("words", nargs=-1, required=True, metavar="NAME VALUE [NAME VALUE]...")
@allow_options(Risk.DATA, Risk.EVICTION, Risk.REVOCATION)
@with_target
def set_command(operator: Operator, target: Target, words: tuple[str, ...], allowed: frozenset[Risk]) -> None:
    """Change settings on all nodes, including those that are down or join later.

    This needs a majority of the nodes. Exits with 1 if a reachable node does not apply the change.
    """
    change_values(operator, target, _parse_pairs(words), allowed)


@config.command("unset", short_help="Go back to the value in each node's config file.")
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@allow_options(Risk.DATA, Risk.EVICTION)
@with_target
def unset_command(operator: Operator, target: Target, names: tuple[str, ...], allowed: frozenset[Risk]) -> None:
    """Undo `config set`, so that each node uses the value in its config file."""
    names = tuple(map(canonical_name, names))
    with target.read() as topology:
        _show_unreachable(topology)
        require_allowed(list_setting_losses(topology, dict.fromkeys(names)), allowed)
        version = set_entries(topology.members.values(), {"UNSET": " ".join(names), **encode_allowed(allowed)})
        _report_change(operator, topology, version, names, "unset")


def change_values(
    operator: Operator, target: Target, values: Mapping[str, str], allowed: Collection[Risk] = ()
) -> None:
    """Give a cluster or a standalone server settings and users, as CATALOG SET takes them, and print the outcome."""
    with target.lock(), target.read(allow_standalone=True) as topology:
        _show_unreachable(topology)
        require_allowed(list_setting_losses(topology, values), allowed)
        require_allowed(list_revocation_losses(topology.members.values(), values), allowed)
        first, version = next(iter(topology.members.values())), 0
        with interrupts.deferred():
            if first.is_standalone:
                if values.keys() & LIMIT_SETTINGS:  # Otherwise CONFIG SET would shrink a server with a raised limit.
                    hold_eviction(topology, [first], allows_eviction=Risk.EVICTION in allowed)
                _change_standalone(target, first, values)
            elif [*values] == [MODE]:
                apply_settings(first.connection, values)
                click.echo(f"{MODE} set on {first.address}, from where it spreads to all nodes")
                return
            elif name := next(filter(is_node_local, values), None):
                raise _node_local_error(name)
            else:
                version = set_entries(topology.members.values(), {**values, **encode_allowed(allowed)})
            if target.local is not None and (password := find_password(values)) is not None:
                target.local.changed_password = password
                target.local.save()
        _report_change(operator, topology, version, [*values], "set")


def _show_unreachable(topology: Topology) -> None:
    for node in topology.unreachable.values():
        click.echo(node)


def _change_standalone(target: Target, server: Member, values: Mapping[str, str]) -> None:
    if USERS in values:
        apply_users(server.connection, read_users(os.fsencode(values[USERS])))
    if settings := {name: value for name, value in values.items() if name != USERS}:
        if target.local is not None:
            settings = {name: make_movable(name, value, target.directory) for name, value in settings.items()}
        apply_settings(server.connection, settings)
        try:
            persist_settings(server.connection, settings)
        except NodeRefused as error:
            raise OperatorError(f"{error} (it has the change only until it restarts)") from None


def _report_change(operator: Operator, topology: Topology, version: int, names: Sequence[str], verb: str) -> None:
    def confirm(member: Member) -> None:
        try:
            problems = read_status(member.connection).list_problems(version) if version else []
        except NodeRefused as error:
            if error.message.startswith(("WRONGPASS", "NOAUTH")) and not set(names).isdisjoint(LOGIN_ENTRIES):
                return  # The node has replaced our own password with one of which we know only the hash.
            raise
        if problems:
            raise OperatorError(f"{member.address} {', and '.join(problems)}")
        if "appendonly" in names:
            wait_for_aof(member.connection)

    results = on_each(confirm, [*topology.members.values()])
    total = counted(len(results) + len(topology.unreachable), "node")
    click.echo(f"{', '.join(names)} {verb} on {results.count(None)} of {total}")
    failed, down = operator.show_failures(results), sum(isinstance(each, NodeUnreachable) for each in results)
    if version and (down or topology.unreachable):
        click.echo("Unreachable nodes get the change when they are back.")
    if failed > down:
        sys.exit(1)


def _parse_pairs(words: Sequence[str]) -> dict[str, str]:
    if len(words) % 2:
        raise click.UsageError("expected pairs of NAME and VALUE. Quote a value that has spaces.")
    values: dict[str, str] = {}
    for name, value in zip(map(canonical_name, words[::2]), words[1::2], strict=True):
        if name in values:
            raise click.UsageError(f"'{name}' is given twice")
        if is_per_node(name):
            raise _node_local_error(name)
        if name == USERS:
            raise click.UsageError("use `acl apply` to change users")
        values[name] = value
    if MODE in values and len(values) > 1:
        raise click.UsageError(f"set '{MODE}' in a command of its own")
    return values


def _node_local_error(name: str) -> click.UsageError:
    return click.UsageError(
        f"each node has its own '{name}'. Use `call --cluster HOST:PORT config set`, or edit its config file."
    )

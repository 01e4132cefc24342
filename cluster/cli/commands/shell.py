"""The `call` and `open` commands."""

import re
import sys

import click
from rich.text import Text

from ..._util.invocation import format_command
from ...admin.connections import in_parallel
from ...local.target import Target
from ...shell.cluster_wide import is_cluster_wide
from ...shell.docs import read_command_info
from ...shell.loop import Shell, both_are_terminals, show, show_push, show_redirect
from ...shell.replies import format_reply, is_text_command
from ...shell.session import Session
from ..options import Operator, with_named_target, with_target

_SAME_ON_ANY_NODE = re.compile(
    rb"(PING|ECHO|PUBLISH|CATALOG (?!STATUS)\w+|FT\.\w+|TS\.(MGET|MRANGE|MREVRANGE|QUERYINDEX))\b", re.I
)
_PASS_THROUGH_ARGUMENTS = {"ignore_unknown_options": True, "allow_interspersed_args": False}
_database_option = click.option(
    "-n", "--db", "database", type=click.IntRange(0), help="Database number.  [default: that of the URL, or 0]"
)


@click.command(context_settings=_PASS_THROUGH_ARGUMENTS, short_help="Run one Redis command.")
@click.option("--all", "where", flag_value="all", help="Run on every node.")
@click.option("--primaries", "where", flag_value="primary", help="Run on every primary.")
@click.option("--replicas", "where", flag_value="replica", help="Run on every replica.")
@_database_option
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@with_target
def call(operator: Operator, target: Target, where: str | None, database: int | None, command: tuple[str, ...]) -> None:
    """Run a Redis command on the node that owns its key: `call get greeting`.

    DBSIZE, KEYS, SCAN, RANDOMKEY, FLUSHDB, FLUSHALL and the commands that load or delete scripts and functions cover
    all shards. Other commands without a key run on one node, which is named on standard error, unless an option
    selects others: `call --all info memory`.

    Options must come before the command. Exits with 1 on an error reply.
    """
    _reject_late_options(command)
    args = [word.encode("utf-8", "surrogateescape") for word in command]
    database = target.database if database is None else database
    with Session(target.order_seeds(), target.access, database=database) as session:
        if where is not None:
            _call_nodes(operator, target, session, where, args)
            return
        is_node_local = _is_node_local(session, args)
        reply = session.run(args)
    show(reply, args, formatted=sys.stdout.isatty())
    if is_node_local:
        name = " ".join(command[:2]).lower()
        words = name.split() if name in ("config get", "config set") else ["call", "--all"]
        remedy = format_command(*words, *target.where)
        click.echo(f"Ran on {session.address} only. For every node, use `{remedy}`.", err=True)
    if reply.is_error:
        sys.exit(1)


def _reject_late_options(command: tuple[str, ...]) -> None:
    """Otherwise `call del key --cluster other` would delete the key on the local cluster."""
    context = click.get_current_context()
    options = {name for each in context.command.get_params(context) for name in each.opts if name.startswith("-")}
    for word in command:
        if (name := "-n" if re.fullmatch(r"-n\d+", word) else word.partition("=")[0]) in options:
            raise click.UsageError(f"{name} must come before the command. To send it as an argument, use `open`.")


def _is_node_local(session: Session, args: list[bytes]) -> bool:
    """Return whether a command would run on an arbitrary node. A gateway or a standalone server is not one."""
    session.connect()
    if session.is_standalone or is_cluster_wide(args) or _SAME_ON_ANY_NODE.match(b" ".join(args[:2])):
        return False
    return not _has_keys(session, args)


def _has_keys(session: Session, args: list[bytes]) -> bool:
    if args[0].upper().startswith((b"EVAL", b"FCALL")):
        return args[2:3] != [b"0"]
    return read_command_info(session, args).has_keys


def _call_nodes(operator: Operator, target: Target, session: Session, where: str, args: list[bytes]) -> None:
    with target.read(allow_standalone=True) as topology:
        members = sorted(topology.members.values(), key=lambda member: str(member.address))
        addresses = [
            member.address for member in members if where == "all" or member.is_primary == (where == "primary")
        ]
        absences = [*map(str, topology.unreachable.values())]
    if where == "all" and (shared := session.run_in_catalog(args)) is not None:
        replies = [shared] * len(addresses)
        for absence in () if shared.is_error else absences:
            operator.console.print(Text(f"{absence}. It gets the change when it is back."))
        absences = []
    else:
        replies = in_parallel(lambda address: session.ask(address, args), addresses)
    for address, reply in zip(addresses, replies, strict=True):
        text = format_reply(reply, as_text=is_text_command(args))
        name = f"{address}\n" if "\n" in text else f"{address} "
        operator.console.print(Text.assemble((name, "cyan"), (text, "red" if reply.is_error else "")))
    for absence in absences:
        operator.console.print(Text(absence, "red"))
    if absences or any(reply.is_error for reply in replies):
        sys.exit(1)


@click.command("open")
@click.option("--resp3", "-3", is_flag=True, help="Use RESP3, which distinguishes maps, sets and doubles.")
@_database_option
@with_named_target
def open_command(operator: Operator, target: Target, resp3: bool, database: int | None) -> None:
    """Open a shell like redis-cli. Commands can also be piped to it.

    Commands such as KEYS and FLUSHALL cover all shards, as with `call`.
    """
    interactive = both_are_terminals()
    with Session(
        target.order_seeds(),
        target.access,
        database=target.database if database is None else database,
        resp=3 if resp3 else 2,
        on_redirect=show_redirect if interactive else lambda _slot, _address: None,
        on_push=show_push,
    ) as session:
        shell = Shell(session, formatted=sys.stdout.isatty())
        if interactive:
            # Imported here because it takes 0.1 s.
            from ...shell.prompt import LineEditor, open_history

            session.connect()
            shell.run_prompt(LineEditor(shell.docs, open_history()).read)
            return
        shell.run_lines(sys.stdin.buffer)
    if shell.failures:
        sys.exit(1)

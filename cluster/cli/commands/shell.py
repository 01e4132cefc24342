"""The `call` and `open` commands."""

from __future__ import annotations

import sys

import click
from rich.text import Text

from ...admin.connections import in_parallel
from ..options import Operator, Target, with_named_target, with_target
from ..shell.loop import Shell, both_are_terminals, show, show_push, show_redirect
from ..shell.replies import format_reply, is_text_command
from ..shell.session import Session

_PASS_THROUGH_ARGUMENTS = {"ignore_unknown_options": True, "allow_interspersed_args": False}
_database_option = click.option(
    "-n", "--db", "database", type=click.IntRange(0), help="Database number.  [default: that of the URL, or 0]"
)


@click.command(context_settings=_PASS_THROUGH_ARGUMENTS)
@click.option("--all", "where", flag_value="all", help="Run on every node.")
@click.option("--primaries", "where", flag_value="primary", help="Run on every primary.")
@click.option("--replicas", "where", flag_value="replica", help="Run on every replica.")
@_database_option
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@with_target
def call(operator: Operator, target: Target, where: str | None, database: int | None, command: tuple[str, ...]) -> None:
    """Run a Redis command on the node that owns its key: `call get greeting`.

    DBSIZE, KEYS, SCAN, RANDOMKEY, FLUSHDB, FLUSHALL and the commands that load or delete scripts and functions cover
    all shards. Other commands without a key run on the first node, unless an option selects others:
    `call --all config get maxmemory`.

    Options must come before the command. Exits with 1 on an error reply.
    """
    args = [word.encode("utf-8", "surrogateescape") for word in command]
    database = target.database if database is None else database
    with Session(target.running_seeds(), target.access, database=database) as session:
        if where is not None:
            _call_nodes(operator, target, session, where, args)
            return
        reply = session.run(args)
    show(reply, args, formatted=sys.stdout.isatty())
    if reply.is_error:
        sys.exit(1)


def _call_nodes(operator: Operator, target: Target, session: Session, where: str, args: list[bytes]) -> None:
    with target.read() as topology:
        members = sorted(topology.members.values(), key=lambda member: str(member.address))
        addresses = [
            member.address for member in members if where == "all" or member.is_primary == (where == "primary")
        ]
        absences = [
            f"{unreachable_node.view.address} is unreachable: {unreachable_node.reason}"
            for unreachable_node in topology.unreachable.values()
        ]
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
        target.running_seeds(),
        target.access,
        database=target.database if database is None else database,
        resp=3 if resp3 else 2,
        on_redirect=show_redirect if interactive else lambda _slot, _address: None,
        on_push=show_push,
    ) as session:
        shell = Shell(session, formatted=sys.stdout.isatty())
        if interactive:
            # Imported here because it takes 0.1 s.
            from ..shell.prompt import LineEditor, open_history

            session.connect()
            shell.run_prompt(LineEditor(shell.docs, open_history()).read)
            return
        shell.run_lines(sys.stdin.buffer)
    if shell.failures:
        sys.exit(1)

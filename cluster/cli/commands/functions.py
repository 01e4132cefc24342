"""The `functions load` and `functions list` commands."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import IO, Any

import click
from pyredis_cluster.client.protocol.errors import ResponseError
from rich.text import Text

from ...admin.connections import command_text
from ...admin.topology import Member, Topology
from ...errors import NodeRefused, OperatorError
from ..fan_out import on_each, show_failures
from ..options import Operator, Target, with_target


@click.group()
def functions() -> None:
    """Manage Lua function libraries on all primaries."""


def _ask(topology: Topology, *args: str | bytes) -> tuple[Sequence[Member], list[Any]]:
    """Run a command on every primary. Return the primaries, and each one's reply or OperatorError."""

    def ask(primary: Member) -> Any:
        reply = primary.link.pipeline([args])[0]
        if isinstance(reply, ResponseError):
            raise NodeRefused(primary.address, command_text(args[:2]), reply.message)
        return reply

    primaries = topology.primaries
    return primaries, on_each(ask, primaries)


@functions.command()
@click.argument("file", type=click.File("rb"))
@click.option("--replace", is_flag=True, help="Replace an existing library with the same name.")
@with_target
def load(operator: Operator, target: Target, file: IO[bytes], replace: bool) -> None:
    """Load the library in FILE on every primary. Use `-` to read from standard input."""
    code = file.read()
    with target.read() as topology:
        words = ("FUNCTION", "LOAD", "REPLACE") if replace else ("FUNCTION", "LOAD")
        primaries, replies = _ask(topology, *words, code)
    failures = show_failures(operator, replies)
    names = {reply.decode() for reply in replies if isinstance(reply, bytes)}
    if names:
        count = len(primaries) - failures
        operator.console.print(f"{names.pop()} is loaded on {count} {'primary' if count == 1 else 'primaries'}")
    if failures:
        sys.exit(1)


@functions.command("list")
@with_target
def list_functions(operator: Operator, target: Target) -> None:
    """List the libraries and their functions. Exits with 1 if a library is missing on some primaries."""
    with target.read() as topology:
        primaries, replies = _ask(topology, "FUNCTION", "LIST")
    failures = show_failures(operator, replies)
    found: dict[str, tuple[list[str], set[str]]] = {}
    for primary, reply in zip(primaries, replies, strict=True):
        for library in [] if isinstance(reply, OperatorError) else reply:
            fields = dict(zip(library[::2], library[1::2], strict=True))
            names = [dict(zip(each[::2], each[1::2], strict=True))[b"name"].decode() for each in fields[b"functions"]]
            found.setdefault(fields[b"library_name"].decode(), (names, set()))[1].add(str(primary.address))
    for name, (names, addresses) in sorted(found.items()):
        missing = [str(primary.address) for primary in primaries if str(primary.address) not in addresses]
        failures += len(missing)
        absence = (f"  missing on {', '.join(missing)}", "red") if missing else ""
        operator.console.print(Text.assemble((name, "cyan"), f"  {', '.join(names)}", absence))
    if failures:
        sys.exit(1)

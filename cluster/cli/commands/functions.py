"""The `functions load` and `functions list` commands."""

import sys
from typing import IO, Any

import click
from pyredis_cluster.client.protocol.errors import ResponseError
from rich.text import Text

from ...admin.connections import command_text
from ...admin.topology import Member, Topology, on_each
from ...errors import NodeRefused, OperatorError
from ...local.target import Target
from ..options import Operator, with_target


@click.group()
def functions() -> None:
    """Manage Lua function libraries on all primaries."""


def _ask(operator: Operator, topology: Topology, *args: str | bytes) -> tuple[dict[str, Any], int]:
    """Run a command on every primary and print the failures. Return the replies by address, and the failure count."""

    def ask(primary: Member) -> Any:
        reply = primary.connection.pipeline([args])[0]
        if isinstance(reply, ResponseError):
            raise NodeRefused(primary.address, command_text(args[:2]), reply.message)
        return reply

    primaries = topology.primaries
    results = on_each(ask, primaries)
    replies = {
        str(primary.address): result
        for primary, result in zip(primaries, results, strict=True)
        if not isinstance(result, OperatorError)
    }
    absences = [OperatorError(str(node)) for node in topology.unreachable.values() if node.view.ranges]
    return replies, operator.show_failures([*results, *absences])


@functions.command()
@click.argument("file", type=click.File(encoding="utf-8-sig", errors="surrogateescape"))
@click.option("--replace", is_flag=True, help="Replace an existing library with the same name.")
@with_target
def load(operator: Operator, target: Target, file: IO[str], replace: bool) -> None:
    """Load the library in FILE on every primary. Use `-` to read from standard input."""
    code = file.read().encode("utf-8", "surrogateescape")
    with target.read(allow_standalone=True) as topology:
        words = ("FUNCTION", "LOAD", "REPLACE") if replace else ("FUNCTION", "LOAD")
        replies, failures = _ask(operator, topology, *words, code)
    names = {reply.decode() for reply in replies.values()}
    if names:
        count = len(replies)
        operator.console.print(f"{names.pop()} is loaded on {count} {'primary' if count == 1 else 'primaries'}")
    if failures:
        sys.exit(1)


@functions.command("list")
@with_target
def list_functions(operator: Operator, target: Target) -> None:
    """List the libraries and their functions. Exits with 1 if one is different, disabled or missing on a primary."""
    with target.read(allow_standalone=True) as topology:
        replies, failures = _ask(operator, topology, "FUNCTION", "LIST", "WITHCODE")
    found: dict[str, tuple[list[str], bytes, set[str]]] = {}
    for address, reply in replies.items():
        for library in reply:
            fields = dict(zip(library[::2], library[1::2], strict=True))
            names = [dict(zip(each[::2], each[1::2], strict=True))[b"name"].decode() for each in fields[b"functions"]]
            code = fields[b"library_code"]
            known_names, first_code, addresses = found.setdefault(fields[b"library_name"].decode(), ([], code, set()))
            known_names[:] = known_names or names
            if b"error" not in fields and code == first_code:
                addresses.add(address)
    for name, (names, _, addresses) in sorted(found.items()):
        missing = [address for address in replies if address not in addresses]
        failures += len(missing)
        absence = (f"  different, disabled or missing on {', '.join(missing)}", "red") if missing else ""
        operator.console.print(Text.assemble((name, "cyan"), f"  {', '.join(names)}", absence))
    if failures:
        sys.exit(1)

"""The `inspect` command."""

import logging
from collections.abc import Sequence
from pathlib import Path

import click

from ...errors import OperatorError
from ..options import confirm


@click.command(short_help="Check or repair data files offline.")
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.option("--repair", is_flag=True, help="Drop what is damaged, and keep the original files. Stop the node first.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask before a repair.")
@click.option(
    "--module", "modules", multiple=True, help="A module's file or import path that the data needs. Repeatable."
)
def inspect(path: Path, repair: bool, yes: bool, modules: Sequence[str]) -> None:
    """Check a node's directory, an RDB file, an AOF or a backup offline. Exit with 1 if it is damaged."""
    from ...backup.inspection import apply_repair, inspect_path  # It imports the whole node.

    logging.getLogger("pyredis").addHandler(logging.NullHandler())
    damaged = []
    for finding in inspect_path(path, modules):
        click.echo(f"{finding.path}: {finding.summary}")
        if finding.damage:
            click.echo(f"  {finding.damage}")
        if finding.repair and (repair or finding.damage):
            click.echo(f"  --repair would lose {finding.repair.loss}.")
        if finding.repair and repair:
            confirm("Repair it?", yes)
            click.echo(f"  Repaired. The original files are in {apply_repair(finding.path, finding.repair)}.")
        elif finding.damage:
            damaged.append(finding)
    if not damaged:
        return
    if all(each.repair and each.repair.is_lossless for each in damaged):
        raise OperatorError(f"{path} is damaged, but no write is lost. Repeat the command with --repair.")
    raise OperatorError(f"{path} is damaged. Use another node or a backup if it has more than a repair would keep.")

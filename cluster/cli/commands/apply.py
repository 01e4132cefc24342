"""The `apply` command."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby
from pathlib import Path

import click

from ...admin.connections import Access
from ...admin.waiting import READY_TIMEOUT_S
from ...apply.runner import MATCHES, Runner
from ...apply.spec import ClusterSpec, read_spec
from ...apply.steps import Step
from ...errors import OperatorError
from ..options import FiniteRange, Operator, confirm, login_options
from .slots import max_rate_option


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--dry-run", is_flag=True, help="Show the plan without changing anything.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--watch", is_flag=True, help="Keep repairing and following the file, without asking.")
@click.option("--wait", "wait_s", type=FiniteRange(0), default=5, show_default=True, help="Seconds to wait for nodes.")
@max_rate_option
@login_options
@click.pass_obj
def apply(
    operator: Operator,
    file: Path,
    dry_run: bool,
    yes: bool,
    watch: bool,
    wait_s: float,
    max_rate: int | None,
    access: Access,
) -> None:
    """Make running nodes into the cluster that a TOML file describes.

    It forms the cluster, adopts empty nodes, removes the members that are not listed, adds and drains shards, and
    spreads them over zones and hosts. It is safe to interrupt and to repeat. It tries the file's password for --user
    first, then --password.
    """
    if watch and dry_run:
        raise click.UsageError("--watch cannot be combined with --dry-run")

    def load() -> ClusterSpec:
        return replace(read_spec(file), max_bytes_per_s=max_rate or 0)

    def report(line: str) -> None:
        operator.console.print(f"{time.strftime('%F %T')} {line}", soft_wrap=True, markup=False, highlight=False)

    runner = Runner(load(), access, report)
    if watch:
        for status, _ in groupby(runner.watch(load)):
            if status:
                report(status)
    steps, obstacle = runner.preview(wait_s)
    show_plan(operator, steps, obstacle)
    if not dry_run:
        if steps:
            confirm("Apply this plan?", yes)
        runner.converge(max(wait_s, READY_TIMEOUT_S))
    elif obstacle:
        raise OperatorError("the cluster cannot match the file yet")
    if not (dry_run and steps):
        operator.console.print(MATCHES + ": nothing was changed" * (not steps))


def show_plan(operator: Operator, steps: Sequence[Step], obstacle: str) -> None:
    for line in (line for step in steps for line in step.describe()):
        operator.console.print(f"  {line}", soft_wrap=True, markup=False, highlight=False)
    if obstacle:
        operator.console.print(f"  then wait: {obstacle}", style="yellow", soft_wrap=True, markup=False)

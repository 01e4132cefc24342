"""The `apply` command."""

import time
from dataclasses import replace
from functools import partial
from itertools import groupby
from pathlib import Path

import click

from ...admin.connections import Access
from ...admin.losses import Risk, require_allowed
from ...admin.waiting import READY_TIMEOUT_S
from ...apply.runner import Plan, Runner, Watcher
from ...apply.spec import read_contact, read_spec
from ...errors import OperatorError
from ..options import FiniteRange, Operator, allow_options, confirm, login_options
from .slots import max_rate_option


@click.command(short_help="Form, scale or repair the cluster that a file describes.")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--create", is_flag=True, help="Form a new cluster from empty nodes.")
@click.option("--dry-run", is_flag=True, help="Show the plan without changing anything.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--watch", is_flag=True, help="Keep repairing towards the stored state, without storing the file.")
@click.option("--wait", "wait_s", type=FiniteRange(0), default=5, show_default=True, help="Seconds to wait for nodes.")
@allow_options(Risk.DATA, Risk.EVICTION, Risk.MAJORITY, Risk.REVOCATION)
@max_rate_option
@login_options
@click.pass_obj
def apply(
    operator: Operator,
    file: Path,
    create: bool,
    dry_run: bool,
    yes: bool,
    watch: bool,
    wait_s: float,
    allowed: frozenset[Risk],
    max_rate: int | None,
    access: Access,
) -> None:
    """Make running nodes into the cluster that a TOML file describes.

    It stores the file in the cluster as its desired state. Then it adopts empty nodes, removes the members that are not
    listed, adds and drains shards, and spreads them over zones and hosts. It is safe to interrupt and to repeat. It
    tries the file's password for --user first, then --password.
    """
    if watch and (create or dry_run or allowed):
        raise click.UsageError("--watch only repairs, so it takes no --create, --dry-run or --allow-* flag")

    def report(line: str) -> None:
        operator.console.print(f"{time.strftime('%F %T')} {line}", soft_wrap=True, markup=False, highlight=False)

    if watch:
        watcher = Watcher(partial(read_contact, file, access.username), access, report, max_bytes_per_s=max_rate or 0)
        for status, _ in groupby(watcher.watch()):
            if status:
                report(status)
        return
    spec = replace(read_spec(file), max_bytes_per_s=max_rate or 0)
    runner = Runner(spec, access, report, may_create=create, allowed=allowed)
    show_plan(operator, plan := runner.preview(wait_s))
    require_allowed(plan.losses, allowed)
    if not dry_run:
        if plan.steps:
            confirm(f"Apply this plan to '{spec.name}'?", yes)
        runner.converge(max(wait_s, READY_TIMEOUT_S))
    elif plan.obstacle:
        raise OperatorError("the cluster cannot match the file yet")
    if not (dry_run and plan.steps):
        operator.console.print("the cluster matches the file" + ": nothing was changed" * (not plan.steps))


def show_plan(operator: Operator, plan: Plan) -> None:
    show = partial(operator.console.print, soft_wrap=True, markup=False, highlight=False, emoji=False)
    for line in (line for step in plan.steps for line in step.describe()):
        show(f"  {line}")
    if plan.obstacle:
        show(f"  then wait: {plan.obstacle}", style="yellow")
    for warning in plan.warnings:
        show(f"  warning: {warning}", style="yellow")
    for loss in plan.losses:
        show(f"  loss: {loss.description}", style="red")

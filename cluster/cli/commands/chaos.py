"""The `chaos` command."""

import json
import random
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict

import click
from click.core import ParameterSource
from rich.console import Console
from rich.table import Table

from ...admin.connections import Access
from ...chaos.arena import Arena
from ...chaos.cpu_load import CpuLoad
from ...chaos.outage import (
    CALM,
    CHAOS_FAULTS,
    DEFAULT_RATE_PER_S,
    QUANTILES,
    Outage,
    choose_faults,
    measure_outages,
    quantiles,
)
from ...local.launcher import LaunchedCluster
from ..options import FiniteRange, Operator, with_local_login
from .create import show_guarantee

_SEED_MAX = 1_000_000
_PROBLEMS_SHOWN_MAX = 5


@click.command(short_help="Inject faults into a local cluster, and measure the outages.")
@click.option(
    "--duration",
    "duration_s",
    type=FiniteRange(0, min_open=True),
    default=60.0,
    show_default=True,
    help="Seconds to run.",
)
@click.option("--runs", type=click.IntRange(1), help="Measure each fault's outage this many times.")
@click.option(
    "--calm-minutes",
    type=FiniteRange(0, min_open=True),
    help="Inject no faults, and check for this long that nothing fails over.",
)
@click.option("--load", "cpu_load", is_flag=True, help="Add redis-benchmark load.")
@click.option("--json", "as_json", is_flag=True, help="Print the result of each run as JSON.")
@click.option("--seed", type=int, help="Repeat the random choices of an earlier run.")
@click.option(
    "--rate",
    "rate_per_s",
    type=FiniteRange(1),
    default=DEFAULT_RATE_PER_S,
    show_default=True,
    help="Writes per second of the bundled client.",
)
@click.option(
    "--fault",
    "--only",
    "names",
    multiple=True,
    type=click.Choice(list(CHAOS_FAULTS)),
    help="Inject only this fault. Can be repeated.",
)
@with_local_login
def chaos(
    operator: Operator,
    cluster: LaunchedCluster,
    access: Access,
    duration_s: float,
    runs: int | None,
    calm_minutes: float | None,
    cpu_load: bool,
    as_json: bool,
    seed: int | None,
    rate_per_s: float,
    names: tuple[str, ...],
) -> None:
    """Inject faults into a local cluster under load, and report outages and lost writes.

    Outages are measured by writing directly to each node of the shard every 2 ms, and through the bundled client.

    Exits with 1 if the cluster does not recover, fails over without a cause, has a key on two primaries or loses an
    acknowledged write. Only in async mode may a primary failure lose the writes that had not reached its replica.
    """
    context = click.get_current_context()
    has_duration = context.get_parameter_source("duration_s") is ParameterSource.COMMANDLINE
    if has_duration + bool(runs) + bool(calm_minutes) > 1:
        raise click.UsageError("--duration, --runs and --calm-minutes cannot be combined")
    if calm_minutes and names:
        raise click.UsageError("--fault and --calm-minutes cannot be combined")
    cluster.require_cluster_mode()
    context.with_resource(cluster.lock())
    arena = Arena(cluster, access)
    faults = [CALM] if calm_minutes else choose_faults(names, arena)
    background = context.with_resource(CpuLoad()) if cpu_load else None
    seed = random.randrange(_SEED_MAX) if seed is None else seed
    console = Console(quiet=True) if as_json else operator.console
    console.print(f"chaos with seed {seed}, {rate_per_s:g} writes/s")
    with arena.read() as topology:
        show_guarantee(console, [*topology.members.values()])
    deadline_s = time.monotonic() + (60 * calm_minutes if calm_minutes else duration_s)
    outages = []
    for outage in measure_outages(arena, faults, seed, rate_per_s, background):
        outages.append(outage)
        _print_run(console, outage)
        if len(outages) == runs * len(faults) if runs else time.monotonic() >= deadline_s:
            break
    _print_summary(console, outages)
    if as_json:
        click.echo(json.dumps([asdict(outage) for outage in outages], indent=2))
    if any(outage.violations or outage.false_failovers for outage in outages):
        console.print("a guarantee was violated", style="bold red")
        sys.exit(1)


def _print_run(console: Console, outage: Outage) -> None:
    if outage.outage_ms is not None:
        console.print(
            f"  {outage.fault:<20}{outage.detail}: outage {outage.outage_ms:.0f} ms, healed after "
            f"{outage.heal_ms:.0f} ms, {outage.lost} of {outage.writes} writes lost"
        )
    for problems, style in ((outage.errors, "yellow"), (outage.violations, "red")):
        for text in problems[:_PROBLEMS_SHOWN_MAX]:
            console.print(f"    {text}", style=style, markup=False)


def _print_summary(console: Console, outages: Sequence[Outage]) -> None:
    table = Table("outage (ms)", box=None, pad_edge=False, header_style="dim")
    for heading in ("runs", *QUANTILES, "client\np50", "client\nmax", "others\nmax", "lost"):
        table.add_column(heading, justify="right")
    for name in sorted({outage.fault for outage in outages}):
        runs = [outage for outage in outages if outage.fault == name]
        probe = quantiles(run.outage_ms or 0 for run in runs)
        client = quantiles(run.client_outage_ms for run in runs)
        times_ms = [*probe.values(), client["p50"], client["max"], max(run.other_outage_ms for run in runs)]
        cells = (f"{each:.0f}" if each else "-" for each in times_ms)
        table.add_row(name, str(len(runs)), *cells, str(sum(run.lost for run in runs)))
    console.print(table)
    console.print(
        f"{sum(each.writes for each in outages)} writes acknowledged, {sum(each.lost for each in outages)} lost, "
        f"{sum(len(each.errors) for each in outages)} requests failed\n"
        f"{sum(each.suspicions for each in outages)} suspicions, {sum(each.failovers for each in outages)} failovers, "
        f"{sum(each.false_failovers for each in outages)} of them false"
    )

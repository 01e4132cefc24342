"""The command `verify`: check a temporary cluster's guarantees under overlapping faults."""

import random
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from pyredis_cluster.node.host.platform import IS_LINUX
from rich.console import Console

from ..._util.terminal import counted
from ...admin.durability import DURABILITIES, Durability
from ...chaos.checks import check_history
from ...chaos.faults import FAULTS, Fault, Impact
from ...chaos.firewall import Firewall
from ...chaos.history import FaultEvent, History
from ...chaos.report import VIOLATIONS_SHOWN_MAX, list_warnings, render_report, summarize
from ...chaos.sentinel import GROUP_FAULTS, verify_group
from ...chaos.verify import VerifyOptions, run_verify
from ...chaos.workloads import WORKLOAD_NAMES, LargeKey
from ...errors import OperatorError
from ...local.sentinel import REPLICAS
from ..options import FiniteRange, Operator
from .create import setting_value

DEFAULT_OUTPUT = Path("verify-results")
_DEFAULTS = VerifyOptions()
_SEED_MAX = 1_000_000
_SUMMARY_WIDTH = 400
_FAULT_LIST = "\b\nFaults (* may lose the unreplicated tail in async mode):\n" + "\n".join(
    f"  {fault.name + ('' if fault.is_lossless else ' *'):<22}{fault.summary}" for fault in FAULTS.values()
)
_GROUP_FAULT_LIST = f"Faults with --sentinel: {', '.join(GROUP_FAULTS)}."
_CLUSTER_ONLY = {"shards", "durability", "firewall", "large_key_size"}


def _default_option(flag: str, name: str, kind: Any, text: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    return click.option(flag, name, type=kind, default=getattr(_DEFAULTS, name), show_default=True, help=text)


@click.command(
    epilog=f"{_FAULT_LIST}\n\n{_GROUP_FAULT_LIST}",
    short_help="Check the consistency guarantees on a temporary cluster.",
)
@_default_option("--duration", "duration_s", FiniteRange(0), "Start no more faults after this many seconds.")
@click.option("--faults", "fault_count", type=click.IntRange(1), help="Run until this many faults have been injected.")
@click.option("--seed", type=int, help="Repeat the fault schedule of an earlier run.")
@_default_option("--shards", "shards", click.IntRange(3, 32), "Number of primaries.")
@_default_option("--replicas", "replicas", click.IntRange(1, 4), "Replicas per primary.")
@click.option("--sentinel", is_flag=True, help="Check a primary with two replicas and three Sentinels instead.")
@_default_option("--durability", "durability", click.Choice(DURABILITIES), "The cluster's mode.")
@_default_option("--rate", "rate_per_s", FiniteRange(50), "Operations per second.")
@_default_option("--large-key-size", "large_key_size", click.IntRange(1), "Elements in each large key.")
@click.option(
    "--fault",
    "names",
    multiple=True,
    type=click.Choice([*FAULTS | GROUP_FAULTS]),
    metavar="NAME",
    help="Only these faults.",
)
@click.option("--planned", is_flag=True, help="Only planned operations.")
@click.option("--firewall", is_flag=True, help="Run in a network namespace, and add DROP and REJECT. Needs nft.")
@click.option("--workload", "workloads", multiple=True, type=click.Choice(WORKLOAD_NAMES), help="Only these workloads.")
@click.option("--strict", is_flag=True, help="Permit no loss, whatever the fault.")
@click.option(
    "--set", "settings", metavar="NAME=VALUE", multiple=True, type=setting_value, help="Config directive for all nodes."
)
@click.option(
    "--output",
    type=click.Path(file_okay=False, path_type=Path),
    help=f"Directory for the history, report and logs.  [default: {DEFAULT_OUTPUT}/seed-SEED]",
)
@click.option(
    "--history",
    "history_path",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Check this recorded history instead of running a cluster.",
)
@click.pass_obj
def verify(
    operator: Operator,
    /,
    duration_s: float,
    fault_count: int | None,
    seed: int | None,
    names: tuple[str, ...],
    durability: Durability,
    sentinel: bool,
    planned: bool,
    firewall: bool,
    workloads: tuple[str, ...],
    strict: bool,
    output: Path | None,
    history_path: Path | None,
    **others: Any,
) -> None:
    """Check that a temporary cluster keeps its guarantees under overlapping faults.

    Concurrent clients record every operation. Each key must be linearizable. With `--durability async` or
    `--sentinel`, an unplanned failover may lose writes that had not been replicated. Primaries, replicas and reloaded
    AOFs must hold the same data. The exit code is 1 if there is a violation.
    """
    console, context = operator.console, click.get_current_context()
    given = {name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    if fault_count and "duration_s" in given:
        raise click.UsageError("use either --duration or --faults")
    if names and planned:
        raise click.UsageError("use either --fault or --planned")
    if foreign := [name for name in names if name not in (GROUP_FAULTS if sentinel else FAULTS)]:
        raise click.UsageError(f"the fault {foreign[0]} needs {'cluster mode' if sentinel else '--sentinel'}")
    if sentinel and (given & _CLUSTER_ONLY or LargeKey.name in workloads):
        raise click.UsageError("--shards, --durability, --firewall and large keys need cluster mode")
    if sentinel and "replicas" not in given:
        others["replicas"] = REPLICAS
    if history_path is not None:
        title, history = str(history_path), History.read(history_path)
        output = _make_directory(output or history_path.parent)
    else:
        options = VerifyOptions(
            duration_s=0 if fault_count else duration_s,
            fault_count=fault_count or 0,
            seed=random.randrange(_SEED_MAX) if seed is None else seed,
            faults=() if sentinel else _choose_faults(names, durability, planned=planned, firewall=firewall),
            durability=durability,
            firewall=Firewall() if firewall else None,
            workloads=workloads or WORKLOAD_NAMES,
            node_command=operator.node_command,
            **others,
        )
        replicas = counted(
            options.replicas, "synchronous replica" if durability == "sync" and not sentinel else "replica"
        )
        layout = (
            f"a primary with {replicas} under Sentinel" if sentinel else f"{options.shards} shards with {replicas} each"
        )
        title = f"verify, seed {options.seed}: {layout}"
        output = _make_directory(output or DEFAULT_OUTPUT / f"seed-{options.seed}")
        console.print(f"{title},", counted(fault_count, "fault") if fault_count else f"{duration_s:g} s")
        with console.status("injecting faults"):
            run = partial(verify_group, names or _choose_group_faults(planned=planned)) if sentinel else run_verify
            history = run(options, output, partial(_print_episode, console))
        history.write(output / "history.jsonl")
    if not _check(console, title, history, output / "report.html", strict=strict):
        sys.exit(1)


def _choose_faults(names: Sequence[str], durability: Durability, *, planned: bool, firewall: bool) -> list[Fault]:
    faults = [FAULTS[name] for name in dict.fromkeys(names or FAULTS)]
    for fault in faults:
        if names and fault.needs_firewall and not firewall:
            raise click.UsageError(f"the fault {fault.name} needs --firewall")
        if names and fault.needs_linux and not IS_LINUX:
            raise click.UsageError(f"the fault {fault.name} needs Linux")
        if names and fault.durability not in (None, durability):
            raise click.UsageError(f"the fault {fault.name} needs --durability {fault.durability}")
    faults = [
        fault for fault in faults if fault.durability in (None, durability) and (IS_LINUX or not fault.needs_linux)
    ]
    if planned:
        return [fault for fault in faults if fault.impact is Impact.PLANNED]
    return [fault for fault in faults if firewall or not fault.needs_firewall]


def _choose_group_faults(*, planned: bool) -> list[str]:
    return [name for name, fault in GROUP_FAULTS.items() if not planned or fault.impact is Impact.PLANNED]


def _make_directory(path: Path) -> Path:
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise OperatorError(f"cannot create {path}: {error.strerror}. Choose another --output") from error
    return path


def _print_episode(console: Console, events: Sequence[FaultEvent]) -> None:
    for index, event in enumerate(sorted(events, key=lambda each: each.start_s)):
        console.print(f"{event.start_s:7.1f} s {'+' if index else ' '} {event.name:<22}{event.detail}", markup=False)


def _check(console: Console, title: str, history: History, report_path: Path, *, strict: bool) -> bool:
    """Print the findings, write the report and return whether there is no violation."""
    with console.status("checking the history"):
        findings = check_history(history, strict=strict)
    report_path.write_text(render_report(title, history, findings), encoding="utf-8")
    console.print(summarize(history, findings))
    for warning in list_warnings(history, findings):
        console.print(f"warning: {warning}", style="yellow", markup=False)
    for violation in findings.violations[:VIOLATIONS_SHOWN_MAX]:
        text = f"{violation.kind} at {violation.at_s:.1f} s: {violation.summary[:_SUMMARY_WIDTH]}"
        console.print(text, style="red", markup=False)
    verdict = counted(len(findings.violations), "violation") if findings.violations else "No violations"
    console.print(f"{verdict}. Report: {report_path}", style="bold red" if findings.violations else "bold green")
    return not findings.violations

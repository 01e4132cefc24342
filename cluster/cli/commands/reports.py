"""The `status`, `check` and `events` commands."""

import json
import sys
import time
from dataclasses import asdict

import click
from pyredis_cluster.node.findings.kinds import Finding, Kind
from rich.console import RenderableType
from rich.live import Live
from rich.text import Text

from ..._util.invocation import format_command
from ..._util.terminal import counted
from ...admin.topology import Topology, on_each
from ...backup.replicas import compare_replicas
from ...diagnostics.check import check_cluster
from ...diagnostics.events import merge_events, read_events
from ...diagnostics.hot_keys import find_hot_keys
from ...diagnostics.render import render_event, render_findings, render_status
from ...diagnostics.sentinel import group_to_json, render_group
from ...diagnostics.slow_commands import count_slow_commands
from ...diagnostics.status import ClusterStatus, gather_status
from ...errors import OperatorError
from ...local.target import Target
from ..options import Operator, with_named_target

WATCH_INTERVAL_S = 1.0


@click.command()
@click.option("--watch", is_flag=True, help="Refresh every second until interrupted.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--hot-keys/--no-hot-keys", default=True, help="Sample hot keys on busy nodes for 0.1 s.  [default: on]")
@with_named_target
def status(operator: Operator, target: Target, watch: bool, as_json: bool, hot_keys: bool) -> None:
    """Show the nodes, their load and the slot map. Exits with 1 if some slots are not served."""
    if watch and as_json:
        raise click.UsageError("--watch and --json cannot be combined")
    if watch:
        _watch(operator, target, hot_keys)
        return
    if target.has_sentinels:
        _show_group(operator, target, as_json)
        return
    with target.read(allow_standalone=True) as topology:
        current = _read_status(topology, hot_keys)
    if as_json:
        click.echo(json.dumps(current.to_json(), indent=2))
    else:
        operator.console.print(render_status(current))
        if current.state == "fail" and target.local is not None and not all(n.alive for n in target.local.nodes):
            operator.console.print(
                f"Run `{format_command('start', *target.where)}` to start the stopped nodes.", soft_wrap=True
            )
    if target.local is not None and (problem := target.local.describe_lost_directories()):
        click.echo(problem, err=True)
    for detail in target.describe_lost_identities(topology):
        click.echo(detail, err=True)
    if current.state == "fail":
        sys.exit(1)


def _show_group(operator: Operator, target: Target, as_json: bool) -> None:
    group = target.read_group()
    if as_json:
        click.echo(json.dumps(group_to_json(group), indent=2))
    else:
        operator.console.print(render_group(group))
    if not group.is_serving:
        sys.exit(1)


def _read_status(topology: Topology, hot_keys: bool) -> ClusterStatus:
    members = topology.members.values()
    return gather_status(topology, find_hot_keys(members) if hot_keys else (), count_slow_commands(members))


def _watch(operator: Operator, target: Target, hot_keys: bool) -> None:
    console = operator.console
    if not console.is_terminal:
        while True:
            console.print(_render_frame(target, hot_keys))
            time.sleep(WATCH_INTERVAL_S)
    with Live(console=console, screen=True, auto_refresh=False) as live:
        while True:
            live.update(_render_frame(target, hot_keys), refresh=True)
            time.sleep(WATCH_INTERVAL_S)


def _render_frame(target: Target, hot_keys: bool) -> RenderableType:
    """Render the status, or the error if the cluster is unreachable, so that --watch keeps running."""
    try:
        if target.local is not None:
            target.local.reload()  # Its nodes may have been restarted.
        if target.has_sentinels:
            return render_group(target.read_group())
        with target.read(allow_standalone=True) as topology:
            return render_status(_read_status(topology, hot_keys))
    except OperatorError as error:
        return Text(str(error), "bold red")


@click.command()
@click.option("--data", "with_data", is_flag=True, help="Also compare each replica's data with its primary's.")
@with_named_target
def check(operator: Operator, target: Target, with_data: bool) -> None:
    """Check the cluster for problems. Exits with 1 if there are any."""
    if target.has_sentinels and not with_data:
        operator.console.print(render_group(group := target.read_group()))
        sys.exit(1 if group.list_problems() else 0)
    with target.read(allow_standalone=not with_data) as topology, operator.console.status("checking all slots"):
        findings = check_cluster(topology)
        equal, differences = compare_replicas(topology) if with_data else (0, [])
    findings.found += (Finding(Kind.REPLICA_DIFFERS, difference) for difference in differences)
    findings.found += (Finding(Kind.NOT_JOINED, detail) for detail in target.describe_lost_identities(topology))
    if target.local is not None and (problem := target.local.describe_lost_directories()):
        findings.found.append(Finding(Kind.DIRECTORY_LOST, problem))
    operator.console.print(render_findings(findings.group(target)), soft_wrap=True)
    if with_data:
        operator.console.print(f"{counted(equal, 'replica')} with the same data as the primary")
    if not findings.ok:
        operator.console.print("Runbooks, by the names in brackets: docs/guides/monitoring.md#findings", style="dim")
        sys.exit(1)


@click.command(short_help="Show recent failures, elections and slot migrations.")
@click.option("--lines", "-n", type=click.IntRange(1), default=100, show_default=True, help="Show the last N events.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@with_named_target
def events(operator: Operator, target: Target, lines: int, as_json: bool) -> None:
    """Show the recent failures, elections and slot migrations that the reachable nodes have seen."""
    with target.read() as topology:
        logs = on_each(lambda member: read_events(member.connection)[0], [*topology.members.values()])
    for node in topology.unreachable.values():
        click.echo(f"the events of {node.view.address} are missing: {node.reason}", err=True)
    errors = [log for log in logs if isinstance(log, OperatorError)]
    if len(errors) == len(logs):
        raise errors[0]
    for error in errors:
        click.echo(error, err=True)
    merged = merge_events((event for log in logs if isinstance(log, list) for event in log), topology)[-lines:]
    if as_json:
        click.echo(json.dumps([*map(asdict, merged)], indent=2))
        return
    for event in merged:
        operator.console.print(render_event(event), soft_wrap=True)

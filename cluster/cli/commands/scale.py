"""The `scale` command. It starts and deletes local nodes, and leaves the rest to the planner."""

from collections.abc import Collection

import click

from ..._util import interrupts
from ..._util.invocation import format_command
from ..._util.terminal import counted
from ...admin.losses import Risk, require_allowed
from ...admin.plan import Address
from ...admin.topology import read_topology
from ...admin.waiting import READY_TIMEOUT_S
from ...apply.create import AGREEMENT_TIMEOUT_S
from ...apply.runner import Runner
from ...apply.spec import ClusterSpec
from ...errors import OperatorError, PlanError
from ...local.scale_plan import ScalePlan, plan_scale
from ...local.target import Target
from ..options import Operator, allow_options, confirm, with_target
from .apply import show_plan
from .slots import max_rate_option


@click.command()
@click.option("--shards", type=click.IntRange(1), required=True, help="The number of shards to end up with.")
@click.option("--port", type=click.IntRange(1, 65535), help="Port of the first new node.  [default: the next free one]")
@click.option("--dry-run", is_flag=True, help="Show the nodes to add or remove without changing anything.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--start-over", is_flag=True, help="Discard an unfinished scale.")
@max_rate_option
@allow_options(Risk.DATA)
@with_target
def scale(
    operator: Operator,
    target: Target,
    shards: int,
    port: int | None,
    dry_run: bool,
    yes: bool,
    start_over: bool,
    max_rate: int | None,
    allowed: frozenset[Risk],
) -> None:
    """Add or remove shards of a local cluster, with their replicas.

    The slots are divided evenly. If it is interrupted, run the same command again to resume.
    """
    local = target.require_local()
    plan = None if start_over else ScalePlan.load(local)
    if plan is None:
        if (plan := _propose(operator, target, shards, port)) is None:
            operator.console.print(f"the cluster already has {counted(shards, 'shard')}")
        elif not dry_run:
            confirm(f"Scale to {counted(shards, 'shard')}?", yes)
            with local.lock():
                if not start_over and ScalePlan.load(local):
                    raise OperatorError("another scale has started meanwhile. Nothing was changed.")
                plan.save(local)
    elif plan.shards == shards:
        operator.console.print("resuming the interrupted scale")
    else:
        raise OperatorError(
            f"`{format_command('scale', '--shards', plan.shards, *target.where)}` is unfinished. "
            "Repeat it, or use --start-over to discard it."
        )
    if dry_run:
        return
    if plan is not None:
        try:
            _carry_out(operator, target, plan, max_rate=max_rate, allowed=allowed)
        except OperatorError as error:
            raise OperatorError(f"{error}\nOnce that is resolved, run the same command again to resume.") from error
        operator.console.print(f"the cluster now has {counted(shards, 'shard')}")
    ScalePlan.delete(local)


def _propose(operator: Operator, target: Target, shards: int, port: int | None) -> ScalePlan | None:
    """Plan for a healthy cluster, and print the plan. Return None if there is nothing to do."""
    with target.read() as topology:
        if not topology.owners or topology.unreachable:
            problem = next(iter(topology.unreachable.values()), "no slots are assigned")
            raise PlanError(f"{problem}. Nothing was changed. Run `{format_command('check', *target.where)}`.")
        if len({*topology.owners.values()}) == shards:
            return None
        plan = plan_scale(target.require_local(), topology, shards, port)
    if plan.joining:
        operator.console.print(
            f"  start {'a witness' if plan.leaving else 'nodes'} on {', '.join(map(str, plan.joining))}"
        )
    elif port is not None:
        raise click.UsageError("--port is for new nodes, and this starts none")
    else:
        show_plan(operator, Runner(_to_spec(target, plan), target.access, print).preview(AGREEMENT_TIMEOUT_S))
    if plan.leaving:
        operator.console.print(f"  remove the nodes on {', '.join(map(str, plan.leaving))}")
        if len(plan.staying) + len(plan.joining) == 2:
            operator.console.print("  two nodes have no majority if one of them fails", style="yellow")
    return plan


def _to_spec(target: Target, plan: ScalePlan, max_rate: int | None = None) -> ClusterSpec:
    nodes = *map(Address.parse, plan.staying), *(Address(target.require_local().host, port) for port in plan.joining)
    return ClusterSpec(plan.shards, plan.replicas, nodes, keeps_spares=False, max_bytes_per_s=max_rate or 0)


def _carry_out(
    operator: Operator, target: Target, plan: ScalePlan, *, max_rate: int | None, allowed: Collection[Risk]
) -> None:
    local, spec = target.require_local(), _to_spec(target, plan, max_rate)
    with local.lock(), read_topology(spec.nodes, target.access) as topology:
        if stopped := [node for node in local.nodes if node.port in plan.joining and not node.alive]:
            local.start(stopped, target.access)
        for port in sorted({*plan.joining} - {node.port for node in local.nodes}):
            target.start_new_node(topology, port, witness=bool(plan.leaving))
    # The directory is not locked meanwhile, so that a dead node can be started.
    runner = Runner(spec, target.access, operator.console.print, allowed=allowed)
    require_allowed(runner.preview(READY_TIMEOUT_S).losses, allowed)
    runner.converge()
    with local.lock(), interrupts.deferred():
        for node in [node for node in local.nodes if node.port in plan.leaving]:
            kept = target.remove_local_node(node)
            operator.console.print(f"The files of node {node.port} are kept in {kept}", soft_wrap=True)

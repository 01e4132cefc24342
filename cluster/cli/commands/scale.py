"""The `scale` command. Each step reads the cluster and does what is still missing, so all of them can be repeated."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import click

from ..._util import interrupts
from ..._util.invocation import format_command
from ..._util.terminal import counted
from ...admin.membership import fail_over, forget_node
from ...admin.plan import Address, Move, rebalance_plan
from ...admin.settings import temporary_setting
from ...admin.topology import Member, Topology, read_topology
from ...admin.waiting import READY_TIMEOUT_S, describe_unready, wait_for
from ...diagnostics.slot_load import KEYS, measure_slots
from ...diagnostics.slot_memory import require_capacity
from ...errors import OperatorError, PlanError
from ...local.scale_plan import ScalePlan, plan_scale
from ...local.target import Target
from ...resharding.reshard import plan_goals
from ..options import Endpoint, Operator, confirm, with_target
from .nodes import join_node, start_and_join_node
from .slots import max_rate_option, run_goals

PURGE_TIMEOUT_S = 600.0
"""How long a primary may take to delete the keys that it has handed off."""


@click.command()
@click.option("--shards", type=click.IntRange(1), required=True, help="The number of shards to end up with.")
@click.option("--port", type=click.IntRange(1, 65535), help="Port of the first new node.  [default: the next free one]")
@click.option("--dry-run", is_flag=True, help="Show the nodes to add or remove without changing anything.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--start-over", is_flag=True, help="Discard an unfinished scale.")
@max_rate_option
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
) -> None:
    """Add or remove shards of a local cluster, with their replicas.

    The slots are divided evenly. If it is interrupted, run the same command again to resume.
    """
    local = target.require_local()
    plan = None if start_over else ScalePlan.load(local)
    if plan is None:
        plan = _propose(operator, target, shards, port)
        if not dry_run and (plan.joining or plan.leaving):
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
    if plan.joining or plan.leaving:
        try:
            _Scaler(operator, target, plan).run(max_rate)
        except OperatorError as error:
            raise OperatorError(f"{error}\nOnce that is resolved, run the same command again to resume.") from error
        operator.console.print(f"the cluster now has {counted(shards, 'shard')}")
    ScalePlan.delete(local)


def _propose(operator: Operator, target: Target, shards: int, port: int | None) -> ScalePlan:
    """Plan for a healthy cluster, and print the plan."""
    with target.read() as topology:
        if not topology.owners or topology.unreachable:
            problem = next(iter(topology.unreachable.values()), "no slots are assigned")
            raise PlanError(f"{problem}. Nothing was changed. Run `{format_command('check', *target.where)}`.")
        plan = plan_scale(target.require_local(), topology, shards, port)
        for ports in plan.joining:
            operator.console.print(f"  add a shard on {', '.join(map(str, ports))}")
        if plan.leaving:
            if port is not None:
                raise click.UsageError("--port is for new nodes, and this removes shards")
            _plan_moves(topology, [], plan.leaving)
            operator.console.print(f"  empty and delete {', '.join(map(topology.name_of, plan.leaving))}")
            if len(topology.members) - len(plan.leaving) == 2:
                operator.console.print("  two nodes have no majority if one of them fails", style="yellow")
        elif not plan.joining:
            operator.console.print(f"the cluster already has {counted(shards, 'shard')}")
    return plan


def _plan_moves(topology: Topology, new_ids: Sequence[str], leaving_ids: Sequence[str]) -> list[Move]:
    """Divide the slots evenly, or raise PlanError if their keys would not fit."""
    owned = {node_id: slots for node_id, slots in topology.owned.items() if slots or node_id in new_ids}
    moves = rebalance_plan(owned, {node_id: 0 for node_id in leaving_ids if node_id in owned}, threshold_percent=0)
    if any(topology.members[move.target].memory_use for move in moves):
        require_capacity(topology, moves, measure_slots(topology, KEYS))
    return moves


class _Scaler:
    """Carries out a plan. The directory is not locked while slots move, so that a dead node can be started."""

    def __init__(self, operator: Operator, target: Target, plan: ScalePlan) -> None:
        self._operator, self._target, self._plan = operator, target, plan
        self._local = target.require_local()

    def run(self, max_rate: int | None) -> None:
        joining = {port for ports in self._plan.joining for port in ports}
        with self._local.lock():
            if stopped := [node for node in self._local.nodes if node.port in joining and not node.alive]:
                self._local.start(stopped, self._target.access)
        for ports in self._plan.joining:
            for port in ports:
                self._add(port, ports)
        self._replace_promoted_leavers()
        self._move_slots(max_rate)
        self._wait_for(self._describe_unpurged, PURGE_TIMEOUT_S)
        with self._read_when_ready() as topology:
            replicas_first = sorted(self._plan.leaving, key=lambda node_id: node_id in topology.owned)
        for node_id in replicas_first:
            self._remove(node_id)

    def _add(self, port: int, shard_ports: list[int]) -> None:
        with self._read_when_ready() as topology, self._local.lock():
            member = self._member_at(topology, port)
            is_first = member is None and port == shard_ports[0]
            primary_id = None if is_first else self._primary_among(topology, shard_ports)
            if member is not None:
                if topology.owned.get(member.node_id) == [] and primary_id and primary_id != member.node_id:
                    member.connection.call("CLUSTER", "REPLICATE", primary_id)
                return
            address = Address(self._local.host, port)
            if address in self._local.addresses:
                join_node(self._operator, self._target, topology, Endpoint(address), False, primary_id)
            else:
                start_and_join_node(self._operator, self._target, topology, port, False, primary_id)
        self._operator.console.print(f"{address} joined as a {'primary' if is_first else 'replica'}")

    def _replace_promoted_leavers(self) -> None:
        """An emptied node can become a replica in a shard that stays, and win an election there. Undo that."""
        for node_id in self._plan.leaving:
            with self._read_when_ready() as topology:
                if len(set(topology.owners.values()).difference(self._plan.leaving)) >= self._plan.shards:
                    return
                if staying := [each for each in topology.replicas_of(node_id) if not self._is_leaving(each)]:
                    fail_over(topology, staying[0].node_id, None)

    def _move_slots(self, max_rate: int | None) -> None:
        with self._read_when_ready() as topology:
            new_ids = [self._primary_among(topology, ports) for ports in self._plan.joining]
            if len({*topology.owners.values(), *new_ids}.difference(self._plan.leaving)) != self._plan.shards:
                raise PlanError("the shards have changed since this scale was planned. Use --start-over.")
            if moves := _plan_moves(topology, new_ids, self._plan.leaving):
                # Otherwise the emptied nodes would copy another shard just before they are deleted.
                leavers = filter(self._is_leaving, topology.members.values())
                with temporary_setting(leavers, "cluster-allow-replica-migration", "yes", "no"):
                    run_goals(self._operator, self._target, plan_goals(moves, topology), max_rate)

    def _remove(self, node_id: str) -> None:
        with self._read_when_ready() as topology, self._local.lock(), interrupts.deferred():
            if node_id in topology.members or node_id in topology.unreachable:
                self._operator.console.print(f"{forget_node(topology, node_id)} was removed")
            if node := self._local.find_node(node_id):
                self._local.remove_node(node)

    def _is_leaving(self, member: Member) -> bool:
        return member.node_id in self._plan.leaving

    def _member_at(self, topology: Topology, port: int) -> Member | None:
        members = topology.members.values()
        return next(
            (each for each in members if each.address.port == port and self._local.find_node(each.node_id)), None
        )

    def _primary_among(self, topology: Topology, ports: list[int]) -> str:
        for port in ports:
            if (member := self._member_at(topology, port)) and member.is_primary:
                return member.node_id
        raise PlanError(f"the new shard on port {ports[0]} no longer has a primary. Use --start-over.")

    def _read(self) -> Topology:
        """Read the topology from the nodes that stay. The others may not be members yet, or any more."""
        self._local.reload()
        excluded = {port for ports in self._plan.joining for port in ports}
        excluded.update(node.port for node in map(self._local.find_node, self._plan.leaving) if node)
        seeds = [address for address in self._local.running_addresses() if address.port not in excluded]
        return read_topology(seeds, self._target.access)

    def _read_when_ready(self) -> Topology:
        self._wait_for(self._describe_unready, READY_TIMEOUT_S)
        return self._read()

    def _wait_for(self, describe_problem: Callable[[Topology], str | None], timeout_s: float) -> None:
        def check() -> str | None:
            with self._read() as topology:
                problem = describe_problem(topology)
            status.update(f"waiting: {problem}")
            return problem

        with self._operator.console.status("waiting") as status:
            wait_for(check, timeout_s)

    def _describe_unready(self, topology: Topology) -> str | None:
        if topology.unreachable:
            return str(next(iter(topology.unreachable.values())))
        return describe_unready([each for each in topology.members.values() if not self._is_leaving(each)])

    def _describe_unpurged(self, topology: Topology) -> str | None:
        for primary in filter(self._is_leaving, topology.primaries):
            if primary.key_count and not primary.myself.slot_count:
                return f"{primary.address} still holds {counted(primary.key_count, 'key')}"
        return None

"""The `reshard`, `rebalance` and `fix` commands."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import click
from pyredis_cluster.node.config.kinds import parse_memory
from rich.progress import BarColumn, TaskID, TextColumn, TimeElapsedColumn
from rich.progress import Progress as Bar

from ..._util.invocation import format_command
from ..._util.terminal import counted
from ...admin.balance import SlotUsage, plan_balance
from ...admin.durability import allowing_data_loss, describe_replica_shortage, unsafe_in_sync_mode
from ...admin.losses import Loss, Risk, require_allowed
from ...admin.persistence import list_move_losses
from ...admin.plan import REBALANCE_THRESHOLD_PERCENT, Move, rebalance_plan, reshard_plan
from ...admin.topology import Topology
from ...admin.waiting import wait_for
from ...diagnostics.check import (
    describe_repairs,
    find_abandoned_slots,
    find_outage,
    find_stalled_slots,
    find_stranded_replica,
    format_slots,
    plan_repairs,
)
from ...diagnostics.render import format_bytes
from ...diagnostics.slot_load import (
    CPU_SAMPLE_S,
    KEYS,
    METRICS,
    Metric,
    describe_obstacles,
    measure_slots,
    render_balance,
)
from ...diagnostics.slot_memory import find_memory_warnings, require_capacity, slots_bytes
from ...errors import ClusterUnready, OperatorError, PlanError
from ...local.target import Target
from ...resharding.fix import fix_slots
from ...resharding.fix_plan import SlotRepair
from ...resharding.reshard import Goal, Progress, Resharder, plan_goals
from ..options import FiniteRange, Operator, allow_options, confirm, with_named_target
from ..prompts import ask_for_reshard, require_without_terminal
from ..reshard_state import ReshardRequest, delete_request, load_request, request_path, save_request

FIX_RECOVERY_S = 10.0
"""How long `fix` waits for its repairs to reach all nodes."""


def rate_value(text: str) -> int:
    """Parse a number of bytes per second, with the units of redis.conf."""
    bytes_per_s = parse_memory(text)
    if not bytes_per_s or bytes_per_s >= 1 << 63:
        raise click.BadParameter(f"'{text}' is not a positive size, such as 20mb")
    return bytes_per_s


max_rate_option = click.option(
    "--max-rate", type=rate_value, metavar="SIZE", help="Copy at most this much data per second, such as 20mb."
)


@click.command()
@click.option(
    "--from",
    "sources",
    multiple=True,
    metavar="NODE|all",
    help="A primary to take slots from. Can be repeated.  [default: all]",
)
@click.option(
    "--to",
    "target_name",
    callback=require_without_terminal,
    metavar="NODE",
    help="The primary that receives the slots.",
)
@click.option(
    "--slots",
    "slot_count",
    callback=require_without_terminal,
    type=click.IntRange(1),
    help="The number of slots to move.",
)
@click.option("--dry-run", is_flag=True, help="Show the moves without making them.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--start-over", "--afresh", is_flag=True, help="Discard an unfinished reshard to this target.")
@allow_options(Risk.DATA, Risk.EVICTION)
@max_rate_option
@with_named_target
def reshard(
    operator: Operator,
    target: Target,
    sources: Sequence[str],
    target_name: str | None,
    slot_count: int | None,
    dry_run: bool,
    yes: bool,
    start_over: bool,
    allowed: frozenset[Risk],
    max_rate: int | None,
) -> None:
    """Move slots between primaries without downtime.

    If it is interrupted, run the same command again to resume. NODE is a node ID, an ID prefix, HOST:PORT or a port.
    Without --to or --slots, it asks for the missing options in a terminal.
    """
    if target_name is None or slot_count is None:
        with target.read() as topology:
            sources, target_name, slot_count = ask_for_reshard(
                topology, target.directory, sources, target_name, slot_count
            )
    with target.read() as topology:
        requested = _resolve_request(topology, sources, target_name, slot_count)
        path = request_path(target.directory, requested.target)
        unfinished = None if start_over else load_request(path)
        if unfinished is None:
            moves = _plan_moves(topology, requested)
            request = requested.with_goals(tuple(plan_goals(moves, topology)))
        elif unfinished.has_same_arguments(requested):
            operator.console.print("resuming the interrupted reshard")
            request = unfinished
        else:
            raise OperatorError(
                f"another reshard to this target, of {unfinished.slot_count} slots, is unfinished. Repeat its command "
                "to finish it, or use --start-over to discard it."
            )
        _show_goals(operator, topology, request.goals)
        if unfinished is None:
            _require_safe_targets(topology, moves, allowed)
            if _show_memory(operator, topology, moves) and not dry_run:
                require_allowed(
                    [Loss(Risk.EVICTION, "the keys do not fit", "Raise the limit, move fewer slots")], allowed
                )
    if dry_run:
        return
    confirm(f"Move {slot_count} slots?", yes or unfinished is not None)
    _try_save_request(operator, path, request)
    run_goals(operator, target, request.goals, max_rate, allows_eviction=Risk.EVICTION in allowed)
    delete_request(path)


def _resolve_request(topology: Topology, sources: Sequence[str], target_name: str, slot_count: int) -> ReshardRequest:
    """Resolve the arguments to node IDs, without planning any moves."""
    if not sources or "all" in sources:
        source_ids: tuple[str, ...] = ("all",)
    else:
        source_ids = tuple(sorted({topology.find_id(source) for source in sources}))
    return ReshardRequest(source_ids, topology.find_id(target_name), slot_count)


def _plan_moves(topology: Topology, requested: ReshardRequest) -> list[Move]:
    receiver = topology.find(requested.target)
    if not receiver.is_primary:
        raise PlanError(f"{receiver.address} is a replica: only primaries can receive slots")
    source_ids = requested.sources
    if source_ids == ("all",):
        source_ids = tuple(node_id for node_id, slots in topology.owned.items() if slots)
        source_ids = tuple(node_id for node_id in source_ids if node_id != receiver.node_id)
    return reshard_plan(topology.owned, source_ids, receiver.node_id, requested.slot_count)


def _require_safe_targets(topology: Topology, moves: Sequence[Move], allowed: Collection[Risk]) -> None:
    for move in moves:
        source, target = topology.members[move.source], topology.members[move.target]
        if problem := describe_replica_shortage(target):
            raise PlanError(f"{problem} Nothing was changed.")
        require_allowed(list_move_losses(topology, source, target), allowed)


def _show_goals(operator: Operator, topology: Topology, goals: Iterable[Goal]) -> None:
    for goal in goals:
        by_source: dict[str, list[int]] = {}
        for slot in goal.slots:
            by_source.setdefault(topology.owners.get(slot, ""), []).append(slot)
        for source, slots in by_source.items():
            owner = topology.members.get(source)
            where = "already there" if source in goal.shard_ids else f"from {owner.address if owner else 'no owner'}"
            operator.console.print(f"  {len(slots):>6} slots {where}: {format_slots(slots)}")


def _show_memory(operator: Operator, topology: Topology, moves: Sequence[Move]) -> list[str]:
    """Print how much memory the moves take, and print and return the warnings about limits."""
    moved = [(move, slots_bytes(topology.members[move.source], move.slots)) for move in moves]
    if total_bytes := sum(size_bytes for _, size_bytes in moved):
        operator.console.print(f"  their keys take about {format_bytes(total_bytes)}")
    warnings = [*find_memory_warnings(topology, moved)]
    for warning in warnings:
        operator.console.print(f"  {warning}", style="yellow")
    return warnings


def _try_save_request(operator: Operator, path: Path, request: ReshardRequest) -> None:
    try:
        save_request(path, request)
    except OSError as error:
        operator.console.print(
            f"cannot write {path} ({error.strerror}): this reshard cannot be resumed if it is interrupted",
            style="yellow",
        )


@contextmanager
def _bar(operator: Operator, total: int, what: str) -> Iterator[tuple[Bar, TaskID]]:
    columns = (
        TextColumn(what),
        BarColumn(),
        TextColumn("{task.completed}/{task.total} slots"),
        TextColumn("{task.fields[detail]}"),
        TimeElapsedColumn(),
    )
    with Bar(*columns, console=operator.console) as bar:
        yield bar, bar.add_task(what, total=total, detail="")


def run_goals(
    operator: Operator, target: Target, goals: Sequence[Goal], max_rate: int | None, *, allows_eviction: bool = False
) -> None:
    """Migrate the slots with a progress bar, then print a summary."""
    with _bar(operator, sum(len(goal.slots) for goal in goals), "moving") as (bar, task):
        printed = 0

        def tick(progress: Progress) -> None:
            nonlocal printed
            for event in progress.events[printed:]:
                bar.console.print(f"  {event}", style="yellow")
            printed = len(progress.events)
            bar.update(
                task,
                completed=progress.slots_done_before + progress.slots_moved,
                detail=f"{progress.keys_moved} keys, {progress.keys_per_s:,.0f} keys/s",
            )

        progress = Resharder(
            target.running_seeds(), target.access, goals, tick, max_rate or 0, allows_eviction=allows_eviction
        ).run()
    before = f" ({progress.slots_done_before} were already there)" if progress.slots_done_before else ""
    retries = f", {progress.retries} retries" if progress.retries else ""
    operator.console.print(
        f"{progress.slots_moved} slots{before} and {progress.keys_moved} keys moved in "
        f"{progress.elapsed_s:.1f} s, {progress.keys_per_s:,.0f} keys/s{retries}"
    )


def weight_value(text: str) -> tuple[str, float]:
    """Parse a NODE=WEIGHT option."""
    node, _, weight = text.rpartition("=")
    try:
        if node:
            return node, float(weight)
    except ValueError:
        pass
    raise click.BadParameter(f"'{text}' is not of the form NODE=WEIGHT")


@click.command()
@click.option(
    "--by", type=click.Choice(["slots", *METRICS]), default="slots", show_default=True, help="What to even out."
)
@click.option(
    "--sample",
    "sample_s",
    type=FiniteRange(0.1, 3600),
    metavar="SECONDS",
    help=f"How long --by cpu measures.  [default: {CPU_SAMPLE_S:g}]",
)
@click.option(
    "--weight",
    "weights",
    metavar="NODE=WEIGHT",
    multiple=True,
    type=weight_value,
    help="A primary's relative share (default 1). 0 empties it.",
)
@click.option(
    "--threshold",
    "threshold_percent",
    type=FiniteRange(0),
    help="Tolerated imbalance, in percent.  [default: 2, or 4 for memory and 20 for cpu]",
)
@click.option("--use-empty-primaries", is_flag=True, help="Give slots to primaries that have none.")
@click.option("--dry-run", is_flag=True, help="Show the moves without making them.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@allow_options(Risk.DATA)
@max_rate_option
@with_named_target
def rebalance(
    operator: Operator,
    target: Target,
    by: str,
    sample_s: float | None,
    weights: tuple[tuple[str, float], ...],
    threshold_percent: float | None,
    use_empty_primaries: bool,
    dry_run: bool,
    yes: bool,
    allowed: frozenset[Risk],
    max_rate: int | None,
) -> None:
    """Even out the primaries' slots, memory, keys or CPU time.

    It moves as little as it can. If it is interrupted, run it again.
    """
    if sample_s is not None and by != "cpu":
        raise click.UsageError("--sample applies only to --by cpu")
    metric = METRICS.get(by)
    if threshold_percent is None:
        threshold_percent = metric.threshold_percent if metric else REBALANCE_THRESHOLD_PERCENT
    with target.read() as topology:
        by_id = {topology.find(name).node_id: weight for name, weight in weights}
        owned = {
            node_id: slots
            for node_id, slots in topology.owned.items()
            if slots or use_empty_primaries or node_id in by_id
        }
        if metric:
            moves = _balance_load(operator, topology, owned, by_id, threshold_percent, metric, sample_s or CPU_SAMPLE_S)
        else:
            moves = _balance_slots(operator, topology, owned, by_id, threshold_percent)
        if not moves:
            return
        _require_safe_targets(topology, moves, allowed)
        goals = plan_goals(moves, topology)
    if dry_run:
        return
    confirm(f"Move {sum(len(move.slots) for move in moves)} slots?", yes)
    run_goals(operator, target, goals, max_rate)


def _balance_slots(
    operator: Operator,
    topology: Topology,
    owned: Mapping[str, Sequence[int]],
    weights: Mapping[str, float],
    threshold_percent: float,
) -> list[Move]:
    moves = rebalance_plan(owned, weights, threshold_percent)
    if not moves:
        operator.console.print(f"nothing to move: every primary is within {threshold_percent:g}% of its share")
    _show_moves(operator, topology, moves)
    if any(topology.members[move.target].memory_use for move in moves):
        _check_memory(operator, topology, moves, measure_slots(topology, KEYS))
    else:
        _show_memory(operator, topology, moves)
    return moves


def _balance_load(
    operator: Operator,
    topology: Topology,
    owned: Mapping[str, Sequence[int]],
    weights: Mapping[str, float],
    threshold_percent: float,
    metric: Metric,
    sample_s: float,
) -> list[Move]:
    with operator.console.status("measuring the slots"):
        usage = measure_slots(topology, metric, sample_s)
    balance = plan_balance(owned, usage, weights, threshold_percent)
    operator.console.print(render_balance(topology, metric, usage, balance))
    for line in describe_obstacles(topology, metric, usage, balance, threshold_percent):
        operator.console.print(line, style="yellow", markup=False, emoji=False)
    _show_moves(operator, topology, balance.moves)
    _check_memory(operator, topology, balance.moves, usage)
    return balance.moves


def _check_memory(
    operator: Operator, topology: Topology, moves: Sequence[Move], usage: Mapping[int, SlotUsage]
) -> None:
    size = format_bytes(sum(usage[slot].size_bytes for move in moves for slot in move.slots))
    operator.console.print(f"  their keys take about {size}" if moves else "nothing to move")
    require_capacity(topology, [(move, sum(usage[slot].size_bytes for slot in move.slots)) for move in moves])


def _show_moves(operator: Operator, topology: Topology, moves: Sequence[Move]) -> None:
    for move in moves:
        source, target = topology.members[move.source], topology.members[move.target]
        operator.console.print(f"  {len(move.slots):>6} slots from {source.address} to {target.address}")


@click.command(short_help="Repair slots that have no single owner, and stray keys.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--discard-hidden-copies",
    is_flag=True,
    help="If a key has different values on two nodes, delete the copy that clients do not get.",
)
@click.option(
    "--with-unreachable-primaries",
    is_flag=True,
    help="Reassign the slots of unreachable primaries. Needs --allow-data-loss.",
)
@allow_options(Risk.DATA)
@with_named_target
def fix(
    operator: Operator,
    target: Target,
    yes: bool,
    discard_hidden_copies: bool,
    with_unreachable_primaries: bool,
    allowed: frozenset[Risk],
) -> None:
    """Repair uncovered slots, open slots, conflicting owners and stray keys.

    Exits with 1 if some slots are still not served afterwards.
    """
    with target.read() as topology:
        if (stalled := find_stalled_slots(topology)) and not with_unreachable_primaries:
            raise OperatorError(
                f"slots {format_slots(sorted(stalled))} are migrating to an unreachable node. Start it, or give up the "
                "keys that it has with --with-unreachable-primaries --allow-data-loss"
            )
        with operator.console.status("checking all slots"):
            repairs = plan_repairs(topology, with_unreachable_primaries)
        if not repairs:
            operator.console.print("no slot needs a repair")
            _require_serving(target, timeout_s=0)
            return
        node = topology.members[repairs[0].owner]
        if node.is_pyredis and len(topology.views) == 1 and any(repair.assign for repair in repairs):
            raise OperatorError(
                f"{node.address} knows no other node, so giving it slots could form a second cluster. If it has lost "
                "its files, run `check` on another member. To form a cluster, use `create`. "
                "To repair a cluster of one node, use CLUSTER ADDSLOTSRANGE."
            )
        for line in describe_repairs(repairs):
            operator.console.print(line)
        if Risk.DATA not in allowed:
            require_allowed(_list_repair_losses(topology, repairs), allowed)
        confirm(f"Repair {len(repairs)} slots?", yes)
        if not yes:  # A primary or its replica may have returned while the question was open.
            with target.read() as now:
                if now.members.keys() != topology.members.keys() or repairs != plan_repairs(
                    now, with_unreachable_primaries
                ):
                    raise OperatorError("the cluster has changed meanwhile. Nothing was repaired. Run `fix` again.")
        overridden = topology.primaries if Risk.DATA in allowed else ()
        with allowing_data_loss(overridden), _bar(operator, len(repairs), "fixing") as (bar, task):
            outcome = fix_slots(topology, repairs, lambda _: bar.advance(task), discard_hidden=discard_hidden_copies)
    operator.console.print(
        f"{counted(outcome.slots_fixed, 'slot')} repaired, {counted(outcome.keys_moved, 'key')} moved"
    )
    _require_serving(target, FIX_RECOVERY_S)


def _list_repair_losses(topology: Topology, repairs: Sequence[SlotRepair]) -> Iterator[Loss]:
    stalled = find_stalled_slots(topology)
    given_up = [repair.slot for repair in repairs if repair.assign or repair.slot in stalled]
    if replica := find_stranded_replica(topology, given_up):
        stranded = f"the replica {replica.address} still has keys of these slots"
        yield Loss(Risk.DATA, stranded, "Promote it with `failover --force`")
    if lost := [slot for slot in given_up if slot in stalled or topology.owners.get(slot) in topology.unreachable]:
        problem = f"the keys that unreachable nodes have in slots {format_slots(lost)} would be lost"
        yield Loss(Risk.DATA, problem, "Start those nodes")
    if abandoned := find_abandoned_slots(topology, repairs):
        problem = f"any keys that an unreachable or removed node has in slots {format_slots(abandoned)} would be lost"
        yield Loss(Risk.DATA, problem, "Start their last owner, and add it with CLUSTER MEET if it was removed")
    if shared := [repair.slot for repair in repairs if repair.collect_from and repair.slot not in topology.owners]:
        problem = f"several nodes have keys in unowned slots {format_slots(shared)}, so clients could get old values"
        yield Loss(Risk.DATA, problem, "Send CLUSTER ADDSLOTS to their last owner")
    if topology.is_sync and not all(repair.only_closes for repair in repairs):
        yield unsafe_in_sync_mode("these repairs assign slots without a vote or move keys with MIGRATE")


def _require_serving(target: Target, timeout_s: float) -> None:
    outage: str | None = None

    def read_outage() -> str | None:
        nonlocal outage
        with target.read() as topology:
            outage = find_outage(topology)
        return outage

    try:
        wait_for(read_outage, timeout_s)
    except ClusterUnready:
        command = format_command("check", *target.where)
        raise OperatorError(f"the cluster is still down: {outage}. Run `{command}` for details.") from None

"""Apply the recovery rule to what the nodes report: choose a successor, protect the best copy and suggest remedies."""

from collections.abc import Collection, Iterator, Sequence

from pyredis_cluster.gossip.recovery.rule import choose

from .._util.terminal import counted
from ..errors import ClusterUnready, OperatorError
from .durability import unsafe_in_sync_mode
from .evictions import list_promotion_losses
from .losses import Loss, Risk, require_allowed
from .topology import Member, Topology, read_member
from .waiting import wait_for

CATCH_UP_TIMEOUT_S = 3.0

_TOOL_MAY_BE_CUT_OFF = (
    " that this tool can reach. A replica is still connected to the primary, so first check the tool's network, "
    "certificates and login"
)


def find_best_copy(members: Sequence[Member]) -> Member | None:
    """Return the node with the best copy among members of one shard, or None if there is none or one is loading."""
    winner = choose([member.copy for member in members]).winner
    return next((member for member in members if winner is not None and member.node_id == winner.node_id), None)


def choose_successor(topology: Topology, node_id: str, mode: str | None, *, allowed: Collection[Risk] = ()) -> Member:
    """Return the replica that `fail_over` would promote, or raise OperatorError if it would refuse."""
    replica = topology.members.get(node_id)
    if replica is None or replica.is_primary:
        replica = _choose_replica(topology, node_id, is_forced=bool(mode))
    if mode and not replica.allows_data_loss:
        require_allowed(_list_forced_losses(topology, replica, mode), allowed)
    if primary := topology.members.get(replica.myself.primary_id or ""):
        require_allowed(list_promotion_losses(replica, primary), allowed)
    if mode != "TAKEOVER" and replica.is_pyredis:
        _require_majority(topology, replica)
    return replica


def _require_majority(topology: Topology, replica: Member) -> None:
    """Reject an election that cannot be won, because each attempt stops the primary's writes."""
    voters = [view for view in replica.views.values() if view.is_voter]
    down = [view for view in voters if view.is_failing and view.node_id not in topology.members]
    if 2 * len(down) >= len(voters):
        names = ", ".join(sorted(topology.name_of(view.node_id) for view in down))
        raise OperatorError(
            f"{replica.address} cannot win an election, because {len(down)} of the {len(voters)} voters are down. "
            f"Start {names} first, or run `check` for other remedies."
        )


def _list_forced_losses(topology: Topology, replica: Member, mode: str) -> Iterator[Loss]:
    if replica.is_sync:
        if mode == "TAKEOVER":
            yield unsafe_in_sync_mode("a takeover bypasses the agreement on the in-sync set")
        if replica.sync_state != "in_sync":
            yield unsafe_in_sync_mode(f"{replica.address} is not in its shard's in-sync set")
    elif (best := find_best_copy(topology.shard_of(replica.myself.primary_id or ""))) is None:
        if not replica.link_up:
            yield Loss(Risk.DATA, f"a node that is still loading may have later data than {replica.address}")
    elif best.copy.position != replica.copy.position and not _catches_up(replica, best):
        yield Loss(Risk.DATA, f"{best.address} has later data than {replica.address}")
    elif (primary_id := replica.myself.primary_id) in topology.key_holders and primary_id not in topology.members:
        primary, keys = topology.name_of(primary_id), counted(replica.key_count, "key")
        problem = f"{primary} is unreachable, and may have later data than {replica.address}, which has {keys}"
        yield Loss(Risk.DATA, problem, f"Start {primary}")


def _catches_up(replica: Member, best: Member) -> bool:
    """Wait until a replica has the data that `best` had. A link that has been cut silently still counts as up."""

    def describe_lag() -> str | None:
        position = read_member(replica.connection).copy.position
        return None if position and best.copy.position and position >= best.copy.position else "it is behind"

    try:
        wait_for(describe_lag, CATCH_UP_TIMEOUT_S if replica.link_up else 0)
    except ClusterUnready:
        return False
    return True


def _choose_replica(topology: Topology, primary_id: str, *, is_forced: bool) -> Member:
    replicas = topology.replicas_of(primary_id)
    if not replicas:
        absent = topology.unreachable.get(primary_id)
        is_replica = absent is not None and not absent.view.is_primary
        raise OperatorError(str(absent) if is_replica else f"{topology.name_of(primary_id)} has no reachable replica")
    ready = [each for each in replicas if (each.sync_state == "in_sync" if each.is_sync else each.link_up)]
    if not is_forced:  # The replica catches up first, so its health matters more than its lag.
        ready = [each for each in ready if each.copy.is_healthy] or ready
    best = find_best_copy(replicas if is_forced and not topology.is_sync else ready or replicas)
    if best is None:
        raise OperatorError(f"a replica of {topology.name_of(primary_id)} is still loading its data. Try again later.")
    return best


def describe_irreplaceable(topology: Topology, replica: Member) -> str | None:
    """Return why a replica may have the only copy of some writes, or None if another node has them."""
    primary_id = replica.myself.primary_id
    if primary_id is None or not (replica.key_count or primary_id in topology.key_holders):
        return None
    primary = topology.members.get(primary_id)
    if primary is not None and (primary.state_ok or replica.link_up):
        return None
    best = find_best_copy([each for each in topology.shard_of(primary_id) if each is not replica])
    if best is not None and not replica.copy.is_better_than(best.copy):
        return None
    if primary is None:
        return f"{replica.address} has the best reachable copy of a shard whose primary is unreachable"
    return f"{replica.address} has more data than its restarted primary"


def describe_outages(topology: Topology) -> Iterator[str]:
    """Describe each shard without a reachable leader, with a remedy that keeps its best surviving copy."""
    for primary_id in topology.key_holders:
        primary, name = topology.members.get(primary_id), topology.name_of(primary_id)
        if primary is None or primary.lacks_leadership:
            doubt = _TOOL_MAY_BE_CUT_OFF if _seems_up_to_its_replicas(topology, primary_id) else ""
            yield f"the shard of {name} has no leader{doubt}. {_find_remedy(topology, primary_id)}"


def _seems_up_to_its_replicas(topology: Topology, primary_id: str) -> bool:
    absent = topology.unreachable.get(primary_id)
    if absent is None or absent.view.is_failing:
        return False
    return any(replica.link_up and replica.state_ok for replica in topology.replicas_of(primary_id))


def _find_remedy(topology: Topology, primary_id: str) -> str:
    primary, shard = topology.members.get(primary_id), topology.shard_of(primary_id)
    if not shard:
        return (
            "Start its nodes (in async mode, the replicas first). If they are gone for good, give up their keys with "
            "`fix --with-unreachable-primaries --allow-data-loss`."
        )
    best = find_best_copy(shard)
    if best is None:
        return "Wait until its nodes have loaded their data."
    voters = [each for each in topology.members.values() if primary_id in each.views]
    has_majority = 2 * len(voters) > len(topology.members) + len(topology.unreachable)
    needs_flag = topology.is_sync or primary is None
    options = ("--force" if has_majority else "--takeover") + " --allow-data-loss" * needs_flag
    promotion = f"run `failover {options} {best.address}`"
    if primary is None:
        absent = [each for each, node in topology.unreachable.items() if primary_id in (each, node.view.primary_id)]
        return (
            f"{best.address} has the best reachable copy. If no replica is elected, start "
            f"{', '.join(map(topology.name_of, absent))}, which may have later writes. Failing that, {promotion}."
        )
    if absent := [each for each in primary.awaited_ids if each in topology.unreachable]:
        return _suggest_start(topology, absent, "which may have later writes")
    if "damaged" in primary.info.get("cluster_data_flags", ""):
        repair = (
            f"{primary.address} has rejected its data files. Its log has the reason and a remedy. Stop it, and check "
            "its directory and volume. If the files are damaged, see what `inspect --repair` would keep."
        )
        return repair if best is primary else f"{repair} If {best.address} has more, {promotion}."
    if best is not primary:
        return f"{best.address} has more data than its restarted primary. If it is not elected, {promotion}."
    # A primary with keys cannot be removed. It has a remedy of its own.
    if not has_majority and (absent := sorted(topology.unreachable.keys() - set(topology.key_holders))):
        return _suggest_start(topology, absent, "to restore the majority")
    reason = primary.cluster_info.get("cluster_state_reason", "starting")
    return f"It reports: {reason}. Check its bus connections and its log."


def _suggest_start(topology: Topology, node_ids: Sequence[str], why: str) -> str:
    """Name no node to remove, because any unreachable node may have the last copy of its shard."""
    return (
        f"Start {', '.join(map(topology.name_of, node_ids))}, {why}. "
        "Only if a node's files are gone for good, remove that node with `del-node --allow-data-loss NODE`."
    )

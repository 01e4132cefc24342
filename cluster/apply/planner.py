"""Compare a spec with a cluster, and choose the next step. These functions are deterministic and do no I/O.

A step follows from the current state alone, so any process can continue the work of another.
"""

from collections.abc import Iterable, Iterator, Sequence

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.catalog import REBALANCING
from ..admin.placement import arrange_shards, choose_promotion, count_neighbors
from ..admin.plan import allocate_slots, rebalance_plan
from ..errors import ClusterUnready, PlanError
from .spec import ClusterSpec
from .state import ClusterState, Node
from .steps import (
    AssignSlots,
    Join,
    MoveSlots,
    Promote,
    Remove,
    Replicate,
    SetDurability,
    SetEntries,
    Step,
)

Layout = dict[Node, list[Node]]
"""The nodes that each shard should have, by its current primary."""


def choose_step(spec: ClusterSpec, state: ClusterState) -> Step | None:
    """Return the next step, or None if the cluster matches the spec.

    Raises:
        ClusterUnready: If no step is safe now. The message says what has to change first.
        PlanError: If the spec cannot be applied to this cluster.
    """
    return next(_list_by_urgency(spec, state), None)


def plan_steps(spec: ClusterSpec, state: ClusterState) -> Iterator[Step]:
    """Yield the steps to expect if nothing fails, and the running nodes catch up. Raises as `choose_step` does."""
    state = state.changed((node for node in state.nodes if node.is_up), is_admitted=True, problem="")
    for _ in range(10 * (len(state.nodes) + 1)):
        if (step := choose_step(spec, state)) is None:
            return
        yield step
        state = step.predict(state)
    raise AssertionError(f"the plan for {spec} does not end: {state}")


def _list_by_urgency(spec: ClusterSpec, state: ClusterState) -> Iterator[Step]:
    """Only the first step is taken, so each line may assume that those above it have nothing left to do."""
    require_authority(spec, state)
    unassigned = _find_unassigned(spec, state)
    if not state.owners:  # A new cluster has its users and its mode before it can accept a write.
        if missing := {name: value for name, value in spec.defaults.items() if name not in state.catalog}:
            yield SetEntries(missing)
        founder = next(node for node in state.nodes if node.is_member and not (node.is_witness or node.primary_id))
        _wait_for([founder.problem])
        yield AssignSlots(((founder, unassigned[0]),), spec.durability)

    # Restore redundancy, even while some nodes are down.
    if joining := tuple(node for node in state.nodes if not node.is_member):
        yield from _protect_majority(state, len(joining))
        yield Join(joining)
    layout = _lay_out(spec, state)
    # A replica that the cluster has not declared failed may work, and be unreachable only for this process.
    in_doubt = {node.primary_id for node in state.nodes if node.is_listed and not (node.is_up or node.is_failed)}
    transfers = [(node, primary) for node, primary in _list_transfers(layout) if primary.id not in in_doubt]
    if free := [(node, primary) for node, primary in transfers if not _holds_copy(state, node)]:
        yield Replicate(tuple(free))
    yield from (Replicate((pair,)) for pair in transfers if _can_spare(state, pair[0], spec.replicas))
    yield from _protect_departing(spec, state, layout)
    yield from (Remove(node) for node in state.nodes if node.is_failed and not node.is_listed)

    # Everything else needs a healthy cluster.
    _wait_for([*state.silent, *(node.problem for node in state.nodes if node.is_listed or not node.is_up)])
    if unassigned and len(layout) == spec.shards:
        yield AssignSlots(tuple(zip((node for node in layout if not node.slots), unassigned, strict=True)))
    if spec.durability and state.is_sync != (spec.durability == "sync"):
        yield SetDurability(spec.durability)
    yield from _raise_replica_minimums(spec, state)
    yield from _retire(spec, state, layout)
    yield from _divide_slots(spec, state, layout)
    # Half of a swap leaves one shard a replica short. The other half then counts as a repair.
    yield from (Replicate((pair,)) for pair in transfers if _can_spare(state, pair[0], state.min_sync_replicas))
    candidates = [[each for each in state.shard_of(node) if each.may_lead or each.slots] for node in layout]
    _wait_for(f"{node} is not listed, but no node can take its place" for node in state.nodes if not node.is_listed)
    if replica := choose_promotion(candidates):
        yield Promote(replica)
    _wait_for(f"moving {node} to a better shard would stop writes. List a spare node." for node, _ in transfers)


def _wait_for(problems: Iterable[str]) -> None:
    if problem := next(filter(None, problems), None):
        raise ClusterUnready(problem)


def require_authority(spec: ClusterSpec, state: ClusterState) -> None:
    """Raise as `choose_step` does if the state rules out every change."""
    voters = [node for node in state.nodes if node.is_member]
    if not state.owners or (len(voters) == 1 and not spec.name):
        _wait_for(f"{each}. It may belong to an existing cluster, so no new one is formed." for each in state.silent)
    absent = [node for node in voters if not node.is_up]
    if 2 * len(absent) >= len(voters):
        raise ClusterUnready(
            f"no majority of the {len(voters)} members is reachable, so nothing is changed. "
            f"Start or reconnect {', '.join(map(str, absent))}, or see `check`. {' '.join(state.silent[:1])}".strip()
        )
    _wait_for(state.conflicts)
    witnesses = sum(node.is_witness and node.is_listed for node in state.nodes)
    if len(spec.nodes) - witnesses < (needed := spec.shards * (1 + spec.replicas)):
        raise PlanError(f"nodes: these shards and replicas need {needed} that are not witnesses")


def _find_unassigned(spec: ClusterSpec, state: ClusterState) -> list[tuple[int, int]]:
    """Return the ranges that a new cluster has yet to assign. Slots that have lost their owner are left to `fix`."""
    owners, ranges = state.owners, allocate_slots(spec.shards)
    if (missing := SLOT_COUNT - sum(len(node.slots) for node in owners)) <= 0:
        return []
    is_on_course = [node.slots for node in owners] == [(*range(low, high + 1),) for low, high in ranges[: len(owners)]]
    if not is_on_course:
        raise ClusterUnready(f"the cluster of {owners[0]} has {missing} slots without an owner. Run `fix`.")
    strangers = (node for node in state.nodes if not node.is_listed and not node.is_failed)
    _wait_for(f"a listed node belongs to another cluster, with {node}" for node in strangers)
    return ranges[len(owners) :]


def _raise_replica_minimums(spec: ClusterSpec, state: ClusterState) -> Iterator[Step]:
    """Make writes depend on more replicas only once every shard has them in sync."""
    available = min(sum(each.is_ready for each in state.shard_of(node)[1:]) for node in state.owners)
    for name, count in spec.replica_minimums.items():
        if int(state.catalog.get(name, 0)) < count <= available:
            yield SetEntries({name: str(count)})


def _protect_majority(state: ClusterState, joining: int) -> Iterator[Step]:
    """Remove the members that are gone first, if the majority would otherwise depend on the joining nodes."""
    # 1. C restarts empty, and joins as D. 2. It restarts empty again. 3. A and B are no majority beside C and D.
    members = [node for node in state.nodes if node.is_member]
    if 2 * sum(node.is_up for node in members) <= len(members) + joining:
        gone = [node for node in members if not (node.is_up or node.is_listed)]
        yield from (Remove(node) for node in gone if node.is_failed)
        _wait_for(node.problem for node in gone)


def _lay_out(spec: ClusterSpec, state: ClusterState) -> Layout:
    """Choose the shards to keep or start, and their nodes. A shard that is being drained keeps its own."""
    usable = [node for node in state.nodes if node.is_usable]
    members = {
        node: [each for each in state.shard_of(node) if each in usable] for node in state.nodes if not node.primary_id
    }

    # Draining only strengthens this choice, and a failure does not change it.
    owners = sorted(state.owners, key=lambda node: (-_count_listed(state.shard_of(node)), -len(node.slots)))
    primaries = sorted(owners[: spec.shards], key=lambda node: node.slots[0])
    empty = [node for node in usable if not node.primary_id and not node.slots]
    is_short = len(usable) < spec.shards * (1 + spec.replicas)  # Then the shards that have data come first.
    while empty and len(primaries) < spec.shards and not is_short:
        primaries.append(min(empty, key=lambda node: (-len(members[node]), count_neighbors(node, primaries))))
        empty.remove(primaries[-1])

    taken = {each for node in (*owners, *primaries) for each in members[node]}
    shards = [sorted(members[node], key=lambda each: not each.is_ready) for node in primaries]
    spares = [node for node in usable if node not in taken]
    keeps_spares = spec.keeps_spares or len(primaries) < spec.shards
    arranged = arrange_shards(shards, spares, primaries, 1 + spec.replicas, keeps_spares=keeps_spares)
    return dict(zip(primaries, arranged, strict=True))


def _count_listed(nodes: Sequence[Node]) -> int:
    return sum(node.is_listed for node in nodes)


def _list_transfers(layout: Layout) -> Iterator[tuple[Node, Node]]:
    """Yield each node that should follow another primary, with that primary."""
    for primary, nodes in layout.items():
        yield from (
            (node, primary) for node in nodes if node.is_admitted and primary.id not in (node.id, node.primary_id)
        )


def _holds_copy(state: ClusterState, node: Node) -> bool:
    return bool(state.shard_of(node)[0].slots)


def _can_spare(state: ClusterState, node: Node, replicas: int) -> bool:
    """Return whether, without a node, its shard has a working primary and this many replicas in sync."""
    primary, *others = state.shard_of(node)
    staying = sum(each.is_ready and each != node for each in others)
    return not primary.slots or (primary != node and primary.is_ready and staying >= replicas)


def _protect_departing(spec: ClusterSpec, state: ClusterState, layout: Layout) -> Iterator[Step]:
    """Give the remaining spares to shards that lack a replica while they are drained, which may take long."""
    unplaced = (node for node in state.nodes if not any(node in nodes for nodes in layout.values()))
    spares = [each for each in unplaced if each.is_usable and each.is_ready and not _holds_copy(state, each)]
    for primary in (node for node in state.owners if node not in layout):
        if spares and len(copies := [each for each in state.shard_of(primary) if each.is_up]) <= spec.replicas:
            yield Replicate(((min(spares, key=lambda node: count_neighbors(node, copies)), primary),))


def _retire(spec: ClusterSpec, state: ClusterState, layout: Layout) -> Iterator[Step]:
    """Remove the members that are not listed and the surplus replicas, once others have taken their places."""
    for primary in (node for node in layout if not node.is_listed):
        successors = [node for node in state.shard_of(primary) if node in layout[primary] and node.may_lead]
        others = [node for node in layout if node.is_listed]
        yield from map(Promote, sorted(successors, key=lambda node: count_neighbors(node, others)))
    placed = {node for nodes in layout.values() for node in nodes}
    for node in sorted(state.nodes, key=lambda node: (node.is_listed, not node.primary_id)):
        is_surplus = node.primary_id and node not in placed and len(state.owners) <= spec.shards
        if (is_surplus or not node.is_listed) and _can_spare(state, node, spec.replicas):
            yield Remove(node)


def _divide_slots(spec: ClusterSpec, state: ClusterState, layout: Layout) -> Iterator[Step]:
    if len(layout) < spec.shards:
        raise ClusterUnready("no node can be spared for another shard. List an empty one.")
    if state.catalog.get(REBALANCING) == "yes":
        nodes = [*layout, *state.owners]
        weights = {node.id: float(node in layout) for node in nodes}
        if moves := rebalance_plan({node.id: node.slots for node in nodes}, weights, threshold_percent=0):
            yield MoveSlots(tuple(moves), {node.id: str(node) for node in nodes}, spec.max_bytes_per_s)
        yield SetEntries({REBALANCING: "no"})
    elif len(state.owners) != spec.shards:
        yield SetEntries({REBALANCING: "yes"})

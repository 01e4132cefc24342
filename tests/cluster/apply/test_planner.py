"""The planner on random clusters, with each step's own prediction in place of the nodes."""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from itertools import product
from random import Random

import pytest
from pyredis_cluster.admin.placement import Location
from pyredis_cluster.admin.plan import Address, allocate_slots
from pyredis_cluster.apply.planner import choose_step, plan_steps
from pyredis_cluster.apply.spec import ClusterSpec
from pyredis_cluster.apply.state import ClusterState, Node
from pyredis_cluster.apply.steps import AssignSlots, Join, MoveSlots, Promote, Remove, Replicate
from pyredis_cluster.errors import ClusterUnready

SLOTS = 60


@pytest.fixture(autouse=True)
def few_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("admin.plan", "apply.planner"):
        monkeypatch.setattr(f"pyredis_cluster.{name}.SLOT_COUNT", SLOTS)
    monkeypatch.setattr("pyredis_cluster.apply.steps.SLOTS_PER_STEP", 7)


def generate(rng: Random, old_shards: int) -> tuple[ClusterSpec, ClusterState]:
    """Return a spec, and a cluster with any layout, or with no shards a new one."""
    shards, replicas, zones, hosts = rng.randint(1, 4), rng.randint(0, 2), rng.randint(1, 3), rng.randint(1, 4)
    listed = shards * (1 + replicas) + rng.choice([0, 0, 1, 3])
    nodes = []
    for index in range(max(listed, old_shards) + rng.choice([0, 0, 2]) * bool(old_shards)):
        zone = str(rng.randrange(zones))
        location = Location(zone, f"{zone}.{rng.randrange(hosts)}")
        nodes.append(Node(str(index), Address(location.host, index), location, is_listed=index < listed))
    addresses = tuple(node.address for node in nodes[:listed] if node.address)
    spec, state = ClusterSpec(shards, replicas, addresses, keeps_spares=rng.random() < 0.7), ClusterState(tuple(nodes))
    if not old_shards:
        return spec, state.changed(nodes[1:], is_member=False)
    rng.shuffle(nodes)
    state = AssignSlots(tuple(zip(nodes, allocate_slots(old_shards), strict=False))).predict(state)
    for node in nodes[old_shards:]:
        if rng.random() < 0.8:
            state = state.changed([node], primary_id=rng.choice(nodes[:old_shards]).id)
        elif node.is_listed:
            state = state.changed([node], is_member=rng.random() < 0.5)
    return spec, replace(state, min_sync_replicas=0)


def converge(spec: ClusterSpec, state: ClusterState) -> ClusterState:
    """Take all steps, and check that none gives up slots or a needed copy, or undoes another."""
    seen = {state.nodes: 0}
    while step := choose_step(spec, state):
        after = (step.first_part() if isinstance(step, MoveSlots) else step).predict(state)
        slots = [slot for node in after.owners for slot in node.slots]
        assert len(slots) == len({*slots}) >= sum(len(node.slots) for node in state.owners)
        assert not any(node.primary_id for node in after.owners)
        if isinstance(step, MoveSlots) and any(
            each.is_listed and not state.shard_of(each)[0].slots for each in state.nodes
        ):
            assert len(state.owners) <= spec.shards or min(map(len, map(state.shard_of, state.owners))) > spec.replicas
        for owner in state.owners if isinstance(step, Remove | Replicate) else ():
            copies_before, copies = (sum(node.is_up for node in each.shard_of(owner)) for each in (state, after))
            may_swap = isinstance(step, Replicate) and all(node.is_up for node in state.nodes)
            assert copies >= min(copies_before, 1 + (state.min_sync_replicas if may_swap else spec.replicas))
        if isinstance(step, Join) and any(node.is_failed and not node.is_listed for node in state.nodes):
            working = sum(node.is_member and node.is_up for node in state.nodes)
            assert 2 * working > sum(node.is_member for node in after.nodes), "the majority needs a new node"
        assert after.nodes not in seen or after.catalog != state.catalog, "a cycle"
        seen[after.nodes], state = len(seen), after
    return state


def crowding(nodes: Iterable[Node]) -> list[int]:
    locations = [node.location for node in nodes]
    return [sum(count**2 for count in Counter(each[:depth] for each in locations).values()) for depth in (1, 2)]


@pytest.mark.parametrize("seeds", [range(300), pytest.param(range(300, 10_000), marks=pytest.mark.long)])
def test_any_cluster_reaches_an_optimal_layout(seeds: range) -> None:
    for seed in seeds:
        print("seed", seed)
        spec, start = generate(Random(seed), seed % 5)
        state = converge(spec, start)
        shards = [state.shard_of(node) for node in state.owners]
        assert [node.address for node in state.nodes if node.is_member] == [*spec.nodes]
        assert [len(node.slots) for node in state.owners] == [SLOTS // spec.shards] * spec.shards
        assert sum(map(len, shards)) == (spec.shards * (1 + spec.replicas) if spec.keeps_spares else len(spec.nodes))
        for domain in {node.location[:depth] for node in state.nodes for depth in (0, 1, 2)}:
            shares = [sum(node.location[: len(domain)] == domain for node in shard) for shard in shards]
            assert max(shares) - min(shares) <= 1, domain
        assert crowding(state.owners)[0] == min(map(crowding, product(*shards)))[0]
        if len({node.location.zone for node in state.nodes}) == 1:
            assert crowding(state.owners) == min(map(crowding, product(*shards)))


def test_only_repairs_are_made_while_listed_nodes_are_down() -> None:
    for rng in map(Random, range(300)):
        spec, state = generate(rng, rng.randint(1, 4))
        down = [node for node in state.nodes if node.primary_id and rng.random() < 0.4]
        state = replace(state, min_sync_replicas=rng.randint(0, spec.replicas))
        state = state.changed(down, is_up=False, is_failed=True, problem="down")
        with suppress(ClusterUnready):
            converge(spec, state)
        with suppress(ClusterUnready):
            for step in plan_steps(spec, state):
                assert 2 * len(down) < sum(node.is_member for node in state.nodes), "a minority acts"
                if any(node.is_listed for node in down):
                    assert not isinstance(step, MoveSlots | Promote)
                    assert not (isinstance(step, Remove) and (step.node.is_listed or step.node.is_up))


def test_no_cluster_is_formed_while_a_node_is_silent() -> None:
    spec, state = generate(Random(1), 0)
    with pytest.raises(ClusterUnready, match="no new one is formed"):
        choose_step(spec, replace(state, silent=("a:1 does not answer",)))

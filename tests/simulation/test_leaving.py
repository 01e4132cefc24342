"""A node that leaves its shard gives up its copy only if another node has its writes."""

from random import Random

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.member import ClusterNode
from pyredis_cluster.gossip.recovery.copies import Copies

from tests.simulator.cluster import Simulation
from tests.simulator.hosts import SimNode
from tests.simulator.moves import SlotMove

from .test_elections import created, primaries, replicas_of


def inject_fault(simulation: Simulation, node: SimNode, rng: Random, duration_ms: int) -> None:
    fault = rng.choice(["crash", "empty disk", "old disk", "isolation", "stalled link"])
    if fault == "isolation":
        others = [each for each in simulation.nodes if each is not node]
        simulation.cut([node], others, duration_ms)
        simulation.cut(others, [node], duration_ms)
    elif fault == "stalled link":
        node.replication.stall(duration_ms)
    else:
        simulation.crash(node)
        if fault == "empty disk":
            node.lose_data()
        elif fault == "old disk":
            node.lose_writes(3)
        simulation.at(simulation.now_ms + duration_ms, simulation.restart, node)


def leave_shard(seed: int, *, with_faults: bool) -> list[bool]:
    """Move a replica or drain its shard, check each node that leaves, and return whether its copy was released."""
    rng = Random(seed)
    simulation = created(seed, 6, 1, replica_no_failover=rng.random() < 0.5, require_full_coverage=False)
    primary, target = primaries(simulation)[:2]
    (replica,) = replicas_of(simulation, primary)
    decisions: list[bool] = []
    on_following = Copies.on_following

    def check(copies: Copies, new_primary: ClusterNode) -> None:
        on_following(copies, new_primary)
        decisions.append(copies.is_released())
        (node,) = (each for each in simulation.nodes if each.core and each.core.copies is copies)
        shard_id, own = node.data.shard_id, node.position_in(node.data.shard_id)
        others = [each.position_in(shard_id) for each in simulation.nodes if each is not node]
        is_kept = (node is primary and simulation.moves) or max(others) >= own
        assert is_kept or not copies.is_released(), f"seed {seed}: {node.index} had the last copy"

    for _ in range(5):
        primary.write()
        simulation.run(50)
    if with_faults:
        inject_fault(simulation, replica, rng, rng.choice([100, 8000, 8000]))
        inject_fault(simulation, primary, rng, rng.choice([100, 100, 8000]))
    simulation.run(rng.uniform(2000, 9000))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Copies, "on_following", check)
        if seed % 2 and replica.running and not replica.live_core().myself.is_primary:
            admin.replicate(replica.live_core(), target.id, has_keys=True, now_ms=replica.clock())
            replica.apply()
        elif primary.serves_writes():
            SlotMove(simulation, primary, target, primary.live_core().myself.owned).start(stream_ms=0)
        simulation.run(8000)
    return decisions


@pytest.mark.parametrize("seed", range(6))
def test_planned_move_releases_the_copy(seed: int) -> None:
    assert set(leave_shard(seed, with_faults=False)) == {True}


@pytest.mark.parametrize("seeds", [30, pytest.param(1000, marks=pytest.mark.long)])
def test_last_copy_is_never_released(seeds: int) -> None:
    assert {each for seed in range(seeds) for each in leave_shard(seed, with_faults=True)} == {False, True}


def test_releasing_every_copy_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Copies, "is_redundant", lambda copies: True)
    with pytest.raises(AssertionError, match="had the last copy"):
        test_last_copy_is_never_released(30)


@pytest.mark.parametrize("is_drained", [False, True])
def test_crash_of_the_other_copy_before_the_sync_ends_the_release(is_drained: bool) -> None:
    simulation = created(1, 6, 1, replica_no_failover=True)
    primary, target = primaries(simulation)[:2]
    (replica,) = replicas_of(simulation, primary)
    replica.replication.stall()
    if is_drained:
        SlotMove(simulation, primary, target, primary.live_core().myself.owned).start(stream_ms=0)
    else:
        admin.replicate(replica.live_core(), target.id, has_keys=True, now_ms=replica.clock())
        replica.apply()
    is_released = replica.live_core().copies.is_released
    simulation.run_until(is_released, 1000, "left")
    for action in (simulation.crash, simulation.restart):
        action(target if is_drained else primary)
        simulation.run(3000)
        assert not is_released()

"""The invariants hold in simulated clusters under random faults.

Replay a failure with `python -m tests.simulator --seed N --nodes ... --trace`.
"""

import os
import subprocess
import sys
from dataclasses import replace

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.config import ClusterConfig

from tests.simulator.cluster import Simulation
from tests.simulator.faults import Faults
from tests.simulator.hosts import SimNode
from tests.simulator.moves import SlotMove
from tests.simulator.runs import random_run
from tests.support.requirements import ROOT

MINUTE_MS = 60_000.0
SHAPES = [(6, 1), (3, 2), (4, 1), (2, 1), (9, 2)]
"""Nodes, and replicas of each primary."""


def created(seed: int, nodes: int = 6, replicas: int = 1, **config: object) -> Simulation:
    simulation = Simulation(seed, nodes, replicas, ClusterConfig(**config))  # type: ignore[arg-type]
    simulation.create()
    return simulation


def primary(simulation: Simulation) -> SimNode:
    return next(node for node in simulation.nodes if node.core is not None and node.core.myself.owned)


def outage_ms(simulation: Simulation, limit_ms: float) -> float:
    """Return the time until a successor is promoted."""
    before = simulation.report.promotions
    return simulation.run_until(lambda: simulation.report.promotions > before, limit_ms, "failed over")


@pytest.mark.parametrize(("nodes", "replicas"), SHAPES)
@pytest.mark.parametrize("seed", range(6))
def test_a_cluster_survives_a_minute_of_all_faults(seed: int, nodes: int, replicas: int) -> None:
    simulation = Simulation(seed, nodes, replicas, ClusterConfig(), Faults.all())
    simulation.create()
    simulation.run_with_faults(MINUTE_MS)


@pytest.mark.parametrize("seed", [*range(1, 7), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(7, 60))])
def test_sync_mode_recovers_from_all_faults(seed: int) -> None:
    random_run(seed, 0.5, "all", "sync").play()


@pytest.mark.parametrize("seed", range(10))
def test_an_empty_shard_ends_with_one_primary_after_a_minute_of_faults(seed: int) -> None:
    faults = replace(Faults.all(), reshards=0)
    simulation = Simulation(seed, 9, 2, ClusterConfig(allow_replica_migration=False), faults)
    simulation.create()
    source, target = simulation.nodes[:2]
    assert source.core is not None
    shard_id = source.core.myself.record.shard_id
    assert SlotMove(simulation, source, target, source.core.myself.owned).start(stream_ms=0)
    simulation.run_until(simulation.is_stable, 5000, "emptied")
    simulation.run_with_faults(MINUTE_MS)
    shard = primary(simulation).core.member_index.shard(shard_id)  # type: ignore[union-attr]
    assert sum(node.is_primary for node in shard) == min(1, len(shard))


@pytest.mark.system
def test_trace_is_independent_of_the_process_and_its_hash_seed() -> None:
    command = [sys.executable, "-m", "tests.simulator", "--seed", "11", "--minutes", "0.5"]
    runs = [
        subprocess.check_output(command, cwd=ROOT, env={**os.environ, "PYTHONHASHSEED": seed}) for seed in ("1", "2")
    ]
    assert b"trace" in runs[0]
    assert runs[0] == runs[1]


def test_a_killed_primary_is_replaced_within_half_a_second_at_the_median() -> None:
    outages = []
    for seed in range(20):
        simulation = created(seed)
        simulation.run(simulation.rng.uniform(500, 2000))
        simulation.crash(primary(simulation))
        outages.append(outage_ms(simulation, 1500))
    outages.sort()
    assert outages[10] < 300
    assert outages[-1] < 1000


def test_a_stopped_primary_is_replaced_within_three_and_a_half_seconds_and_not_before_two() -> None:
    for seed in range(10):
        simulation = created(seed)
        simulation.run(simulation.rng.uniform(500, 2000))
        simulation.pause(primary(simulation), 20_000)
        assert outage_ms(simulation, 3500) >= 2000


@pytest.mark.parametrize("seed", range(5))
def test_briefly_busy_primary_keeps_its_role(seed: int) -> None:
    simulation = created(seed)
    for _ in range(5):
        simulation.run(1000)
        simulation.pause(primary(simulation), 1500)
        simulation.run(2500)
    assert not simulation.report.promotions
    simulation.run_until(simulation.is_healthy, 3000, "recovered")


@pytest.mark.parametrize("seed", range(5))
def test_two_of_three_primaries_killed_at_once_are_both_replaced(seed: int) -> None:
    simulation = created(seed)
    simulation.run(2000)
    for node in [node for node in simulation.nodes if node.core is not None and node.core.myself.owned][:2]:
        simulation.crash(node)
    simulation.run_until(lambda: simulation.report.promotions == 2, 2500, "failed over")


def test_one_shard_with_two_replicas_fails_over() -> None:
    simulation = created(3, nodes=3, replicas=2)
    simulation.run(1000)
    simulation.crash(primary(simulation))
    assert outage_ms(simulation, 1500) < 1500


def test_lone_replica_is_not_promoted_and_lone_primary_continues() -> None:
    simulation = created(3, nodes=2, replicas=1)
    first, second = simulation.nodes
    simulation.crash(second)
    simulation.run(10_000)
    assert first.serves_writes()
    simulation.restart(second)
    simulation.run_until(simulation.is_healthy, 10_000, "recovered")
    simulation.crash(first)
    simulation.run(10_000)
    assert not simulation.report.promotions


@pytest.mark.parametrize("seed", range(10))
def test_isolated_primary_stops_before_its_successor_starts(seed: int) -> None:
    simulation = created(seed)
    simulation.run(simulation.rng.uniform(500, 2000))
    alone = primary(simulation)
    others = [node for node in simulation.nodes if node is not alone]
    simulation.cut([alone], others, 10_000)
    simulation.cut(others, [alone], 10_000)
    outage_ms(simulation, 4000)
    assert simulation.report.overlaps == 0
    assert not alone.serves_writes()


@pytest.mark.parametrize("seed", range(5))
def test_a_manual_failover_loses_no_write(seed: int) -> None:
    simulation = created(seed)
    simulation.run(1000)
    old = primary(simulation)
    (new,) = [node for node in simulation.nodes if node.core is not None and node.core.myself.primary_id == old.id]
    assert new.core is not None
    admin.failover(new.core, "", new.clock())
    new.apply()
    outage_ms(simulation, 500)
    assert new.offset() >= old.offset()
    simulation.run_until(simulation.is_healthy, 3000, "recovered")
    assert old.core is not None
    assert old.core.myself.primary_id == new.id


def test_rolling_restart_causes_no_failover() -> None:
    simulation = created(5)
    simulation.run(1000)
    for node in simulation.nodes:
        simulation.crash(node)
    for node in simulation.nodes:
        simulation.run(400)
        simulation.restart(node)
    simulation.run_until(simulation.is_healthy, 10_000, "recovered")
    assert not simulation.report.promotions


def test_a_forgotten_node_stays_away() -> None:
    simulation = created(2)
    gone = simulation.nodes[5]
    for node in simulation.nodes[:1]:
        assert node.core is not None
        admin.forget(node.core, gone.id, node.clock())
        node.apply()
    simulation.run(5000)
    assert all(gone.id not in node.core.nodes for node in simulation.nodes[:5] if node.core is not None)


def test_fifty_nodes_agree_on_a_failure_and_its_outcome() -> None:
    simulation = created(1, nodes=50)
    simulation.run(1000)
    victim = primary(simulation)
    simulation.crash(victim)
    outage_ms(simulation, 3000)
    simulation.restart(victim)
    simulation.run_until(simulation.is_healthy, 10_000, "recovered")


def test_return_to_an_earlier_primary_discards_the_replication_history() -> None:
    simulation = created(4)
    first = primary(simulation)
    (second,) = [node for node in simulation.nodes if node.core and node.core.myself.primary_id == first.id]
    for new in (second, first):
        assert new.core is not None
        before = simulation.report.promotions
        admin.failover(new.core, "", new.clock())
        new.apply()
        simulation.run_until(lambda known=before: simulation.report.promotions > known, 1000, "failed over")
        simulation.run_until(lambda: simulation.is_replicating() and simulation.is_healthy(), 5000, "recovered")
    assert first.core is not None and second.core is not None
    simulation.run(100)
    for node in (first, second):
        assert node.position()[:2] == (first.core.myself.record.shard_id, first.core.myself.config_epoch)

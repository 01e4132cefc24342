"""Elections in simulated clusters: concurrent, after restarts, and in very small clusters."""

import random
from collections import Counter
from itertools import permutations

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.config import ClusterConfig

from tests.simulator.cluster import Simulation
from tests.simulator.disk import Dataset
from tests.simulator.hosts import SimNode
from tests.simulator.moves import SlotMove


def created(seed: int, nodes: int, replicas: int, **config: object) -> Simulation:
    simulation = Simulation(seed, nodes, replicas, ClusterConfig(**config))  # type: ignore[arg-type]
    simulation.create()
    simulation.run(1000)
    return simulation


def primaries(simulation: Simulation) -> list[SimNode]:
    return [node for node in simulation.nodes if node.core is not None and node.core.myself.owned]


def replicas_of(simulation: Simulation, primary: SimNode) -> list[SimNode]:
    return [node for node in simulation.nodes if node.core and node.core.myself.primary_id == primary.id]


def expect_promotions(simulation: Simulation, count: int, limit_ms: float) -> None:
    simulation.run_until(lambda: simulation.report.promotions >= count, limit_ms, "failed over")


def test_mass_failure_is_handled_with_few_epoch_conflicts() -> None:
    simulation = Simulation(1, 48, 1)
    simulation.assemble()
    simulation.run(500)
    for node in primaries(simulation)[:12]:
        simulation.crash(node)
    expect_promotions(simulation, 12, 1000)
    outcomes = [outcome for node in simulation.nodes if node.core for outcome in node.core.stats.election_outcomes]
    assert outcomes.count("won") == 12
    assert len(outcomes) < 24


@pytest.mark.parametrize(("nodes", "replicas", "dead"), [(3, 2, 1), (4, 1, 1), (6, 1, 2)])
def test_restarted_cluster_waits_for_missing_primaries(nodes: int, replicas: int, dead: int) -> None:
    simulation = created(4, nodes, replicas)
    lost = primaries(simulation)[:dead]
    for node in simulation.nodes:
        simulation.crash(node)
    simulation.run(500)
    for node in simulation.nodes:
        if node not in lost:
            simulation.restart(node)
    simulation.run(15_000)
    for node in lost:
        simulation.restart(node)
    simulation.run_until(simulation.is_healthy, 5_000, "healthy")
    assert simulation.report.promotions == 0


@pytest.mark.parametrize("seed", range(12))
def test_best_replica_wins_when_the_rest_of_its_shard_restarts(seed: int) -> None:
    simulation = created(seed, 3, 2)
    (primary,) = primaries(simulation)
    stale, best = [node for node in simulation.nodes if node is not primary][:: (-1) ** seed]
    simulation.crash(stale)
    simulation.run(1000)
    simulation.crash(primary)
    simulation.run(500 * seed)
    simulation.restart(stale)
    primary.lose_data()
    simulation.restart(primary)
    simulation.run_until(simulation.is_healthy, 15_000, "healthy")
    assert primaries(simulation) == [best]


@pytest.mark.parametrize("order", [*permutations(range(3))], ids=str)
@pytest.mark.parametrize("gap_ms", [0, 100, 700])
def test_best_replica_wins_in_any_start_order(order: tuple[int, ...], gap_ms: int) -> None:
    simulation = created(gap_ms, 9, 2)
    primary = primaries(simulation)[0]
    stale, best = replicas_of(simulation, primary)
    shard = [stale, best, primary]
    for node in shard:
        simulation.crash(node)
        simulation.run(1000)
    primary.lose_data()
    for index in order:
        simulation.restart(shard[index])
        simulation.run(gap_ms)
    simulation.run_until(simulation.is_healthy, 15_000, "healthy")
    assert best in primaries(simulation)


def run_until_stable(simulation: Simulation) -> None:
    simulation.run_until(lambda: simulation.is_healthy() and simulation.is_replicating(), 15_000, "stable")
    simulation.run(500)


class ShardHistory:
    """A shard of three whose members save snapshots, fail over and restart at random."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.simulation = created(seed, self.rng.choice([3, 9]), 2, allow_replica_migration=False)
        self.last_saver = first = primaries(self.simulation)[0]
        self.nodes = [first, *replicas_of(self.simulation, first)]
        self._snapshots = {node: Dataset() for node in self.nodes}
        self._saved_configs = {node: node.nodes_file.text for node in self.nodes}

    def primary(self) -> SimNode:
        (primary,) = set(self.nodes) & set(primaries(self.simulation))
        return primary

    def save(self, node: SimNode | None = None) -> None:
        self.last_saver = node or self.rng.choice(self.nodes)
        self._snapshots[self.last_saver] = self.last_saver.saved_data()
        self._saved_configs[self.last_saver] = self.last_saver.nodes_file.text

    def fail_over(self) -> None:
        simulation = self.simulation
        assert simulation.operator.fail_over(self.rng.choice(replicas_of(simulation, self.primary())), "")
        expect_promotions(simulation, simulation.report.promotions + 1, 5000)

    def reshard(self) -> None:
        """Import or export a slot, if there is another shard."""
        simulation, primary = self.simulation, self.primary()
        if others := [node for node in primaries(simulation) if node is not primary]:
            source, target = self.rng.sample([primary, others[0]], 2)
            assert SlotMove(simulation, source, target, source.served & -source.served).start(10)
            simulation.run_until(lambda: not simulation.moves, 5000, "moved")

    def isolate_primary(self) -> None:
        """Let the primary save a tail that the shard discards. Its offset can exceed that of later snapshots."""
        simulation, primary = self.simulation, self.primary()
        others = [node for node in simulation.nodes if node is not primary]
        simulation.cut([primary], others, 4000)
        simulation.cut(others, [primary], 4000)
        simulation.run(1500)
        self.save(primary)
        expect_promotions(simulation, simulation.report.promotions + 1, 5000)

    def restart_from_snapshots(self, *, has_old_configs: bool) -> None:
        simulation, rng = self.simulation, self.rng
        simulation.run(rng.choice([5, 500]))
        for node in self.nodes:
            simulation.crash(node)
            node.roll_back(self._snapshots[node], is_snapshot=False)
        if has_old_configs:  # Some node must still know the latest roles.
            for node in rng.sample(self.nodes, rng.randint(1, 3) if len(simulation.nodes) > 3 else 1):
                node.nodes_file.text = self._saved_configs[node]
        simulation.heal()
        simulation.run(rng.choice([0, 3000]))
        for node in rng.sample(self.nodes, len(self.nodes)):
            node.load_ms = rng.choice([0, 10, 300, 5000])
            simulation.restart(node)
            assert node.core is not None
            for _ in range(rng.randrange(8)):  # A real node updates its record before it hears from a peer.
                node.core.change_self()
            node.apply()
            simulation.run(rng.choice([0, 100, 500]))


@pytest.mark.parametrize("seed", range(60))
def test_latest_snapshot_wins_when_a_shard_restarts_after_failovers(seed: int) -> None:
    shard = ShardHistory(seed)
    rng, actions = shard.rng, [shard.save, shard.fail_over, shard.isolate_primary, shard.reshard]
    for _ in range(3):
        steps = [shard.save, *rng.choices(actions, k=rng.randrange(5))]
        for step in rng.sample(steps, len(steps)):
            run_until_stable(shard.simulation)
            step()
        shard.restart_from_snapshots(has_old_configs=rng.random() < 0.5)
        run_until_stable(shard.simulation)
        assert shard.primary() is shard.last_saver


@pytest.mark.parametrize("is_from_another_shard", [False, True])
def test_replica_with_less_data_does_not_replace_a_primary_that_is_behind(is_from_another_shard: bool) -> None:
    simulation = created(1, 9, 2)
    primary, other = primaries(simulation)[:2]
    stale, best = replicas_of(simulation, primary)
    run_until_stable(simulation)
    stale.replication.stall()
    if is_from_another_shard:
        simulation.crash(stale)
        stale = replicas_of(simulation, other)[0]
        stale.replication.stall()
        assert stale.core is not None
        admin.replicate(stale.core, primary.id, has_keys=True, now_ms=stale.clock())
        stale.apply()
    simulation.run(500)
    snapshot = primary.saved_data()
    simulation.run(500)
    for node in (primary, stale, best):
        simulation.crash(node)
    primary.roll_back(snapshot, is_snapshot=False)
    for node in (primary, stale, best):
        simulation.restart(node)
    simulation.delays_ms = (20.0, 20.0)
    simulation.run_until(lambda: primary.core is not None and primary.core.myself.is_behind, 5000, "behind")
    simulation.crash(best)
    simulation.run(15_000)
    assert primary.serves_writes()


def test_restarted_primary_with_data_waits_briefly_for_a_failed_replica() -> None:
    """Its snapshot may be older than the replica's, which may be starting too."""
    simulation = created(1, 6, 1)
    primary = primaries(simulation)[0]
    (replica,) = replicas_of(simulation, primary)
    for node in (replica, primary):
        simulation.crash(node)
        simulation.run(1000)
    simulation.restart(primary)
    assert primary.core is not None and primary.offset()
    for is_recovering in (True, False):
        simulation.run(1500)
        assert primary.core.leadership.is_recovering is is_recovering


def test_a_spare_replica_moves_to_the_primary_that_lost_its_only_one() -> None:
    simulation = created(6, nodes=7, replicas=1)
    counts = Counter(node.core.myself.primary_id for node in simulation.nodes if node.core)
    (orphan, _) = next(entry for entry in counts.items() if entry[1] == 1 and entry[0])
    lost = next(node for node in simulation.nodes if node.core and node.core.myself.primary_id == orphan)
    simulation.crash(lost)

    def has_replica() -> bool:
        return any(node.core and node.core.myself.primary_id == orphan for node in simulation.nodes)

    simulation.run_until(has_replica, 10_000, "moved")
    simulation.restart(lost)
    simulation.run_until(simulation.is_healthy, 5000, "recovered")


@pytest.mark.parametrize("seed", range(3))
def test_two_shards_fail_over_repeatedly(seed: int) -> None:
    simulation = created(seed, nodes=4, replicas=1)
    for count in (1, 2):
        lost = primaries(simulation)[0]
        simulation.crash(lost)
        expect_promotions(simulation, count, 1500)
        simulation.restart(lost)
        simulation.run_until(simulation.is_healthy, 10_000, "recovered")


@pytest.mark.parametrize(("factor", "promotions"), [(1, 0), (0, 1)])
def test_stale_replica_is_a_candidate_only_without_a_validity_factor(factor: int, promotions: int) -> None:
    """Its link has been down for 40 s, which is more than the ping period and the validity factor allow."""
    simulation = created(2, nodes=6, replicas=1, replica_validity_factor=factor)
    lost = primaries(simulation)[0]
    (replica,) = [node for node in simulation.nodes if node.core and node.core.myself.primary_id == lost.id]
    replica.replication.stall()
    simulation.run(40_000)
    simulation.crash(lost)
    simulation.run(5000)
    assert simulation.report.promotions == promotions


def test_a_minority_stops_writing_within_the_node_timeout_and_rejoins_by_itself() -> None:
    simulation = created(3, nodes=6, replicas=1)
    first, second, third = primaries(simulation)
    minority = [first, second]
    majority = [node for node in simulation.nodes if node not in minority]
    simulation.cut(minority, majority, 8000)
    simulation.cut(majority, minority, 8000)
    simulation.run(simulation.config.node_timeout_ms)
    assert not first.serves_writes() and not second.serves_writes()
    assert simulation.report.overlaps == 0
    expect_promotions(simulation, 2, 4000)
    simulation.run(8000)
    simulation.run_until(simulation.is_healthy, 5000, "recovered")
    assert len(primaries(simulation)) == 3
    assert third.serves_writes()


def fail_over(simulation: Simulation, replica: SimNode) -> None:
    assert simulation.operator.fail_over(replica, "")
    expect_promotions(simulation, simulation.report.promotions + 1, 5000)
    run_until_stable(simulation)


def test_manual_failover_waits_for_a_restarted_primary_to_lead() -> None:
    simulation = created(1, nodes=3, replicas=2)
    primary, replica, _ = simulation.nodes
    replica.replication.stall(1000)
    simulation.run(1000)
    simulation.lags_ms = (200.0, 200.0)
    for node in simulation.nodes:
        simulation.crash(node)
    primary.load_ms = 1000
    for node in simulation.nodes:
        simulation.restart(node)
    fail_over(simulation, replica)


def test_node_that_hears_of_its_successor_before_its_own_promotion_follows_it() -> None:
    simulation = created(1, nodes=3, replicas=2)
    node = simulation.nodes[1]
    old_config = node.nodes_file.text
    fail_over(simulation, node)
    promotion = node.live_core().myself.record
    simulation.crash(node)
    expect_promotions(simulation, 2, 5000)
    simulation.run(100)
    records = [other.core.myself.record for other in simulation.nodes if other.core is not None]
    node.nodes_file.text = old_config
    simulation.restart(node)
    for record in (*records, promotion):
        node.live_core().merge(record)
    node.apply()
    run_until_stable(simulation)

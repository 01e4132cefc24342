"""Large clusters converge when their nodes share too little CPU, and still detect failures."""

import pytest
from pyredis_cluster.gossip.detection.detector import Detector
from pyredis_cluster.gossip.state.clock import Clock
from pyredis_cluster.gossip.state.rate_limit import RateLimit

from tests.simulator.cluster import Simulation
from tests.simulator.measure.experiments import cluster, overload
from tests.simulator.runs import Run


@pytest.mark.parametrize(
    ("nodes", "cores", "is_sync"),
    [
        (40, 1, False),
        pytest.param(100, 2, False, marks=pytest.mark.exhaustive),
        pytest.param(50, 1, True, marks=pytest.mark.exhaustive),
    ],
)
def test_cluster_forms_and_restarts_with_few_datagrams(nodes: int, cores: int, is_sync: bool) -> None:
    for step in overload(nodes, cores, is_sync=is_sync):
        assert step["datagrams_per_node"] < (20 if is_sync else 10) * nodes, step


def measure_load_after_stalls() -> float:
    """Stall the primaries of 100 nodes on one core, and return the share of it that the bus takes 4 s later."""
    simulation = Simulation(1, 100, cores=1)
    simulation.assemble(diskless=True)
    simulation.run(1000)
    for node in simulation.nodes[:50]:
        simulation.pause(node, 900)
    simulation.run(5000)
    busy_ms = simulation.cpu.busy_ms
    simulation.run(1000)
    return (simulation.cpu.busy_ms - busy_ms) / 1000


def test_overload_ends_with_its_cause() -> None:
    assert measure_load_after_stalls() < 0.4


@pytest.mark.long
def test_overload_sustains_itself_without_congestion_control(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Clock, "record_round_trip", lambda *_: None)
    monkeypatch.setattr(RateLimit, "acquire", lambda *_: True)
    monkeypatch.setattr(Detector, "on_self_suspected", lambda self: self._records.change_self())
    assert measure_load_after_stalls() > 0.9


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(("nodes", "cut_off"), [(40, 1), (18, 3), (18, 8), (40, 13)])
def test_minority_of_a_large_cluster_stops_before_it_is_replaced(seed: int, nodes: int, cut_off: int) -> None:
    simulation = cluster(seed, nodes)
    primaries, others = simulation.nodes[:cut_off], simulation.nodes[cut_off:]
    simulation.cut(primaries, others, 10_000)
    if seed % 4:
        simulation.cut(others, primaries, 10_000)
    simulation.run_until(lambda: simulation.report.promotions > 0, 3500 if cut_off == 1 else 9000, "failed over")
    assert not any(primary.accepts_writes() for primary in primaries)


@pytest.mark.parametrize("seed", range(4))
def test_minority_stops_before_a_failed_replica_returns_and_replaces_it(seed: int) -> None:
    simulation = cluster(seed, 40)
    primary, replica = simulation.nodes[0], simulation.nodes[20]
    simulation.pause(replica, 4000)
    simulation.run(3990)
    assert replica.id in primary.live_core().failed
    simulation.cut(simulation.nodes[:8], simulation.nodes[8:], 20_000)
    simulation.cut(simulation.nodes[8:], simulation.nodes[:8], 20_000)
    simulation.run_until(replica.serves_writes, 15_000, "failed over")
    assert not primary.accepts_writes()


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "durability"), [(28, "async"), (18, "sync")])
def test_invariants_hold_on_shared_cores(nodes: int, durability: str) -> None:
    Run(1, nodes, durability=durability, cores=2).play()

"""The accuracy, speed and cost of failure detection in simulated clusters."""

import pytest

from tests.simulator.cluster import Simulation
from tests.simulator.hosts import SimNode
from tests.simulator.measure.experiments import (
    FREEZE_PRIMARY,
    KILL_PRIMARY,
    KILL_REPLICA,
    cost,
    dissemination,
    failures,
    false_positives,
    inbound_loss,
    mass_failure,
)

pytestmark = pytest.mark.exhaustive


def assembled(nodes: int) -> Simulation:
    simulation = Simulation(1, nodes, 1)
    simulation.assemble(diskless=True)
    simulation.run(2000)
    return simulation


def reject(simulation: Simulation, observers: list[SimNode], victim: SimNode, duration_ms: float) -> None:
    """Make a firewall refuse the datagrams from `observers` to the live `victim`."""
    end_ms = simulation.now_ms + duration_ms
    while simulation.now_ms < end_ms:
        for node in observers:
            assert node.core is not None
            node.core.on_refused(victim.address, node.core.detector.last_probe, node.clock())
            node.apply()
        simulation.run(7)


@pytest.mark.parametrize("nodes", [3, 6, 30])
def test_one_falsely_refusing_path_causes_no_fail(nodes: int) -> None:
    simulation = assembled(nodes)
    reject(simulation, simulation.nodes[-1:], simulation.nodes[0], 10_000)
    assert not simulation.report.promotions
    assert all(node.core is not None and not node.core.stats.failures for node in simulation.nodes)


def test_false_refusals_on_half_of_the_paths_cause_no_fail() -> None:
    simulation = assembled(6)
    reject(simulation, simulation.nodes[3:], simulation.nodes[0], 5000)
    assert not simulation.report.promotions


@pytest.mark.parametrize("trouble", ["loss", "slow"])
def test_packet_loss_and_slow_nodes_cause_no_fail(trouble: str) -> None:
    for nodes, minutes in ((6, 1.0), (30, 0.1)):
        found = false_positives(nodes, minutes, trouble)
        assert found["fail_per_hour"] == 0
        assert trouble == "slow" or found["suspected_per_hour"] == 0


def test_idle_traffic_per_node_is_independent_of_cluster_size() -> None:
    small, medium, large = (cost(nodes, 4.0, moving=False) for nodes in (6, 60, 120))
    assert large["datagrams_per_s"] == pytest.approx(medium["datagrams_per_s"], rel=0.05)
    assert large["datagrams_per_s"] <= small["datagrams_per_s"]
    assert large["bytes_per_s"] < 1.1 * small["bytes_per_s"]


def test_update_reaches_a_large_cluster_within_three_seconds() -> None:
    for news in ("join", "slots"):
        assert dissemination(60, 3, news).quantile(1.0) < 3000


@pytest.mark.parametrize(
    ("kind", "first_max_ms", "all_max_ms"),
    [(KILL_PRIMARY, 100, 200), (KILL_REPLICA, 3000, 4000), (FREEZE_PRIMARY, 3500, 3500)],
)
def test_failure_reaches_a_large_cluster_in_time(kind: str, first_max_ms: float, all_max_ms: float) -> None:
    found = failures(60, 3, kind)
    assert found.first.quantile(1.0) < first_max_ms
    assert found.all.quantile(1.0) < all_max_ms
    assert kind != FREEZE_PRIMARY or min(found.first.values) >= 2000


def test_dead_node_causes_little_traffic_in_a_large_cluster() -> None:
    simulation = assembled(60)
    simulation.crash(simulation.nodes[0])
    simulation.run(10_000)
    before = simulation.report.messages
    simulation.run(5000)
    assert simulation.report.messages - before < 1.25 * 10 * 5 * 59


@pytest.mark.parametrize("nodes", [6, 30])
def test_node_with_almost_total_inbound_loss_sends_no_reports(nodes: int) -> None:
    found = inbound_loss(nodes, 0.2, 1.0)
    assert found["reports_per_hour"] == 0
    assert found["healthy_failed"] == 0


def test_node_with_heavy_inbound_loss_causes_no_false_fail() -> None:
    found = inbound_loss(6, 0.2, 0.7)
    assert found["healthy_failed"] == 0


@pytest.mark.long
def test_mass_failure_recovers_quickly_with_little_traffic() -> None:
    found = mass_failure(120, 30)
    assert found["max"] < 1000
    assert found["all_ok_ms"] < 10_000
    assert found["datagrams_per_node"] < 1000

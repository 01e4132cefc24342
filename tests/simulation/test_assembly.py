"""An assembled cluster behaves like one that was formed with MEET."""

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.position import INTACT

from tests.simulator.cluster import Simulation
from tests.simulator.faults import Faults


def test_assembled_cluster_starts_and_stays_healthy() -> None:
    simulation = Simulation(1, nodes=40, replicas=1)
    simulation.assemble()
    assert simulation.is_healthy()
    simulation.run(5000)
    assert simulation.is_healthy()
    assert all(node.core is not None and node.core.stats.syncs == 0 for node in simulation.nodes)


def test_all_slots_are_served_for_any_number_of_primaries() -> None:
    for nodes, replicas in ((1, 0), (3, 2), (7, 1), (60, 0)):
        simulation = Simulation(1, nodes, replicas)
        simulation.assemble()
        for node in simulation.nodes:
            assert node.core is not None
            node.core.slot_map.check(node.core.nodes.values())
            assert not node.core.slot_map.unassigned


def test_an_assembled_cluster_survives_a_minute_of_all_faults() -> None:
    simulation = Simulation(4, nodes=6, replicas=1, faults=Faults.all())
    simulation.assemble()
    simulation.run_with_faults(60_000)


def test_replica_that_switches_primaries_and_back_is_in_sync_only_after_a_new_sync() -> None:
    simulation = Simulation(1, nodes=6, replicas=1)
    simulation.assemble()
    simulation.run(3000)
    primary, other, _, replica, *_ = simulation.nodes
    assert replica.core is not None
    assert replica.core.copies.status().flags & INTACT
    for target in (other, primary):
        admin.replicate(replica.core, target.id, has_keys=False, now_ms=replica.clock())
        replica.apply()
        assert not replica.core.copies.status().flags & INTACT
    simulation.run(3000)
    assert replica.core.copies.status().flags & INTACT

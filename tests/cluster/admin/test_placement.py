"""Placement of shards across zones and hosts."""

import pytest
from pyredis_cluster import testing
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.placement import Location, place_replica
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.diagnostics.check import check_cluster
from pyredis_cluster.node.findings.members import examine_placement

from tests.support.processes import Processes, wait_until


def at(*names: str) -> list[Location]:
    """Return locations for names such as "a1": host 1 of zone a."""
    return [Location(name[:-1], name) for name in names]


def test_new_replica_joins_the_smallest_shard_then_avoids_its_zone_and_host() -> None:
    (new,) = at("a1")
    assert place_replica({"x": at("b1", "c1"), "y": at("a1")}, new) == "y"
    assert place_replica({"x": at("b1", "a2"), "y": at("b1", "c1")}, new) == "y"
    assert place_replica({"x": at("b1", "a1"), "y": at("b1", "a2")}, new) == "y"


def find_placement_warnings(shards: dict[str, list[Location]]) -> list[str]:
    return [finding.detail for finding in examine_placement(shards)]


def test_warnings_name_the_crowded_host_or_zone() -> None:
    assert find_placement_warnings({"x": at("1", "2", "2"), "y": at("1", "3", "4")}) == [
        "2 of the 3 nodes of shard x are on host 2",
        "all 2 primaries are on host 1",
    ]
    assert find_placement_warnings({"x": at("a1", "a2"), "y": at("b1", "b1")}) == [
        "all 2 nodes of shard x are in zone a",
        "all 2 nodes of shard y are in zone b",
    ]


def test_cluster_on_one_host_gets_no_placement_warning() -> None:
    assert find_placement_warnings({"x": at("a1", "a1"), "y": at("a1", "a1")}) == []


@pytest.mark.system
def test_zones_are_shown_to_clients_and_checked() -> None:
    with testing.LocalCluster(shards=2, replicas=1, settings={"availability-zone": "a"}) as cluster:
        addresses = [Address("127.0.0.1", node.port) for node in cluster.nodes]
        with read_topology(addresses, Access()) as topology:
            first, second = topology.primaries
            second.connection.call("CONFIG", "SET", "availability-zone", "b")

            def read_zones() -> list[list[bytes]]:
                return sorted([node[-1] for node in shard[3]] for shard in first.connection.call("CLUSTER", "SHARDS"))

            wait_until(lambda: read_zones() == [[b"a", b"a"], [b"b", b"a"]], "the new zone is gossiped")
            assert first.connection.call("CLUSTER", "SLOTS")[1][2][3] == [b"availability-zone", b"b"]
            assert first.connection.call("HELLO", 2)[-2:] == [b"availability_zone", b"a"]
        with read_topology(addresses, Access()) as topology:
            assert [detail for kind, detail in check_cluster(topology).found if kind.severity == "warning"] == [
                "3 of 4 voters are in zone a, so no failover is possible without it",
                f"all 2 nodes of shard {first.address} are in zone a",
            ]


@pytest.mark.long
def test_create_reads_the_zones_from_the_nodes(processes: Processes) -> None:
    nodes = [processes.node(cluster_enabled="yes", availability_zone=zone) for zone in ("a", "b", "a", "b")]
    addresses = [Address("127.0.0.1", node.port) for node in nodes]
    create_cluster(addresses, 1, Access(), lambda _: None)
    with read_topology(addresses, Access()) as topology:
        assert [{node.zone for node in shard} for shard in topology.locate_shards().values()] == [{"a", "b"}] * 2

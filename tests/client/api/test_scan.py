"""`scan_iter` on our nodes and on Redis. tests/simulation/test_client.py has the generated histories."""

from itertools import islice

import pytest
from pyredis_cluster import ClusterClient
from pyredis_cluster.gossip.model.slots import key_slot
from redis.exceptions import TryAgainError

from tests.client.conftest import TestCluster


def test_scan_follows_a_slot_to_a_node_that_it_has_finished(own_cluster: TestCluster) -> None:
    keys, slot = {b"b", *(b"%d" % number for number in range(300))}, key_slot(b"b")
    with (
        ClusterClient(startup_nodes=own_cluster.addresses, socket_timeout=30) as client,
        ClusterClient(startup_nodes=own_cluster.addresses, socket_timeout=30, attempts_max=3) as impatient,
        own_cluster.node(own_cluster.ports[2]) as target,
        own_cluster.node(own_cluster.ports[0]) as source,
    ):
        client.mset(dict.fromkeys(keys, 1))
        scan = client.scan_iter(count=20)
        found = {*islice(scan, target.call("DBSIZE"))}  # It has the most slots, so it comes first.
        target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
        source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
        source.call("MIGRATE", *own_cluster.addresses[2], "b", 0, 30_000)
        with pytest.raises(TryAgainError):
            list(impatient.scan_iter())
        for node in (target, source):
            node.call("CLUSTER", "SETSLOT", slot, "NODE", target.call("CLUSTER", "MYID"))
        assert found.union(scan) == keys

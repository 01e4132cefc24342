"""Cluster-wide commands reach primaries that the client has not been redirected to."""

from contextlib import ExitStack

from pyredis_cluster import ClusterClient
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes, wait_for_cluster_ok, wait_until


def test_cluster_wide_commands_reach_a_new_primary(processes: Processes) -> None:
    with LocalCluster(shards=1, replicas=0) as cluster, ExitStack() as stack:
        (first,) = cluster.nodes
        clients = [stack.enter_context(ClusterClient(first.host, first.port)) for _ in range(4)]
        clients[0].mset({"a": 1, "b": 1})
        secret = "/".join(first.call("CONFIG", "GET", name)[1].decode() for name in ("dir", "cluster-secret-file"))
        second = processes.node(cluster_enabled="yes", cluster_secret_file=secret, cluster_databases="16")
        second.call("CLUSTER", "MEET", first.host, first.port)
        wait_for_cluster_ok(second)
        slot = first.call("CLUSTER", "KEYSLOT", "b")
        first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", second.call("CLUSTER", "MYID"))
        wait_until(lambda: b"success" in first.call("CLUSTER", "GETSLOTMIGRATIONS")[0], "the slot has moved")
        assert clients[0].dbsize() == 2
        assert sorted(clients[1].keys()) == sorted(clients[2].scan_iter()) == [b"a", b"b"]
        assert clients[3].flushall()
        assert second.call("DBSIZE") == 0

"""The operator's commands on a cluster with `cluster-durability sync`."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.durability import AOF_SETTINGS, allowing_data_loss
from pyredis_cluster.admin.settings import read_settings
from pyredis_cluster.admin.survival import PROMISE
from pyredis_cluster.admin.topology import Topology, read_topology
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.local import processes
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.testing import LocalCluster

from tests.support.clusters import start_nodes_in
from tests.support.processes import wait_until

from .test_cli import run

pytestmark = pytest.mark.system


def output(*args: object, exit_code: int = 0) -> str:
    """Run a command, check its exit code, and return its output on one line."""
    result = run(*args)
    assert result.exit_code == exit_code, result.output
    return " ".join(result.output.split())


def read(directory: Path) -> Topology:
    return read_topology(LaunchedCluster.load(directory).addresses, Access())


@contextmanager
def created(directory: Path, *options: object) -> Iterator[str]:
    try:
        yield output("create", "--dir", directory, "--port", 0, "--durability", "sync", *options)
    finally:
        run("destroy", "--dir", directory, "--yes")


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield the directory of two shards with two replicas each."""
    directory = tmp_path_factory.mktemp("sync") / "cluster"
    with created(directory, "--replicas", 2) as text:
        assert "min-sync-replicas is 1: a shard with fewer replicas in sync rejects writes" in text
        assert PROMISE in text
        with read(directory) as topology:
            assert [(each.sync_state, len(each.sync_members)) for each in topology.primaries] == [("leader", 3)] * 2
        yield directory


def test_status_shows_the_in_sync_set_and_the_commit_lag(home: Path) -> None:
    text = output("status", "--dir", home)
    assert "durability sync" in text
    assert text.count("(minimum 1) commit lag") == 2
    status = json.loads(output("status", "--dir", home, "--json"))
    for shard in status["shards"]:
        assert {*shard["sync"]["members"]} == {node["node_id"] for node in (shard["primary"], *shard["replicas"])}


def test_killing_all_nodes_loses_nothing(home: Path) -> None:
    local = LaunchedCluster.load(home)
    with ClusterClient(local.host, local.nodes[0].port) as client:
        for number in range(100):
            client.set(f"key:{number}", number)
        processes.kill([node.process for node in local.nodes if node.process])
    output("start", "--dir", home)
    with ClusterClient(local.host, local.nodes[0].port) as client:
        assert [client.getdel(f"key:{number}") for number in range(100)] == [b"%d" % number for number in range(100)]


def test_check_warns_of_unsafe_settings(home: Path) -> None:
    with read(home) as topology:
        link = topology.primaries[0].connection
        link.call("CONFIG", "SET", "cluster-allow-data-loss", "yes", "min-sync-replicas", 3)
        text = output("check", "--dir", home, exit_code=1)
        refusal = output("reshard", "--dir", home, "--to", link.address, "--slots", 1, "--yes", exit_code=1)
        assert "would reject writes" in output("restart", "--dir", home, "--rolling", exit_code=1)
        link.call("CONFIG", "SET", "cluster-allow-data-loss", "no", "min-sync-replicas", 1)
    assert "rejects writes: it has 2 replicas in sync, and min-sync-replicas is 3" in text
    assert "disagree on min-sync-replicas (1, 3)" in text
    assert "has `cluster-allow-data-loss yes`" in text
    assert "Nothing was changed" in refusal


def test_takeover_needs_the_override_and_does_not_leave_it_on(home: Path) -> None:
    with read(home) as topology:
        replica = topology.replicas_of(topology.primaries[0].node_id)[0].address
    assert "--allow-data-loss" in output("failover", "--dir", home, "--takeover", replica, exit_code=1)
    output("failover", "--dir", home, "--takeover", "--allow-data-loss", replica)
    LaunchedCluster.load(home).wait_until_ready(Access())
    assert "cluster-allow-data-loss" not in output("check", "--dir", home)


def test_fix_needs_the_override_to_assign_slots(home: Path) -> None:
    with read(home) as topology, allowing_data_loss(topology.primaries):
        topology.primaries[0].connection.call("CLUSTER", "DELSLOTS", 0)
    assert "--allow-data-loss" in output("fix", "--dir", home, "--yes", exit_code=1)
    output("fix", "--dir", home, "--yes", "--allow-data-loss")
    LaunchedCluster.load(home).wait_until_ready(Access())
    assert "cluster-allow-data-loss" not in output("check", "--dir", home)


@pytest.mark.long
def test_routine_operations_keep_the_data_and_the_settings(tmp_path: Path) -> None:
    home = tmp_path / "cluster"
    with created(home, "--replicas", 2):
        first = LaunchedCluster.load(home).addresses[0]
        with ClusterClient(first.host, first.port) as client:
            for number in range(100):
                client.set(f"key:{number}", number)
        output("backup", "--dir", home, tmp_path / "backup")
        output("reshard", "--dir", home, "--to", first, "--slots", 1000, "--yes")
        output("failover", "--dir", home, "--force", first)
        output("restart", "--dir", home, "--rolling")
        output("add-node", "--dir", home)
        assert "rejects writes" in output("rebalance", "--dir", home, "--use-empty-primaries", "--yes", exit_code=1)
        added = LaunchedCluster.load(home).addresses[-1]
        output("add-node", "--dir", home, "--replica-of", added)
        output("rebalance", "--dir", home, "--use-empty-primaries", "--yes")
        only_replica = LaunchedCluster.load(home).addresses[-1]
        assert "would reject writes" in output("del-node", "--dir", home, only_replica, exit_code=1)
        output("rebalance", "--dir", home, "--weight", f"{added}=0", "--yes")
        for address in (only_replica, added):
            LaunchedCluster.load(home).wait_until_ready(Access())
            output("del-node", "--dir", home, address)
        output("restore", "--dir", home, "--replace", tmp_path / "backup")
        assert "warning" not in output("check", "--dir", home)
        with read(home) as topology:
            assert {(each.is_sync, each.min_sync_replicas) for each in topology.members.values()} == {(True, 1)}
            assert sum(primary.key_count for primary in topology.primaries) == 100


def test_running_nodes_are_configured_and_keep_it_after_a_restart(tmp_path: Path) -> None:
    local = start_nodes_in(tmp_path / "nodes", [], 4).local
    try:
        *founders, later = local.addresses
        output("call", "--cluster", founders[0], "config", "set", "appendonly", "yes")
        text, again = (output("create", *founders, "--replicas", 2, "--durability", "sync") for _ in range(2))
        assert "min-sync-replicas is 1" in text
        assert PROMISE in text
        assert "nothing was changed" in again
        output("add-node", later, "--replica", "--cluster", founders[0])
        local.stop(local.nodes[2:])
        local.start(local.nodes[2:], Access())
        assert {(each.is_sync, each.min_sync_replicas) for each in local.wait_until_ready(Access())} == {(True, 1)}
        with read(local.directory) as topology:
            for address in local.addresses:
                assert read_settings(topology.find(str(address)).connection, AOF_SETTINGS) == AOF_SETTINGS
    finally:
        local.destroy()


def test_shard_without_an_in_sync_copy_is_diagnosed_and_recovered() -> None:
    with LocalCluster(3, 1, durability="sync", settings={"cluster-node-timeout": 500}) as cluster:
        primary = cluster.primary_for("key")
        (replica,) = cluster.replicas_of(primary)
        target = ("--cluster", f"127.0.0.1:{replica.port}")
        replica.freeze()
        primary.call("SET", "key", "value")
        primary.kill()
        replica.thaw()
        wait_until(lambda: b"out_of_sync" in replica.call("INFO", "cluster"), "the replica knows that it was dropped")
        text = output("check", *target, exit_code=1)
        assert "has no leader" in text
        assert "is not in the in-sync set" in text
        assert "--allow-data-loss" in output("del-node", *target, replica.port, exit_code=1)
        assert "--allow-data-loss" in output("failover", *target, "--force", replica.port, exit_code=1)
        output("failover", *target, "--force", "--allow-data-loss", replica.port)
        cluster.wait_until_ok()
        output("del-node", *target, primary.port)


@pytest.mark.long
def test_primary_that_waits_for_a_lost_replica_is_diagnosed_and_recovered() -> None:
    with LocalCluster(3, 1, durability="sync", settings={"cluster-node-timeout": 500}) as cluster:
        primary = cluster.primary_for("key")
        (replica,) = cluster.replicas_of(primary)
        target = ("--cluster", f"127.0.0.1:{primary.port}")
        primary.call("SET", "key", "value")
        replica.freeze()
        primary.kill()
        replica.kill()
        primary.restart()
        wait_until(lambda: b"halted" in primary.call("INFO", "cluster"), "the primary has halted")
        assert f"no leader. Start 127.0.0.1:{replica.port}" in output("check", *target, exit_code=1)
        assert "--allow-data-loss" in output("del-node", *target, replica.port, exit_code=1)
        output("del-node", *target, "--allow-data-loss", replica.port)
        cluster.wait_until_ok()
        assert primary.call("GET", "key") == b"value"


def test_survivor_without_a_majority_is_recovered_with_the_override() -> None:
    with LocalCluster(1, 1, durability="sync", settings={"cluster-node-timeout": 500}) as cluster:
        primary, replica = cluster.nodes
        target = ("--cluster", f"127.0.0.1:{replica.port}", "--allow-data-loss")
        primary.call("SET", "key", "value")
        primary.kill()
        assert "cannot serve them yet" in output("failover", *target, "--takeover", replica.port)
        output("del-node", *target, primary.port)
        cluster.wait_until_ok()
        assert replica.call("GET", "key") == b"value"


def test_pair_gets_a_witness_and_survives_the_loss_of_its_replica(tmp_path: Path) -> None:
    directory = tmp_path / "cluster"
    with created(directory, "--nodes", 2) as text:
        assert "Started 3 nodes" in text
        output("kill", LaunchedCluster.load(directory).nodes[1].port, "--dir", directory)
        assert output("call", "--dir", directory, "incr", "counter").endswith("1")


def test_two_addresses_need_a_third_or_async_mode(tmp_path: Path) -> None:
    local = start_nodes_in(tmp_path / "nodes", [], 2).local
    try:
        assert "third node" in output("create", *local.addresses, "--durability", "sync", exit_code=1)
        assert "cannot fail over" in output("create", *local.addresses, "--durability", "async")
    finally:
        local.destroy()

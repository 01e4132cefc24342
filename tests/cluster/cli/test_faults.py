"""The tools under faults: too little memory for an index, a lost seed, a wrong clock and rejected writes."""

import json
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import parse_info
from pyredis_cluster.backup.restore import newest_backup
from pyredis_cluster.backup.retention import delete_old
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.local.target import Target
from pyredis_cluster.resharding.reshard import Goal, Resharder
from pyredis_cluster.testing import LocalCluster, Node

from tests.support.processes import wait_until

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]


def run(node: Node, *words: object, status: int = 0) -> str:
    result = CliRunner().invoke(cli, [*map(str, words), "--cluster", str(node.port)], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return " ".join(result.output.split())


def read(node: Node, field: str) -> int:
    return int(parse_info(node.call("INFO").decode()).get(field, 0))


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(2, 0) as made:
        yield made


@pytest.fixture
def indexed(cluster: LocalCluster) -> LocalCluster:
    """Each shard has about 3.5 MB of keys and 3 MB of index."""
    rng = Random(1)
    cluster.nodes[0].call("FT.CREATE", "i", "SCHEMA", "v", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", 256,
                          "DISTANCE_METRIC", "L2")  # fmt: skip
    with ClusterClient.from_url(cluster.url, socket_timeout=120) as client, client.pipeline() as pipeline:
        for number in range(4000):
            pipeline.hset(f"d:{number}", "v", struct.pack("256f", *(rng.random() for _ in range(256))))
        pipeline.execute()
    wait_until(lambda: not any(read(node, "module_indexing_tasks") for node in cluster.nodes), "it is indexed", 120)
    return cluster


def limit_memory(node: Node, limit_bytes: int) -> None:
    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", limit_bytes)


@pytest.mark.long
def test_moves_count_the_index_and_evict_nothing(indexed: LocalCluster) -> None:
    source, target = indexed.nodes
    limit_memory(target, read(target, "used_memory") + 10_000_000)
    run(target, "rebalance", "--weight", f"{source.port}=0", "--dry-run")
    limit_memory(target, read(target, "used_memory") + 4_500_000)
    assert "over its maxmemory" in run(target, "rebalance", "--weight", f"{source.port}=0", "--yes", status=1)
    assert "do not fit" in run(target, "reshard", "--to", target.port, "--slots", 8192, "--yes", status=1)
    assert not read(target, "evicted_keys")
    goal = Goal(frozenset({target.call("CLUSTER", "MYID").decode()}), tuple(range(8192)))
    with pytest.raises(OperatorError, match=r"do not fit|out of memory"):  # An index can still grow after a handoff.
        Resharder([Address("127.0.0.1", target.port)], Access(), [goal], lambda _: None).run()
    assert not read(target, "evicted_keys")


@pytest.mark.long
def test_restore_counts_the_index_and_its_libraries(indexed: LocalCluster) -> None:
    run(indexed.nodes[0], "backup", "saved")
    half_bytes = read(indexed.nodes[0], "used_memory")
    with LocalCluster(1, 0) as other:
        (node,) = other.nodes
        limit_memory(node, half_bytes + 4_500_000)
        assert "Nothing was written" in run(node, "restore", "saved", status=1)
        limit_memory(node, half_bytes + 12_000_000)
        run(node, "restore", "saved")
        assert node.call("DBSIZE") == 4000


def test_repeated_backup_outlives_its_seed() -> None:
    def count_backups() -> int:
        return len([*Path("saved").glob("2*Z/manifest.json")])

    with LocalCluster(1, 2) as cluster:
        seed = cluster.nodes[-1]
        words = ["backup", "saved", "--every", "1s", "--cluster", str(seed.port)]
        with subprocess.Popen([sys.executable, "-P", "-m", "pyredis_cluster", *words]) as process:
            try:
                wait_until(lambda: count_backups() > 0, "the first backup", 120)
                seed.kill()
                count = count_backups()
                wait_until(lambda: count_backups() > count + 1, "further backups", 120)
            finally:
                process.kill()


def test_target_outlives_a_seed_that_has_left() -> None:
    with LocalCluster(1, 2) as cluster:
        seed = cluster.nodes[-1]
        target = Target([Address("127.0.0.1", seed.port)], Access(), Path(), None)
        target.read().close()
        run(cluster.nodes[0], "del-node", seed.port)
        with target.read() as topology:
            assert len(topology.members) == 2


def test_backups_dated_in_the_future_do_not_displace_a_new_one(cluster: LocalCluster) -> None:
    first, second, new = (Path(f"saved/{year}-01-01T000000Z") for year in (2998, 2999, 2020))
    run(cluster.nodes[0], "backup", first)
    shutil.copytree(first, second)
    run(cluster.nodes[0], "backup", new)
    delete_old(new.parent, 2)
    assert sorted(new.parent.iterdir()) == [new, second]
    assert newest_backup(new.parent) == new


def test_status_and_check_show_why_a_primary_rejects_writes(cluster: LocalCluster) -> None:
    node = cluster.nodes[0]
    Path(node.call("CONFIG", "GET", "dir")[1].decode(), "dump.rdb").mkdir()
    node.call("BGSAVE")
    wait_until(lambda: read(node, "rdb_saves_consecutive_failures"), "the save fails")
    for code, name, bad, good in [
        ("MISCONF", "save", "3600 1", ""),
        ("OOM", "maxmemory", "1", "0"),
        ("NOREPLICAS", "min-replicas-to-write", "1", "0"),
    ]:
        node.call("CONFIG", "SET", name, bad)
        status = json.loads(run(node, "status", "--json"))
        assert (status["state"], status["shards"][0]["primary"]["state"]) == ("degraded", code)
        assert f"rejects writes with {code}" in run(node, "status")
        assert f"rejects writes with {code}" in run(node, "check", status=1)
        node.call("CONFIG", "SET", name, good)
        assert json.loads(run(node, "status", "--json"))["state"] == "ok"

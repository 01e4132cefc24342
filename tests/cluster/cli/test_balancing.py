"""`rebalance --by` and `scale` on real nodes."""

import re
import threading
from collections import Counter
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest
import redis
from click.testing import CliRunner
from pyredis_cluster.admin.balance import SlotUsage, plan_balance
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.diagnostics.slot_load import Reading, estimate_cpu_rates
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.local.ports import PortClaims
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import wait_until

pytestmark = pytest.mark.system

KEYS = [b"key:%d" % number for number in range(3000)]


def run(*args: object, exit_code: int = 0) -> str:
    result = CliRunner().invoke(cli, [*map(str, args)], catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return " ".join(result.output.split())


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Three shards, the first with most of the data."""
    with LocalCluster(shards=3, replicas=0) as made, redis.RedisCluster.from_url(made.url) as client:
        client.mset_nonatomic({key: bytes(20_000 if key_slot(key) < 1500 else 500) for key in KEYS})
        yield made


def rebalance(cluster: LocalCluster, by: str, *options: object, exit_code: int = 0) -> str:
    return run("rebalance", cluster.nodes[0].port, "--by", by, *options, exit_code=exit_code)


def used_bytes(port: int) -> int:
    with redis.Redis(port=port) as client, client.pipeline(transaction=False) as pipeline:
        for key in client.keys("*"):
            pipeline.memory_usage(key)
        return sum(pipeline.execute())


def test_rebalance_by_memory_evens_out_skewed_data_if_it_fits(cluster: LocalCluster) -> None:
    small = cluster.nodes[2]
    small.call("CONFIG", "SET", "maxmemory", "2mb")
    refusal = rebalance(cluster, "memory", "--yes", exit_code=1)
    assert re.search(rf"{small.port} would hold about \S+ over its maxmemory of 2\.0M", refusal)
    assert "over its maxmemory" in rebalance(cluster, "slots", "--weight", f"{small.port}=99", "--yes", exit_code=1)
    small.call("CONFIG", "SET", "maxmemory", 0)

    assert re.search(rf"{small.port} \S+K 5461 2\.\dM", rebalance(cluster, "memory", "--yes"))
    wait_until(lambda: sum(node.call("DBSIZE") for node in cluster.nodes) == len(KEYS), "the source drops its copies")
    sizes = [used_bytes(node.port) for node in cluster.nodes]
    assert max(sizes) <= 1.1 * min(sizes)
    assert "nothing to move" in rebalance(cluster, "memory")
    assert len(re.findall(r" (99\d|1,00\d) keys", rebalance(cluster, "keys", "--dry-run"))) >= 3


def test_slots_are_measured_until_the_last_connection_that_asked_is_closed(cluster: LocalCluster) -> None:
    node = cluster.nodes[0]

    def is_measuring() -> bool:
        return "cpu-usec" in str(node.call("CLUSTER", "SLOT-STATS", "ORDERBY", "key-count", "LIMIT", 1))

    with redis.Redis(port=node.port) as first, redis.Redis(port=node.port) as second:
        first.execute_command("CLUSTER", "MEASURESLOTS")
        second.execute_command("CLUSTER", "MEASURESLOTS")
        second.execute_command("RESET")
        assert is_measuring()
    wait_until(lambda: not is_measuring(), "the measurement ends")


def test_key_that_no_plan_can_balance_is_named(cluster: LocalCluster) -> None:
    owner = cluster.primary_for("[huge]")
    owner.call("SETRANGE", "[huge]", 20 << 20, "x")
    plan = rebalance(cluster, "memory", "--dry-run")
    owner.call("DEL", "[huge]")
    assert f"No plan can balance slot {key_slot(b'[huge]')}:" in plan
    assert 'The key "[huge]" in database 0 takes 2' in plan


def test_rebalance_by_cpu_measures_the_current_load(cluster: LocalCluster) -> None:
    owner, ended = cluster.primary_for("hot"), threading.Event()

    def work() -> None:
        with redis.Redis(port=owner.port) as client:
            while not ended.is_set():
                client.eval("for i = 1, 200000 do end", 1, "hot")

    worker = threading.Thread(target=work)
    worker.start()
    try:
        assert f"No plan can balance slot {key_slot(b'hot')}:" in rebalance(cluster, "cpu", "--sample", 0.1)
    finally:
        ended.set()
        worker.join()
    assert "the cluster is idle" in rebalance(cluster, "cpu", "--sample", 0.1, exit_code=1)


def test_preempted_command_does_not_make_its_slot_hot() -> None:
    took_us = [[1, 1, 1, 1], [1, 9000, 1, 1], [0, 0, 9000, 0], [50, 50, 50, 50]]

    def stats_after(commands: list[int]) -> dict[bytes, int]:
        return {b"key-count": 1, b"cpu-usec": sum(commands), b"network-bytes-in": 20 * sum(map(bool, commands))}

    readings = [Reading(now, dict(enumerate(stats_after(each[:now]) for each in took_us))) for now in range(5)]
    assert estimate_cpu_rates(readings) == {0: 1000, 1: 1000, 2: 250, 3: 50_000}


def test_sparse_sample_balances_the_true_load() -> None:
    rng, slots = Random(1), range(2000)
    hits = accumulate(Counter(rng.choices(slots, k=500)) for _ in range(5))
    readings = [
        Reading(now, {slot: {b"key-count": 5, b"cpu-usec": n[slot], b"network-bytes-in": n[slot]} for slot in slots})
        for now, n in enumerate(hits)
    ]
    rates = estimate_cpu_rates(readings)
    balance = plan_balance({"a": slots, "b": []}, {slot: SlotUsage(rates.get(slot, 0), 500) for slot in slots}, {}, 20)
    assert len(balance.owned["b"]) == pytest.approx(1000, rel=0.1)


def shard_sizes() -> list[tuple[int, int]]:
    """Return the number of nodes and of slots of each shard."""
    local = LaunchedCluster.load(Path(".pyredis-cluster"))
    with read_topology(local.addresses, Access()) as topology:
        assert len(topology.members) == len(local.nodes)
        assert not topology.unreachable
        return [(len(topology.shard_of(node_id)), len(slots)) for node_id, slots in topology.owned.items()]


def interrupt_scale(function: str, *options: object) -> None:
    with patch(f"pyredis_cluster.{function}", side_effect=KeyboardInterrupt):
        run("scale", "--yes", *options, exit_code=130)


@pytest.mark.long
@pytest.mark.usefixtures("in_empty_directory")
def test_interrupted_scale_resumes_in_both_directions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyredis_cluster.resharding.reshard.BATCH_SLOTS_MAX", 8192)
    monkeypatch.setattr("pyredis_cluster.apply.steps.SLOTS_PER_STEP", 8192)
    run("create", "--port", 0, "--nodes", 2)
    run("call", "SET", "foo", "kept")
    with PortClaims("127.0.0.1") as claims:
        port = claims.choose(2)[0]
        assert f"start nodes on {port}, {port + 1}" in run("scale", "--shards", 2, "--port", port, "--dry-run")
        interrupt_scale("apply.steps.Replicate.run", "--shards", 2, "--port", port)
        assert "scale --shards 2` is unfinished" in run("scale", "--shards", 3, exit_code=1)
        interrupt_scale("apply.steps.MoveSlots.run", "--shards", 2)
        run("scale", "--shards", 2)
    assert shard_sizes() == [(2, 8192)] * 2

    run("config", "set", "maxmemory", 1, "--allow-eviction")
    assert "over its maxmemory" in run("scale", "--shards", 1, "--yes", exit_code=1)
    run("config", "set", "maxmemory", 0)
    interrupt_scale("local.launcher.LaunchedCluster.remove_node", "--shards", 1)
    run("scale", "--shards", 1)
    assert shard_sizes() == [(2, 16384)]
    assert "kept" in run("call", "GET", "foo")
    assert "already has 1 shard" in run("scale", "--shards", 1)

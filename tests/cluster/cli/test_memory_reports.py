"""Reports of hot keys and of the memory that a reshard moves, on real nodes."""

import re
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest
import redis
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import wait_until

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(shards=2, replicas=0) as made:
        yield made


def told(cluster: LocalCluster, command: str, *options: object) -> str:
    words = [command, f"127.0.0.1:{cluster.nodes[0].port}", *map(str, options)]
    done = subprocess.run([sys.executable, "-P", "-m", "pyredis_cluster", *words], capture_output=True, check=True)
    return " ".join(done.stdout.decode().split())


def test_status_shows_the_hottest_key_and_preserves_existing_sessions(cluster: LocalCluster) -> None:
    node, ended = cluster.primary_for("hot"), threading.Event()

    def read() -> None:
        with redis.Redis(port=node.port) as client:
            while not ended.is_set():
                client.get("hot")

    reader = threading.Thread(target=read)
    reader.start()
    try:
        wait_until(lambda: f'hottest keys "hot" on 127.0.0.1:{node.port}' in told(cluster, "status"), "it is named")
        assert node.call("HOTKEYS", "GET") is None
        node.call("HOTKEYS", "START", "METRICS", 1, "CPU")
        assert '"hot"' in told(cluster, "status")
        assert node.call("HOTKEYS", "STOP") is not None
    finally:
        ended.set()
        reader.join()


@pytest.mark.parametrize("slot_stats", ["no", "yes"])
def test_plan_shows_its_memory_and_warns_if_it_does_not_fit(cluster: LocalCluster, slot_stats: str) -> None:
    source = cluster.primary_for("large")
    (target,) = (node for node in cluster.nodes if node.port != source.port)
    source.call("SETRANGE", "large", 50 << 20, "x")
    source.call("CONFIG", "SET", "cluster-slot-stats-enabled", slot_stats)
    target.call("CONFIG", "SET", "maxmemory", "20mb")
    plan = told(cluster, "reshard", "--to", target.port, "--slots", 8192, "--dry-run")
    assert re.search(r"their keys take about 5\d\.\dM", plan)
    assert re.search(rf"{target.port} would hold about 5\d\.\dM, over its maxmemory of 20\.0M", plan)

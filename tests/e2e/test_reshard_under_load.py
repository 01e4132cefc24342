"""No request fails and no write is lost when slots move under load from our client and redis-py."""

import itertools
import sys
import threading
from collections.abc import Callable
from typing import Any

import pytest
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.gossip.model.slots import key_slot
from redis.cluster import RedisCluster

from tests.support.processes import wait_until

RunningNodes = Any
Execute = Callable[..., Any]

SLOTS = 60
KEYS = 1500
REQUESTS_BEFORE = 50


class Load:
    """A thread that increments and reads its keys, and records every error and wrong reply."""

    def __init__(self, execute: Execute, keys: list[str]) -> None:
        self._execute = execute
        self._keys = keys
        self._counts = dict.fromkeys(keys, 0)
        self.requests = 0
        self.faults: list[str] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        for key in itertools.cycle(self._keys):
            if self._stop.is_set():
                return
            self._counts[key] += 1
            for name in ("INCR", "GET"):
                try:
                    answer = int(self._execute(name, key))
                except Exception as error:  # Any exception would have reached the application.
                    self.faults.append(f"{name} {key}: {error!r}")
                else:
                    if answer != self._counts[key]:
                        self.faults.append(f"{name} {key}: {answer}, not {self._counts[key]}")
            self.requests += 2
            self._stop.wait(0.002)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def check(self) -> None:
        """Assert that every reply was correct and that the cluster holds the expected counts."""
        assert self.faults == []
        assert {key: int(self._execute("GET", key) or 0) for key in self._keys} == self._counts


def redis_cli(cluster: RunningNodes, source: int, target: int) -> list[str]:
    return [
        "redis-cli", "--cluster", "reshard", cluster.addresses()[0], "--cluster-from", cluster.node_id(source),
        "--cluster-to", cluster.node_id(target), "--cluster-slots", str(SLOTS), "--cluster-yes",
    ]  # fmt: skip


def pyredis_cluster(cluster: RunningNodes, source: int, target: int) -> list[str]:
    return [
        sys.executable, "-P", "-m", "pyredis_cluster", "reshard", cluster.addresses()[0], "--from", str(source),
        "--to", str(target), "--slots", str(SLOTS), "--yes",
    ]  # fmt: skip


@pytest.mark.headline
@pytest.mark.parametrize("tool", [pytest.param(redis_cli, marks=pytest.mark.requires("redis-cli")), pyredis_cluster])
def test_reshard_is_transparent_to_clients(cluster: RunningNodes, tool: Callable[..., list[str]]) -> None:
    source, target, _ = cluster.primaries()
    owned = [slot for slot, owner in sorted(cluster.owners(source).items()) if owner == source]
    # redis-cli moves a node's lowest slots, and pyredis-cluster moves its highest.
    moving = {*(owned[:SLOTS] if tool is redis_cli else owned[-SLOTS:])}
    keys = list(itertools.islice((f"k{n}" for n in itertools.count() if key_slot(b"k%d" % n) in moving), KEYS))
    cluster.pipeline(source, [("SET", key, 0) for key in keys])
    ours = ClusterClient(port=cluster.port, socket_timeout=60, retry_timeout_ms=60_000)
    theirs: Any = RedisCluster(host="127.0.0.1", port=cluster.port, socket_timeout=60)
    loads = [Load(ours.execute_command, keys[::2]), Load(theirs.execute_command, keys[1::2])]
    try:
        wait_until(lambda: all(load.requests > REQUESTS_BEFORE for load in loads), "the load runs")
        done = cluster.run(*tool(cluster, source, target))
        assert done.returncode == 0, done.stdout
    finally:
        for load in loads:
            load.stop()
    cluster.wait_until_agreed()
    owners = cluster.owners(target)
    assert all(owners[slot] == target for slot in moving)
    for load in loads:
        load.check()
    wait_until(lambda: sum(cluster.call(p, "DBSIZE") for p in cluster.primaries()) == KEYS, "each key is in one place")
    cluster.call(target, "FLUSHALL")
    ours.close()
    theirs.close()

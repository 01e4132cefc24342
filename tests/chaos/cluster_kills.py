"""Kill all nodes of a cluster at once under load, restart them, and count the acknowledged writes that are lost.

python -m tests.chaos.cluster_kills --rounds 100 [--appendfsync everysec]
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random
from threading import Thread

from pyredis_cluster.admin.connections import Access
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.local import processes
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare
from redis.exceptions import RedisError

from tests.support.clusters import AS_IN_REDIS
from tests.support.processes import free_port, wait_until

NODES = 6
WRITERS = 8
RUN_MAX_S = 1.0
BACK_MAX_S = 60.0
"""The time allowed for accepting writes again. Starting six nodes is slow on a busy machine."""


class Writer:
    """Increments its own key, and records the last acknowledged value and its time."""

    def __init__(self, number: int, cluster: LaunchedCluster) -> None:
        self.key = f"writer{number}"
        self.acknowledged = 0
        self.acknowledged_at: list[tuple[float, int]] = []
        self._nodes = [(address.host, address.port) for address in cluster.addresses]
        self._ended = False

    def client(self) -> ClusterClient:
        return ClusterClient(startup_nodes=self._nodes)

    def write(self) -> None:
        """Increment until the cluster is killed."""
        try:
            with self.client() as client:
                while True:
                    self.acknowledged = client.execute_command("INCR", self.key)
                    self.acknowledged_at.append((time.monotonic(), self.acknowledged))
        except RedisError:
            return

    def lost(self, killed_at: float, allowed_s: float) -> int:
        """Return how many increments are missing that were acknowledged at least `allowed_s` before the kill."""
        with self.client() as client:
            kept = int(client.execute_command("GET", self.key) or 0)
        due = max((value for at, value in self.acknowledged_at if at <= killed_at - allowed_s), default=0)
        self.acknowledged = kept
        self.acknowledged_at = [(killed_at - allowed_s, kept)]
        return max(0, due - kept)


def kill_rounds(directory: Path, rounds: int, random: Random, appendfsync: str) -> Iterator[tuple[int, float]]:
    """Return (increments lost, seconds until all shards accept writes) for each round."""
    access = Access()
    settings = [*AS_IN_REDIS, ("appendonly", "yes"), ("appendfsync", appendfsync)]
    cluster = prepare(directory / "cluster", [free_port() for _ in range(NODES)], "127.0.0.1", settings, NodeCommand())
    try:
        cluster.start(cluster.nodes, access)
        create_cluster(cluster.addresses, 1, access, lambda _: None)
        writers = [Writer(number, cluster) for number in range(WRITERS)]
        for _ in range(rounds):
            threads = [Thread(target=writer.write) for writer in writers]
            for thread in threads:
                thread.start()
            time.sleep(random.uniform(0.1, RUN_MAX_S))
            killed_at = time.monotonic()
            processes.kill([node.process for node in cluster.nodes if node.process is not None])
            for thread in threads:
                thread.join()
            cluster.start(cluster.nodes, access)
            began = time.monotonic()
            wait_until(lambda: all(map(_serves, writers)), "all slots are served", BACK_MAX_S)
            allowed_s = 0.0 if appendfsync == "always" else 1.0
            yield sum(writer.lost(killed_at, allowed_s) for writer in writers), time.monotonic() - began
    finally:
        cluster.destroy()


def _serves(writer: Writer) -> bool:
    try:
        with writer.client() as client:
            client.execute_command("SET", f"{{{writer.key}}}probe", "x")
    except RedisError:
        return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.cluster_kills", description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--appendfsync", default="always", choices=("always", "everysec"))
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    lost = 0
    with tempfile.TemporaryDirectory(prefix="cluster-kills-") as directory:
        found = kill_rounds(Path(directory), options.rounds, Random(options.seed), options.appendfsync)
        for number, (missing, seconds) in enumerate(found, 1):
            lost += missing
            print(f"{number} kills of all nodes, {lost} steps lost; served again after {seconds:.1f} s", flush=True)
    sys.exit(lost > 0)


if __name__ == "__main__":
    main()

"""Restart a cluster under load as Kubernetes would, with the readiness probe of deploy/.

python -m tests.chaos.rollout --keys 2000000 --rollouts 5
"""

import argparse
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from pyredis_cluster import ClusterClient
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import plan_layout
from pyredis_cluster.local.directory import CONFIG_NAME
from pyredis_cluster.local.fork_server import ForkServer
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare
from redis import RedisError

from tests.support.clusters import AS_IN_REDIS
from tests.support.probes import probe
from tests.support.processes import free_port, wait_until

SETTINGS = [*AS_IN_REDIS, ("save", "3600 1 300 100 60 10000"), ("shutdown-on-sigterm", "failover")]
"""Without the AOF of deploy/, a node that is stopped too early has more to lose."""
KEYS = ("a", "b", "c")
"""One key in each of three shards."""
BATCH_KEYS = 10_000


@dataclass
class Writer:
    """Increments one counter, and notices if it ever goes back."""

    key: str
    acknowledged: int = 0
    failed: int = 0
    lost: int = 0
    longest_pause_s: float = 0.0

    def run(self, client: ClusterClient, stopping: threading.Event) -> None:
        expected, last_s = 1, time.monotonic()
        while not stopping.wait(0.002):
            try:
                value = client.incr(self.key)
            except RedisError:
                self.failed += 1
                continue
            now_s = time.monotonic()
            self.acknowledged += 1
            self.lost += max(0, expected - value)
            self.longest_pause_s = max(self.longest_pause_s, now_s - last_s)
            expected, last_s = value + 1, now_s


@contextmanager
def start_cluster(directory: Path) -> Iterator[LaunchedCluster]:
    cluster = prepare(directory, [free_port() for _ in range(6)], "127.0.0.1", SETTINGS, NodeCommand())
    with ForkServer() as cluster.fork_server:
        try:
            cluster.lay_out(plan_layout(cluster.addresses, 1))
            cluster.start(cluster.nodes, Access())
            cluster.wait_until_ready(Access())
            yield cluster
        finally:
            cluster.destroy()


def roll_out(directory: Path, keys: int, rollouts: int) -> list[Writer]:
    """Restart every node `rollouts` times, from the last to the first, and return what the writers saw."""
    writers, stopping = [Writer(key) for key in KEYS], threading.Event()
    with start_cluster(directory) as cluster, ClusterClient("127.0.0.1", cluster.nodes[0].port) as client:
        for first in range(0, keys, BATCH_KEYS):
            tag = f"{{{first}}}"
            client.mset({f"{tag}{number}": number for number in range(first, min(keys, first + BATCH_KEYS))})
        threads = [threading.Thread(target=writer.run, args=(client, stopping)) for writer in writers]
        for thread in threads:
            thread.start()
        try:
            for node in cluster.nodes[::-1] * rollouts:
                cluster.stop([node])
                with (cluster.node_directory(node.port) / CONFIG_NAME).open("a") as config:
                    config.write(f"metrics-port {(port := free_port())}\n")
                cluster.start([node], Access())
                wait_until(lambda port=port: probe(port) == "ok", "the node is ready", 100)
        finally:
            stopping.set()
            for thread in threads:
                thread.join()
        assert client.dbsize() == keys + len(writers)
        assert all(int(client.get(writer.key)) >= writer.acknowledged for writer in writers)
    return writers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=2_000_000)
    parser.add_argument("--rollouts", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        writers = roll_out(Path(directory) / "cluster", options.keys, options.rollouts)
    print(*writers, sep="\n")
    sys.exit(any(writer.lost for writer in writers))


if __name__ == "__main__":
    main()

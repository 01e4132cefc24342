"""Run the importer against real Redis servers, and compare data without using `diff`."""

import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.backup.layout import Servers
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.node.scripting.functions import CHECKPOINT_PREFIX
from pyredis_cluster.resharding.slot_keys import each_database
from pyredis_cluster.testing import LocalCluster
from redis import RedisError

from tests.cluster.cli.test_cli import run
from tests.support.processes import Processes, ServerProcess, wait_until

SOURCE_OPTIONS = {"enable_debug_command": "yes", "repl_diskless_sync_delay": "0", "repl_backlog_size": "64mb"}
LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"
TIMEOUT_S = 60.0

Contents = dict[tuple[int, bytes], tuple[Any, ...]]


def url(server: ServerProcess) -> str:
    return f"redis://127.0.0.1:{server.port}"


def servers(*ports: int) -> Servers:
    return Servers([Address("127.0.0.1", port) for port in ports], Access())


def contents(*ports: int) -> Contents:
    """Return the value and expiry time of each key of a server or cluster, by database and name."""
    found: Contents = {}
    with servers(*ports).read() as layout:
        for primary in layout.shards:
            link = primary.connection
            for database in each_database(link):
                keys = link.call("KEYS", "*")
                kinds = link.pipeline(("TYPE", key) for key in keys)
                digests = link.pipeline(("DEBUG", "DIGEST-VALUE", key) for key in keys)
                values = [_read_value(link, *each) for each in zip(keys, kinds, digests, strict=True)]
                times = link.pipeline(("PEXPIRETIME", key) for key in keys)
                found.update({(database, key): (*rest,) for key, *rest in zip(keys, values, times, strict=True)})
    return found


def _read_value(link: AdminConnection, key: bytes, kind: bytes, digest: object) -> object:
    """Return the digest, except for types in whose digests the servers treat field TTLs or scores differently."""
    if kind == b"zset":
        items = link.call("ZRANGE", key, 0, -1, "WITHSCORES")
        return items[::2], [*map(float, items[1::2])]
    if kind == b"hash":
        items = link.call("HGETALL", key)
        (times,) = link.pipeline([("HPEXPIRETIME", key, "FIELDS", len(items) // 2, *items[::2])])
        times = times if isinstance(times, list) else [-1] * (len(items) // 2)  # Redis 7.0 lacks the command.
        return set(zip(items[::2], items[1::2], times, strict=True))
    return digest


def ports_of(cluster: LocalCluster) -> list[int]:
    return [node.port for node in cluster.nodes if node.responsive]


def is_importing(cluster: LocalCluster) -> bool:
    return any(b"import_in_progress:1" in node.call("INFO", "cluster") for node in cluster.nodes if node.responsive)


def command(name: str, cluster: LocalCluster, *args: object, exit_code: int = 0) -> str:
    """Run a command on a cluster in this process, and return its output without line breaks."""
    result = run(name, "--cluster", next(node.url for node in cluster.nodes if node.responsive), *args)
    assert result.exit_code == exit_code, (result.output, result.exception)
    return " ".join(result.output.split())


def fill(client: ClusterClient, count: int) -> None:
    """Write `count` keys of all types, a fifth of them with a TTL."""
    for first in range(0, count, 1000):
        with client.pipeline(transaction=False) as pipeline:
            for number in range(first, min(count, first + 1000)):
                key, items = f"key:{number}", [f"{number}-{each}" for each in range(8)]
                write = (
                    *[("SET", key, f"{number:0100}")] * 6,
                    ("HSET", key, *items),
                    ("RPUSH", key, *items),
                    ("SADD", key, *items),
                    ("ZADD", key, number, "a", 1.5, "b"),
                    ("XADD", key, "*", *items),
                )[number % 11]
                pipeline.execute_command(*write)
                if number % 5 == 0:
                    pipeline.execute_command("EXPIRE", key, 100_000)
            pipeline.execute()


def start_redis_cluster(processes: Processes, shards: int, replicas: int) -> list[ServerProcess]:
    """Start a Redis 8 cluster. The primaries come first."""
    options = {"cluster_enabled": "yes", "cluster_node_timeout": "2000", **SOURCE_OPTIONS}
    nodes = [processes.redis_8(**options) for _ in range(shards * (1 + replicas))]
    create_cluster([Address("127.0.0.1", node.port) for node in nodes], replicas, Access(), lambda _: None)
    return sorted(nodes, key=lambda node: node.info("replication")["role"])


@contextmanager
def writing(port: int) -> Iterator[None]:
    """Send INCR and RPUSH, which show any write that is lost or repeated, for the duration of the block."""
    ended = threading.Event()

    def write() -> None:
        with ClusterClient("127.0.0.1", port, socket_timeout=1) as client:
            number = 0
            while not ended.wait(0.01):
                with suppress(RedisError, ClientError), client.pipeline(transaction=False) as pipeline:
                    for number in range(number + 1, number + 21):  # noqa: B020
                        pipeline.execute_command("INCR", f"counter:{number % 500}")
                        pipeline.execute_command("RPUSH", f"log:{number % 100}", number)
                    pipeline.execute()

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


class Importer:
    """A `pyredis-cluster import` process."""

    def __init__(self, log_path: Path, source: str, cluster: LocalCluster, options: Sequence[str]) -> None:
        self._log_path = log_path
        self._cluster = cluster
        seed = next(node.url for node in cluster.nodes if node.responsive)
        with open(log_path, "wb") as log:
            arguments = [sys.executable, "-m", "pyredis_cluster", "import", source, "--cluster", seed, *options]
            self.process = subprocess.Popen(arguments, stdout=log, stderr=log)

    @property
    def output(self) -> str:
        return " ".join(self._log_path.read_text().split())

    def wait_for(self, text: str) -> None:
        wait_until(lambda: text in self.output or self.process.poll() is not None, text, TIMEOUT_S)
        assert text in self.output

    def wait_for_exit(self, exit_code: int = 0) -> str:
        assert self.process.wait(TIMEOUT_S) == exit_code, self.output
        return self.output

    def wait_until_applied(self, primaries: Iterable[ServerProcess]) -> None:
        """Wait until every checkpoint of these source primaries has reached their current offset."""
        goals = {info["master_replid"]: int(info["master_repl_offset"]) for info in map(_replication, primaries)}

        def is_applied() -> bool:
            assert self.process.poll() is None, self.output
            try:
                positions = [checkpoint.decode().split()[2:4] for checkpoint in self._read_checkpoints()]
            except OperatorError:
                return False
            if not all(positions) or {replid for replid, _ in positions} != goals.keys():
                return False
            return all(int(offset) >= goals[replid] for replid, offset in positions)

        wait_until(is_applied, "the importer catches up", TIMEOUT_S)

    def wait_until_following(self, primaries: Sequence[ServerProcess]) -> None:
        """Like `wait_until_applied`, for a source whose replication ID changes at its first full sync."""
        wait_until(lambda: is_importing(self._cluster) or self.process.poll() is not None, "the first write", TIMEOUT_S)
        self.wait_until_applied(primaries)

    def _read_checkpoints(self) -> list[bytes]:
        with servers(*ports_of(self._cluster)).read() as layout:
            return [
                primary.connection.call("GET", key) or b""
                for primary in layout.shards
                for _ in each_database(primary.connection)
                for key in primary.connection.call("KEYS", CHECKPOINT_PREFIX + b"*")
            ]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def _replication(server: ServerProcess) -> dict[str, str]:
    return server.info("replication")

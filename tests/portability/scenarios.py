"""What must work on the portable backend. On macOS, run this file with pytest. On Linux, test_without_linux.py does."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
from pyredis_cluster import ClusterClient
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.local import processes
from pyredis_cluster.local.fork_server import ForkServer
from pyredis_cluster.local.ports import PortClaims, PortTaken
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.testing import LocalCluster, LocalNode

HOST = "127.0.0.1"
TIMEOUT_S = 60
DATA = {f"key:{number}": b"%d" % number for number in range(200)}


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., str]]:
    """Provide a function that runs `pyredis-cluster` and returns its output."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    def run_command(*arguments: object) -> str:
        command = [sys.executable, "-m", "pyredis_cluster", *map(str, arguments)]
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    yield run_command
    run_command("destroy", "--yes")


def test_command_line_creates_and_reshards_a_cluster(run: Callable[..., str]) -> None:
    with PortClaims(HOST) as claims:
        first, second = claims.choose(2)
    run("create", "--nodes", 2, "--replicas", 0, "--port", first)
    with ClusterClient(HOST, first) as client, redis.Redis(HOST, second) as target:
        client.mset(DATA)
        keys_before = target.dbsize()
        run("reshard", "--to", second, "--slots", 2000, "--yes")
        assert target.dbsize() > keys_before
        assert client.mget(*DATA) == [*DATA.values()]


def test_replica_takes_over_after_a_kill(redis_cluster_factory: Callable[..., LocalCluster]) -> None:
    cluster = redis_cluster_factory(shards=1, replicas=2)
    primary = cluster.primary_for("cart:7")
    with ClusterClient.from_url(cluster.url) as client, redis.Redis.from_url(primary.url) as direct:
        direct.set("cart:7", "apple")
        assert direct.wait(2, TIMEOUT_S * 1000) == 2
        assert client.get("cart:7") == b"apple"
        primary.kill()
        assert client.get("cart:7") == b"apple"
    assert cluster.primary_for("cart:7") is not primary


@pytest.mark.parametrize("command", ["BGSAVE", "BGREWRITEAOF"])
def test_data_survives_a_kill(command: str) -> None:
    has_aof = command == "BGREWRITEAOF"
    with LocalNode(settings={"appendonly": "yes" if has_aof else "no", "appendfsync": "always"}) as node:
        with redis.Redis.from_url(node.url) as client:
            client.mset(DATA)
            client.execute_command(command)
            wait_until(lambda: not any(map(client.info().get, ("rdb_bgsave_in_progress", "aof_rewrite_in_progress"))))
            assert client.info()["aof_last_bgrewrite_status" if has_aof else "rdb_last_bgsave_status"] == "ok"
            client.set("later", 1)
        node.kill()
        node.restart()
        assert node.call("MGET", *DATA, "later") == [*DATA.values(), b"1" if has_aof else None]


def test_node_reports_the_portable_backend(redis_client: redis.Redis) -> None:
    info = redis_client.info("everything")
    assert (info["multiplexing_api"], info["c_extension_disabled_reason"]) == ("kqueue", "it needs Linux")
    assert info["maxclients"] == 10000


def test_used_memory_follows_the_data(redis_client: redis.Redis) -> None:
    empty_bytes = redis_client.info("memory")["used_memory"]
    assert empty_bytes < 10_000_000
    redis_client.setrange("large", 20_000_000, "x")
    assert redis_client.info("memory")["used_memory"] > empty_bytes + 19_000_000
    redis_client.delete("large")
    wait_until(lambda: redis_client.info("memory")["used_memory"] < empty_bytes + 5_000_000)


def test_long_pipeline_with_large_replies_is_answered(redis_client: redis.Redis) -> None:
    value = b"x" * 10_000
    redis_client.set("a", value)
    with redis_client.pipeline(transaction=False) as pipeline:
        for _ in range(2000):
            pipeline.get("a")
        assert pipeline.execute() == [value] * 2000


def test_linux_only_directives_are_rejected(redis_node: LocalNode) -> None:
    for name, value in {"server_cpulist": "0", "bgsave_cpulist": "0", "syslog-enabled": "yes"}.items():
        with pytest.raises(ConfigFileError, match="needs Linux"):
            Config().load_args([f"--{name}", value])
    with pytest.raises(NodeRefused, match="needs Linux"):
        redis_node.call("CONFIG", "SET", "oom-score-adj", "yes")
    Config().load_args(["--oom-score-adj", "no", "--syslog-enabled", "no", "--disable-thp", "yes"])


def test_port_claims_exclude_each_other() -> None:
    with PortClaims(HOST) as first, PortClaims(HOST) as second:
        ports = first.choose(1)
        with pytest.raises(PortTaken):
            second.claim(ports)
        first.close()
        second.claim(ports)


def test_bound_node_ends_with_its_fork_server(tmp_path: Path) -> None:
    with ForkServer(tmp_path) as forks, PortClaims(HOST) as claims:
        node = forks.spawn(["--port", str(claims.choose(1)[0]), "--dir", str(tmp_path)], tmp_path / "log")
        processes.kill([forks.process])
        survivors = processes.wait_until_gone([node], 10)
        processes.kill(survivors)
        assert not survivors

"""`create --tls`, after which all commands find the certificates automatically."""

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis.cluster
import trio
from pyredis_cluster.client.aio._asyncio import AsyncioClusterClient
from pyredis_cluster.client.aio._trio import TrioClusterClient
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.support.processes import free_ports, wait_until

from .test_cli import run

pytestmark = pytest.mark.system

KEYS = 300
TIMEOUT_S = 60.0


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield the directory of a TLS cluster with three primaries and three replicas."""
    directory = tmp_path_factory.mktemp("tls") / "cluster"
    created = run("create", "--tls", "--dir", directory, "--port", free_ports(8), "--nodes", 6)
    assert created.exit_code == 0, created.output
    assert "ssl=True, ssl_ca_certs=" in created.output
    yield directory
    assert run("destroy", "--dir", directory, "--yes").exit_code == 0
    assert not directory.exists()


@pytest.fixture
def local(home: Path) -> LaunchedCluster:
    return LaunchedCluster.load(home)


def options(local: LaunchedCluster) -> dict[str, Any]:
    assert local.tls_files is not None
    return local.tls_files.client_options


def succeed(home: Path, *args: object) -> str:
    done = run(*args, "--dir", home)
    assert done.exit_code == 0, done.output
    return done.output


def test_commands_find_the_certificates_by_themselves(home: Path) -> None:
    assert "cluster ok" in succeed(home, "status")
    assert run("call", "--dir", home, "set", "greeting", "hello").output == "OK\n"
    assert run("open", "--dir", home, command=None, answer="get greeting\n").output == "hello\n"
    assert succeed(home, "check").startswith("ok")


def test_clients_are_redirected_to_tls_ports(local: LaunchedCluster) -> None:
    port = local.nodes[0].port
    with ClusterClient("127.0.0.1", port, **options(local)) as client:
        for number in range(KEYS):
            client.set(f"key:{number}", number)
        assert {node.port for node in client.get_nodes()} <= {node.port for node in local.nodes}
    other = redis.cluster.RedisCluster(host="127.0.0.1", port=port, **options(local))
    assert [other.get(f"key:{number}") for number in range(KEYS)] == [b"%d" % number for number in range(KEYS)]
    other.close()


@pytest.mark.requires("redis-cli")
def test_redis_cli_follows_redirects_over_tls(local: LaunchedCluster) -> None:
    port = local.nodes[0].port
    with ClusterClient("127.0.0.1", port, **options(local)) as client:
        client.mset({f"key:{number}": number for number in range(KEYS)})
    assert local.tls_files is not None
    command = ["redis-cli", "-c", "-p", str(port), *local.tls_files.arguments]
    script = "".join(f"GET key:{number}\n" for number in range(KEYS))
    done = subprocess.run(command, input=script, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    replies = [line for line in done.stdout.splitlines() if not line.startswith("->")]  # skip the redirect notices
    assert replies == [str(number) for number in range(KEYS)]


@pytest.mark.parametrize(("kind", "loop"), [(TrioClusterClient, trio.run), (AsyncioClusterClient, asyncio.run)])
def test_async_clients_connect_by_url(local: LaunchedCluster, kind: Any, loop: Any) -> None:
    given = "&".join(f"{name}={value}" for name, value in options(local).items() if name != "ssl")
    url = f"rediss://127.0.0.1:{local.nodes[1].port}?{given}"

    async def talk() -> None:
        async with kind.from_url(url, socket_timeout=TIMEOUT_S) as client:
            await client.set("large", b"x" * 3_000_000)
            assert len(await client.get("large")) == 3_000_000
            async with client.pubsub(ignore_subscribe_messages=True) as subscription:
                await subscription.subscribe("news")
                await client.publish("news", "hello")
                message = await subscription.get_message(timeout=TIMEOUT_S)
                assert message is not None and message["data"] == b"hello"

    loop(talk() if loop is asyncio.run else talk)


def test_slots_move_and_nodes_join(home: Path, local: LaunchedCluster) -> None:
    with ClusterClient("127.0.0.1", local.nodes[0].port, **options(local)) as client:
        client.set("moving", "stays")
        large = b"x" * (6 << 20)  # It needs a forked snapshot. The key is in slot 5400, which moves.
        client.set("t3886", large)
        succeed(home, "reshard", "--from", "all", "--to", local.nodes[2].port, "--slots", 900, "--yes")
        assert client.get("t3886") == large
        assert client.get_node_from_key("t3886").port == local.nodes[2].port
        assert client.get("moving") == b"stays"
    assert "joined the cluster as an empty primary" in succeed(home, "add-node")
    succeed(home, "rebalance", "--use-empty-primaries", "--yes")
    wait_until(lambda: run("check", "--dir", home).exit_code == 0, "all nodes agree")


def test_a_backup_is_taken_and_a_replica_takes_over(home: Path, local: LaunchedCluster, tmp_path: Path) -> None:
    succeed(home, "backup", tmp_path / "backup")
    primary = local.nodes[0]
    succeed(home, "kill", primary.port)
    with ClusterClient("127.0.0.1", local.nodes[1].port, retry_timeout_ms=20_000, **options(local)) as client:
        for number in range(50):
            client.set(f"after:{number}", number)
    succeed(home, "start")
    wait_until(lambda: run("check", "--dir", home).exit_code == 0, "all nodes agree")


def test_connecting_without_the_certificates_fails(local: LaunchedCluster) -> None:
    port = local.nodes[0].port
    assert run("status", "--cluster", port).exit_code == 1
    refused = run("status", "--cluster", port, "--tls")
    assert "certificate verify failed" in refused.output or "self-signed certificate" in refused.output
    assert run("create", "--tls", "--cacert", local.tls_files.cacert).exit_code == 2  # type: ignore[union-attr]


@pytest.mark.long
def test_sync_mode_works_with_tls_and_a_password(tmp_path: Path) -> None:
    home = tmp_path / "cluster"
    try:
        succeed(home, "create", "--tls", "--port", 0, "--nodes", 4, "--durability", "sync", "--set", "requirepass=pw")
        local = LaunchedCluster.load(home)
        with ClusterClient("127.0.0.1", local.nodes[0].port, password="pw", **options(local)) as client:
            for number in range(KEYS):
                client.set(f"key:{number}", b"v" * 100 * number)
            succeed(home, "restart", "--rolling")
            assert [len(client.get(f"key:{number}")) for number in range(KEYS)] == [*range(0, 100 * KEYS, 100)]
    finally:
        run("destroy", "--dir", home, "--yes")

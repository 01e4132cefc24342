"""The effective mode and persistence after each way of starting a server or forming a cluster."""

import json
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster import EmbeddedServer
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.survival import PROMISE
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.local.directory import DEFAULT_DIRECTORY
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.testing import LocalCluster, LocalNode
from redis import Redis

from tests.cluster.cli.conftest import in_empty_directory  # noqa: F401
from tests.cluster.cli.test_cli import fail, succeed
from tests.node.server.test_failed_start import fail_to_start
from tests.support.clusters import RunningNodes, start_nodes_in
from tests.support.processes import ForkedNode, free_port, wait_until

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]

NAMES = "cluster-durability", "appendonly", "appendfsync"
SAFE, CACHE = ("sync", "yes", "always"), ("async", "no", "everysec")
DEPLOYED = [("appendonly", "yes"), ("save", '""')]
"""The persistence of deploy/conf/cluster-node.conf."""


def call(port: int, *args: str | int) -> Any:
    with Connection("127.0.0.1", port) as link:
        return link.call(*args, timeout_ms=30_000)


def read_settings(*ports: int) -> set[tuple[str, ...]]:
    return {tuple(call(port, "CONFIG", "GET", name)[1].decode() for name in NAMES) for port in ports}


def require_settings(ports: Sequence[int], expected: tuple[str, ...]) -> None:
    wait_until(lambda: read_settings(*ports) == {expected}, f"the nodes have {expected}", 10)
    for port in ports:
        assert f"cluster_durability:{expected[0]}".encode() in call(port, "INFO", "cluster")


def local_ports() -> list[int]:
    return [node.port for node in LaunchedCluster.load(DEFAULT_DIRECTORY).nodes]


def start_plain(count: int, settings: Sequence[tuple[str, str]] = ()) -> RunningNodes:
    return start_nodes_in(Path("nodes"), settings, count, base=())


def write_file(addresses: Sequence[str], more: str = "", *, shards: int = 1) -> str:
    text = f'name = "test"\nshards = {shards}\nreplicas = 1\nnodes = {json.dumps(addresses)}\n{more}'
    Path("cluster.toml").write_text(text)
    return "cluster.toml"


def restart(nodes: RunningNodes) -> None:
    nodes.local.stop(nodes.local.nodes)
    nodes.local.start(nodes.local.nodes, Access())
    nodes.local.wait_until_ready(Access())


# Servers without a cluster

Serve = Callable[..., tuple[ForkedNode, int]]


@pytest.fixture
def serve(tmp_path: Path) -> Iterator[Serve]:
    """Return a function that starts a server in the test's directory, with no other directives than those given."""
    started: list[ForkedNode] = []

    def start(*arguments: str) -> tuple[ForkedNode, int]:
        port, log = free_port(), tmp_path / f"{len(started)}.log"
        started.append(
            ForkedNode(["--bind", "127.0.0.1", "--port", str(port), "--dir", str(tmp_path), *arguments], log)
        )
        wait_until(lambda: log.exists() and "Ready to accept" in log.read_text(), "the server is ready")
        return started[-1], port

    yield start
    for node in started:
        if node.poll() is None:
            node.kill()


def test_server_loads_an_earlier_snapshot_and_then_survives_a_kill(serve: Serve) -> None:
    node, port = serve("--appendonly", "no")
    call(port, "SET", "old", 1)
    node.terminate()
    node.wait(30)
    for expected in (1, 2, 3):
        node, port = serve()
        assert call(port, "GET", "old") == b"1" and call(port, "INCR", "new") == expected
        assert read_settings(port) == {SAFE}
        node.kill()
        node.wait(30)


def test_server_never_takes_the_aof_of_another_in_its_directory(serve: Serve, tmp_path: Path) -> None:
    node, port = serve()
    call(port, "SET", "first", 1)
    assert "its own dir or appenddirname" in fail_to_start(tmp_path, "--dbfilename second.rdb")
    node.kill()
    node.wait(30)
    assert "does not belong to" in fail_to_start(tmp_path, "--dbfilename second.rdb")
    assert call(serve("--dbfilename", "second.rdb", "--appenddirname", "second")[1], "DBSIZE") == 0
    assert call(serve()[1], "DBSIZE") == 1


def test_server_that_cannot_create_its_aof_names_the_remedies(tmp_path: Path) -> None:
    output = fail_to_start(tmp_path, "--dir /proc/self")
    assert "writable, or choose another `dir`. To run without an AOF, set `appendonly no`" in output


@pytest.mark.parametrize("kind", ["--standalone", "--sentinel"])
def test_local_servers_have_the_aof_and_sentinels_have_none(kind: str) -> None:
    succeed("create", kind, "--port", 0)
    local = LaunchedCluster.load(DEFAULT_DIRECTORY)
    for node in local.nodes:
        assert (local.node_directory(node.port) / "appendonlydir").exists() != node.is_sentinel
        assert node.is_sentinel or read_settings(node.port) == {SAFE}


def test_embedded_server_has_the_aof() -> None:
    with EmbeddedServer("data") as server, Redis.from_url(server.url) as client:
        assert client.config_get("appendonly", "appendfsync") == {"appendonly": "yes", "appendfsync": "always"}


def test_fixtures_stand_in_for_redis() -> None:
    with LocalCluster(1, 0) as cluster, LocalNode() as node:
        require_settings([cluster.nodes[0].port], CACHE)
        assert call(cluster.nodes[0].port, "CONFIG", "GET", "cluster-migrate-key-by-key")[1] == b"yes"
        assert call(node.port, "CONFIG", "GET", "appendonly")[1] == b"no"


# New clusters


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", SAFE),
        ("--set appendonly=yes", SAFE),
        ("--set save= --durability sync", SAFE),
        ("--set save=", ("sync", "no", "always")),
        ("--set appendfsync=everysec", ("sync", "yes", "everysec")),
        ("--durability async", CACHE),
        ("--set cluster-durability=async", CACHE),
        ("--durability async --set appendonly=yes", ("async", "yes", "everysec")),
    ],
)
def test_create_promises_only_what_the_settings_give(options: str, expected: tuple[str, ...]) -> None:
    output = succeed("create", "--port", 0, "--nodes", 1, *options.split())
    assert (PROMISE in output, "can be lost" in output) == (expected == SAFE, expected != SAFE)
    require_settings(local_ports(), expected)
    succeed("check")


@pytest.mark.exhaustive
@pytest.mark.parametrize("victim", [0, 1])
@pytest.mark.parametrize("shape", ["--nodes 2", "--nodes 3 --replicas 1", "--nodes 3 --replicas 2", "--nodes 4"])
def test_small_cluster_with_replicas_survives_any_node(shape: str, victim: int) -> None:
    assert PROMISE in succeed("create", "--port", 0, *shape.split())
    ports = local_ports()
    with ClusterClient("127.0.0.1", ports[-1]) as client:
        client.mset({"a": 1, "b": 1})
        succeed("kill", ports[victim])
        assert client.mget("a", "b") == [b"1", b"1"] and client.mset({"a": 2, "b": 2})


def test_scaling_down_to_a_pair_adds_a_witness() -> None:
    succeed("create", "--port", 0, "--nodes", 4)
    assert "start a witness" in succeed("scale", "--shards", 1, "--yes")
    primary, replica, _ = local_ports()
    succeed("kill", replica)
    with ClusterClient("127.0.0.1", primary) as client:
        assert client.set("a", 1)


@pytest.mark.parametrize("tool", ["create", "apply"])
@pytest.mark.parametrize(
    ("settings", "durability", "expected"),
    [
        ([], None, SAFE),
        ([], "async", CACHE),
        (DEPLOYED, None, SAFE),
        (DEPLOYED, "async", ("async", "yes", "everysec")),
        ([("appendonly", "no")], None, SAFE),
        ([("appendonly", "no"), ("cluster-durability", "async")], None, CACHE),
        ([("appendonly", "no"), ("cluster-durability", "async")], "sync", SAFE),
    ],
)
def test_running_nodes_form_a_cluster(
    tool: str, settings: list[tuple[str, str]], durability: str | None, expected: tuple[str, ...]
) -> None:
    nodes = start_plain(3, settings)
    if tool == "create":
        options = ("--durability", durability) if durability else ()
        assert (PROMISE in succeed("create", *nodes.addresses(), "--replicas", 2, *options)) == (expected == SAFE)
    else:
        more = f'durability = "{durability}"' if durability else ""
        succeed("apply", write_file(nodes.addresses(), more), "--create", "--yes")
    require_settings(nodes.ports, expected)
    nodes.call(nodes.port, "SET", "a", 1)
    restart(nodes)
    require_settings(nodes.ports, expected)
    with ClusterClient("127.0.0.1", nodes.port) as client:
        assert client.get("a") == b"1"


@pytest.mark.requires("redis-cli")
@pytest.mark.parametrize("settings", [[], [("appendonly", "yes")]])
def test_redis_cli_forms_a_sync_cluster(settings: list[tuple[str, str]]) -> None:
    nodes = start_plain(3, settings)
    subprocess.run(["redis-cli", "--cluster", "create", *nodes.addresses(), "--cluster-yes"], check=True)
    nodes.local.wait_until_ready(Access())
    require_settings(nodes.ports, ("sync", "yes", "everysec") if settings else SAFE)
    assert ("a power cut can lose" in " ".join(succeed("check", "--cluster", nodes.port).split())) == bool(settings)


def test_apply_needs_a_third_node_for_sync_mode() -> None:
    pair = start_plain(2).addresses()
    assert "third node" in fail("apply", write_file(pair), "--create", "--yes")
    succeed("apply", write_file(pair, 'durability = "async"'), "--create", "--yes")
    assert "third node" in fail("apply", write_file(pair, 'durability = "sync"'), "--yes")


# Existing clusters


def test_async_cluster_keeps_its_mode_until_it_is_switched() -> None:
    """Like a cluster of 0.4.0, it has recorded no mode, and its nodes' files name none."""
    nodes = start_plain(4, DEPLOYED)
    first, *_, last = nodes.ports
    expected = "async", "yes", "everysec"
    succeed("apply", write_file(nodes.addresses()[:3], 'durability = "async"'), "--create", "--yes")
    restart_only = nodes.local.nodes[:3]
    nodes.local.stop(restart_only)
    assert " durability " not in (nodes.local.node_directory(first) / "nodes.conf").read_text()
    nodes.local.start(restart_only, Access())

    succeed("apply", write_file(nodes.addresses(), shards=2), "--yes", "--wait", 30)
    require_settings(nodes.ports, expected)
    for port in nodes.primaries():
        slot = min(slot for slot, owner in nodes.owners(port).items() if owner == port)
        assert nodes.pipeline(port, [("CLUSTER", "DELSLOTS", slot), ("CLUSTER", "ADDSLOTS", slot)]) == [b"OK"] * 2
    nodes.wait_until_agreed()
    require_settings(nodes.ports, expected)

    succeed("config", "set", "--cluster", last, "appendonly", "yes", "appendfsync", "always")
    succeed("config", "set", "--cluster", last, "cluster-durability", "sync")
    require_settings(nodes.ports, SAFE)

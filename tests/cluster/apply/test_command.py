"""`apply` on real processes."""

import json
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.admin.waiting import describe_unready
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.errors import NodeRefused, OperatorError
from redis.exceptions import RedisError

from tests.cluster.cli.test_cli import run, succeed
from tests.support.processes import Processes, ServerProcess, wait_until


def write_file(path: Path, nodes: Sequence[ServerProcess], shards: int, replicas: int, rest: str) -> None:
    addresses = json.dumps([f"localhost:{node.port}" for node in nodes])
    path.write_text(f"name = 'test'\nshards = {shards}\nreplicas = {replicas}\nnodes = {addresses}\n{rest}")


@pytest.mark.system
def test_file_forms_a_cluster_and_keeps_its_users_and_settings(processes: Processes, tmp_path: Path) -> None:
    nodes, path = (
        [processes.node(cluster_enabled="yes", cluster_secret="s") for _ in range(3)],
        tmp_path / "cluster.toml",
    )
    admin = 'durability = "sync"\nusers.default = { password = "first", rules = "~* &* +@all" }\n'
    rest = 'users.app = { password = "app", rules = "+ping" }\nsettings.maxmemory = "1gb"'

    def call(user: str, password: str, *args: str) -> object:
        with AdminConnection(Address("127.0.0.1", nodes[-1].port), Access(user, password)) as connection:
            return connection.call(*args)

    write_file(path, nodes, 1, 2, admin + rest.replace("+ping", "+pong"))
    assert "users.app: " in run("apply", path, "--create", "--dry-run").output
    write_file(path, nodes, 1, 2, admin + rest)
    assert "assign slots 0-16383" in succeed("apply", path, "--create", "--dry-run")
    assert run("apply", path, "--create").exit_code == run("apply", path, "--yes").exit_code == 1
    assert nodes[0].call("CATALOG", "GET") == []

    succeed("apply", path, "--create", "--yes")
    assert call("app", "app", "PING")
    assert b"cluster_sync_state:in_sync" in call("default", "first", "INFO", "cluster")
    assert "nothing was changed" in succeed("apply", path)
    call("default", "first", "CATALOG", "SET", "maxmemory", "0")
    succeed("apply", path, "--yes")
    assert call("default", "first", "CONFIG", "GET", "maxmemory")[1] == b"1073741824"

    write_file(path, nodes, 1, 2, admin + rest.replace("1gb", "2048"))
    config_set = "config", "set", "maxmemory", 2048, "--cluster", nodes[0].port, "--password", "first"
    for result in (run("apply", path, "--yes"), run(*config_set)):
        assert result.exit_code == 1
        assert "--allow-eviction" in result.output

    write_file(path, nodes, 1, 2, admin.replace("first", "second"))
    succeed("apply", path, "--yes", "--password", "first")
    assert call("default", "second", "CONFIG", "GET", "maxmemory")[1] == b"0"
    for login in (("default", "first"), ("app", "app")):
        with pytest.raises(NodeRefused):
            call(*login, "PING")


@pytest.mark.system
def test_add_node_succeeds_while_slots_have_no_owner(processes: Processes) -> None:
    first, second = (processes.node(cluster_enabled="yes") for _ in range(2))
    first.call("CLUSTER", "ADDSLOTSRANGE", 0, 100)
    assert "joined the cluster" in succeed("add-node", second.port, "--cluster", first.port)


@contextmanager
def writing(client: ClusterClient) -> Iterator[list[int]]:
    """Write keys during the block, and collect those that are acknowledged."""
    acknowledged, stopped = list[int](), threading.Event()

    def write() -> None:
        for number in count():
            if stopped.wait(0.005):
                return
            with suppress(RedisError):
                client.set(str(number), number)
                acknowledged.append(number)

    (thread := threading.Thread(target=write)).start()
    try:
        yield acknowledged
    finally:
        stopped.set()
        thread.join()


@pytest.mark.parametrize(
    ("wipes", "hosts"), [pytest.param(1, 1, marks=pytest.mark.system), pytest.param(6, 2, marks=pytest.mark.long)]
)
def test_watchers_restore_wiped_nodes_and_replaced_hosts(
    processes: Processes, tmp_path: Path, wipes: int, hosts: int
) -> None:
    def start(index: int) -> ServerProcess:
        return processes.node(cluster_enabled="yes", cluster_secret="s", availability_zone="aabbcc"[index])

    def is_whole() -> bool:
        time.sleep(0.3)
        with suppress(OperatorError), read_topology([Address("127.0.0.1", nodes[0].port)], access) as topology:
            zones = [[each.zone for each in shard] for shard in topology.locate_shards().values()]
            is_spread = sorted((each[0], len({*each})) for each in zones) == [("a", 2), ("b", 2), ("c", 2)]
            return is_spread and not topology.unreachable and not describe_unready([*topology.members.values()])
        return False

    def publish(*options: str) -> None:
        write_file(path, nodes, 3, 1, 'durability = "sync"\nsettings.requirepass = "secret"')
        succeed("apply", path, "--yes", "--wait", 60, *options)

    def wait_until_whole() -> None:
        started_s = time.monotonic()
        wait_until(is_whole, "redundancy and placement return", 90)
        print(f"whole after {time.monotonic() - started_s:.1f} s")

    nodes, path, access = [*map(start, range(6))], tmp_path / "cluster.toml", Access(password="secret")
    command = [sys.executable, "-P", "-m", "pyredis_cluster", "apply", path, "--watch"]
    publish("--create")
    watchers = [subprocess.Popen(command) for _ in range(2)]
    try:
        wait_until_whole()
        with ClusterClient("127.0.0.1", nodes[-1].port, password="secret") as client:
            with writing(client) as acknowledged:
                for index in range(wipes):
                    nodes[index].kill()
                    shutil.rmtree(nodes[index].directory)
                    nodes[index].directory.mkdir()
                    nodes[index].start()
                    wait_until_whole()
                for host in ((0, 1), (2, 3))[:hosts]:
                    for index in host:
                        nodes[index].kill()
                    for index in host:
                        nodes[index] = start(index)
                    publish()
                    wait_until_whole()
            assert acknowledged
            assert [number for number in acknowledged if not client.exists(str(number))] == []
        assert [watcher.poll() for watcher in watchers] == [None, None]
    finally:
        for watcher in watchers:
            watcher.kill()
            watcher.wait()

"""The options of `create`, and the commands that messages suggest, which are run as they are printed."""

import re
import shlex
import socket
import subprocess
from contextlib import chdir
from pathlib import Path

import pytest
import redis
from click.testing import Result
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import free_port

from .test_cli import create, run, succeed

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]

PASSWORD = "it's a p@ss"


def suggested(result: Result, name: str) -> list[str]:
    """Return the arguments of the command `name` that the output suggests."""
    (command,) = re.findall(rf"`pyredis-cluster ({name}\b[^`\n]*)`", result.output)
    return shlex.split(command)


def test_a_new_cluster_with_a_password_and_a_gateway_port() -> None:
    gateway_port = free_port()
    output = succeed("create", "--nodes", 4, "--port", 0, "--password", PASSWORD, "--gateway-port", gateway_port)
    assert f"redis://:PASSWORD@127.0.0.1:{gateway_port}/1" in output
    assert PASSWORD not in output
    assert not re.search("unproved|slow commands", succeed("status"))
    for line in re.findall(r"^  pyredis-cluster (?!open|dashboard)(.*)", output, re.MULTILINE):
        succeed(*shlex.split(line))
    succeed("restart")
    with redis.Redis(port=gateway_port, password=PASSWORD) as client:
        assert client.get("greeting") == b"hello"
    with redis.Redis(port=gateway_port, retry=None) as client, pytest.raises(redis.AuthenticationError):
        client.get("greeting")
    logs = Path(".pyredis-cluster").glob("*/node.log")
    assert "p@ss" not in "".join(path.read_text() for path in logs)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("options", "change"),
    [
        (["--password", "old"], ["config", "set", "requirepass", PASSWORD, "masterauth", PASSWORD]),
        (["--password", "old"], ["acl", "setuser", "default", "resetpass", f">{PASSWORD}"]),
        ([], ["config", "set", "requirepass", PASSWORD]),
    ],
)
def test_a_new_local_node_gets_the_current_password(options: list[str], change: list[str]) -> None:
    succeed("create", "--nodes", 1, "--port", 0, *options)
    succeed("call", "--all", *change)
    assert "as a replica" in succeed("add-node", "--replica", "--password", PASSWORD)
    port = LaunchedCluster.load(Path(".pyredis-cluster")).nodes[-1].port
    with redis.Redis(port=port, retry=None) as client, pytest.raises(redis.AuthenticationError):
        client.ping()


def test_start_directly_after_kill_starts_the_node() -> None:
    succeed("create", "--nodes", 1, "--port", 0)
    succeed("kill", LaunchedCluster.load(Path(".pyredis-cluster")).nodes[0].port)
    assert "1 node started" in succeed("start")


def test_second_create_suggests_the_same_options_without_secrets() -> None:
    succeed("create", "--standalone", "--port", 0)
    again = run("create", "--standalone", "--set", "save=9 1", "--set", "masterauth=x", "--password", PASSWORD)
    expected = ["create", "--standalone", "--set", "save=9 1", "--set", "masterauth=SECRET", "--password", "PASSWORD"]
    assert suggested(again, "create")[:-4] == expected


def test_three_nodes_become_three_primaries() -> None:
    succeed("create", "--nodes", 3, "--port", 0)
    assert "cluster_size:3" in succeed("call", "cluster", "info")


def test_cluster_is_found_from_a_subfolder_but_not_destroyed(monkeypatch: pytest.MonkeyPatch) -> None:
    succeed("create", "--nodes", 1, "--port", 0)
    Path("src/app").mkdir(parents=True)
    with chdir("src/app"):
        refused = run("destroy", "--yes")
        succeed("status")
        with monkeypatch.context() as another_user:
            another_user.setattr("os.geteuid", lambda: -1)
            assert "no cluster in this directory" in run("status").output
        (node := Path(".pyredis-cluster/7000")).mkdir(parents=True)
        (node / "redis.conf").touch()
        assert "there is no cluster in" in run("call", "flushall").output
        succeed(*suggested(refused, "destroy"))


def test_check_reports_a_setting_that_a_failover_would_change() -> None:
    primary, _ = create("--nodes", 2)
    succeed("call", "--cluster", primary, "config", "set", "maxmemory", "1g", "replica-priority", 5, "masterauth", "x")
    assert re.findall("differs from its primary .* in (.*)", succeed("check")) == [
        "maxmemory: '0' instead of '1000000000'"
    ]
    succeed("config", "set", "maxmemory", "1g")
    assert "settings_differ" not in succeed("check")


def test_each_remedy_for_a_second_create_works() -> None:
    port = free_port()
    first = ("create", "--nodes", 1, "--port", port, "--dir", "my cluster")
    succeed(*suggested(run("status", "--dir", "my cluster"), "create"), *first[1:5])
    again = run(*first)
    assert (again.exit_code, "already holds a cluster" in again.output) == (1, True)
    elsewhere = run(*first[:5])
    assert "my cluster. Use `--port 0`" in elsewhere.output
    succeed(*first[:3], "--port", 0)
    succeed(*suggested(again, "create"))
    for get_message in (lambda: again, lambda: run("status", "--dir", "my cluster")):
        succeed("stop", "--dir", "my cluster")
        succeed(*suggested(get_message(), "start"))
        assert succeed("call", "--dir", "my cluster", "ping") == "PONG\n"
    succeed(*suggested(again, "destroy"))
    assert not Path("my cluster").exists()


@pytest.mark.parametrize("has_first_port", [True, False])
def test_a_taken_gateway_port_is_not_blamed_on_the_node_ports(has_first_port: bool) -> None:
    port = free_port() if has_first_port else 0
    with socket.create_server(("127.0.0.1", 0)) as taken:
        result = run("create", "--nodes", 1, "--port", port, "--gateway-port", taken.getsockname()[1])
    assert (result.exit_code, "Choose another --gateway-port" in result.output) == (1, True)


def test_a_remedy_for_a_remote_cluster_keeps_its_user_and_certificates(monkeypatch: pytest.MonkeyPatch) -> None:
    with LocalCluster(2, 0, tls=True, password="other", users={"admin": ">secret ~* +@all"}) as cluster:
        cluster.nodes[0].call("CLUSTER", "DELSLOTS", 7)
        fix = suggested(run("check", cluster.url_for("admin")), "fix")
        monkeypatch.setenv("PYREDIS_CLUSTER_PASSWORD", "secret")
        succeed(*fix)
        cluster.wait_until_ok()


@pytest.mark.parametrize("options", ["", "--cluster-enabled yes --appendonly yes"])
def test_node_whose_port_is_in_use_leaves_no_files(options: str) -> None:
    before = [*Path().iterdir()]
    with socket.create_server(("127.0.0.1", port := free_port())):
        command = f"pyredis-node --bind 127.0.0.1 --port {port} {options}".split()
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert f"Failed listening on port {port}" in result.stdout
    assert [*Path().iterdir()] == before

"""`create --standalone`, and the errors that a new user meets first."""

import json
import sys
from pathlib import Path

import pytest
from pyredis_cluster.local.directory import DEFAULT_DIRECTORY
from pyredis_cluster.testing import LocalCluster

from tests.cluster.cli.test_cli import fail, run, succeed
from tests.support.dashboard import serve_dashboard

pytestmark = pytest.mark.usefixtures("in_empty_directory")


@pytest.mark.system
@pytest.mark.parametrize("options", [(), ("--tls", "--password", "secret")], ids=["plain", "secure"])
def test_commands_manage_a_standalone_server(options: tuple[str, ...]) -> None:
    created = succeed("create", "--standalone", "--port", 0, *options)
    assert json.loads(succeed("status", "--json"))["shards"][0]["primary"]["address"] in created
    assert run("open", answer="set a 1\nrename a b\nselect 3\nset c 2\n").output.split() == ["OK"] * 4
    assert "standalone server ok" in succeed("status")
    assert "Ready to accept" in succeed("logs")
    for line in ("config set hz 20", "acl check", "check", "functions list", "backup saved", "call --all flushall"):
        succeed(*line.split())
    assert "2 keys restored" in succeed("restore", "saved")
    for line in ("check --data", "events", "fix", "add-node", "rebalance", "chaos", "restart --rolling"):
        assert "created with --standalone" in fail(*line.split())
    succeed("stop")
    assert "is stopped" in fail("status")
    succeed("start")
    assert (succeed("call", "get", "b"), succeed("config", "get", "hz")) == ("1\n", "hz 20\n")


@pytest.mark.system
def test_dashboard_shows_and_restarts_a_standalone_server() -> None:
    succeed("create", "--standalone", "--port", 0)
    with serve_dashboard("--dir", DEFAULT_DIRECTORY.absolute(), has_timeouts=False) as api:
        assert api.call("command", line="MSET a 1 b 2", database=0)["text"] == "OK"
        assert [row["key"] for row in api.call("scan", cursor="0", pattern="*", database=0)["keys"]] == ['"a"', '"b"']
        assert api.call("cluster")["findings"] == api.call("check")["findings"] == []
        for name in ("slow-commands", "hot-keys", "big-keys", "indexes"):
            assert not api.call(name, database=0)["missing"]
        (node,) = api.nodes().values()
        api.call("confirm", ticket=api.call("preview", action="restart", node=node["node_id"])["ticket"])
        assert api.finish_job()["exit_code"] == 0
    assert "standalone server ok" in succeed("status", node["address"])
    assert "needs cluster mode" in fail("events", node["address"])


def test_gateway_is_not_taken_for_a_standalone_server(redis_cluster: LocalCluster) -> None:
    node = f"127.0.0.1:{redis_cluster.nodes[0].port}"
    succeed("backup", "good", "--cluster", node)
    rdb = min(Path("good").glob("*.rdb"))
    lines = "status", "check", "backup saved", "config get hz", "restore good", f"import {rdb}", f"diff {rdb}"
    for line in (*lines, f"import redis://{node}", "import --abandon"):
        assert "it is a gateway" in fail(*line.split(), "--cluster", redis_cluster.gateway_url), line
    assert "it is a gateway" in fail("import", redis_cluster.gateway_url.removesuffix("/1"), "--cluster", node)


@pytest.mark.parametrize("words", ["--nodes 3", "--replicas 1", "--sentinel", "--durability sync", "7000"])
def test_standalone_rejects_the_options_of_other_topologies(words: str) -> None:
    assert "--standalone starts one server" in run("create", "--standalone", *words.split()).output


def test_number_of_nodes_is_not_taken_for_a_port() -> None:
    assert "--nodes 6" in run("create", 6).output


def test_dashboard_names_its_missing_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "pyredis_cluster.dashboard.server", raising=False)
    monkeypatch.setitem(sys.modules, "hypercorn.config", None)
    assert "pyredis-cluster[dashboard]" in fail("dashboard", 7000)

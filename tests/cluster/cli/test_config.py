"""`config get` and `config set` cover the whole cluster."""

from __future__ import annotations

import pytest
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes, free_port

from .test_cli import create, fail, succeed

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]


def test_settings_reach_new_nodes_and_survive_a_restart() -> None:
    create("--nodes", 2, "--password", "old", "--set", "maxmemory=50mb", "--set", "save=100 1")
    pairs = ("MaxMemory", "100mb", "save", "60 5 30 9", "slowlog-log-slower-than", -1, "requirepass", "it's\nnew")
    assert "set on 2 of 2 nodes" in succeed("config", "set", *pairs)
    assert "now has" not in succeed("add-node", "--replica", "--port", free_port())
    succeed("restart")
    assert succeed("config", "get", "masterau*", *pairs[::2]).splitlines() == [
        "masterauth (redacted)",
        "maxmemory 104857600",
        'requirepass "it\'s\\nnew"',
        'save "60 5 30 9"',
        "slowlog-log-slower-than -1",
    ]


def test_missed_nodes_are_named() -> None:
    with LocalCluster(2, 1) as cluster:
        _, rejecting, unsaved, down = cluster.nodes
        where = ("--cluster", cluster.url)
        assert "nothing was changed" in fail("config", "set", "hz", 20, "maxmemory", "lots", *where)
        assert "no setting matches nonsense" in fail("config", "get", "hz", "nonsense", *where)
        assert "immutable" in fail("config", "set", "cluster-unsharded-databases", "1-3", *where)
        rejecting.call("ACL", "SETUSER", "default", "-config|set")
        unsaved.call("ACL", "SETUSER", "default", "-config|rewrite")
        down.kill()
        output = fail("config", "set", "tls-key-file-pass", "hunter2", "hz", 20, *where)
        assert "set on 2 of 4 nodes" in output
        assert f"{rejecting.port} refused CONFIG SET" in output
        assert f"{unsaved.port} refused CONFIG REWRITE" in output
        assert f"{down.port} is unreachable" in output
        assert "hunter2" not in output
        assert "Nothing was changed" in fail("config", "set", "requirepass", "new", *where)
        assert f"hz 10  # only on 127.0.0.1:{rejecting.port}\n" in fail("config", "get", "hz", *where)


@pytest.mark.system
def test_node_that_is_added_by_address_gets_the_settings(processes: Processes) -> None:
    first = processes.node(cluster_enabled="yes", availability_zone="a")
    new = processes.node(cluster_enabled="yes", timeout="500")
    succeed("create", first.port)
    assert "without a config file" in fail("config", "set", "hz", 20, "--cluster", first.port)
    assert "now has the cluster's hz\n" in succeed("add-node", new.port, "--cluster", first.port)
    assert succeed("config", "get", "hz", "--cluster", first.port) == "hz 20\n"


@pytest.mark.system
def test_new_local_node_gets_the_users_that_were_set_at_run_time() -> None:
    create("--nodes", 1)
    succeed("call", "acl", "setuser", "app", "on", ">secret", "+get", "~a*", "(+set ~b*)")
    succeed("call", "acl", "setuser", "default", "resetkeys", "~public*")
    assert "ACL users" in succeed("add-node", "--port", free_port())
    assert "2 users, the same on 2 nodes" in succeed("acl", "check")

"""Removing a local node keeps its files, and a node that has lost its files is not taken for the cluster."""

import re
import shutil
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.local.directory import DEFAULT_DIRECTORY
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.support.processes import Processes, wait_until

from .test_cli import create, fail, run, succeed

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("in_empty_directory")]


def find_kept(output: str) -> Path:
    return Path(re.findall(r"are kept in (.*)", output)[0])


@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_files_of_a_removed_replica_still_have_its_keys(processes: Processes, tmp_path: Path, appendonly: str) -> None:
    _, replica = create("--nodes", 2, "--set", f"appendonly={appendonly}")
    assert run("open", answer="set k kept\nwait 1 0\n").exit_code == 0
    copy = shutil.copytree(find_kept(succeed("del-node", replica)), tmp_path / "copy")
    assert (
        processes.node(dir=str(copy), appendonly=appendonly, cluster_allow_data_loss="yes").call("GET", "k") == b"kept"
    )


def test_scale_keeps_set_aside_copies() -> None:
    _, second = create("--nodes", 2, "--replicas", 0)
    (copy := DEFAULT_DIRECTORY / f"{second}/set-aside-a-1-dump.rdb").touch()
    assert (find_kept(succeed("scale", "--shards", 1, "--yes")) / copy.name).exists()


def test_emptied_first_node_is_ignored_and_can_be_replaced() -> None:
    first, *_ = create("--nodes", 2, "--witnesses", 1)
    succeed("call", "set", "k", "kept")
    succeed("stop", first)
    wait_until(lambda: run("call", "get", "k").stdout == "kept\n", "the replica has taken over")
    local = LaunchedCluster.load(DEFAULT_DIRECTORY)
    for pattern in ("nodes.conf*", "*.rdb"):
        for path in local.node_directory(first).glob(pattern):
            path.unlink()
    local.start([local.node_at(first)], Access())
    assert succeed("call", "get", "k") == run("open", answer="get k\n").stdout == "kept\n"
    assert "no slot needs a repair" in succeed("fix", "--yes")
    succeed("call", "--cluster", f"127.0.0.1:{first}", "cluster", "addslotsrange", 0, 16383)
    succeed("backup", "saved")
    assert any(b"kept" in path.read_bytes() for path in Path("saved").rglob("*.rdb"))
    (advice,) = re.findall(f"local node {first} has lost.*", fail("check"))
    assert advice in run("status").output
    for command in re.findall(r"`pyredis-cluster (.*?)`", advice):
        succeed(*command.split())
    wait_until(lambda: run("check").exit_code == 0, "the cluster is healthy")


def test_fix_does_not_form_a_cluster(processes: Processes) -> None:
    node = processes.node(cluster_enabled="yes")
    for slot in range(2):
        assert "knows no other node" in fail("fix", "--yes", "--cluster", f"127.0.0.1:{node.port}")
        node.call("CLUSTER", "ADDSLOTS", slot)


def test_local_nodes_of_two_clusters_are_rejected() -> None:
    _, second = create("--nodes", 2)
    succeed("del-node", second, "--keep-process")
    succeed("call", "ping")
    succeed("call", "--cluster", f"127.0.0.1:{second}", "cluster", "addslotsrange", 0, 16383)
    for line in ("status", "call get k", "backup saved"):
        assert "different clusters" in fail(*line.split())

"""Upgrades: a rolling restart under load, and a start from the files of version 0.2.0."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import plan_layout
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.chaos.arena import Arena, list_shards
from pyredis_cluster.chaos.checks import check_history
from pyredis_cluster.chaos.history import Operation
from pyredis_cluster.chaos.outage import OutageLoad
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare
from pyredis_cluster.local.processes import log_tail
from pyredis_cluster.local.rolling_restart import rolling_restart

from tests.support.clusters import RunningNodes
from tests.support.processes import free_port
from tests.support.requirements import require

pytestmark = pytest.mark.system

ROOT = Path(__file__).resolve().parents[2]
PARTS = ("node", "gossip", "client")
"""Folders that are subpackages; `cluster` is the package itself."""
RATE_PER_S = 100
LOG_LINES = 30


@pytest.fixture(scope="module")
def earlier_build(tmp_path_factory: pytest.TempPathFactory) -> NodeCommand:
    """Return the command that starts a pure Python node of version 0.2.0."""
    sources = subprocess.check_output(["git", "archive", require("earlier-build"), "cluster", *PARTS], cwd=ROOT)
    home = tmp_path_factory.mktemp("earlier_build")
    with tarfile.open(fileobj=BytesIO(sources)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # added in Python 3.11.4
        archive.extractall(home)
    (home / "cluster").rename(home / "pyredis_cluster")
    for part in PARTS:
        (home / part).rename(home / "pyredis_cluster" / part)
    return NodeCommand(("/usr/bin/env", f"PYTHONPATH={home}", sys.executable, "-P", "-m", "pyredis_cluster.node"))


@contextmanager
def started(directory: Path, command: NodeCommand, shards: int, replicas: int) -> Iterator[LaunchedCluster]:
    """Yield a running cluster, and destroy it afterwards."""
    ports = [free_port() for _ in range(shards * (1 + replicas))]
    local = prepare(directory, ports, "127.0.0.1", [("appendonly", "yes"), ("enable-debug-command", "local")], command)
    try:
        local.lay_out(plan_layout(local.addresses, replicas))
        local.start(local.nodes, Access())
        local.wait_until_ready(Access())
        yield local
    finally:
        for port in ports:  # pytest shows this output if the test fails
            print(f"the log of {port} ends:", log_tail(local.log_path(port), LOG_LINES), sep="\n")
        local.destroy()


@pytest.mark.parametrize(
    ("shards", "replicas"), [(1, 2), pytest.param(3, 1, marks=pytest.mark.long)], ids=["a shard", "three shards"]
)
def test_rolling_restart_fails_no_write_and_loses_no_key(tmp_path: Path, shards: int, replicas: int) -> None:
    with started(tmp_path / "cluster", NodeCommand(), shards, replicas) as cluster:
        with read_topology(cluster.addresses, Access()) as topology:
            loaded = list_shards(topology)
        arena = Arena(cluster, Access())
        with OutageLoad(arena, loaded, RATE_PER_S) as load:
            rolling_restart(cluster, Access(), lambda _: None)
            load.wait_until_writable()
        assert [operation.error for operation in arena.history.select(Operation) if operation.error] == []
        with arena.connect() as driver:
            driver.read_all(load.final_reads())
        assert check_history(arena.history).violations == []


@pytest.mark.requires("earlier-build")
@pytest.mark.parametrize("emptied", [0, 1], ids=["primary", "replica"])
def test_cluster_starts_from_the_files_of_an_earlier_build(
    earlier_build: NodeCommand, tmp_path: Path, emptied: int
) -> None:
    with started(tmp_path / "cluster", earlier_build, 1, 1) as cluster:
        nodes = RunningNodes(cluster)
        assert nodes.pipeline(nodes.ports[0], [("SET", "k", "v"), ("WAITAOF", 1, 1, 0)])[1] == [1, 1]
        cluster.stop(cluster.nodes)
        directory = cluster.log_path(nodes.ports[emptied]).parent
        shutil.rmtree(directory / "appendonlydir")
        (directory / "dump.rdb").unlink(missing_ok=True)
        cluster.command = NodeCommand()
        cluster.start(cluster.nodes, Access())
        cluster.wait_until_ready(Access())
        assert [nodes.call(port, "DBSIZE") for port in nodes.ports] == [1, 1]


@pytest.mark.requires("earlier-build")
def test_upgrade_keeps_the_indexes_and_the_unsharded_databases(earlier_build: NodeCommand, tmp_path: Path) -> None:
    with started(tmp_path / "cluster", earlier_build, 1, 2) as cluster:
        nodes = RunningNodes(cluster)
        nodes.call(nodes.ports[0], "CONFIG", "SET", "cluster-unsharded-databases", "2-3")
        nodes.call(nodes.ports[0], "SET", "k", "v")
        nodes.call(nodes.ports[0], "FT.CREATE", "books", "SCHEMA", "n", "NUMERIC")
        cluster.stop(cluster.nodes)
        cluster.command = NodeCommand()
        cluster.start(cluster.nodes, Access())
        [primary] = (each.address.port for each in cluster.wait_until_ready(Access()) if each.myself.slot_count)
        nodes.call(primary, "FT.CREATE", "films", "SCHEMA", "n", "NUMERIC")
        assert nodes.call(primary, "FT._LIST") == [b"books", b"films"]
        for port in nodes.ports:
            assert nodes.call(port, "CONFIG", "GET", "cluster-unsharded-databases")[1] == b"2-3"
            assert nodes.call(port, "DBSIZE") == 1


def test_rolling_restart_rejects_a_primary_without_a_replica(tmp_path: Path) -> None:
    with started(tmp_path / "cluster", NodeCommand(), 1, 0) as cluster:
        before = cluster.nodes[0].process
        with pytest.raises(OperatorError, match="has no replica to serve its slots"):
            rolling_restart(cluster, Access(), print)
        assert cluster.nodes[0].process == before

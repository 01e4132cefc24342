"""Upgrades: a rolling restart under load, to the next release and back, and a start from the files of version 0.3.0."""

import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.chaos.arena import Arena, list_shards
from pyredis_cluster.chaos.checks import check_history
from pyredis_cluster.chaos.history import Operation
from pyredis_cluster.chaos.outage import OutageLoad
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare
from pyredis_cluster.local.processes import log_tail
from pyredis_cluster.local.rolling_restart import rolling_restart

from tests.cluster.cli.test_cli import succeed
from tests.support.clusters import RunningNodes
from tests.support.next_release import NEXT_VERSION, PARTS, ROOT, write_next_release
from tests.support.processes import free_port, wait_until
from tests.support.requirements import require

pytestmark = pytest.mark.system

RATE_PER_S = 100
LOG_LINES = 30
LAY_OUT = """
import pathlib, sys
from pyredis_cluster.admin.plan import plan_layout
from pyredis_cluster.local.launcher import LaunchedCluster
cluster = LaunchedCluster.load(pathlib.Path(sys.argv[1]))
cluster.lay_out(plan_layout(cluster.addresses, int(sys.argv[2])))
cluster.save()
"""
"""Lets the build that is about to start write the first nodes.conf and cluster.json."""
EARLIER_WRITES = (
    "FT.CREATE books SCHEMA n NUMERIC",
    "HSET book n 1",
    "JSON.SET document $ [1]",
    "BF.ADD filter a",
    "TS.CREATE {t}raw",
    "TS.CREATE {t}sums",
    "TS.CREATERULE {t}raw {t}sums AGGREGATION sum 10",
    "TS.MADD {t}raw 1 5 {t}raw 11 6",
)
HINTS, GREETINGS = "cluster_stats_messages_hint_sent", "cluster_stats_messages_greeting_sent"


@pytest.fixture(scope="module")
def earlier_build(tmp_path_factory: pytest.TempPathFactory) -> NodeCommand:
    """Return the command that starts a pure Python node of version 0.3.0."""
    sources = subprocess.check_output(["git", "archive", require("earlier-build"), "cluster", *PARTS], cwd=ROOT)
    home = tmp_path_factory.mktemp("earlier_build")
    with tarfile.open(fileobj=BytesIO(sources)) as archive:
        archive.extractall(home)
    (home / "cluster").rename(home / "pyredis_cluster")
    for part in PARTS:
        (home / part).rename(home / "pyredis_cluster" / part)
    return command_for(home)


def command_for(home: Path) -> NodeCommand:
    return NodeCommand(("/usr/bin/env", f"PYTHONPATH={home}", sys.executable, "-P", "-m", "pyredis_cluster.node"))


@contextmanager
def started(
    directory: Path, command: NodeCommand, shards: int, replicas: int, **directives: str
) -> Iterator[LaunchedCluster]:
    """Yield a running cluster, and destroy it afterwards."""
    ports = [free_port() for _ in range(shards * (1 + replicas))]
    directives = {"cluster_durability": "async", "appendonly": "yes", "enable_debug_command": "local"} | directives
    settings = [(name.replace("_", "-"), value) for name, value in directives.items()]
    local = prepare(directory, ports, "127.0.0.1", settings, command, first_gateway_port=free_port())
    try:
        local.save()
        python = command.argv[:-2] or [sys.executable]  # Without "-m" and the module.
        subprocess.run([*python, "-c", LAY_OUT, directory, str(replicas)], check=True)
        local = LaunchedCluster.load(directory, command)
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


def read_counters(nodes: RunningNodes, name: str) -> list[int]:
    """Return a field of CLUSTER INFO from each node, or 0 where it is missing."""
    texts = (nodes.call(port, "CLUSTER", "INFO").decode() for port in nodes.ports)
    return [int(dict(line.split(":") for line in text.splitlines()).get(name, 0)) for text in texts]


def use_every_link(nodes: RunningNodes, gateway_port: int) -> None:
    """Make the nodes talk to each other for the catalog, the gateway, a cluster-wide command and a migration."""
    for port in nodes.ports:
        nodes.call(port, "CATALOG", "SET", "slowlog-max-len", port)
    keys = ["book:a", "book:b", "book:c", "book:d"]
    for key in keys:
        nodes.call(gateway_port, "HSET", key, "n", 1)
    for port in nodes.primaries():
        assert nodes.call(port, "FT.SEARCH", "books", "*", "NOCONTENT")[0] == len(keys)
    slot = nodes.call(nodes.port, "CLUSTER", "KEYSLOT", keys[0])
    for _ in range(2):
        move_to_other_shard(nodes, slot)
    assert nodes.call(gateway_port, "EXISTS", *keys) == len(keys)


def move_to_other_shard(nodes: RunningNodes, slot: int) -> None:
    source = nodes.owners(nodes.port)[slot]
    [target] = {*nodes.primaries()} - {source}
    nodes.call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", nodes.node_id(target))
    wait_until(lambda: all(nodes.owners(port).get(slot) == target for port in nodes.ports), "the slot has moved")
    wait_until(lambda: not nodes.call(source, "CLUSTER", "COUNTKEYSINSLOT", slot), "the source has purged it")


def roll_out(cluster: LaunchedCluster, command: NodeCommand, version: int) -> None:
    """Restart every node with a build of that protocol version, and check the cluster after each."""
    nodes, had_mixed_primaries = RunningNodes(cluster), False

    def check(step: str) -> None:
        nonlocal had_mixed_primaries
        if not step.endswith("restarted"):
            return
        versions = dict(zip(nodes.ports, read_counters(nodes, "cluster_my_protocol_version"), strict=True))
        oldest = min(versions.values())
        wait_until(lambda: {*read_counters(nodes, "cluster_protocol_version")} == {oldest}, "all know the versions")
        greetings = read_counters(nodes, GREETINGS)
        assert oldest == NEXT_VERSION or version < NEXT_VERSION or not any(greetings), "the feature was on too early"
        if len({versions[port] for port in nodes.primaries()}) == 2:
            had_mixed_primaries, hints = True, read_counters(nodes, HINTS)
            use_every_link(nodes, cluster.nodes[0].gateway_port)
            wait_until(lambda: read_counters(nodes, HINTS) != hints, "the feature has had a chance")
            assert read_counters(nodes, GREETINGS) == greetings
        for reason in ("malformed", "version", "tag"):
            assert not any(read_counters(nodes, f"cluster_stats_messages_dropped_{reason}"))

    cluster.command = command
    rolling_restart(cluster, Access(), check)
    assert had_mixed_primaries
    assert {*read_counters(nodes, "cluster_my_protocol_version")} == {version}


@pytest.mark.long
def test_upgrade_to_the_next_protocol_and_rollback_lose_no_write(tmp_path: Path) -> None:
    write_next_release(tmp_path / "next" / "pyredis_cluster")
    with started(tmp_path / "cluster", NodeCommand(), 2, 1, cluster_durability="sync") as cluster:
        nodes, arena = RunningNodes(cluster), Arena(cluster, Access())
        nodes.call(nodes.port, "FT.CREATE", "books", "PREFIX", 1, "book:", "SCHEMA", "n", "NUMERIC")
        with read_topology(cluster.addresses, Access()) as topology:
            loaded = list_shards(topology)
        with OutageLoad(arena, loaded, RATE_PER_S) as load:
            roll_out(cluster, command_for(tmp_path / "next"), NEXT_VERSION)
            wait_until(lambda: all(read_counters(nodes, GREETINGS)), "the feature is on")
            nodes.call(nodes.port, "CATALOG", "SET", "next-setting", "yes")
            roll_out(cluster, NodeCommand(), PROTOCOL_VERSION)
            load.wait_until_writable()
        assert [operation.error for operation in arena.history.select(Operation) if operation.error] == []
        with arena.connect() as driver:
            driver.read_all(load.final_reads())
        assert check_history(arena.history, strict=True).violations == []

        assert nodes.call(nodes.port, "CONFIG", "GET", "cluster-durability")[1] == b"sync"
        assert b"cannot apply next-setting" in nodes.call(nodes.port, "CATALOG", "STATUS")[1][0]
        nodes.call(nodes.port, "CATALOG", "UNSET", "next-setting")
        assert nodes.call(nodes.port, "CATALOG", "STATUS")[1] == []


@pytest.mark.requires("earlier-build")
@pytest.mark.parametrize(("durability", "appendonly"), [("async", "yes"), ("sync", "no")])
def test_upgrade_keeps_the_data_and_the_catalog_although_a_node_has_missed_changes(
    earlier_build: NodeCommand, tmp_path: Path, durability: str, appendonly: str
) -> None:
    directives = {"cluster_durability": durability, "appendonly": appendonly, "cluster_unsharded_databases": "2-3"}
    with started(tmp_path / "cluster", earlier_build, 1, 2, **directives) as cluster:
        nodes = RunningNodes(cluster)
        *informed, absent = cluster.nodes
        for line in EARLIER_WRITES:
            nodes.call(nodes.port, *line.split())
        nodes.call(nodes.port, "CATALOG", "SET", "users", "user revoked on >old ~* +@all")
        cluster.stop([absent])
        nodes.call(nodes.port, "FT.CREATE", "films", "SCHEMA", "n", "NUMERIC")
        nodes.call(nodes.port, "CATALOG", "SET", "slowlog-max-len", 77)
        nodes.call(nodes.port, "CATALOG", "SET", "users", "user app on >new ~* +@all")
        digest = nodes.call(nodes.port, "DEBUG", "DIGEST")
        cluster.stop(informed)
        cluster.command = NodeCommand()
        for _ in range(2):  # The second start reads what the first has converted.
            cluster.start([absent, *informed], Access())
            [primary] = (each.address.port for each in cluster.wait_until_ready(Access()) if each.myself.slot_count)
            nodes.call(primary, "CATALOG", "SET", "acllog-max-len", 5)
            assert nodes.call(primary, "FT._LIST") == [b"books", b"films"]
            assert nodes.call(primary, "FT.SEARCH", "books", "@n:[1 1]", "NOCONTENT") == [1, b"book"]
            for port in nodes.ports:
                assert sorted(nodes.call(port, "ACL", "USERS")) == [b"app", b"default"]
                assert nodes.call(port, "AUTH", "app", "new") == b"OK"
                assert nodes.call(port, "CONFIG", "GET", "slowlog-max-len")[1] == b"77"
                assert nodes.call(port, "CONFIG", "GET", "cluster-unsharded-databases")[1] == b"2-3"
                assert nodes.call(port, "DEBUG", "DIGEST") == digest
            cluster.stop(cluster.nodes)


@pytest.mark.requires("earlier-build")
def test_apply_takes_over_a_cluster_that_an_earlier_apply_has_managed(
    earlier_build: NodeCommand, tmp_path: Path
) -> None:
    with started(tmp_path / "cluster", earlier_build, 1, 2) as cluster:
        nodes, file = RunningNodes(cluster), tmp_path / "cluster.toml"
        layout = f'shards = 1\nreplicas = 2\ndurability = "sync"\nnodes = {[*map(str, cluster.addresses)]}\n'
        entries = '[settings]\nhz = 20\n[users.app]\npassword = "pw"\nrules = "~* +@all"\n'
        file.write_text(layout + entries)
        subprocess.run([*earlier_build.argv[:-1], "pyredis_cluster", "apply", file, "--yes"], check=True)
        nodes.call(nodes.port, "SET", "key", "kept")
        cluster.stop(cluster.nodes)
        cluster.command = NodeCommand()
        cluster.start(cluster.nodes, Access())
        cluster.wait_until_ready(Access())

        file.write_text(f'name = "shop"\n{layout}{entries}')
        plan = succeed("apply", file, "--yes")
        assert "user app" not in plan and "hz:" not in plan
        assert "nothing was changed" in succeed("apply", file)
        assert nodes.call(nodes.port, "AUTH", "app", "pw") == b"OK"
        file.write_text(f'name = "shop"\n{layout}')
        succeed("apply", file, "--yes")
        succeed("check", "--cluster", nodes.port)
        assert succeed("call", "--cluster", nodes.port, "acl", "users") == "default\n"
        assert succeed("config", "get", "hz", "--cluster", nodes.port) == "hz 10\n"
        assert "kept" in succeed("call", "--cluster", nodes.port, "get", "key")


def test_rolling_restart_rejects_a_primary_without_a_replica(tmp_path: Path) -> None:
    with started(tmp_path / "cluster", NodeCommand(), 1, 0) as cluster:
        before = cluster.nodes[0].process
        with pytest.raises(OperatorError, match="has no replica to serve its slots"):
            rolling_restart(cluster, Access(), print)
        assert cluster.nodes[0].process == before

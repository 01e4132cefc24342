"""Old forms that the files in `releases/` lack, or whose effect a start does not show."""

import json
import shutil
from pathlib import Path

import pytest
from pyredis_cluster.apply.spec import ClusterSpec
from pyredis_cluster.cli.reshard_state import load_request
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.gossip.model import nodes_conf
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.local.scale_plan import ScalePlan
from pyredis_cluster.node.cluster.epoch_migration import upgrade_epoch
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.storage.journal.epoch import DataEpoch

from tests.support.processes import Processes

from .generate import RELEASES

A, B = "a" * 40, "b" * 40
REPLID = "1" * 40
SHARD = f"""\
{A} 127.0.0.1:7000@17000,,shard-id={A} {{}}master - 0 0 7 connected 0-16383
{B} 127.0.0.1:7001@17001,,shard-id={A} {{}}slave {A} 0 0 7 connected
vars currentEpoch 7 lastVoteEpoch 0 """
PRIMARY, REPLICA = SHARD.format("myself,", ""), SHARD.format("", "myself,")
OLD, CURRENT = f"versions {A}:1\n", f"versions {A}:1 minProtocol 1\n"


def test_config_with_former_directives_loads(tmp_path: Path) -> None:
    path, config = tmp_path / "redis.conf", Config()
    path.write_text("cluster-databases 16\ncluster-whole-databases 1-3\ncluster-voters primaries\n")
    config.load_args([str(path)])
    assert config.cluster_unsharded_databases == (1, 2, 3)


def test_in_sync_set_with_a_term_keeps_its_members_and_mode() -> None:
    saved = nodes_conf.load((RELEASES / "0.2.0.dev-a26b4233/sync/21100/nodes.conf").read_text())
    [known] = saved.sync_sets
    assert (known.leader_id, {*known.in_sync_ids()}) == (saved.my_id, {*saved.records})
    assert (saved.durability, known.epoch) == ((known.mode_epoch, True), 0)


def test_removal_without_its_last_field_loads() -> None:
    [removal] = nodes_conf.load(f"{PRIMARY}removals 3:{'c' * 40}:{A}:2\n").removals
    assert tuple(removal) == (3, "c" * 40, A, 2, 0)


@pytest.mark.parametrize(
    ("saved", "aux", "position"),
    [
        (PRIMARY + OLD, {"repl-id": REPLID}, (A, 7, 7, 99)),
        (REPLICA + OLD, {"repl-id": REPLID, "cluster-primary": f"{A} 5"}, (A, 5, 5, 99)),
        (REPLICA + OLD, {"repl-id": f"{REPLID} {A} 6", "cluster-primary": f"{A} 5"}, (A, 6, 6, 99)),
        (PRIMARY + CURRENT, {"repl-id": f"{REPLID} {A} 5 2 {A}"}, (A, 5, 7, 99)),
        (REPLICA + OLD, {"repl-id": REPLID}, ("", 0, 0, 99)),
        (PRIMARY + OLD, {}, ("", 0, 0, 99)),
        (PRIMARY + CURRENT, {"repl-id": REPLID}, ("", 0, 0, 99)),
        (PRIMARY.rstrip() + "\n", {"repl-id": REPLID}, ("", 0, 0, 99)),
    ],
    ids=["primary", "replica", "AOF", "restarts", "former primary", "no offset", "foreign data", "Redis"],
)
def test_data_without_an_epoch_gets_a_position_only_from_its_origin(
    saved: str, aux: dict[str, str], position: tuple[str, int, int, int]
) -> None:
    epoch = DataEpoch()
    upgrade_epoch(epoch, {name.encode(): value.encode() for name, value in aux.items()}, nodes_conf.load(saved))
    assert epoch.position(99) == position


def test_scale_that_0_2_0_has_begun_is_resumed(tmp_path: Path) -> None:
    cluster = LaunchedCluster.load(shutil.copytree(RELEASES / "0.2.0/cluster", tmp_path / "cluster"))
    path, addresses = cluster.directory / "scale.json", [*map(str, cluster.addresses)]
    path.write_text(json.dumps({"shards": 3, "joining": [[21104, 21105]], "leaving": []}))
    plan = ScalePlan.load(cluster)
    assert (plan.replicas, sorted(plan.staying), plan.joining, plan.leaving) == (1, addresses, [21104, 21105], [])

    ids = [nodes_conf.load((cluster.directory / f"{port}/nodes.conf").read_text()).my_id for port in (21101, 21103)]
    path.write_text(json.dumps({"shards": 1, "joining": [], "leaving": ids}))
    plan = ScalePlan.load(cluster)
    assert (plan.replicas, sorted(plan.staying), plan.joining, plan.leaving) == (1, addresses[::2], [], [21101, 21103])
    plan.save(cluster)
    assert ScalePlan.load(cluster) == plan


def test_reshard_state_without_a_version_loads(tmp_path: Path) -> None:
    path, goals = tmp_path / "reshard.json", [{"shard_ids": [A], "slots": [1, 2]}]
    path.write_text(json.dumps({"sources": [A], "target": B, "slot_count": 2, "goals": goals}))
    assert load_request(path).goals[0].slots == (1, 2)


def test_desired_state_without_a_version_loads() -> None:
    stored = {"shards": 2, "replicas": 1, "durability": None, "entry_names": [], "replica_minimums": {}, "nodes": []}
    spec = ClusterSpec.find_stored({"cluster-name": "old", "cluster-spec": json.dumps(stored)})
    assert (spec.shards, spec.replicas) == (2, 1)


def test_aof_of_0_2_0_keeps_an_append_below_a_past_retention_limit(processes: Processes, tmp_path: Path) -> None:
    lines = """TS.CREATE a RETENTION 5 | TS.CREATE b | TS.CREATERULE a b AGGREGATION sum 10
        | TS._APPLY a ts.add PUT 900 1 | TS._APPLY a ts.del DEL 900 900 | TS.ADD a 3 7"""
    commands = (encode_command(line.encode().split()) for line in lines.split("|"))
    (tmp_path / "appendonly.aof").write_bytes(b"".join(commands))
    assert processes.node(appendonly="yes", dir=str(tmp_path)).call("TS.GET", "a")[0] == 3

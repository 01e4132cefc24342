"""A backup leaves its directory as the operator has set it up, and never displaces the last good one."""

import itertools
import re
import sys
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from pyredis_cluster.admin.losses import LossRefused
from pyredis_cluster.admin.plan import allocate_slots
from pyredis_cluster.backup.create import Manifest, ShardFile, list_backups, read_manifest
from pyredis_cluster.backup.retention import delete_old
from pyredis_cluster.backup.storage import is_backup, open_writer
from pyredis_cluster.errors import OperatorError

from tests.cluster.cli.test_cli import run, succeed
from tests.support.processes import Processes, ServerHandle, wait_for_cluster_ok, wait_until


@pytest.mark.parametrize("name", [".", "../volume", "../link"])
def test_existing_directory_is_filled_in_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    (volume := tmp_path / "volume").mkdir(0o700)
    (tmp_path / "link").symlink_to(volume)
    monkeypatch.chdir(volume)
    before = volume.stat()
    open_writer(Path(name)).close()
    (volume / "lost+found").mkdir()
    (volume / ".unfinished").mkdir()
    (volume / ".unfinished/shard-0.rdb").write_text("of a backup that was killed")
    with open_writer(Path(name)) as writer:
        writer.write("shard-0.rdb", [b"keys"])
        with pytest.raises(OperatorError, match="another backup"):
            open_writer(volume)
        assert not is_backup(volume)
        writer.commit(b"{}")
    with pytest.raises(OperatorError, match="not empty"):
        open_writer(volume)
    assert {path.name for path in volume.iterdir()} == {"lost+found", "manifest.json", "shard-0.rdb"}
    assert (volume.stat().st_ino, volume.stat().st_mode) == (before.st_ino, before.st_mode)


def test_failed_backup_removes_the_directory_that_it_created(tmp_path: Path) -> None:
    with open_writer(tmp_path / "new") as writer:
        writer.write("shard-0.rdb", [b"keys"])
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize("flags", [(), ("--allow-backup-loss",)])
def test_empty_server_displaces_a_backup_only_with_the_flag(
    processes: Processes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...]
) -> None:
    node, good = processes.node(), tmp_path / "saved/2020-01-01T000000Z"
    node.call("SET", "key", 1)
    succeed("backup", good, "--cluster", node.port)
    node.call("FLUSHALL")
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=sys.exit)
    monkeypatch.setattr("pyredis_cluster.cli.commands.backup.time", clock)
    output = run("backup", good.parent, "--every=1h", "--keep=1", "--cluster", node.port, *flags).output
    assert is_backup(good) == ("--allow-backup-loss" in output) == (not flags)


def test_last_backup_of_a_flushed_database_is_kept(processes: Processes, tmp_path: Path) -> None:
    node, root = processes.node(), tmp_path / "backups"
    node.call("MSET", "a", 1, "b", 2, "moved", 3)
    node.call("MOVE", "moved", 1)
    succeed("backup", root / "0Z", "--cluster", node.port)
    node.call("EVAL", "redis.call('SELECT', 1) redis.call('FLUSHDB')", 0)
    succeed("backup", root / "1Z", "--cluster", node.port)
    with pytest.raises(LossRefused, match="0Z was kept"):
        delete_old(root, 1)


def test_jobs_that_start_in_the_same_second_each_take_a_backup(
    processes: Processes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    microseconds = itertools.count()
    dates = SimpleNamespace(now=lambda zone: datetime(2027, 1, 1, microsecond=next(microseconds), tzinfo=zone))
    monkeypatch.setattr("pyredis_cluster.cli.commands.backup.datetime", dates)
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=sys.exit)
    monkeypatch.setattr("pyredis_cluster.cli.commands.backup.time", clock)
    for node in (processes.node(), processes.node()):
        run("backup", tmp_path / "saved", "--every=1h", "--keep=1", "--cluster", node.port)
    assert sum(map(is_backup, (tmp_path / "saved").iterdir())) == 2


@pytest.mark.parametrize("has_counts", [True, False], ids=["current", "0.3.0"])
@pytest.mark.parametrize(
    ("history", "kept"),
    [
        pytest.param([(90,), (90,), (0,), (3,), (5,)], [1, 2, 4], id="emptied and written to"),
        pytest.param([(90, 90, 90), (95, 95), (99, 99)], [0, 1, 2], id="one shard given up"),
        pytest.param([(90, 90, 90), (70, 70, 0, 40), (70, 70, 9, 40)], [0, 1, 2], id="emptied and scaled out"),
        pytest.param([(90, 90, 90), (130, 130), (130, 130)], [2], id="one shard drained"),
        pytest.param([(90, 90, 90), (99, 0, 99), (99, 1, 99)], [0, 1, 2], id="one shard emptied"),
        pytest.param([(90, 90, 90), (60,)], [0, 1], id="replaced by a small server"),
        pytest.param([(90,), (9,), (9,), (0,)], [0, 1, 2, 3], id="two losses"),
        pytest.param([(90,), (0,), (50,), (90,), (200,)], [0, 1, 4], id="filled with other keys"),
        pytest.param([(90,), (0,), (60,), (0,)], [0, 1, 2, 3], id="emptied again"),
        pytest.param([(90, 0), (0, 0), (90, 1), (90, 0), (90, 0)], [0, 1, 2, 3, 4], id="refilled, and a small loss"),
        pytest.param([(90,), (0,), (90,), (40,)], [0, 1, 2, 3], id="refilled, and a smaller loss"),
        pytest.param([(90,), (0,), (200,), (200,), (0,)], [0, 1, 3, 4], id="refilled, and a larger loss"),
        pytest.param([(90,), (30, 30, 30), (45, 45)], [2], id="resharded"),
        pytest.param([(0,), (0,), (0,)], [2], id="always empty"),
    ],
)
def test_last_backup_before_a_loss_is_kept(
    tmp_path: Path, history: list[tuple[int, ...]], kept: list[int], has_counts: bool
) -> None:
    for number, sizes in enumerate(history):
        pairs = zip(allocate_slots(len(sizes)), sizes, strict=True)
        shards = tuple(ShardFile("", (slots,), "", 1 if has_counts else size, "") for slots, size in pairs)
        (path := tmp_path / f"{number}Z").mkdir()
        (path / "manifest.json").write_text(Manifest(0, shards, key_counts=sizes if has_counts else ()).render())
        with suppress(LossRefused):
            delete_old(tmp_path, 1)
    assert [path.name for path in list_backups(tmp_path)] == [f"{number}Z" for number in kept]


def test_backups_of_servers_without_an_id_are_told_apart_also_after_a_failover(
    processes: Processes, tmp_path: Path
) -> None:
    root, (old, new, other) = tmp_path / "backups", (processes.node() for _ in range(3))
    new.call("REPLICAOF", "127.0.0.1", old.port)
    wait_until(lambda: b"state=online" in old.call("INFO", "replication"), "the replica is in sync")
    succeed("backup", root / "0Z", "--cluster", other.port)
    succeed("backup", root / "1Z", "--cluster", old.port)
    new.call("REPLICAOF", "NO", "ONE")
    succeed("backup", root / "2Z", "--cluster", new.port)
    delete_old(root, 1)
    assert [path.name for path in list_backups(root)] == ["0Z", "2Z"]
    assert "several clusters" in run("restore", root, "--cluster", other.port).output


def test_server_without_an_id_keeps_the_backups_of_a_cluster_at_its_address(tmp_path: Path) -> None:
    for number, cluster_id in enumerate(["shop", "", ""]):
        (path := tmp_path / f"{number}Z").mkdir()
        (path / "manifest.json").write_text(Manifest(0, (), cluster_id=cluster_id, addresses=("host:6379",)).render())
    delete_old(tmp_path, 1)
    assert [path.name for path in list_backups(tmp_path)] == ["0Z", "2Z"]


def test_backups_copied_from_another_directory_do_not_displace_newer_ones(tmp_path: Path) -> None:
    def add(created_at: int, sequence: int) -> list[str]:
        (path := tmp_path / f"{created_at}Z").mkdir()
        (path / "manifest.json").write_text(Manifest(created_at, (), sequence=sequence).render())
        return sorted(path.name for path in tmp_path.iterdir())

    for created_at, sequence in ((4, 1), (5, 2), (1, 70), (2, 71), (6, 72)):
        add(created_at, sequence)
    delete_old(tmp_path, 2)
    assert add(7, 73) == ["2Z", "5Z", "6Z", "7Z"]
    delete_old(tmp_path, 2)
    assert [path.name for path in list_backups(tmp_path)] == ["6Z", "7Z"]


def test_backups_of_two_clusters_are_not_mistaken_for_each_other(processes: Processes, tmp_path: Path) -> None:
    root, nodes = tmp_path / "backups", {name: processes.node(cluster_enabled="yes") for name in ("shop", "staging")}
    for name, node in nodes.items():
        succeed("create", f"127.0.0.1:{node.port}", "--replicas", 0)
        assert re.search(rb"cluster_id:\w{16}", node.call("INFO", "cluster"))
        node.call("CATALOG", "SET", "cluster-name", name)
        node.call("SET", "k", name)
    for number, name in enumerate(["shop", "shop", "staging", "staging"]):
        succeed("backup", root / f"{number}Z", "--cluster", nodes[name].port)
    delete_old(root, 1, own=read_manifest(root / "3Z"))
    assert [path.name for path in list_backups(root)] == ["0Z", "1Z", "3Z"]

    restore = "restore", "--replace", "--cluster", nodes["shop"].port
    assert "several clusters" in run(*restore, root).output
    assert "--allow-data-loss" in run(*restore, root / "3Z").output
    assert nodes["shop"].call("GET", "k") == b"shop"
    succeed(*restore, root / "1Z")
    succeed(*restore, root / "3Z", "--allow-data-loss")
    assert nodes["shop"].call("GET", "k") == b"staging"


@pytest.mark.parametrize("is_cluster", [False, True])
def test_backup_without_a_cluster_id_overwrites_only_its_own_source(
    processes: Processes, tmp_path: Path, is_cluster: bool
) -> None:
    source, other = nodes = [processes.node(cluster_enabled="yes" if is_cluster else "no") for _ in range(2)]
    for node in nodes:
        if is_cluster:
            node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            wait_for_cluster_ok(node)
        node.call("SET", "k", node.port)
    succeed("backup", tmp_path / "b", "--cluster", source.port)

    restore = "restore", tmp_path / "b", "--replace", "--cluster"
    assert "--allow-data-loss" in run(*restore, other.port).output
    assert int(other.call("GET", "k")) == other.port
    succeed(*restore, source.port)
    succeed(*restore, other.port, "--allow-data-loss")
    assert int(other.call("GET", "k")) == source.port


def test_restore_does_not_choose_an_emptied_backup(processes: Processes, tmp_path: Path) -> None:
    node, root = processes.node(), tmp_path / "saved"
    node.call("SET", "key", 1)
    for name in ("1Z", "2Z", "3Z"):
        succeed("backup", root / name, "--cluster", node.port)
        node.call("FLUSHALL")
    refused = run("restore", root, "--cluster", node.port)
    assert refused.exit_code == 1 and "1Z" in refused.output
    assert "0 keys" in succeed("restore", root, "--cluster", node.port, "--allow-data-loss")
    assert "1 key" in succeed("restore", root / "1Z", "--cluster", node.port)


def load_library(node: ServerHandle, version: int) -> None:
    code = f"#!lua name=lib\nredis.register_function('f', function() return {version} end)"
    node.call("FUNCTION", "LOAD", "REPLACE", code)


@pytest.mark.parametrize("source", ["backup", "file", "server"])
def test_other_version_of_a_library_is_overwritten_only_with_replace(
    processes: Processes, tmp_path: Path, source: str
) -> None:
    old, new = processes.node(), processes.node(cluster_enabled="yes")
    succeed("create", f"127.0.0.1:{new.port}", "--replicas", 0)
    load_library(old, 1)
    succeed("backup", tmp_path / "b", "--cluster", old.port)
    command = {
        "backup": ("restore", tmp_path / "b"),
        "file": ("import", tmp_path / "b/shard-0.rdb"),
        "server": ("import", f"redis://127.0.0.1:{old.port}"),
    }[source] + ("--cluster", new.port)
    load_library(new, 2)
    refused = run(*command)
    assert refused.exit_code == 1 and "function" in refused.output
    assert new.call("FCALL", "f", 0) == 2
    if source != "server":
        assert "'lib' was overwritten" in succeed(*command, "--replace")
        assert new.call("FCALL", "f", 0) == 1
        assert "'lib'" not in succeed(*command)


def test_shards_with_different_versions_of_a_library_are_reported(processes: Processes, tmp_path: Path) -> None:
    shards, target = [processes.node(cluster_enabled="yes") for _ in range(2)], processes.node()
    succeed("create", *(f"127.0.0.1:{node.port}" for node in shards), "--replicas", 0)
    for node in shards:
        load_library(node, node.port)
    succeed("backup", tmp_path / "b", "--cluster", shards[0].port)
    assert "shard-0.rdb" in succeed("restore", tmp_path / "b", "--cluster", target.port).partition("Left out")[2]
    assert target.call("FCALL", "f", 0) == shards[1].port


def test_other_version_of_an_index_is_overwritten_only_with_replace(processes: Processes, tmp_path: Path) -> None:
    node = processes.node()
    node.call("FT.CREATE", "products", "SCHEMA", "color", "TAG")
    succeed("backup", tmp_path / "b", "--cluster", node.port)
    node.call("FT.ALTER", "products", "SCHEMA", "ADD", "price", "NUMERIC")
    restore = "restore", tmp_path / "b", "--cluster", node.port
    assert re.search(r"products.*--replace", run(*restore).output, re.DOTALL)
    assert "price" in str(node.call("FT.INFO", "products"))
    assert re.search(r"products.*overwritten", succeed(*restore, "--replace"), re.DOTALL)
    assert "price" not in str(node.call("FT.INFO", "products"))


def test_link_to_a_missing_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "unmounted")
    with pytest.raises(OperatorError, match="unmounted, which does not exist"):
        open_writer(tmp_path / "link")

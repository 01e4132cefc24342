"""`inspect` agrees with a node on what is damaged, and after `--repair` a node loads a prefix of the writes."""

import itertools
import os
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.chaos.damage import DAMAGES
from pyredis_cluster.node.storage.codecs.errors import LoadError

from tests.cluster.cli.test_cli import create, fail, run, succeed
from tests.node.persistence.aof.test_manager import DIRECTORY, INCREMENT, Start, rewrite, start, write

__all__ = ["start"]

pytestmark = pytest.mark.exhaustive

VALUES = [b"%d" % number for number in range(6)]


def read_files(directory: Path = DIRECTORY) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file()}


@pytest.mark.parametrize("kind", DAMAGES)
@pytest.mark.parametrize("pattern", ["*.base.*", "*.incr.aof", "*.manifest"])
def test_repair_keeps_the_original_and_leaves_a_prefix(start: Start, pattern: str, kind: str) -> None:
    node = start()
    for value in VALUES:
        write(node, "RPUSH", "list", value)
        if value == VALUES[1]:
            rewrite(node)
    node.server.append_only.close()
    [path] = DIRECTORY.glob(pattern)
    path.write_bytes(DAMAGES[kind](path.read_bytes(), Random(0)))
    before = read_files()
    result = run("inspect", ".", "--repair", answer="n\n")
    assert "would lose" in result.output and read_files() == before
    succeed("inspect", ".", "--repair")
    assert read_files(*DIRECTORY.glob("before-repair-*"))[path.name] == before[path.name]
    found = start().ask("LRANGE", "list", 0, -1)
    assert found == VALUES[: len(found)]
    assert len(found) >= {"*.base.*": 0, "*.incr.aof": 2, "*.manifest": 6}[pattern]


def test_loss_of_whole_synced_writes_is_reported_until_it_is_repaired(start: Start) -> None:
    write(node := start(), "SET", "a", 1)
    size = INCREMENT.stat().st_size
    write(node, "SET", "a", 2)
    node.server.append_only.close()
    os.truncate(INCREMENT, size)
    result = run("inspect", ".")
    assert result.exit_code == 1 and "had been synced" in result.output
    succeed("inspect", ".", "--repair")
    assert start().ask("GET", "a") == b"1"


def test_manifest_is_rebuilt_from_the_file_names(start: Start) -> None:
    write(start(), "SET", "a", 1)
    for suffix in ("manifest", "inventory"):
        (DIRECTORY / f"appendonly.aof.{suffix}").unlink()
    succeed("inspect", ".", "--repair")
    assert start().ask("GET", "a") == b"1"


@pytest.mark.parametrize(("saved_after", "loss"), [(0, "every write"), (4, "only the writes after"), (5, "nothing")])
def test_node_loads_the_later_of_a_repaired_aof_and_a_snapshot(start: Start, saved_after: int, loss: str) -> None:
    node = start()
    node.server.clock.update()
    for index in range(6):
        write(node, "SET", "a", f"value{index}")
        if index == saved_after:
            node.ask("SAVE")
    INCREMENT.write_bytes(INCREMENT.read_bytes().replace(b"value3", b"valuE3"))
    next(DIRECTORY.glob("*.base.rdb")).touch()  # as in a copy of the directory
    assert ("backup" in fail("inspect", ".")) == (loss != "nothing")
    assert f"would lose {loss}" in succeed("inspect", ".", "--repair")
    assert start().ask("GET", "a") == b"value%d" % max(2, saved_after)


@pytest.mark.parametrize("later_write", ["none", "kept", "cut off"])
def test_damaged_aof_needs_no_repair_only_if_the_snapshot_has_every_write(start: Start, later_write: str) -> None:
    write(node := start(appendfsync="always"), "SET", "a", "value")
    node.ask("SAVE")
    end = INCREMENT.stat().st_size if later_write == "cut off" else None
    if later_write != "none":
        write(node, "SET", "b", 1)
    INCREMENT.write_bytes(INCREMENT.read_bytes().replace(b"value", b"valuE")[:end])
    if later_write == "none":
        assert start().ask("GET", "a") == b"value"
    else:
        with pytest.raises(LoadError, match="damaged"):
            start()


def test_damaged_snapshot_does_not_make_a_repair_lossless(start: Start) -> None:
    write(node := start(), "SET", "a", "value")
    node.ask("SAVE")
    for path in (INCREMENT, Path("dump.rdb")):
        path.write_bytes(path.read_bytes().replace(b"value", b"valuE"))
    assert "would lose every write" in fail("inspect", ".")


def test_first_damage_is_located(start: Start) -> None:
    write(node := start(), "SET", "a", 1)
    offset = INCREMENT.stat().st_size
    write(node, "SET", "balance", 1000000)
    INCREMENT.write_bytes(INCREMENT.read_bytes().replace(b"\n1000000", b"\n9000000"))
    for path in (".", DIRECTORY, INCREMENT):
        output = fail("inspect", path)
        assert "1 key at position" in output and f"damaged at offset {offset}" in output


@pytest.mark.system
def test_files_of_a_running_cluster_and_its_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    create("--nodes", 1, "--replicas", 0, "--set", "appendonly=yes", "--set", "appendfsync=always")
    try:
        succeed("call", "SET", "a", 1)
        succeed("backup", "saved")
        [directory] = (path.parent for path in Path().glob("**/nodes.conf"))
        for path in (directory, Path("saved")):
            assert "1 key at position 1:" in succeed("inspect", path)
            [snapshot] = path.glob("*.rdb")
            snapshot.write_bytes(snapshot.read_bytes()[:-1])
            assert f"{snapshot} is damaged" in fail("inspect", path)
        assert "Stop its node first" in fail("inspect", directory, "--repair", "--yes")
    finally:
        succeed("destroy", "--yes")


def test_snapshot_is_damaged_if_a_final_zero_is_cut_off(start: Start) -> None:
    node = start()
    for number in itertools.count():
        write(node, "SET", "a", number)
        node.ask("SAVE")
        if (data := Path("dump.rdb").read_bytes())[-1] == 0 and data[-10] != 0xFF:
            break
    Path("dump.rdb").write_bytes(data[:-1])
    assert "is damaged" in fail("inspect", "dump.rdb")


@pytest.mark.parametrize("name", ["snapshot", "dump.db", "temp-data.rdb", "appendonly.aof-dump", ".dump"])
@pytest.mark.parametrize("damage", ["end", "magic", "everything"])
def test_damaged_snapshot_is_found_under_any_name(start: Start, name: str, damage: str) -> None:
    write(node := start(dbfilename=name, appenddirname="."), "SET", "a", 1)
    node.ask("SAVE")
    Path("redis.conf").write_text("port 1\n")
    assert f"{name}: 1 key" in succeed("inspect", ".")
    data = Path(name).read_bytes()
    Path(name).write_bytes({"end": data[:-12], "magic": b"X" + data[1:], "everything": bytes(len(data))}[damage])
    if damage != "everything":
        Path(f"{name}.lock").unlink()
    assert "is damaged" in fail("inspect", ".")

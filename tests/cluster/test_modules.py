"""Modules in the command line, the fixtures, the clients, backups and imports."""

import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster import ClusterClient
from pyredis_cluster.errors import LaunchError
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.types.module import encode_type_id
from pyredis_cluster.testing import LocalCluster, LocalNode
from redis.exceptions import ClusterCrossSlotError

from tests.support.processes import Processes

from .cli.test_cli import run
from .importer.support import SOURCE_OPTIONS, Importer, command, contents, ports_of, url

pytestmark = pytest.mark.system

# This process never imports it, as the tools must work without a module's code.
SOURCE = """
from pyredis_cluster.modules import Context, Counted, Key, Module, Value, WritableKey

module = Module("notes", version=2)
module.directive("notes.limit", 1)

@module.value_type("Note")
class Note(Value):
    def __init__(self, text=b""):
        self.text = text

    def to_bytes(self):
        return self.text

    @classmethod
    def from_bytes(cls, data):
        return cls(data)

@module.command("note.add", in_place=True)
@module.command("note.sub add", in_place=True)
def add(key: WritableKey[Note], text: bytes) -> int:
    note = Note((key.get() or Note()).text + text)
    key.set(note)
    return len(note.text)

@module.command("note.each", in_place=True)
def add_each(keys: Counted[WritableKey[Note]], text: bytes) -> int:
    return sum(add(key, text) for key in keys)

@module.command("note.sub get")
def get(key: Key[Note]) -> bytes:
    return key.get().text

@module.listener("set", match="{w}atched")
def count(context: Context, event: str, key: bytes) -> None:
    context.call("INCR", "{w}count")
"""
KEYS = ("a", "b")
"""On different shards of two."""
WRITES: list[Callable[[str], tuple[Any, ...]]] = [
    lambda key: ("NOTE.ADD", key, "x"),
    lambda key: ("note.sub", "add", key, "x"),
    lambda key: ("NOTE.EACH", 1, key, "x"),
]


@pytest.fixture(scope="module")
def notes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("with space") / "cluster_notes.py"
    path.write_text(SOURCE)
    return path


@pytest.fixture(scope="module")
def shared(notes: Path) -> Iterator[LocalCluster]:
    with LocalCluster(2, 0, modules=[notes]) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: LocalCluster) -> LocalCluster:
    shared.reset()
    return shared


def test_created_nodes_keep_their_modules(notes: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    where = ("--dir", tmp_path / "cluster")
    monkeypatch.chdir(notes.parent)
    created = run("create", *where, "--nodes", 1, "--port", 0, "--module", notes.name, "--set", "notes.limit=5")
    try:
        assert created.exit_code == 0, created.output
        monkeypatch.chdir(tmp_path)
        for step in ("stop", "start", "add-node"):
            assert (result := run(step, *where)).exit_code == 0, result.output
        assert run("call", *where, "--all", "CONFIG", "GET", "notes.limit").output.count("notes.limit") == 2
    finally:
        LaunchedCluster.load(tmp_path / "cluster").destroy()


def test_a_module_that_fails_to_load_is_reported(tmp_path: Path) -> None:
    (tmp_path / "broken.py").write_text("1 / 0")
    for source, reason in ((tmp_path / "broken.py", "ZeroDivisionError"), ("no.such", "ModuleNotFoundError")):
        with pytest.raises(LaunchError, match=f"Can't load the module .*: {reason}"):
            LocalNode(modules=[source]).start()


def test_fixtures_find_modules_on_the_path_of_the_test(notes: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(notes.parent)
    imported = type(sys)("imported")
    imported.__file__ = str(notes)
    for source in (notes.stem, imported):
        with LocalNode(modules=[source]) as node:
            assert node.call("NOTE.ADD", "a", "x") == 1


def test_check_warns_of_different_modules(tmp_path: Path) -> None:
    with LocalCluster(2, 0, settings={"enable-module-command": "yes"}) as cluster:
        assert "module" not in command("check", cluster)
        first, second = cluster.nodes
        for version, node in enumerate(cluster.nodes, 1):
            path = tmp_path / f"v{version}.py"
            path.write_text(f"from pyredis_cluster.modules import Module\nmodule = Module('m', {version})")
            node.call("MODULE", "LOAD", str(path))
            output = command("check", cluster)
            assert f"version 1 on 127.0.0.1:{first.port}" in output
            assert f"{'version 2' if version == 2 else 'missing'} on 127.0.0.1:{second.port}" in output


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("mode", ["single", "pipeline", "transaction", "watch"])
def test_client_routes_module_commands_without_redirects(cluster: LocalCluster, mode: str, protocol: int) -> None:
    def count_redirects() -> list[list[bytes]]:
        return [
            [line for line in node.call("INFO", "errorstats").split() if b"MOVED" in line] for node in cluster.nodes
        ]

    before = count_redirects()
    with ClusterClient.from_url(cluster.url, protocol=protocol, decode_responses=True, max_connections=1) as client:
        for length, write in enumerate(WRITES, 1):
            for key in KEYS:
                if mode == "single":
                    assert client.execute_command(*write(key)) == length
                    continue
                with client.pipeline(transaction=mode != "pipeline") as pipe:
                    if mode == "watch":
                        pipe.watch(key)
                        pipe.multi()
                    assert pipe.execute_command(*write(key)).execute() == [length]
            if mode in ("transaction", "watch"):
                with client.pipeline(transaction=True) as pipe, pytest.raises(ClusterCrossSlotError):
                    pipe.watch("a") if mode == "watch" else pipe.get("a")
                    pipe.execute_command(*write("b")).execute()
        assert [client.execute_command("NOTE.SUB GET", key) for key in KEYS] == ["xxx", "xxx"]
    assert count_redirects() == before


def test_shell_follows_redirects_of_module_commands(cluster: LocalCluster) -> None:
    assert all("1" in command("call", cluster, "NOTE.SUB", "ADD", key, "x") for key in KEYS)


def test_restore_passes_module_values_through(cluster: LocalCluster, tmp_path: Path) -> None:
    for key in KEYS:
        cluster.primary_for(key, 0).call("NOTE.ADD", key, "x" * 200_000)
        cluster.primary_for(key, 0).call("SET", f"{{{key}}}string", 1)
    cluster.primary_for("w", 0).call("SET", "{w}atched", 1)  # Its listener must not count it again.
    saved = contents(*ports_of(cluster))
    command("backup", cluster, tmp_path / "backup")
    cluster.reset()
    command("restore", cluster, tmp_path / "backup")
    assert contents(*ports_of(cluster)) == saved
    with LocalNode() as bare:
        refused = run("restore", tmp_path / "backup", "--cluster", bare.url)
        assert "no loaded module has the value type Note" in " ".join(refused.output.split())
        assert (refused.exit_code, bare.call("DBSIZE")) == (1, 0)


def test_import_follows_module_commands(
    cluster: LocalCluster, notes: Path, processes: Processes, tmp_path: Path
) -> None:
    source = processes.node(loadmodule=str(shutil.copy(notes, tmp_path)), **SOURCE_OPTIONS)
    source.call("NOTE.ADD", "copied", "x")
    source.call("SET", "{w}atched", 1)
    with LocalCluster(1, 0) as bare:
        assert "no loaded module has the value type Note" in command("import", bare, url(source), exit_code=1)
        assert not contents(*ports_of(bare))
    importer = Importer(tmp_path / "log", url(source), cluster, ["--follow"])
    try:
        importer.wait_until_following([source])
        for key in KEYS:
            for write in WRITES:
                source.call(*write(key))
        source.call("SET", "{w}atched", 2)
        importer.wait_until_applied([source])
    finally:
        importer.kill()
    command("import", cluster, url(source))
    assert contents(*ports_of(cluster)) == contents(source.port)
    assert "0 differences" in command("diff", cluster, url(source))
    source.call("NOTE.ADD", "a", "y")
    assert "'a' has a different value" in command("diff", cluster, url(source), exit_code=1)


def test_json_is_compared_by_value(cluster: LocalCluster, tmp_path: Path) -> None:
    """Another server may format the same document differently."""
    type_id = rdb.encode_length(encode_type_id("ReJSON-RL", 3))
    value = b"%b%c%b\0" % (type_id, rdb.MODULE_OPCODE_STRING, rdb.encode_string(b'{"a": "\\u0041"}'))
    path = tmp_path / "dump.rdb"
    path.write_bytes(b"REDIS0011%c\1k%b%c%b" % (rdb.TYPE_MODULE_2, value, rdb.OPCODE_EOF, bytes(8)))
    command("import", cluster, path)
    assert cluster.primary_for("k", 0).call("JSON.GET", "k") == b'{"a":"A"}'
    assert "0 differences" in command("diff", cluster, path)

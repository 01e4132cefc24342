"""`import` without --follow, `diff`, and the way back to Redis."""

from pathlib import Path

import pytest
from pyredis_cluster.admin.losses import LossRefused
from pyredis_cluster.backup.records import KeyGroup
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.importer.destination import Destination
from pyredis_cluster.importer.libraries import Marker
from pyredis_cluster.testing import LocalCluster

from tests.cluster.cli.test_cli import run
from tests.support.processes import Processes, ServerProcess

from .support import (
    LIBRARY,
    SOURCE_OPTIONS,
    command,
    contents,
    fill,
    is_importing,
    ports_of,
    start_redis_cluster,
    url,
)

pytestmark = pytest.mark.requires("redis-8")

LARGE = 12_000
"""A collection with this many elements is read in several parts."""


def write(server: ServerProcess, *lines: str) -> None:
    with Connection("127.0.0.1", server.port) as link:
        for line in lines:
            link.call(*line.split())


def fill_with_everything(source: ServerProcess) -> None:
    with ClusterClient("127.0.0.1", source.port) as client:
        fill(client, 300)
    names = [f"{number * 2654435761:x}-{number:x}" for number in range(LARGE)]
    source.call("RPUSH", "list", *names)
    source.call("SADD", "set", *names)
    source.call("HSET", "hash", *names)
    source.call("HSET", "timed", *names)
    source.call("HEXPIRE", "timed", 10_000, "FIELDS", 1000, *names[:2000:2])
    source.call("ZADD", "zset", *(word for pair in enumerate(names) for word in pair))
    source.call("SETRANGE", "string", 3 << 20, "end")
    source.call("FUNCTION", "LOAD", LIBRARY)
    write(source, "EXPIRE list 10000", *(f"XADD stream {number}-1 f v" for number in range(1, 700)))
    write(source, "XGROUP CREATE stream group 0", "XREADGROUP GROUP group alice COUNT 5 STREAMS stream >")
    write(source, "SELECT 2", "SET a sharded", "SELECT 5", "SET a unsharded")


@pytest.mark.parametrize("method", ["psync", pytest.param("psync from disk", marks=pytest.mark.long), "file", "scan"])
@pytest.mark.parametrize("server", ["redis_8", pytest.param("valkey_9", marks=pytest.mark.long)])
def test_import_preserves_all_types_ttls_groups_and_functions(
    processes: Processes, target: LocalCluster, server: str, method: str
) -> None:
    source = getattr(processes, server)(**SOURCE_OPTIONS)
    fill_with_everything(source)
    has_array = server == "redis_8"
    if has_array:
        source.call("ARINSERT", "array", *(f"{number * 2654435761:x}" for number in range(LARGE)))
        source.call("ARDEL", "array", 7)
    name = url(source)
    if method == "file":
        source.call("SAVE")
        name = str(source.directory / "dump.rdb")
    source.call("CONFIG", "SET", "repl-diskless-sync", "no" if method == "psync from disk" else "yes")
    source.call("ACL", "SETUSER", "default", "-psync" if method == "scan" else "+psync")

    output = command("import", target, name)

    assert ("not a point-in-time copy" in output) == (method == "scan")
    assert contents(*ports_of(target)) == contents(source.port)
    assert not is_importing(target)
    assert all(node.call("FCALL", "f", 0) == 1 for node in target.nodes)
    for query in (("XPENDING", "stream", "group"), ("HPEXPIRETIME", "timed", "FIELDS", 1, "0-0")):
        assert target.primary_for(query[1], 0).call(*query) == source.call(*query)
    assert not has_array or target.primary_for("array", 0).call("ARNEXT", "array") == LARGE
    if method in ("psync", "file"):
        assert command("diff", target, name) == f"{309 + has_array} keys compared, 0 differences"


def test_diff_reports_each_kind_of_difference(source: ServerProcess, target: LocalCluster) -> None:
    write(source, "MSET missing 1 type 1 value 1 ttl 1 same 1", "HSET field f 1", "HEXPIRE field 1000 FIELDS 1 f")
    write(source, "XADD group 1-1 f v", "XGROUP CREATE group g 0", "RPUSH order a b")
    command("import", target, url(source))
    write(source, "SET new 1", "DEL missing type order", "SADD type 1", "SET value 2", "PEXPIREAT ttl 4000000000000")
    write(source, "HEXPIRE field 2000 FIELDS 1 f", "XREADGROUP GROUP g c STREAMS group >", "RPUSH order b a")
    write(source, "SELECT 9", "SET elsewhere 1")
    source.call("FUNCTION", "LOAD", LIBRARY)
    source.call("SAVE")

    for name in (url(source), source.directory / "dump.rdb"):
        output = command("diff", target, name, exit_code=1)
        for expected in (
            "db 0: key 'new' is missing in the target",
            "db 9: key 'elsewhere' is missing in the target",
            "'missing' is only in the target",
            "'type' is a set in the source and a string in the target",
            "'ttl' expires at 4000000000000 in the source and never in the target",
            *(f"'{key}' has a different value" for key in ("value", "field", "group", "order")),
            "library 'lib' differs",
            "9 keys compared, 11 differences",
        ):
            assert expected in output


@pytest.mark.parametrize("from_file", [False, pytest.param(True, marks=pytest.mark.long)], ids=["server", "file"])
@pytest.mark.parametrize(
    ("writes", "options", "reason"),
    [
        (["VADD vectors VALUES 1 inf x"], [], "invalid vectorset value"),
        (["SELECT 12", "SET a 1"], [], "database 12"),
        (["SELECT 1", "SET a 1"], ["--map-db", "0:1"], "Add `--map-db 1:N`"),
        ([f"SETRANGE {{a}}{number} 1000000 x" for number in range(50)], [], "its maxmemory leaves"),
    ],
    ids=["type", "database", "mapping", "memory"],
)
def test_checks_come_before_any_write(
    source: ServerProcess, target: LocalCluster, writes: list[str], options: list[str], reason: str, from_file: bool
) -> None:
    write(source, "MSET b 1 c 2 d 3", *writes, "SAVE")
    name = source.directory / "dump.rdb" if from_file else url(source)
    if "maxmemory" in reason:
        target.primary_for("a", 0).call("CONFIG", "SET", "maxmemory", "45mb")

    assert reason in command("import", target, name, *options, exit_code=1)

    assert not contents(*ports_of(target))
    assert not is_importing(target)


def test_only_a_file_can_be_imported_into_a_cluster_with_keys(source: ServerProcess, target: LocalCluster) -> None:
    fill_with_everything(source)
    source.call("SAVE")
    path = source.directory / "dump.rdb"
    target.primary_for("list", 0).call("RPUSH", "list", "old")
    assert "the cluster has keys" in command("import", target, url(source), exit_code=1)
    assert "the cluster has keys" in command("import", target, path, exit_code=1)
    command("import", target, path, "--replace")
    assert contents(*ports_of(target)) == contents(source.port)


def test_following_is_refused_without_psync(source: ServerProcess, target: LocalCluster) -> None:
    source.call("ACL", "SETUSER", "default", "-psync")
    assert "writes cannot be followed" in command("import", target, url(source), "--cutover", exit_code=1)


@pytest.mark.parametrize("shards", [0, pytest.param(3, marks=pytest.mark.long)], ids=["standalone", "cluster"])
def test_the_way_back_to_redis(processes: Processes, target: LocalCluster, tmp_path: Path, shards: int) -> None:
    redis = start_redis_cluster(processes, shards, 0)[0] if shards else processes.redis_8(**SOURCE_OPTIONS)
    with ClusterClient("127.0.0.1", target.nodes[0].port) as client:
        fill(client, 300)
        client.execute_command("SADD", "large", *(f"{number * 2654435761:x}" for number in range(LARGE)))
        client.function_load(LIBRARY)

    command("backup", target, tmp_path / "backup")
    assert run("restore", tmp_path / "backup", "--cluster", url(redis)).exit_code == 0

    assert contents(redis.port) == contents(*ports_of(target))
    assert "301 keys compared, 0 differences" in command("diff", target, url(redis))


def test_data_of_an_unfinished_import_is_not_copied_elsewhere(target: LocalCluster, tmp_path: Path) -> None:
    node = target.nodes[0]
    node.call("FUNCTION", "LOAD", Marker(1, "").code)
    node.call("SAVE")
    assert "holds an unfinished import" in command("backup", target, tmp_path / "backup", exit_code=1)
    assert "holds an unfinished import" in command("import", target, node.url, exit_code=1)
    command("import", target, "--abandon")
    directory, name = (node.call("CONFIG", "GET", each)[1].decode() for each in ("dir", "dbfilename"))
    assert "was saved during an import" in command("import", target, Path(directory, name), exit_code=1)
    assert not is_importing(target)


def test_abandoned_import_keeps_no_part_of_a_value(
    source: ServerProcess, target: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.call("RPUSH", "large", *(f"{number * 2654435761:x}" for number in range(5 * LARGE)))
    copy = Destination.copy

    def fail_before_the_last_part(destination: Destination, group: KeyGroup) -> None:
        if group.is_last:
            destination.commit(None)
            raise LossRefused("interrupted")
        copy(destination, group)

    monkeypatch.setattr(Destination, "copy", fail_before_the_last_part)
    assert "interrupted" in command("import", target, url(source), exit_code=1)
    command("import", target, "--abandon")
    assert [key for node in target.nodes for key in node.call("KEYS", "*")] == []


def test_source_key_with_the_name_of_a_checkpoint_is_rejected(source: ServerProcess, target: LocalCluster) -> None:
    source.call("SET", "pyredis-import:{3560}", "mine")
    assert "reserves that prefix" in command("import", target, url(source), exit_code=1)


def test_file_with_data_after_its_snapshot_is_rejected(source: ServerProcess, target: LocalCluster) -> None:
    write(source, "SET a 1", "SAVE")
    path = source.directory / "dump.rdb"
    path.write_bytes(path.read_bytes() + b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n")
    for name in ("import", "diff"):
        assert "more data after the end of its snapshot" in command(name, target, path, exit_code=1)
    assert not contents(*ports_of(target))


def test_stream_that_is_written_entry_by_entry_replaces_an_existing_one(
    source: ServerProcess, target: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyredis_cluster.backup.records._STREAM_DUMP_MAX_BYTES", 0)
    write(source, *(f"XADD stream 5-{number} new 1" for number in range(3000)), "SAVE")
    target.primary_for("stream", 0).call("XADD", "stream", "1-1", "old", 1)
    command("import", target, source.directory / "dump.rdb", "--replace")
    assert contents(*ports_of(target)) == contents(source.port)

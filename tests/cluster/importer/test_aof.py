"""`import` replays AOFs up to a time."""

import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.backup.offline import open_node
from pyredis_cluster.backup.records import DatabaseMap
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.importer.files import open_files
from pyredis_cluster.node.persistence.aof import load
from pyredis_cluster.node.persistence.rdb.writer import write_snapshot
from pyredis_cluster.testing import LocalCluster

from tests.cluster.backup.test_replicas import for_key
from tests.node.modules.conftest import SAMPLE
from tests.support.processes import Processes, pass_second, wait_until
from tests.support.value_types import CREATE, GROW

from .support import LIBRARY, SOURCE_OPTIONS, command, contents, fill, ports_of


def flush(cluster: LocalCluster) -> None:
    with ClusterClient.from_url(cluster.url) as client:
        client.flushall()


def write_aof(directory: Path, *files: str) -> Path:
    """Write incremental files, each from commands and annotations that are separated by commas."""
    directory.mkdir(parents=True)
    with open(directory / "a.manifest", "w") as manifest:
        for number, text in enumerate(files, 1):
            lines = text.encode().split(b", ")
            encoded = (line + b"\r\n" if line.startswith(b"#") else encode_command(line.split()) for line in lines)
            (directory / f"a.{number}").write_bytes(b"".join(encoded))
            manifest.write(f"file a.{number} seq {number} type i\n")
    return directory


def replay(until_s: int | None, *directories: Path) -> dict[bytes, object]:
    with ExitStack() as stack:
        snapshots = open_files(directories, DatabaseMap(), stack, print, until_s=until_s)
        groups = [group for snapshot in snapshots for chunk in snapshot.read() for group in chunk.groups]
    return {key: value for group in groups for _, key, value, _ in group.entries}


def pass_whole_second() -> int:
    """Return the next second once it has ended. No AOF was created or rewritten in that second."""
    pass_second()
    return pass_second()


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(3))
def test_replay_ends_with_the_last_whole_transaction_before_the_cutoff(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng, now_s, data = Random(seed), 100, dict[bytes, bytes]()
    monkeypatch.setattr(load, "READ_BYTES", 7 * 20**seed)
    files, expected = [["#TS:99", "#TS:100"]], {}
    while now_s < 106:
        before = dict(data)
        lines = rng.choices(["APPEND", "FLUSHALL", "#TS"], [12, 1, 2], k=rng.randint(1, 4))
        for index, name in enumerate(lines):
            if name == "APPEND":
                key = b"%d" % rng.randrange(3)
                lines[index], data[key] = f"APPEND {key.decode()} #TS:999", data.get(key, b"") + b"#TS:999"
                continue
            expected.setdefault(now_s, before)
            if name == "FLUSHALL":
                data.clear()
            else:
                now_s += 1
                lines[index] = f"#TS:{now_s}"
        if rng.random() < 0.2:
            files.append([])
        files[-1] += lines if len(lines) == 1 else ["MULTI", *lines, "EXEC"]
    files[-1] += ["MULTI", "SET torn 1"]
    directory = write_aof(tmp_path / "aof", *map(", ".join, files))
    original = {path: path.read_bytes() for path in directory.iterdir()}

    assert {until_s: replay(until_s, directory) for until_s in expected} == expected
    assert replay(None, directory) == data
    assert {path: path.read_bytes() for path in directory.iterdir()} == original


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("shards", "reason"),
    [
        (["#TS:90, SET a 1", "#TS:101, SET b 1"], "does not reach back"),
        (["SET a 1"], "does not reach back"),
        (["SET a 1, #TS:101, SET b 1"], "does not reach back"),
        (["#TS:90, SET a 1", "#TS:99, SET b 1"], "after the last recorded time"),
        (["#TS:100, SET {a}1 1", "#TS:100, SET {a}2 1"], "both have keys in slot 15495"),
        (["#TS:90, #BEHIND, SET a 1, #TS:101, SET a 2"], "may lack writes"),
        (["#TS:90, SET a 1, #TS:101, SET a 2, #TS:102, #BEHIND, SET a 3, #TS:103, SET a 4"], "may lack writes"),
        (["#TS:90, SET a 1, #TS:91, #BEHIND", "#TS:90, SET b 1, #TS:101, SET b 2"], "may lack writes"),
        (["#TS:90, SET a 1", "#TS:90, SET b 1, #TS:101, SET b 2"], "may be an outdated copy"),
        (["#TS:100, SET a 1, FLUSHALL, #TS:101, SET a 2"], "cannot undo a flush"),
        (["#TS:90, SET a 1, #UNTIMED, DEL a, #TS:101, SET b 2"], "no timestamps around"),
        (["#TS:100, NONSENSE"], "Unknown command 'NONSENSE'"),
    ],
)
def test_unreachable_time_or_unusable_aof_is_rejected(tmp_path: Path, shards: list[str], reason: str) -> None:
    with pytest.raises(OperatorError, match=reason):
        replay(100, *(write_aof(tmp_path / str(index), text) for index, text in enumerate(shards)))


@pytest.mark.parametrize("tail", ["SET b 1", "SET b 1, FLUSHALL"])
@pytest.mark.parametrize("taken_s", [99, 100])
def test_base_from_the_chosen_second_is_not_trusted(tmp_path: Path, taken_s: int, tail: str) -> None:
    directory = write_aof(tmp_path / "aof", f"#TS:100, {tail}, #TS:101, FLUSHALL")
    with open_node((), 1) as node, open(directory / "base.rdb", "wb") as base:
        base.writelines(write_snapshot(node.keyspace, aux={b"ctime": b"%d" % taken_s}))
    manifest = directory / "a.manifest"
    manifest.write_text("file base.rdb seq 1 type b\n" + manifest.read_text())
    if taken_s == 100:
        with pytest.raises(OperatorError, match="cannot undo a flush"):
            replay(100, directory)
    else:
        assert replay(100, directory) == {b"b": b"1"}


def test_gap_in_the_timestamps_is_harmless_away_from_the_cutoff(tmp_path: Path) -> None:
    text = "#TS:90, #UNTIMED, SET a 1, #TS:100, SET b 1, #TS:101, #UNTIMED, DEL a"
    assert replay(100, write_aof(tmp_path / "aof", text)) == {b"a": b"1", b"b": b"1"}


def test_node_records_that_timestamps_were_off(processes: Processes) -> None:
    node = processes.node(appendonly="yes", appendfsync="always")
    node.call("SET", "key", 1)
    node.call("CONFIG", "SET", "aof-timestamp-enabled", "no")
    until_s = pass_whole_second()
    node.call("DEL", "key")
    node.call("CONFIG", "SET", "aof-timestamp-enabled", "yes")
    node.call("SET", "other", 1)
    with pytest.raises(OperatorError, match="no timestamps around"):
        replay(until_s, node.directory)


@pytest.fixture
def cluster(starts_processes: None) -> Iterator[LocalCluster]:
    """Yield a cluster in which no slow fsync postpones a write into the next second."""
    with LocalCluster(2, 0, settings={"appendonly": "yes", "appendfsync": "no"}, modules=[SAMPLE]) as cluster:
        yield cluster


def test_flushall_is_undone_across_a_rewrite_and_a_slot_migration(cluster: LocalCluster) -> None:
    directories = [node.call("CONFIG", "GET", "dir")[1].decode() for node in cluster.nodes]
    sources = [*directories, "--module", SAMPLE]
    with ClusterClient("127.0.0.1", cluster.nodes[0].port) as client:
        fill(client, 100)
        cluster.nodes[0].call("BGREWRITEAOF")
        wait_until(lambda: b"aof_rewrite_in_progress:0" in cluster.nodes[0].call("INFO"), "the rewrite ends")
        client.function_load(LIBRARY)
        cluster.nodes[0].call("FT.CREATE", "index", "PREFIX", 1, "hash", "SCHEMA", "field-1", "TEXT")
        for kind, text in [*CREATE.items(), *GROW.items()]:
            client.execute_command(*for_key(text, kind, 1))
        client.set("kept", 1, px=900)
        client.persist("kept")
        early, early_s = contents(*ports_of(cluster)), pass_whole_second()
        former = cluster.primary_for("string")
        cluster.move_slot("string", next(node for node in cluster.nodes if node.port != former.port))
        slot = former.call("CLUSTER", "KEYSLOT", "string")
        wait_until(lambda: not former.call("CLUSTER", "COUNTKEYSINSLOT", slot), "the slot is purged")
        client.append("string", "moved")
        late = contents(*ports_of(cluster))
        client.set("expired", 1, px=100)
        client.flushall()
        client.function_flush()
        pass_second()

        times = re.findall(r"FLUSHALL at (\S+Z)", command("import", cluster, *sources, "--until", 0, exit_code=1))
        command("import", cluster, *sources, "--until", min(times))
        assert contents(*ports_of(cluster)) == late
        assert client.execute_command("FCALL", "f", 0) == 1
        assert cluster.nodes[1].call("FT.SEARCH", "index", "element", "NOCONTENT") == [1, b"hash"]
        command("import", cluster, *sources, "--until", early_s, "--replace")
        assert contents(*ports_of(cluster)) == early
        assert "of the same shard" in command("import", cluster, directories[0], *sources, exit_code=1)


@pytest.mark.requires("redis-8")
def test_aof_of_redis_is_imported(processes: Processes, target: LocalCluster) -> None:
    redis = processes.redis_8(appendonly="yes", appendfsync="always", aof_timestamp_enabled="yes", **SOURCE_OPTIONS)
    with ClusterClient("127.0.0.1", redis.port) as client:
        fill(client, 100)
    redis.call("RENAME", "key:1", "other slot")
    wanted, until_s = contents(redis.port), pass_whole_second()
    redis.call("DEL", "key:2")
    command("import", target, redis.call("CONFIG", "GET", "dir")[1].decode(), "--until", until_s)
    assert contents(*ports_of(target)) == wanted


def test_indexes_that_a_flush_dropped_return(processes: Processes, target: LocalCluster) -> None:
    node = processes.node(appendonly="yes", appendfsync="no")
    pass_second()  # An AOF cannot undo a flush of the second in which it starts.
    node.call("FT.CREATE", "index", "SCHEMA", "field", "TEXT")
    node.call("FLUSHDB")
    directory = node.call("CONFIG", "GET", "dir")[1].decode()
    (until,) = re.findall(r"FLUSHDB at (\S+Z)", command("import", target, directory))
    assert target.nodes[0].call("FT._LIST") == []
    command("import", target, directory, "--until", until)
    assert target.nodes[0].call("FT._LIST") == [b"index"]


def test_import_of_only_some_shards_needs_a_flag(cluster: LocalCluster, target: LocalCluster, tmp_path: Path) -> None:
    with ClusterClient("127.0.0.1", cluster.nodes[0].port) as client:
        fill(client, 20)
    first, second = (Path(node.call("CONFIG", "GET", "dir")[1].decode()) for node in cluster.nodes)
    for sources in ([first], [first / "appendonlydir"]):
        assert f"8,192 slots of 127.0.0.1:{cluster.nodes[1].port}" in command("import", target, *sources, exit_code=1)
    bare = shutil.copytree(first / "appendonlydir", tmp_path / "bare")
    assert "no nodes.conf" in command("import", target, bare, exit_code=1)
    assert not contents(*ports_of(target))
    command("import", target, first, "--allow-data-loss")
    assert {key for _, key in contents(*ports_of(target))} == set(cluster.nodes[0].call("KEYS", "*"))
    flush(target)
    command("import", target, first / "appendonlydir", second)


def test_directory_of_a_redis_replica_covers_the_slots_of_its_primary(tmp_path: Path) -> None:
    nodes = "a h:1@2 master - 0 0 1 connected 0-9\nb h:3@4 {}master - 0 0 2 connected 10-16383\n"
    nodes += "c h:5@6 {}slave a 0 0 1 connected\nvars currentEpoch 2 lastVoteEpoch 0\n"
    primary, replica = (write_aof(tmp_path / name / "aof", f"#TS:99, #TS:100, SET {name} 1").parent for name in "bc")
    (primary / "nodes-3.conf").write_text(nodes.format("myself,", ""))
    (replica / "nodes-5.conf").write_text(nodes.format("", "myself,"))
    with pytest.raises(OperatorError, match="10 slots of h:1"):
        replay(100, primary)
    assert replay(100, primary, replica).keys() == {b"b", b"c"}


@pytest.mark.long
@pytest.mark.usefixtures("starts_processes")
def test_only_a_lasting_primary_is_replayed_without_a_flag(target: LocalCluster, tmp_path: Path) -> None:
    with LocalCluster(2, 1, settings={"appendonly": "yes", "appendfsync": "no"}) as cluster:
        first, other = cluster.primary_for("b"), cluster.primary_for("a")
        [second] = cluster.replicas_of(first)
        first_dir, second_dir, other_dir = (
            each.call("CONFIG", "GET", "dir")[1].decode() for each in (first, second, other)
        )

        def pass_time() -> int:
            until_s = pass_whole_second()
            other.call("INCR", "a")
            other.call("CLUSTER", "SAVECONFIG")
            return until_s

        def is_refused(directory: str | Path, until_s: int) -> bool:
            output = command("import", target, directory, other_dir, "--until", until_s, exit_code=1)
            return f"{directory} may lack writes" in output

        def replay_b(directory: str | Path, until_s: int, *flags: str) -> object:
            flush(target)
            command("import", target, directory, other_dir, "--until", until_s, *flags)
            return target.primary_for("b").call("GET", "b")

        first.call("SET", "b", "old")
        wait_until(
            lambda: second.call("DBSIZE") and b"aof_rewrite_in_progress:0" in second.call("INFO"), "it has synced"
        )
        pass_second()
        second.kill()
        first.call("SET", "b", "new")
        before_s = pass_time()
        first.call("SET", "b", "newer")
        assert is_refused(second_dir, before_s)
        assert replay_b(first_dir, before_s) == b"new"

        first_copy = shutil.copytree(first_dir, tmp_path / "first")
        second.restart()
        cluster.failover("b")
        second.call("SET", "b", "newest")
        after_s = pass_time()
        second.call("SET", "b", "too new")
        assert is_refused(second_dir, before_s) and is_refused(first_copy, after_s)
        assert replay_b(first_copy, before_s, "--allow-data-loss") == b"new"
        assert replay_b(second_dir, after_s) == b"newest"

        second.call("CONFIG", "SET", "appendonly", "no")
        assert is_refused(second_dir, pass_time())


def test_shard_that_was_removed_since_is_missed(cluster: LocalCluster, target: LocalCluster) -> None:
    with ClusterClient("127.0.0.1", cluster.nodes[0].port) as client:
        fill(client, 20)
    staying, removed = (node.call("CONFIG", "GET", "dir")[1].decode() for node in cluster.nodes)
    wanted, before_s, port = contents(*ports_of(cluster)), pass_whole_second(), cluster.nodes[1].port
    cluster.nodes[1].call("SET", "a", "too new")
    saved = shutil.copytree(removed, f"{removed}-saved")
    command("rebalance", cluster, "--weight", f"{port}=0", "--yes")
    command("del-node", cluster, port)
    assert "removed nodes" in command("import", target, staying, "--until", before_s, exit_code=1)
    command("import", target, staying, saved, "--until", before_s)
    assert contents(*ports_of(target)) == wanted
    after_s = pass_whole_second()
    cluster.nodes[0].call("FLUSHALL")
    flush(target)
    command("import", target, staying, "--until", after_s)


@pytest.mark.parametrize("name", ["appendonly.aof", "copy"])
@pytest.mark.parametrize("has_preamble", [False, True])
def test_aof_in_a_single_file_is_replayed(tmp_path: Path, name: str, has_preamble: bool) -> None:
    with open_node((), 1) as node:
        node.keyspace.databases[0].put(b"early", b"1")
        preamble = b"".join(write_snapshot(node.keyspace, aux={b"aof-preamble": b"1"}))
    first = preamble if has_preamble else encode_command([b"SET", b"early", b"1"])
    (tmp_path / name).write_bytes(first + encode_command([b"SET", b"colour", b"red"]))
    for source in (tmp_path / name, *[tmp_path] * (name == "appendonly.aof")):
        assert replay(None, source) == {b"early": b"1", b"colour": b"red"}


def test_one_part_of_an_aof_is_rejected_but_its_manifest_is_not(tmp_path: Path) -> None:
    directory = write_aof(tmp_path / "aof", "SET a 1")
    assert replay(None, directory / "a.manifest") == {b"a": b"1"}
    with pytest.raises(OperatorError, match="only a part of an AOF"):
        replay(None, (directory / "a.1").rename(directory / "a.1.incr.aof"))


def test_aof_with_unix_line_ends_is_rejected(tmp_path: Path) -> None:
    file = write_aof(tmp_path / "aof", "SET a 1") / "a.1"
    file.write_bytes(file.read_bytes().replace(b"\r\n", b"\n"))
    for source in (file, file.parent):
        with pytest.raises(OperatorError, match="LF instead of CRLF"):
            replay(None, source)


def test_torn_tail_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "a.aof").write_bytes(encode_command([b"SET", b"a", b"1"]) + b"*3\r\n")
    assert replay(None, tmp_path / "a.aof") == {b"a": b"1"}
    assert "incomplete write of 4 bytes" in capsys.readouterr().out


@pytest.mark.requires("redis-cli")
def test_backup_of_redis_cli_is_imported_only_if_complete(
    redis_cluster_factory: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    source, target = redis_cluster_factory(shards=3, replicas=1), redis_cluster_factory(shards=2, replicas=0)
    with ClusterClient.from_url(source.url) as client:
        fill(client, 200)
    address = source.url.removeprefix("redis://")
    subprocess.run(["redis-cli", "--cluster", "backup", address, tmp_path], check=True, capture_output=True)
    moved = (file := min(tmp_path.glob("*.rdb"))).rename(tmp_path / "from-an-earlier-backup.rdb")
    assert "keys would be missing" in command("import", target, tmp_path, exit_code=1)
    shutil.copy(moved, file)
    command("import", target, tmp_path)
    assert "200 keys compared, 0 differences" in command("diff", target, tmp_path)

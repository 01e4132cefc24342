"""Backups are consistent, are verified by checksum, and restore into a cluster with other shards."""

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial, reduce
from pathlib import Path
from unittest.mock import Mock

import pytest
from pyredis_cluster import testing
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.losses import Risk
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.backup import restore as restoring
from pyredis_cluster.backup.create import Manifest, take_backup
from pyredis_cluster.backup.restore import check_files, newest_backup, restore
from pyredis_cluster.backup.retention import delete_old
from pyredis_cluster.backup.writer import STAGING_TTL_MS, KeyWriter
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare

from tests.support.clusters import AS_IN_REDIS
from tests.support.processes import Processes, free_port, wait_for_cluster_ok, wait_until

ACCESS = Access()
FIRST, SECOND = "{a}", "{b}"
"""Keys in different shards of both clusters."""


def on_progress(_done: int, _total: int) -> None:
    """Ignore progress updates."""


@pytest.fixture(scope="module")
def clusters(
    tmp_path_factory: pytest.TempPathFactory, starts_processes: None
) -> Iterator[tuple[LaunchedCluster, LaunchedCluster]]:
    """Yield a cluster of two shards with replicas, and one of four shards without."""
    directory = tmp_path_factory.mktemp("backup")
    made = []
    try:
        for name, count, replicas in (("old", 4, 1), ("new", 4, 0)):
            ports = [free_port() for _ in range(count)]
            cluster = prepare(
                directory / name, ports, "127.0.0.1", [*AS_IN_REDIS, ("enable-debug-command", "yes")], NodeCommand()
            )
            made.append(cluster)
            cluster.start(cluster.nodes, ACCESS)
            create_cluster(cluster.addresses, replicas, ACCESS, lambda _: None)
        old, new = made
        yield old, new
    finally:
        for cluster in made:
            cluster.destroy()


def digest(cluster: LaunchedCluster) -> int:
    """XOR the primaries' DEBUG DIGEST values. Each includes a constant, which cancels out over an even number."""
    with read_topology(cluster.addresses, ACCESS) as topology:
        digests = [int(member.connection.call("DEBUG", "DIGEST"), 16) for member in topology.primaries]
    return reduce(int.__xor__, digests)


def client_of(cluster: LaunchedCluster) -> ClusterClient:
    address = cluster.addresses[0]
    return ClusterClient(address.host, address.port)


def test_backup_is_consistent_and_restores_into_another_layout(
    clusters: tuple[LaunchedCluster, LaunchedCluster], tmp_path: Path
) -> None:
    old, new = clusters
    with client_of(old) as client, client_of(new) as other:
        client.function_load("#!lua name=lib\nredis.register_function('f', function() return 1 end)")
        for number in range(200):
            client.execute_command("HSET", f"h{number}", "f", number)
            client.execute_command("SET", f"s{number}", number, "EX", 10_000)
        ended = threading.Event()

        def count() -> None:
            with client_of(old) as writer:
                while not ended.is_set():
                    writer.execute_command("INCR", FIRST)
                    writer.execute_command("INCR", SECOND)

        counting = threading.Thread(target=count)
        counting.start()
        try:
            for number in range(3):
                take_backup(old.addresses, ACCESS, tmp_path / str(number), on_progress)
        finally:
            ended.set()
            counting.join()
        for number in range(3):
            restore(
                new.addresses,
                ACCESS,
                tmp_path / str(number),
                replace=True,
                on_progress=on_progress,
                allowed={Risk.DATA},
            )
            first, second = (int(other.execute_command("GET", key)) for key in (FIRST, SECOND))
            assert first - second in (0, 1), "the backup has a later write without an earlier one"
        with pytest.raises(OperatorError, match="the cluster has keys"):
            restore(new.addresses, ACCESS, tmp_path / "0", replace=False, on_progress=on_progress)
        take_backup(old.addresses, ACCESS, tmp_path / "last", on_progress)
        restore(new.addresses, ACCESS, tmp_path / "last", replace=True, on_progress=on_progress, allowed={Risk.DATA})
        assert digest(new) == digest(old) != 0
        assert other.execute_command("FCALL", "f", 0) == 1


def test_backup_ends_only_its_own_pause(clusters: tuple[LaunchedCluster, LaunchedCluster], tmp_path: Path) -> None:
    addresses = clusters[1].addresses
    with (
        closing(AdminConnection(addresses[0], ACCESS)) as paused,
        closing(AdminConnection(addresses[1], ACCESS)) as other,
    ):
        paused.call("CLIENT", "PAUSE", 600_000, "WRITE")
        try:
            take_backup(addresses, ACCESS, tmp_path / "b", on_progress)
            assert b"paused_actions:write" in paused.call("INFO", "clients")
            assert b"paused_actions:none" in other.call("INFO", "clients")
        finally:
            paused.call("CLIENT", "UNPAUSE")


def test_a_damaged_file_is_found_before_anything_is_written(
    clusters: tuple[LaunchedCluster, LaunchedCluster], tmp_path: Path
) -> None:
    old, new = clusters
    manifest = take_backup(old.addresses, ACCESS, tmp_path / "b", on_progress)
    with pytest.raises(OperatorError, match="is not empty"):
        take_backup(old.addresses, ACCESS, tmp_path / "b", on_progress)
    check_files(tmp_path / "b", manifest.shards)
    path = tmp_path / "b" / manifest.shards[1].file
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    with pytest.raises(OperatorError, match=r"shard-1\.rdb is damaged"):
        restore(new.addresses, ACCESS, tmp_path / "b", replace=True, on_progress=on_progress)


def test_newest_backups_are_kept_and_the_latest_is_restored(tmp_path: Path) -> None:
    names = [f"2026-12-{day:02}T000000Z" for day in range(1, 6)]
    for name in [*names, "other"]:
        (tmp_path / name).mkdir()
        (tmp_path / name / "manifest.json").write_text(Manifest(0, ()).render())
    delete_old(tmp_path, 2)
    assert sorted(path.name for path in tmp_path.iterdir()) == [*names[-2:], "other"]
    (tmp_path / "other" / "manifest.json").unlink()
    assert newest_backup(tmp_path).name == names[-1]


@pytest.mark.parametrize(("old_name", "reason"), [(".", "also contains others"), ("copied", "has a later time")])
def test_restore_does_not_guess_between_an_old_backup_and_newer_ones(
    tmp_path: Path, old_name: str, reason: str
) -> None:
    for name, manifest in ((old_name, Manifest(100, (), sequence=7)), ("new", Manifest(200, (), sequence=1))):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name / "manifest.json").write_text(manifest.render())
    with pytest.raises(OperatorError, match=reason):
        newest_backup(tmp_path)
    assert newest_backup(tmp_path / "new") == tmp_path / "new"


@pytest.mark.requires("redis-server")
@pytest.mark.parametrize(
    ("database", "write", "reason"),
    [
        (1, ("SET", "key", "from database 1"), "keys in database 1"),
        (0, ("HSETEX", "hash", "EX", 10_000, "FIELDS", 1, "f", "v"), "cannot restore key 'hash'"),
    ],
)
def test_restore_writes_nothing_if_the_target_rejects_part_of_the_backup(
    processes: Processes, tmp_path: Path, database: int, write: tuple[str | int, ...], reason: str
) -> None:
    redis = processes.redis(cluster_enabled="yes")
    redis.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    with testing.LocalCluster(shards=1, replicas=0) as source:
        address = Address("127.0.0.1", source.nodes[0].port)
        with closing(AdminConnection(address, ACCESS)) as link:
            link.call("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 1 end)")
            link.call("SET", "key", "from database 0")
            link.call("SELECT", database)
            link.call(*write)
        take_backup([address], ACCESS, tmp_path / "backup", on_progress)
    wait_for_cluster_ok(redis)
    redis.call("SET", "key", "untouched")

    with pytest.raises(OperatorError, match=reason):
        restore([Address("127.0.0.1", redis.port)], ACCESS, tmp_path / "backup", replace=True, on_progress=on_progress)

    assert redis.call("GET", "key") == b"untouched"
    assert redis.call("DBSIZE") == 1
    assert redis.call("FUNCTION", "LIST") == []


VALUES = {
    "string": ("SET", "key", "old"),
    "large string": ("SET", "key", b"x" * (2 << 20)),
    "list": ("RPUSH", "key", "old"),
    "large list": ("RPUSH", "key", *(b"%d" % (number * 2654435761) for number in range(50_000))),
    "stream": ("XADD", "key", "1-1", "field", "old"),
}


@pytest.mark.system
@pytest.mark.parametrize("is_cluster", [True, False])
def test_restore_keeps_a_key_that_a_client_writes_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_cluster: bool
) -> None:
    with testing.LocalCluster(shards=1, replicas=0) if is_cluster else testing.LocalNode() as started:
        node = started.nodes[0] if is_cluster else started
        seeds = [Address("127.0.0.1", node.port)]
        for name, write in VALUES.items():
            node.call(*write)
            saved = node.call("DEBUG", "DIGEST")
            take_backup(seeds, ACCESS, tmp_path / name, on_progress)
            node.call("FLUSHALL")
            with monkeypatch.context() as patch, pytest.raises(OperatorError, match="a client is writing"):
                patch.setattr(restoring, "_restore_libraries", lambda *_, replace: node.call("RPUSH", "key", "new"))
                restore(seeds, ACCESS, tmp_path / name, replace=False, on_progress=on_progress)
            assert node.call("LRANGE", "key", 0, -1) == [b"new"], name
            assert node.call("DBSIZE") == 1, name
            node.call("FLUSHALL")
            restore(seeds, ACCESS, tmp_path / name, replace=False, on_progress=on_progress)
            assert node.call("DEBUG", "DIGEST") == saved, name
            node.call("FLUSHALL")


@pytest.mark.exhaustive
@pytest.mark.system
@pytest.mark.parametrize("key", ["key", "{tag}key", "{}key", "k{ey", "k" * 1020, "k" * 2000], ids=lambda key: key[:8])
def test_large_collection_appears_complete_or_not_at_all(tmp_path: Path, key: str) -> None:
    with testing.LocalCluster(shards=1, replicas=0) as cluster:
        (node,) = cluster.nodes
        seeds, seen = [Address("127.0.0.1", node.port)], set()
        node.call("HSET", key, *(b"%d" % (number * 2654435761) for number in range(60_000)))
        node.call("EXPIRE", key, 10_000)
        node.call("HEXPIRE", key, 10_000, "FIELDS", 1, 0)
        saved = node.call("DEBUG", "DIGEST")
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)
        run = partial(restore, seeds, ACCESS, tmp_path / "backup")
        node.call("FLUSHALL")
        run(replace=False, on_progress=lambda *_: seen.add(node.call("HLEN", key)))
        run(replace=True, on_progress=lambda *_: seen.add(node.call("HLEN", key)))
        assert seen <= {0, 30_000}
        assert node.call("DEBUG", "DIGEST") == saved

        def while_staging(action: Callable[[], object]) -> Callable[[int, int], None]:
            pending = [action]
            return lambda *_: pending.pop()() if pending and node.call("DBSIZE") == 2 else None

        run(replace=True, on_progress=while_staging(lambda: run(replace=True, on_progress=on_progress)))
        assert node.call("DEBUG", "DIGEST") == saved
        with pytest.raises(ZeroDivisionError):
            run(replace=True, on_progress=while_staging(lambda: 1 / 0))
        [leftover] = {*node.call("KEYS", "*")} - {key.encode()}
        assert 0 < node.call("PTTL", leftover) <= STAGING_TTL_MS
        assert not leftover.startswith(b"%b:" % key.encode())
        node.call("DEL", leftover)
        assert node.call("DEBUG", "DIGEST") == saved
        with pytest.raises(OperatorError, match="OOM"):
            run(replace=True, on_progress=while_staging(lambda: node.call("CONFIG", "SET", "maxmemory", 1)))
        node.call("CONFIG", "SET", "maxmemory", 0)
        assert node.call("DEBUG", "DIGEST") == saved
        with pytest.raises(OperatorError, match="has lost a part"):
            run(replace=True, on_progress=while_staging(lambda: node.call("FLUSHALL")))
        assert node.call("DBSIZE") == 0


@pytest.mark.system
@pytest.mark.parametrize(("step", "elements"), [("send", 1), ("send", 30_000), ("wait_for_replicas", 1)])
def test_restore_says_how_to_go_on_after_a_failover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str, elements: int
) -> None:
    intact = getattr(KeyWriter, step)
    with testing.LocalCluster(shards=1, replicas=1) as cluster:
        primary, replica = sorted(cluster.nodes, key=lambda node: node.call("ROLE")[0])
        seeds = [Address("127.0.0.1", primary.port)]
        primary.call("SADD", "key", *(b"member %d" % (number * 2654435761) for number in range(elements)))
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)

        def run_after_failover(*args: object) -> None:
            monkeypatch.undo()
            replica.call("CLUSTER", "FAILOVER")
            wait_until(lambda: primary.call("ROLE")[0] == b"slave", "the replica has taken over")
            intact(*args)

        monkeypatch.setattr(KeyWriter, step, run_after_failover)
        with pytest.raises(OperatorError, match=r"no longer serves some keys.*repeat the command with --replace"):
            restore(seeds, ACCESS, tmp_path / "backup", replace=True, on_progress=on_progress)
        restore(seeds, ACCESS, tmp_path / "backup", replace=True, on_progress=on_progress)
        assert replica.call("SCARD", "key") == elements


@pytest.mark.system
@pytest.mark.parametrize("has_ttl", [False, True])
def test_old_value_stays_if_the_staging_key_vanishes_before_any_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_ttl: bool
) -> None:
    intact = KeyWriter._call
    with testing.LocalNode() as node:
        seeds = [Address("127.0.0.1", node.port)]
        node.call("HSET", "key", *(b"%d" % (number * 2654435761) for number in range(60_000)))
        if has_ttl:
            node.call("EXPIRE", "key", 10_000)
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)
        for step in itertools.count():
            steps = itertools.count()

            def call(
                writer: KeyWriter, *args: str | bytes | int, step: int = step, steps: Iterator[int] = steps
            ) -> object:
                writer.wait()
                if (staging := node.call("KEYS", "*restoring-*")) and next(steps) == step:
                    node.call("DEL", *staging)
                return intact(writer, *args)

            monkeypatch.setattr(KeyWriter, "_call", call)
            node.call("SET", "key", "old")
            try:
                restore(seeds, ACCESS, tmp_path / "backup", replace=True, on_progress=on_progress)
                break
            except OperatorError as error:
                assert ("has lost a part" in str(error), node.call("GET", "key")) == (True, b"old")
        assert (step > 0, node.call("HLEN", "key")) == (True, 30_000)


@pytest.mark.system
@pytest.mark.parametrize("is_cluster", [True, False])
def test_expired_value_does_not_delete_a_renewed_key(tmp_path: Path, is_cluster: bool) -> None:
    fields = [b"%d" % (number * 2654435761) for number in range(30_000)]
    with testing.LocalCluster(shards=1, replicas=0) if is_cluster else testing.LocalNode() as started:
        node = started.nodes[0] if is_cluster else started
        seeds = [Address("127.0.0.1", node.port)]
        for name, (command, _, *arguments) in VALUES.items():
            node.call(command, name, *arguments)
            node.call("EXPIRE", name, 10_000)
        for name, count in ("hash", 2), ("large hash", len(fields)):
            node.call(
                "HSETEX", name, "EX", 10_000, "FIELDS", count, *(word for each in fields[:count] for word in (each, 1))
            )
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)
        started.elapse(20_000)
        for name in (*VALUES, "hash", "large hash"):
            node.call("SET", name, "renewed")
        renewed = node.call("DEBUG", "DIGEST")
        [warning] = restore(seeds, ACCESS, tmp_path / "backup", replace=True, on_progress=on_progress)
        assert (node.call("DEBUG", "DIGEST"), "7 keys that had expired" in warning) == (renewed, True)


@pytest.mark.system
def test_our_own_clock_expires_no_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with testing.LocalNode() as node:
        seeds = [Address("127.0.0.1", node.port)]
        node.call("SET", "key", "saved", "EX", 10_000)
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)
        node.call("FLUSHALL")
        node.call("ACL", "SETUSER", "default", "-time")
        monkeypatch.setattr("pyredis_cluster.backup.writer.time", Mock(wraps=time, time=lambda: time.time() + 20_000))
        assert restore(seeds, ACCESS, tmp_path / "backup", replace=False, on_progress=on_progress) == []
        assert node.call("GET", "key") == b"saved"


@pytest.mark.system
def test_large_hash_is_restored_although_its_first_fields_have_expired(tmp_path: Path) -> None:
    fields = [b"%d" % (number * 2654435761) for number in range(30_000)]
    with testing.LocalNode() as node:
        seeds = [Address("127.0.0.1", node.port)]
        node.call("HSET", "key", *(word for field in fields for word in (field, "value")))
        node.call("HEXPIRE", "key", 10_000, "FIELDS", len(fields) - 1, *fields[:-1])
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)
        node.elapse(20_000)
        node.call("SET", "key", "replaced")
        restore(seeds, ACCESS, tmp_path / "backup", replace=True, on_progress=on_progress)
        assert [node.call(*each) for each in (["KEYS", "*"], ["HKEYS", "key"], ["TTL", "key"])] == [
            [b"key"],
            fields[-1:],
            -1,
        ]


@pytest.mark.system
def test_restore_skips_an_expired_collection_and_keeps_a_new_library(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    library = "#!lua name=lib\nredis.register_function('f', function() return %d end)"
    with testing.LocalNode() as node:
        seeds = [Address("127.0.0.1", node.port)]
        node.call("FUNCTION", "LOAD", library % 1)
        node.call(*VALUES["large list"])
        node.call("EXPIRE", "key", 10_000)
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)
        node.elapse(20_000)
        node.call("FLUSHALL")
        restore(seeds, ACCESS, tmp_path / "backup", replace=False, on_progress=on_progress)
        assert node.call("DBSIZE") == 0

        def replace_library(*_: object, **__: object) -> None:
            node.call("FUNCTION", "LOAD", "REPLACE", library % 2)

        monkeypatch.setattr(restoring, "hold_eviction", replace_library)
        with pytest.raises(OperatorError, match="already exists"):
            restore(seeds, ACCESS, tmp_path / "backup", replace=False, on_progress=on_progress)
        assert node.call("FCALL", "f", 0) == 2


@pytest.mark.system
def test_restore_fails_if_the_keys_reach_no_replica(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyredis_cluster.backup.writer.REPLICATION_TIMEOUT_MS", 100)
    with testing.LocalCluster(shards=1, replicas=1) as cluster:
        primary = cluster.primary_for("key")
        (replica,) = cluster.replicas_of(primary)
        seeds = [Address("127.0.0.1", primary.port)]
        primary.call("SET", "key", "saved")
        take_backup(seeds, ACCESS, tmp_path / "backup", on_progress)
        # The restore reads the topology first, and then finds the replica's link stalled.
        monkeypatch.setattr("pyredis_cluster.backup.restore._restore_libraries", lambda *_, replace: replica.freeze())
        with pytest.raises(OperatorError, match="has not confirmed the keys"):
            restore(seeds, ACCESS, tmp_path / "backup", replace=True, on_progress=on_progress)

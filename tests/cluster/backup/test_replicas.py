"""`check --data` finds every kind of difference between a replica and its primary, and nothing else."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from itertools import count
from math import inf
from pathlib import Path

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.backup import replicas
from pyredis_cluster.backup.fetch_rdb import ReplicationConnection
from pyredis_cluster.testing import LocalCluster

from tests.cluster.importer.support import LIBRARY, command
from tests.support.value_types import CREATE, GROW

KINDS = [kind for kind in GROW if kind != b"Tally"]
EQUAL = "1 replica with the same data"
OTHER_WRITES = (
    "SET brief-{n} value PX 5",
    "HSETEX fields PX 5 FIELDS 1 {n} value",
    "PFADD visitors {n}",
    "PFCOUNT visitors",
    "XREADGROUP GROUP group consumer-{n} STREAMS stream >",
    "TDIGEST.QUANTILE PyTDigest 0.5",
)


@pytest.fixture(scope="module")
def shared_cluster(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(1, 1) as cluster:
        for node in cluster.nodes:
            node.call("CONFIG", "SET", "repl-diskless-sync-delay", 1000)
        cluster.nodes[1].call("CONFIG", "SET", "hash-max-listpack-entries", 0, "zset-max-listpack-entries", 0)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: LocalCluster) -> LocalCluster:
    """Return a primary and a replica with a key of each type, which is named after the type."""
    primary = shared_cluster.nodes[0]
    primary.call("FLUSHALL")
    primary.call("FUNCTION", "FLUSH")
    for kind, text in [*CREATE.items(), *((kind, GROW[kind]) for kind in KINDS)]:
        primary.call(*for_key(text, kind, 1))
    primary.call("XGROUP", "CREATE", "stream", "group", 0)
    return shared_cluster


def for_key(text: str, key: bytes, number: int) -> list[str]:
    return text.format(n=number).replace(" key", f" {key.decode()}").split()


def write_unreplicated(cluster: LocalCluster, *args: str) -> None:
    cluster.nodes[0].call("EVAL", "redis.set_repl(redis.REPL_NONE) redis.call(unpack(ARGV))", 0, *args)


@contextmanager
def writing(port: int) -> Iterator[None]:
    ended = threading.Event()

    def write() -> None:
        with AdminConnection(Address("127.0.0.1", port), Access(timeout_ms=60_000)) as link:
            for number in count(2):
                commands = [for_key(GROW[kind], kind, number) for kind in KINDS]
                replies = link.pipeline(commands + [text.format(n=number).split() for text in OTHER_WRITES])
                assert not any(isinstance(reply, Exception) for reply in replies), replies
                if ended.is_set():
                    return

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def test_live_writes_cause_no_false_alarm_and_no_file_is_written(cluster: LocalCluster) -> None:
    def list_files() -> list[tuple[Path, int]]:
        directories = [Path(node.call("CONFIG", "GET", "dir")[1].decode()) for node in cluster.nodes]
        return [(path, path.stat().st_mtime_ns) for each in directories for path in each.glob("*.rdb")]

    before = list_files()
    with writing(cluster.nodes[0].port):
        for _ in range(3):
            assert EQUAL in command("check", cluster, "--data")
    assert list_files() == before


def test_a_changed_value_of_each_type_is_named(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for kind in KINDS:
        write_unreplicated(cluster, *for_key(GROW[kind], kind, 2))
    assert "and at least" in command("check", cluster, "--data", exit_code=1)
    monkeypatch.setattr(replicas, "DIFFERENCES_SHOWN", 100)
    output = command("check", cluster, "--data", exit_code=1)
    assert [kind for kind in KINDS if f"key '{kind.decode()}' in db 0 differs" not in output] == []


def test_keys_ttls_and_stream_groups_are_compared(cluster: LocalCluster) -> None:
    cluster.nodes[0].call("FUNCTION", "LOAD", LIBRARY)
    cluster.nodes[0].call("EXPIRE", "string", 5000)
    changes = {
        "HEXPIRE hash 5000 FIELDS 1 field-1": "key 'hash' in db 0 differs",
        "DEL list": "key 'list' in db 0 is only on the replica",
        "SET new 1": "key 'new' in db 0 is missing",
        "XGROUP SETID stream group $": "key 'stream' in db 0 differs",
        "EXPIRE string 6000": "key 'string' in db 0 differs",
    }
    for text in changes:
        write_unreplicated(cluster, *text.split())
    output = command("check", cluster, "--data", exit_code=1)
    assert f": {'; '.join(changes.values())} remedy " in output and " 0 replicas" in output


def test_snapshots_at_different_offsets_are_not_compared(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, lock = ReplicationConnection.begin, threading.Lock()

    def write_and_begin(link: ReplicationConnection, timeout_s: float, *, diskless: bool) -> str | None:
        with lock:
            cluster.nodes[0].call("INCR", "counter")
            cluster.nodes[0].call("WAIT", 1, 0)
            return begin(link, timeout_s, diskless=diskless)

    monkeypatch.setattr(ReplicationConnection, "begin", write_and_begin)
    monkeypatch.setattr(replicas, "writes_paused", lambda *_: nullcontext(inf))
    monkeypatch.setattr(replicas, "ATTEMPTS_MAX", 1)
    assert "could not be compared" in command("check", cluster, "--data", exit_code=1)

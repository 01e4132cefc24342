"""How time series interact with the rest of a node."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.types.module import encode_type_id
from pyredis_cluster.node.storage.types.payload import seal

from tests.support.node import Node
from tests.support.processes import Processes


def run(node: Node, lines: str) -> Any:
    """Run commands, of which only the last may fail, and return its reply."""
    *replies, last = [node.ask(*line.split()) for line in lines.split("|")]
    assert not any(isinstance(reply, Exception) for reply in replies), replies
    return str(last) if isinstance(last, Exception) else last


@pytest.fixture
def node() -> Node:
    node = Node()
    run(node, "HELLO 3 | TS.CREATE raw CHUNK_SIZE 48 LABELS a 1 | TS.CREATE sums LABELS a 2")
    assert run(node, "TS.CREATERULE raw sums AGGREGATION sum 1000 | TS.ADD raw 0 1") == 0
    return node


def test_rule_follows_renamed_keys(node: Node) -> None:
    assert run(node, "RENAME raw r | RENAMENX sums s | TS.ADD r 1000 1 | TS.GET s") == [0, 1]
    assert run(node, "TS.INFO r")[b"rules"] == {b"s": [1000, b"SUM", 0]}


@pytest.mark.parametrize("key", ["raw", "sums"])
@pytest.mark.parametrize("lines", ["DEL K", "PEXPIRE K 1", "MOVE K 1", "COPY K c | RENAME c K"])
def test_rule_ends_with_either_key(node: Node, key: str, lines: str) -> None:
    run(node, lines.replace("K", key))
    node.advance(2)
    for _ in range(2):
        info = run(node, "TS.INFO sums" if key == "raw" else "TS.INFO raw")
        assert (info[b"rules"], info[b"sourceKey"]) == ({}, None)
        node.ask("TS.CREATE", key)
    assert run(node, "TS.ADD raw 1 1 | TS.ADD raw 1000 1 | TS.GET sums LATEST") == []
    assert run(node, "TS.CREATERULE sums raw AGGREGATION sum 1") == b"OK"


@pytest.mark.parametrize(
    ("write", "expected"), [("TS.ADD raw 1 2", [0, 3]), ("TS.ADD raw 1000 2", []), ("TS.DEL raw 0 0", [])]
)
def test_restored_destination_resumes_its_rule_unless_it_missed_a_change(node: Node, write: str, expected: Any) -> None:
    payload = run(node, "DUMP sums")
    run(node, f"DEL sums | {write}")
    node.ask("RESTORE", "sums", 0, payload)
    assert run(node, "TS.ADD raw 2000 1 | TS.GET sums") == expected
    assert bool(run(node, "TS.INFO raw")[b"rules"]) == bool(expected)


def test_source_stops_keeping_samples_for_a_deleted_destination(node: Node) -> None:
    run(node, "TS.ALTER raw RETENTION 5 | DEL sums")
    node.ask("TS.MADD", *(word for time in range(1, 1900) for word in ("raw", time, 1)))
    assert run(node, "TS.INFO raw")[b"chunkCount"] < 6


@pytest.mark.parametrize("rewind", ["TS.ALTER raw RETENTION 0", "TS.DEL raw 5000 5000"])
def test_bucket_that_has_expired_is_final(node: Node, rewind: str) -> None:
    run(node, f"TS.ALTER raw RETENTION 1500 | TS.ADD raw 5000 1 | {rewind}")
    for write in ("TS.ADD raw 3 7", "TS.ADD raw 5001 1 | TS.ALTER raw RETENTION 0 | TS.DEL raw 0 +"):
        assert "are final" in run(node, write)
        assert run(node, "TS.RANGE sums - +") == [[0, 1]]


@pytest.mark.parametrize("retention", [0, 5000])
def test_compaction_resumes_after_a_sample_from_the_future_is_deleted(node: Node, retention: int) -> None:
    run(node, f"TS.ALTER raw RETENTION {retention} | TS.ADD raw 9000000 1 | TS.DEL raw 9000000 +")
    if retention:
        assert "before 8995000 are final" in run(node, "TS.ADD raw 1000 2")
        run(node, "TS.DELETERULE raw sums | TS.CREATERULE raw sums AGGREGATION sum 1000")
    assert run(node, "TS.MADD raw 1000 2 raw 1001 3 raw 2000 4 | TS.RANGE sums - +") == [[0, 1], [1000, 5]]
    assert run(node, "TS.GET sums LATEST") == [2000, 4]


def test_twa_looks_past_expired_nans_without_keeping_them(node: Node) -> None:
    run(node, "TS.CREATE a RETENTION 8 CHUNK_SIZE 48 | TS.CREATE b | TS.CREATERULE a b AGGREGATION twa 10")
    run(node, " | ".join(f"TS.ADD a {time} {'nan' if time else 0}" for time in range(305)))
    assert run(node, "TS.MADD a 305 305 a 310 310 | TS.GET b") == [300, 305]
    assert len(run(node, "DUMP a")) < 1000


def test_twa_of_an_expired_bucket_follows_the_next_number(node: Node) -> None:
    run(node, "TS.CREATE a RETENTION 15 | TS.CREATE b | TS.CREATERULE a b AGGREGATION twa 10")
    assert run(node, "TS.MADD a 0 0 a 100 100 a 90 0 | TS.RANGE b - +") == [[0, 0], [90, 50]]


def test_finite_aggregates_of_huge_values_do_not_overflow(node: Node) -> None:
    run(node, "TS.ADD a 0 1e308 LABELS h 1 | TS.ADD b 0 1e308 LABELS h 1 | TS.ADD a 1 1e308")
    assert run(node, "TS.RANGE a - + AGGREGATION avg,twa,std.p,var.s,count 9") == [[0, 1e308, 1e308, 0, 0, 2]]
    assert run(node, "TS.MRANGE 0 0 FILTER h=1 GROUPBY h REDUCE avg")[b"h=1"][-1] == [[0, 1e308]]
    assert run(node, "TS.ADD a 9 1e-300 | TS.RANGE a - + AGGREGATION sum 9") == [[0, float("inf")], [9, 1e-300]]


def test_rule_covers_only_later_samples(node: Node) -> None:
    assert run(node, "TS.CREATE n | TS.CREATERULE raw n AGGREGATION sum 9 | TS.MADD raw 1 5 raw 9 1 | TS.GET n") == [
        0,
        5,
    ]


def test_new_rule_keeps_a_twa_whose_samples_have_expired(node: Node) -> None:
    rule = "TS.CREATERULE a b AGGREGATION twa 10"
    run(node, f"TS.CREATE a RETENTION 25 | TS.CREATE b | {rule} | TS.MADD a 1 100 a 5 0 a 9 50 a 11 7 a 19 7 a 50 7")
    before = run(node, "TS.RANGE b 0 0")
    assert run(node, f"TS.ALTER a RETENTION 0 | TS.DELETERULE a b | {rule} | TS.ADD a 60 7 | TS.RANGE b 0 0") == before


def test_appended_nan_rewrites_no_twa(node: Node) -> None:
    run(node, "TS.CREATE a | TS.CREATE b | TS.CREATERULE a b AGGREGATION twa 10 | TS.MADD a 0 1 a 10 nan")
    node.propagated()
    run(node, "TS.ADD a 11 nan")
    assert [args[1] for args in node.propagated()] == [b"a"]


def test_deletion_leaves_the_buckets_around_the_deleted_samples(node: Node) -> None:
    run(node, "TS.CREATE a | TS.CREATE b | TS.MADD b 0 5 b 10 6 a 1 1 | TS.CREATERULE a b AGGREGATION sum 10")
    assert run(node, "TS.MADD a 35 1 a 45 1 | TS.DEL a 5 36 | TS.RANGE b - +") == [[0, 5], [10, 6]]


def test_open_bucket_outlives_the_retention(node: Node) -> None:
    run(node, "TS.ALTER raw RETENTION 5")
    for time in range(1, 1010):
        node.ask("TS.ADD", "raw", time, 1)
    assert run(node, "TS.GET sums") == [0, 1000]
    assert run(node, "TS.INFO raw")[b"chunkCount"] < 6
    assert "retention" in run(node, "TS.DEL raw 1003 1008")
    assert run(node, "TS.DEL raw 1008 1008 | TS.GET sums LATEST") == [1000, 9]


def test_compaction_notifies_watchers_trackers_and_subscribers(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    other, pushed = node.connect(), bytearray()
    monkeypatch.setattr(type(other), "push", lambda client, message: pushed.extend(message))
    for line in (
        "HELLO 3",
        "CLIENT TRACKING ON",
        "TS.GET sums",
        "SUBSCRIBE __keyspace@0__:sums",
        "WATCH sums",
        "MULTI",
    ):
        node.ask(*line.split(), client=other)
    run(node, "CONFIG SET notify-keyspace-events Kd | TS.ADD raw 1000 1")
    assert b"invalidate" in pushed and b"ts.add:dest" in pushed
    assert node.ask("EXEC", client=other) is None


@pytest.mark.parametrize(
    ("allowed", "line"),
    [
        ("~raw %R~sums", "TS.ADD raw 1000 1"),
        ("~raw (~sums +get)", "TS.DEL raw 0 0"),
        ("~sums", "TS.GET sums LATEST"),
        ("~sums", "TS.MGET FILTER a=(1,2)"),
        ("~sums", "TS.QUERYINDEX a=1"),
        ("+rename ~sums ~x %R~raw", "RENAME sums x"),
        ("+renamenx ~raw ~x", "RENAMENX raw x"),
    ],
)
def test_keys_that_are_not_arguments_need_permission(node: Node, allowed: str, line: str) -> None:
    run(node, f"ACL SETUSER u on nopass +@timeseries +acl {allowed} | AUTH u x")
    node.propagated()
    assert run(node, line).startswith("NOPERM")
    assert not node.propagated()
    assert not isinstance(run(node, f"ACL SETUSER u ~raw ~sums | {line}"), str)


@pytest.mark.parametrize(("own", "linked"), [("raw", b"sums"), ("sums", b"raw")])
def test_info_names_only_readable_linked_keys(node: Node, own: str, linked: bytes) -> None:
    assert repr(linked) in repr(run(node, f"TS.INFO {own}"))
    info = run(node, f"ACL SETUSER u on nopass +@timeseries ~{own} | AUTH u x | TS.INFO {own}")
    assert "totalSamples" in repr(info) and repr(linked) not in repr(info)


def test_label_index_follows_the_keys(node: Node) -> None:
    for lines, expected in {
        "PING": b"raw",
        "TS.ALTER sums LABELS a 1 | RENAME raw r": b"r sums",
        "SWAPDB 0 1": b"",
        "SWAPDB 0 1 | SET r x": b"sums",
        "COPY sums c | PEXPIRE sums 1": b"c",
        "FLUSHALL | TS.ADD n 1 1 LABELS a 1": b"n",
    }.items():
        run(node, lines)
        node.advance(2)
        assert sorted(run(node, "MULTI | TS.QUERYINDEX a=1 | EXEC")[0]) == expected.split()


def test_results_are_bounded(node: Node) -> None:
    run(node, f"CONFIG SET ts.max-results 100 | TS.ADD raw {2**63 - 1} 1")
    assert "ts.max-results" in run(node, "TS.RANGE raw - + AGGREGATION sum 1 EMPTY")
    assert run(node, "TS.REVRANGE raw - + COUNT 2 AGGREGATION sum 1 EMPTY") == [[2**63 - 1, 1], [2**63 - 2, 0]]


def test_only_deletions_run_above_maxmemory(node: Node) -> None:
    assert run(node, "CONFIG SET maxmemory 1 | TS.ADD raw 1 1").startswith("OOM")
    assert run(node, "TS.DEL raw - +") == 1


def test_regular_counter_takes_under_two_bytes_a_sample(node: Node) -> None:
    run(node, "TS.CREATE k")
    node.ask("TS.MADD", *(word for n in range(10_000) for word in ("k", 10**12 + 1000 * n, 5 * n)))
    assert run(node, "MEMORY USAGE k") < 20_000


def test_payload_of_redis_is_rejected_with_the_reason(node: Node) -> None:
    payload = seal(bytes([rdb.TYPE_MODULE_2]) + rdb.encode_length(encode_type_id("TSDB-TYPE", 8)) + b"\0")
    assert "another format" in node.error("RESTORE", "k", 0, payload)


@pytest.mark.system
@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_node_without_the_extra_says_what_to_install(processes: Processes, tmp_path: Path, appendonly: str) -> None:
    server = processes.node(appendonly=appendonly)
    server.call("TS.ADD", "k", 1, 1)
    server.call("SAVE")
    copy = shutil.copytree(server.directory, tmp_path / "copy")
    (copy / "pcodec.py").write_text("raise ImportError('No module named pcodec')")
    command = [sys.executable, "-m", "pyredis_cluster.node", "--port", "0", "--unixsocket", "socket"]
    result = subprocess.run([*command, "--appendonly", appendonly], cwd=copy, capture_output=True, timeout=60)
    assert result.returncode == 1
    assert b"pyredis-cluster[timeseries]" in result.stdout + result.stderr

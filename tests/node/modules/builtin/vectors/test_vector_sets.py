"""Replication, payloads and limits of vector sets. tests/interop/test_vector_sets.py compares replies with Redis's."""

import gc
import shutil
import struct
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from random import Random

import numpy as np
import pytest
import redis
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.node.modules.builtin.vectorset import elements

from tests.node.modules.builtin.search.support import ask, find
from tests.node.modules.builtin.search.test_stalls import run_tasks
from tests.support.node import Node
from tests.support.processes import Processes, wait_until

from .generator import KEYS, TEMPLATES, generate_command


@pytest.fixture
def node() -> Node:
    return Node()


def dump(node: Node) -> list[bytes | None]:
    return [node.ask("DUMP", key) for key in KEYS]


def test_generator_covers_every_command(node: Node) -> None:
    names = {name.decode().upper() for name in node.ask("COMMAND", "LIST", "FILTERBY", "MODULE", "vectorset")}
    assert names == {word for word in TEMPLATES.split() if word.startswith("V")}


def test_replica_stays_identical_and_errors_change_nothing(node: Node) -> None:
    replica, rng = Node(), Random(1)
    after = dump(node)
    for _ in range(600):
        request = generate_command(rng)
        reply = node.ask(*request)
        assert "see the server's log" not in str(reply), request
        before, after = after, dump(node)
        assert not isinstance(reply, Exception) or after == before, request
        for args in node.propagated():
            assert replica.ask(*args) == reply
        if request[0] == b"VSIM":
            assert str(replica.ask(*request)) == str(reply)
        if rng.random() < 0.1 and (payload := replica.ask("DUMP", key := rng.choice([*KEYS]))):
            assert replica.ask("RESTORE", key, 0, payload, "REPLACE") == b"OK"
        assert dump(replica) == after, request


def test_corrupt_payload_is_rejected_or_usable(node: Node) -> None:
    rng, accepted = Random(2), 0
    for _ in range(1500):
        assert "see the server's log" not in str(node.ask(*generate_command(rng)))
        if (box := node.client.db.get_raw(key := rng.choice([*KEYS]).encode())) is None:
            continue
        data = bytearray(box.value.to_bytes())
        for wrong_length in (data[:-1], data + b"\0"):
            with pytest.raises((ValueError, struct.error)):
                box.value.from_bytes(bytes(wrong_length))
        data[rng.randrange(len(data))] = rng.choice([0, 1, 0x7F, 0xFF])
        with suppress(ValueError):
            box.value = box.value.from_bytes(bytes(data))
            accepted += 1
        if rng.random() < 0.05:
            node.ask("DEL", key)
    assert accepted > 100


@pytest.mark.parametrize("quantization", ["NOQUANT", "Q8", "BIN"])
def test_extreme_vector_is_rejected_or_can_be_restored(node: Node, quantization: str) -> None:
    for number in (0, 1e-45, 1e-38, 2e-23, 4.5e-23, 1.8e19):
        assert node.ask("VADD", "k", "VALUES", 2, number, 0, number, quantization) == 1
    for number in (2e19, float("inf"), float("nan")):
        blob = struct.pack("<2f", number, 0)
        assert "invalid vector" in node.error("VADD", "new", "FP32", blob, "a", quantization)
        assert "invalid vector" in node.error("VSIM", "k", "FP32", blob)
    assert not node.ask("EXISTS", "new")
    assert node.ask("RESTORE", "copy", 0, node.ask("DUMP", "k")) == b"OK"
    assert all(0 <= float(score) <= 1 for score in node.ask("VSIM", "copy", "VALUES", 2, 1e-45, 0, "WITHSCORES")[1::2])


def test_commands_leave_no_reference_cycles(node: Node) -> None:
    rng = Random(3)
    node.ask("VADD", "k", "VALUES", 1, 1, "a")
    node.ask("VSIM", "k", "ELE", "a", "FILTER", "?")  # An import may leave some.
    gc.collect()
    gc.disable()
    try:
        for _ in range(500):
            node.run(*generate_command(rng))
        for expression in (b"", b"1 +", b"1 1", b"?", b"(1", b"1)", b"\xff\r\n"):
            assert node.run(b"VSIM", b"k", b"ELE", b"a", b"FILTER", expression).startswith(b"-ERR syntax error")
        node.run(b"DEL", b"k")
        assert gc.collect() == 0
    finally:
        gc.enable()


@pytest.mark.parametrize(
    "expression",
    [".t == true", "!!.t", "null in [null]", "1e-2 < 1", '.u == "é"', r'.q == "a\"b"', "(" * 2000 + "1" + ")" * 2000],
    ids=lambda expression: expression[:16],
)
def test_filters_that_redis_lacks(node: Node, expression: str) -> None:
    node.ask("VADD", "k", "VALUES", 1, 1, "a", "SETATTR", r'{"t": true, "u": "\u00e9", "q": "a\"b"}')
    assert node.ask("VSIM", "k", "ELE", "a", "FILTER", expression) == [b"a"]


def test_filter_examines_the_closest_elements(node: Node) -> None:
    for number in range(150):
        node.ask("VADD", "k", "VALUES", 2, 100, number, number, "NOQUANT", "SETATTR", f'{{"n": {number}}}')
    query = ("VSIM", "k", "ELE", 0, "COUNT", 1, "FILTER", ".n >= 120")
    assert node.ask(*query, "FILTER-EF", 120) == node.ask(*query, "TRUTH", "EPSILON", 0.1) == []
    assert node.ask(*query) == node.ask(*query, "FILTER-EF", 121) == node.ask(*query, "TRUTH") == [b"120"]


def test_selective_filter_finds_every_match_in_a_graph(node: Node) -> None:
    vectors = np.random.default_rng(0).normal(size=(3000, 4)).astype("<f4")
    schema = "g TAG v VECTOR HNSW 8 TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE EF_CONSTRUCTION 10"
    ask(node, "FT.CREATE", "idx", "SCHEMA", *schema.split())
    for number, vector in enumerate(vectors):
        node.ask("VADD", "k", "FP32", vector.tobytes(), number, "EF", 10, "SETATTR", f'{{"g": {number % 300}}}')
        node.ask("HSET", number, "g", number % 300, "v", vector.tobytes())
    run_tasks(node)
    assert node.ask("VINFO", "k")[-1] == 0
    expected, query = sorted(b"%d" % number for number in range(7, 3000, 300)), vectors[0].tobytes()
    for count in 10, 25:
        assert sorted(node.ask("VSIM", "k", "FP32", query, "COUNT", count, "FILTER", ".g == 7")) == expected
        found = find(node, f"@g:{{7}}=>[KNN {count} @v $v]", "PARAMS", 2, "v", query, "LIMIT", 0, count)
        assert found.encode().split() == expected


def test_limits(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.ask("VADD", "q8", "VALUES", 1, 1, "a", "SETATTR", "[" * 100_000)
    query = ("VSIM", "q8", "ELE", "a", "COUNT", 2**63 - 1, "FILTER")
    assert node.ask(*query, ".x") == []
    assert "more than 1024" in node.error(*query, "1+" * 600 + "1")
    assert "longer than" in node.error(*query, " " * 70_000)
    assert "out of range" in node.error("VRANDMEMBER", "q8", -(2**63))
    monkeypatch.setattr(elements, "FILTER_TIMEOUT_SECONDS", -1)
    assert "limit it with FILTER-EF" in node.error(*query, "0")
    monkeypatch.setattr(elements, "PAYLOAD_MAX_BYTES", 100_020)
    before = dump(node)
    assert "would exceed" in node.error("VADD", "q8", "VALUES", 1, 1, "b")
    assert "would exceed" in node.error("VADD", "q8", "VALUES", 1, -1, "a", "SETATTR", "x" * 100_010)
    assert dump(node) == before


def test_graph_is_built_in_the_background_and_survives_forks(processes: Processes) -> None:
    server = processes.node(appendonly="yes", enable_debug_command="yes")
    vectors = np.random.default_rng(1).normal(size=(1500, 512)).astype("<f4")
    with redis.Redis(port=server.port, socket_timeout=60) as client:
        client.vset().vadd("libraries", [1], "a")
        empty_bytes = client.info()["used_memory"]
        pipeline = client.pipeline()
        for number, vector in enumerate(vectors):
            pipeline.execute_command("VADD", "k", "FP32", vector.tobytes(), number, "NOQUANT", "EF", 20)
        assert pipeline.eval("return redis.call('VSIM', KEYS[1], 'ELE', 7, 'COUNT', 1)", 1, "k").execute()[-1] == [b"7"]
        client.bgrewriteaof()
        wait_until(lambda: server.call("VINFO", "k")[-1] == 0, "the graph is complete")
        wait_until(lambda: not client.info()["aof_rewrite_in_progress"], "the rewrite has ended")
        assert client.info()["aof_last_bgrewrite_status"] == "ok"
        assert client.info()["used_memory"] - empty_bytes > vectors.nbytes
        assert vectors.nbytes < client.memory_usage("k") < 1.6 * vectors.nbytes

        neighbor = server.call("VLINKS", "k", 7)[-1][0]
        server.call("VREM", "k", neighbor)
        assert neighbor not in server.call("VLINKS", "k", 7)[-1] + server.call("VSIM", "k", "ELE", 7)
        digest = server.call("DEBUG", "DIGEST")
        server.call("DEBUG", "LOADAOF")
        assert server.call("DEBUG", "DIGEST") == digest
        assert server.call("VSIM", "k", "ELE", 7, "COUNT", 1) == [b"7"]
        wait_until(lambda: server.call("VINFO", "k")[-1] < 1499, "the graph is being rebuilt")


@pytest.mark.system
@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_node_without_the_extra_says_what_to_install(processes: Processes, tmp_path: Path, appendonly: str) -> None:
    server = processes.node(appendonly=appendonly)
    server.call("VADD", "k", "VALUES", 1, 1, "a")
    server.call("SAVE")
    copy = shutil.copytree(server.directory, tmp_path / "copy")
    (copy / "faiss.py").write_text("raise ImportError('No module named faiss')")
    command = [sys.executable, "-m", "pyredis_cluster.node", "--port", "0", "--unixsocket", "socket"]
    result = subprocess.run([*command, "--appendonly", appendonly], cwd=copy, capture_output=True, timeout=60)
    assert result.returncode == 1
    assert b"pip install" in result.stdout + result.stderr


@pytest.mark.system
def test_replica_without_the_extra_does_not_skip_a_write(processes: Processes, tmp_path: Path) -> None:
    blocker = tmp_path / "blocker.py"
    blocker.write_text("import sys, pyredis_cluster.modules as m; sys.modules['faiss'] = None; module = m.Module('b')")
    primary, replica = processes.node(repl_diskless_sync_delay="0"), processes.node(loadmodule=str(blocker))
    with pytest.raises(ResponseError, match="pip install"):
        replica.call("VADD", "k", "VALUES", 1, 1, "a")
    replica.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: b"master_link_status:up" in replica.call("INFO"), "the replica is in sync")
    with redis.Redis(port=primary.port, socket_timeout=60) as client:
        client.set("other", 1)
        assert client.wait(1, 0) == 1
    for write in ("VADD k VALUES 1 1 a", "FT.CREATE i SCHEMA a TAG"):
        with pytest.raises(ResponseError, match="lacks the libraries"):
            primary.call(*write.split())
        with pytest.raises(ResponseError, match="lacks the libraries"):
            primary.call("EVAL", "return redis.call(unpack(ARGV))", 0, *write.split())
    with redis.Redis(port=primary.port, socket_timeout=60) as client:  # A write while the replica is away
        away = client.pipeline(transaction=False).client_kill_filter(_type="replica")
        away.execute_command("VADD", "k", "VALUES", 1, 1, "a").execute()
    wait_until(lambda: primary.call("INFO", "stats").count(b"sync_full:1\r") == 0, "the replica needs a full sync")
    assert primary.call("VADD", "k", "VALUES", 1, 1, "b")
    wait_until(lambda: b"master_link_status:down" in replica.call("INFO"), "the replica has stopped")


@pytest.mark.parametrize(("name", "token"), [("VADD", b"SETATTR"), ("VSIM", b"FILTER-EF")])
def test_command_docs_list_the_options(name: str, token: bytes) -> None:
    _, docs = Node().ask("COMMAND", "DOCS", name)
    key, *others = docs[docs.index(b"arguments") + 1]
    assert b"key_spec_index" in key
    assert any(token in argument for argument in others)

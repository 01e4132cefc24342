"""Generated queries: against a brute-force scan, across shards, and with malformed input."""

import gc
import tracemalloc
from pathlib import Path
from random import Random
from typing import Any

import pytest
import redis
from pyredis_cluster.node.modules import builtin
from pyredis_cluster.testing import LocalCluster

from tests.support.node import Node

from .oracle import FIELDS, Document, Oracle, define_index, generate_document, write_document
from .support import ask

KEYS = [*(f"doc:{number}" for number in range(40)), "other:1", "other:2"]
SEEDS = [
    0,
    *(pytest.param(seed, marks=pytest.mark.exhaustive if seed < 4 else pytest.mark.long) for seed in range(1, 20)),
]


def change(node: Node, rng: Random, stored: dict[str, Document], kind: str) -> None:
    key, other = rng.sample(KEYS, 2)
    action = rng.choice(["write", "write", "field", "DEL", "expire", "RENAME", "COPY"]) if key in stored else "write"
    if action == "write":
        document = generate_document(rng, kind)
        node.ask(*write_document(key, document, kind))
        stored[key] = stored.get(key, {}) | document
    elif action == "field":
        field = rng.choice([*FIELDS])
        node.ask(*(("JSON.DEL", key, field) if kind == "JSON" else ("HPEXPIRE", key, 5, "FIELDS", 1, field)))
        stored[key].pop(field, None)
    elif action in ("RENAME", "COPY"):
        node.ask(action, key, other, *["REPLACE"] * (action == "COPY"))
        stored[other] = dict(stored[key]) if action == "COPY" else stored.pop(key)
    else:
        node.ask(*(("DEL", key) if action == "DEL" else ("PEXPIRE", key, 5)))
        del stored[key]
    if rng.random() < 0.7:  # Index it before it expires.
        ask(node, "FT.SEARCH", "idx", "*", "LIMIT", 0, 0)
    node.advance(5)


def check_query(node: Node, oracle: Oracle) -> None:
    rng = oracle.rng
    command, expected = oracle.generate_query()
    total, *rows = ask(node, *command, "NOCONTENT", "WITHSCORES", "LIMIT", 0, 100)
    keys, scores = [key.decode() for key in rows[::2]], [*map(float, rows[1::2])]
    assert (total, dict(zip(keys, scores, strict=True))) == (len(expected), pytest.approx(expected)), command
    assert scores == sorted(scores, reverse=True)
    if rng.random() < 0.6:
        order = rng.choice(["n", "title", "body"]), rng.choice(["ASC", "DESC"])
        command, keys = [*command, "SORTBY", *order], oracle.sort(keys, *order)
    offset, count = rng.randrange(4), rng.choice([1, 3, 20])
    page = ask(node, *command, "LIMIT", offset, count)
    assert [key.decode() for key in page[1::2]] == keys[offset : offset + count], command


@pytest.mark.parametrize("kind", ["HASH", "JSON"])
@pytest.mark.parametrize("seed", SEEDS)
def test_queries_equal_a_scan_while_documents_change(kind: str, seed: int) -> None:
    node, rng = Node(enable_debug_command="yes"), Random(seed)
    stored: dict[str, Document] = {}
    node.ask(*define_index(kind))
    for step in range(1, 300):
        change(node, rng, stored, kind)
        if step % 120 == 0:
            assert node.ask("DEBUG", "RELOAD") == b"OK"
        check_query(node, Oracle(rng, stored))


@pytest.mark.system
def test_results_do_not_depend_on_the_number_of_shards() -> None:
    rng = Random(0)
    stored = {key: generate_document(rng, "HASH") for key in KEYS}
    oracle = Oracle(rng, stored)
    commands: list[Any] = [define_index("HASH"), *(write_document(*each, "HASH") for each in stored.items())]
    scorers = ["BM25STD", "BM25STD.NORM", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"]
    extras = ["", "LIMIT 3 4", "SORTBY n DESC WITHSORTKEYS LIMIT 1 5", "SORTBY title", "HIGHLIGHT SUMMARIZE LEN 3"]
    for _ in range(150):
        options = ["WITHSCORES", "SCORER", rng.choice(scorers), *rng.choice(extras).split()]
        commands.append(oracle.generate_query()[0] + options)
    commands += [("HSET", f"doc:x{number}", "tag", f"xx{number}") for number in range(21)]
    commands += [("HSET", f"doc:y{number}", "body", f"yy{number} yyy") for number in range(21)]
    commands += [("HSET", "doc:y", "title", "yyy"), ("FT.SEARCH", "idx", "@title:yy*", "WITHSCORES")]
    commands += [("FT.TAGVALS", "idx", "tag"), ("FT.SEARCH", "idx", "@tag:{xx*}"), ("FT.DROPINDEX", "idx", "DD")]
    replies = []
    with LocalCluster(replicas=0) as cluster:
        for node in cluster.nodes:
            node.call("CONFIG", "SET", "search-max-prefix-expansions", 20)
        for database in 0, 1:  # The second is not sharded.
            with redis.Redis.from_url(cluster.gateway_url, socket_timeout=60) as client:
                pipeline = client.pipeline(transaction=False)
                for command in [("SELECT", database), *commands, ("DBSIZE",)]:
                    pipeline.execute_command(*command)
                replies.append([str(each) if isinstance(each, Exception) else each for each in pipeline.execute(False)])
    for command, sharded, unsharded in zip(["SELECT", *commands, "DBSIZE"], *replies, strict=True):
        assert sharded == unsharded, command
    [error] = [reply for reply in replies[0] if isinstance(reply, str)]
    assert "more than 20 terms" in error


def test_damaged_commands_raise_no_exceptions_and_leave_no_cycles(caplog: pytest.LogCaptureFixture) -> None:
    node, rng = Node(), Random(0)
    stored = {key: generate_document(rng, "HASH") for key in KEYS[:5]}
    for command in define_index("HASH"), *(write_document(*each, "HASH") for each in stored.items()):
        node.ask(*command)
    oracle = Oracle(rng, stored)
    pieces = [
        b"",
        b"$v",
        b"nan",
        b"1e999",
        b"9" * 18,
        b"\xc2\xa0",
        *(bytes([b]) for b in b"\0\2\xff\n\\\"'(){}[]|-~*%@:$ "),
    ]
    for dialect in 1, 2:  # Building a parser leaves cycles, once.
        ask(node, "FT.SEARCH", "idx", "x y", "DIALECT", dialect)
    commands = []
    for _ in range(600):
        command = oracle.generate_query()[0]
        text, definition = bytearray(command[2].encode()), ["FT.CREATE", "damaged", *define_index("JSON")[2:]]
        at = rng.randrange(len(text))
        text[at : at + rng.randrange(3)] = definition[rng.randrange(2, len(definition))] = rng.choice(pieces)
        name = rng.choice(["FT.SEARCH", "FT.SEARCH", "FT.EXPLAINCLI"])
        commands += [[name, "idx", bytes(text), *command[3:-1], rng.randint(1, 3), "HIGHLIGHT"], definition]
        commands.append(["FT.DROPINDEX", "damaged"])
    ask(node, "FT.CREATE", "damaged", *define_index("JSON")[2:])
    gc.collect()
    gc.disable()
    try:
        for command in commands:
            ask(node, *command)
        assert not caplog.text
        assert gc.collect() == 0
    finally:
        gc.enable()


@pytest.mark.system
def test_memory_is_bounded_under_endless_updates() -> None:
    node, rng = Node(), Random(0)
    node.ask(*define_index("HASH"))
    ask(node, "FT.SEARCH", "idx", "*")

    def churn(numbers: range) -> int:
        for number in numbers:
            unique = {"title": [f"word{number // 2}s"] * 2, "tag": [f"tag{number}"]}
            node.ask(*write_document(f"doc:{number}", generate_document(rng, "HASH") | unique, "HASH"))
            node.ask("EXPIRE", f"doc:{number}", 100)
            node.ask("DEL", f"doc:{number - 20}")
            if number % 10 == 0:
                ask(node, "FT.SEARCH", "idx", "*")
        node.propagated()
        gc.collect()
        indexes = tracemalloc.Filter(True, str(Path(builtin.__file__).with_name("*")))
        return sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces([indexes]).traces)

    tracemalloc.start()
    try:
        # Tables grow and are compacted in turn, by about 8 KB, so compare the low points.
        sizes = [churn(range(start, start + 100)) for start in range(0, 1600, 100)]
        assert 0 < min(sizes[-4:]) < min(sizes[2:6]) + 8000, sizes
    finally:
        tracemalloc.stop()

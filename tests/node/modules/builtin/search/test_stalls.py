"""What a query waits for. Time is virtual: each reading of the clock takes a millisecond."""

from contextlib import suppress
from itertools import count
from random import Random

import pytest
from pyredis_cluster.modules import NotReadyError
from pyredis_cluster.node.modules import tasks
from pyredis_cluster.node.modules.builtin.search import deadline
from pyredis_cluster.node.modules.builtin.search.base import INDEXES
from pyredis_cluster.node.modules.builtin.search.index import indexer

from tests.support.node import Node, wait

from .support import ask

ADDED = "u TEXT n NUMERIC INDEXMISSING g TAG SORTABLE v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2"
USES_OF_ADDED = [
    "FT.SEARCH idx new WITHSCORES",
    "FT.SEARCH idx -@n>5 DIALECT 2",
    "FT.SEARCH idx ismissing(@n) DIALECT 2",
    "FT.SEARCH idx * SORTBY g",
    "FT.AGGREGATE idx * GROUPBY 1 @n SORTBY 1 @n",
    "FT.TAGVALS idx g",
]


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    clock = count(step=0.001).__next__
    for module in deadline, indexer:
        monkeypatch.setattr(module, "monotonic", clock)
    monkeypatch.setattr(tasks, "TIME_SLICE_NS", 0)
    node = Node()
    ask(node, "FT.CREATE", "idx", "PREFIX", 1, "d", "SCHEMA", "t", "TEXT")
    ask(node, "FT.CREATE", "other", "PREFIX", 1, "o", "SCHEMA", "t", "TEXT")
    write(node, range(300))
    run_tasks(node)
    return node


def write(node: Node, numbers: range) -> None:
    for each in numbers:
        node.ask("HSET", f"d{each}", "t", "old", "u", "new " * (each % 3), "n", each, "g", -each, "v", "ab")


def run_tasks(node: Node) -> None:
    node.server.observers.cron()
    for _ in range(2000):
        node.server.module_tasks.on_time_slice()


def get_indexer(node: Node) -> indexer.Indexer:
    return node.server.observers.get(node.client.db, INDEXES)[b"idx"]


def test_query_does_not_wait_for_another_index(node: Node) -> None:
    write(node, range(300))
    assert node.ask("FT.SEARCH", "other", "*") == [0]
    wait(node, "FT.SEARCH", "idx", "*")


def test_deleted_documents_are_hidden_before_they_are_freed(node: Node) -> None:
    node.ask("DEL", *(f"d{each}" for each in range(1, 300)))
    index = get_indexer(node).index
    reply = ask(node, "FT.SEARCH", "idx", "old", "WITHSCORES")
    assert (reply[0], len(index.deleted)) == (1, 299)
    run_tasks(node)
    assert (ask(node, "FT.SEARCH", "idx", "old", "WITHSCORES"), len(index.documents)) == (reply, 1)


@pytest.mark.parametrize("batch_size", [20, 200])
def test_writers_cannot_starve_a_query(node: Node, batch_size: int) -> None:
    for iteration in range(1, 30):
        end = 300 + iteration * batch_size
        write(node, range(end - batch_size, end))
        node.server.module_tasks.on_time_slice()
        if iteration > 10:
            with suppress(NotReadyError):
                assert len(get_indexer(node).open((), can_wait=True).ids) == end
                return
    pytest.fail("The query is still waiting")


@pytest.mark.parametrize("has_query", [False, True])
def test_writers_wait_for_an_index_that_they_outrun(
    node: Node, monkeypatch: pytest.MonkeyPatch, has_query: bool
) -> None:
    monkeypatch.setattr(indexer, "_STALL_MAX_MS", 20)
    monkeypatch.setattr(indexer, "_LAG_MAX_MS", 10)
    end, answers, pauses = 300, 0, node.server.blocking.pauses
    for iteration in range(100):
        if not pauses.active:
            write(node, range(end, end := end + 100))
        if has_query and iteration % 7 == 0:
            with suppress(NotReadyError):
                assert len(get_indexer(node).open((), can_wait=True).ids) == end
                answers += 1
        node.server.module_tasks.on_time_slice()
        node.server.observers.cron()
        assert end - len(get_indexer(node).index.ids) <= 200
        assert node.ask("FT.SEARCH", "other", "*") == [0]
    assert end > 800 and (answers > 2 or not has_query)
    run_tasks(node)
    node.advance(indexer._RETRY_MAX_MS)  # The last query never returns.
    node.server.observers.cron()
    assert not pauses.active


def test_altered_index_keeps_documents_with_invalid_values_in_new_fields(node: Node) -> None:
    rng = Random(0)
    for each in range(0, 300, 9):
        node.ask("HSET", f"d{each}", rng.choice("nv"), "invalid")
    ask(node, "FT.CREATE", "before", "SCHEMA", "t", "TEXT")
    ask(node, "FT.CREATE", "after", "SCHEMA", "t", "TEXT", *ADDED.split())
    run_tasks(node)
    ask(node, "FT.ALTER", "idx", "SCHEMA", "ADD", *ADDED.split())
    while get_indexer(node).estimate_progress() < 1:
        command, *args = rng.choice(["DEL", "PEXPIRE 3", "HSET n 1", "HSET n invalid", "HDEL v"]).split()
        node.ask(command, f"d{rng.randrange(330)}", *args)
        node.advance(1)
        node.ask("CONFIG", "SET", "maxmemory", rng.choice([0, 1000]))
        get_indexer(node).build()
        node.ask("CONFIG", "SET", "maxmemory", 0)
        assert ask(node, "FT.SEARCH", "idx", "*")[0] == ask(node, "FT.SEARCH", "before", "*")[0]
    assert ask(node, "FT.INFO", "idx")[-1][1] == ask(node, "FT.INFO", "after")[-1][1] > 0


def test_altered_index_answers_for_old_fields_and_ends_like_a_new_one(node: Node) -> None:
    rng = Random(0)
    ask(node, "FT.ALTER", "idx", "SCHEMA", "ADD", *ADDED.split())
    ask(node, "FT.ALTER", "idx", "SCHEMA", "ADD", "x", "GEO")
    for line in USES_OF_ADDED:
        for scorer in "BM25STD", "TFIDF":
            assert node.ask("FT.SEARCH", "idx", "@t:(old ol*)", "SCORER", scorer)[0] == 300
        wait(node, *line.split())
        node.ask("HDEL", f"d{rng.randrange(300)}", rng.choice("ung"))
    node.ask("HSET", "d1", "n", "invalid")
    ask(node, "FT.CREATE", "fresh", "SCHEMA", "t", "TEXT", *ADDED.split())
    for line in USES_OF_ADDED:
        assert ask(node, *line.split()) == ask(node, *line.replace("idx", "fresh").split())


def test_build_pauses_visibly_until_there_is_memory(node: Node) -> None:
    ask(node, "FT.ALTER", "idx", "SCHEMA", "ADD", *ADDED.split())
    ask(node, "FT.CREATE", "fresh", "SCHEMA", "u", "TEXT")
    node.ask("CONFIG", "SET", "maxmemory", 1000)
    run_tasks(node)
    assert node.ask("FT.SEARCH", "idx", "@t:old")[0] == 300
    for name in "idx", "fresh":
        assert node.error("FT.SEARCH", name, "new").startswith("OOM")
        assert node.ask("FT.INFO", name)[-1][-1] == b"OOM failure"
    node.ask("CONFIG", "SET", "maxmemory", 0)
    run_tasks(node)
    assert node.ask("FT.SEARCH", "idx", "new")[0] == node.ask("FT.SEARCH", "fresh", "new")[0] == 200

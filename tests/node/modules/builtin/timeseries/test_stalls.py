"""Large writes and queries: their results, and the work that they do without a pause."""

from __future__ import annotations

from itertools import chain, count
from random import Random
from unittest.mock import Mock

import pytest
import trio
from pyredis_cluster.node.modules.builtin.timeseries.engine import chunks, compaction, selection
from pyredis_cluster.node.modules.shard_functions import ShardContext

from tests.support.node import Node, next_iteration, served, wait

from .model import AGGREGATORS, POLICIES
from .support import assert_rows
from .test_generated import seeds


def create_source(rules: dict[str, int], *options: str | int) -> Node:
    node = Node()
    node.ask("TS.CREATE", "k", *options)
    for name, bucket_ms in rules.items():
        node.ask("TS.CREATE", name, *options[:2])
        assert node.ask("TS.CREATERULE", "k", name, "AGGREGATION", name, bucket_ms, 3) == b"OK"
    node.propagated()
    return node


@pytest.mark.parametrize("seed", seeds(3))
def test_madd_equals_single_writes_and_replays_exactly(seed: int) -> None:
    rng = Random(seed)
    rules = {name: rng.choice([1, 7, 90]) for name in ("twa", *rng.sample(AGGREGATORS, 2))}
    single, batched, replica = nodes = [create_source(rules, "CHUNK_SIZE", 48, "IGNORE", 1, 1) for _ in range(3)]
    for now in range(60, 600, 40):
        settings = "RETENTION", rng.choice([0, 50 * (seed % 3)]), "DUPLICATE_POLICY", rng.choice([*POLICIES, "last"])
        for node in nodes:
            node.ask("TS.ALTER", "k", *settings)
            node.ask("TS.DEL", "k", now - 45, "+")
            node.propagated()
        samples = [
            ("k", rng.randrange(rng.choice([0, now - 60]), now), rng.choice([1, 2, 7, "nan"])) for _ in range(30)
        ]
        samples.insert(rng.randrange(30), ("twa", 10_000 + now, 1))
        replies = batched.ask("TS.MADD", *chain(*samples))
        assert [*map(str, replies)] == [str(single.ask("TS.ADD", *each)) for each in samples]
        for args in batched.propagated():
            replica.ask(*args)
        for key in "k", *rules:
            expected = [[time, float(value)] for time, value in single.ask("TS.RANGE", key, "-", "+", "LATEST")]
            assert_rows(batched.ask("TS.RANGE", key, "-", "+", "LATEST"), expected, key)
            assert replica.ask("DUMP", key) == batched.ask("DUMP", key)


@pytest.mark.parametrize("value", ["2", "nan"])
def test_late_samples_share_their_work(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    node = create_source({"twa": 1, "max": 20, "std.p": 3000}, "DUPLICATE_POLICY", "last")
    node.ask("TS.MADD", *(word for time in range(0, 8000, 2) for word in ("k", time, 1)))
    node.propagated()
    monkeypatch.setattr(chunks, "_compress", compress := Mock(wraps=chunks._compress))
    monkeypatch.setattr(compaction, "run", aggregate := Mock(wraps=compaction.run))
    times = Random(0).sample(range(7990), 2000)
    assert node.ask("TS.MADD", *(word for time in times for word in ("k", time, value))) == times
    assert compress.call_count + aggregate.call_count + len(node.propagated()) < 150


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery) -> Node:
    """A node with 60 series, on which each step of a query takes a millisecond."""
    monkeypatch.setattr(selection, "monotonic", count(step=0.001).__next__)
    node = Node()
    for number in range(60):
        node.ask("TS.ADD", number, 1, number, "LABELS", "a", 1, "g", number % 3)
    node.serve(nursery)
    return node


@pytest.mark.parametrize(
    "line",
    ["TS.QUERYINDEX a=1", "TS.MGET FILTER a=1", "TS.MREVRANGE - + WITHLABELS FILTER a=1 GROUPBY g REDUCE sum"],
)
async def test_long_query_pauses_and_follows_keys_and_slots(
    node: Node, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    rng = Random(0)
    client = wait(node, *line.split())
    for _ in range(4):
        monkeypatch.setattr(ShardContext, "slots", rng.getrandbits(16384))
        for _ in range(8):
            node.ask("RENAME", rng.randrange(60), rng.randrange(90))
        node.ask("TS.ALTER", rng.randrange(60), "LABELS", "a", 2)
        await next_iteration(node)
        assert client.blocked
    while client.blocked:
        await next_iteration(node)
    node.ask("MULTI")
    node.ask(*line.split())
    assert [served(client)] == node.ask("EXEC")


async def test_long_query_ends_at_the_time_limit(node: Node) -> None:
    node.ask("CONFIG", "SET", "ts.timeout", 30)
    client = wait(node, "TS.MRANGE", "-", "+", "FILTER", "a=1")
    while client.blocked:
        await next_iteration(node)
    assert "raise ts.timeout" in served(client)

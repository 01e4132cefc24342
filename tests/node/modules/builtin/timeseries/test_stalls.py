"""Large writes and queries: their results, and the work that they do without a pause."""

from itertools import chain, count
from random import Random
from unittest.mock import Mock

import pytest
import trio
from pyredis_cluster.node.modules.builtin.timeseries.engine import chunks, compaction, slices, writes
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


@pytest.mark.parametrize("limit_ms", [1, 25, 61, 63])
def test_madd_reports_the_samples_that_miss_its_time_limit(monkeypatch: pytest.MonkeyPatch, limit_ms: int) -> None:
    monkeypatch.setattr(writes, "monotonic", count(step=0.001).__next__)
    rng, keys = Random(limit_ms), ["max", *"abcdefk"]
    single, batched, replica = nodes = [create_source({"max": 7}, "DUPLICATE_POLICY", "sum") for _ in range(3)]
    for node in nodes:
        for key in keys:
            node.ask("TS.ADD", key, 10, 1)
        node.propagated()
    batched.ask("CONFIG", "SET", "ts.timeout", limit_ms)
    samples = [(rng.choice(keys), rng.randrange(30), value) for value in range(60)]
    replies = [*map(str, batched.ask("TS.MADD", *chain(*samples)))]
    batched.ask("CONFIG", "SET", "ts.timeout", 8000)
    assert 0 < sum("ts.timeout" in reply for reply in replies) < len(samples)
    for sample, reply in zip(samples, replies, strict=True):
        assert "ts.timeout" in reply or reply == str(single.ask("TS.ADD", *sample))
    for args in batched.propagated():
        replica.ask(*args)
    for key in keys:
        assert len({str(node.ask("TS.RANGE", key, "-", "+")) for node in nodes}) == 1


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery) -> Node:
    """A node with 60 series, on which each step of a query takes a millisecond."""
    monkeypatch.setattr(slices, "monotonic", count(step=0.001).__next__)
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


@pytest.fixture
def long_series(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Add the series `k`, which is read in more than 60 blocks."""
    monkeypatch.setattr(f"{chunks.__package__}.samples._BLOCK_CHUNKS_MAX", 1)
    node.ask("TS.CREATE", "k", "CHUNK_SIZE", 48, "ENCODING", "UNCOMPRESSED", "LABELS", "long", 1)
    node.ask("TS.MADD", *(word for time in range(1500) for word in ("k", time, 1e308 if time > 1490 else time)))


@pytest.mark.parametrize("command", ["TS.RANGE k {}", "TS.REVRANGE k {}", "TS.MRANGE {} FILTER long=1"])
@pytest.mark.parametrize(
    "query", ["- +", "- + AGGREGATION avg 700", "- + FILTER_BY_VALUE 5 5", "0 9 FILTER_BY_VALUE 0 9 AGGREGATION twa 5"]
)
async def test_long_series_is_read_in_slices_from_a_snapshot(
    node: Node, long_series: None, command: str, query: str
) -> None:
    args, rng, pauses = command.format(query).split(), Random(0), 0
    node.ask("MULTI")
    node.ask(*args)
    [expected] = node.ask("EXEC")
    client = wait(node, *args)
    while client.blocked:
        node.ask("TS.DEL", "k", start := rng.randrange(1500), start + 50)
        node.ask("TS.ADD", "k", 1499 + pauses, 5, "ON_DUPLICATE", "last")
        await next_iteration(node)
        pauses += 1
    assert served(client) == expected and pauses > 2


async def test_long_read_fails_if_the_primary_is_demoted(
    node: Node, long_series: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = wait(node, "TS.RANGE", "k", "-", "+")
    monkeypatch.setattr(client.context.state, "is_replica", True)
    while client.blocked:
        await next_iteration(node)
    assert served(client).startswith("TRYAGAIN")

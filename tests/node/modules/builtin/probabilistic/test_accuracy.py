"""The measured errors of the probabilistic types stay within their bounds."""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable
from math import sqrt
from random import Random

import pytest
from pyredis_cluster.node.modules.builtin.probabilistic.bloom import BloomFilter

from tests.support.node import Node


def names(prefix: bytes, count: int) -> list[bytes]:
    return [b"%b:%d" % (prefix, number) for number in range(count)]


def zipf_stream(count: int) -> list[bytes]:
    return Random(1).choices(names(b"item", 3000), [1 / rank for rank in range(1, 3001)], k=count)


@pytest.mark.parametrize(
    ("rate", "capacity", "options", "count"),
    [
        (0.01, 3000, "NONSCALING", 3000),
        (1 / 64, 3000, "NONSCALING", 3000),  # Rounding the number of hashes up leaves no margin here.
        (0.001, 10, "NONSCALING", 10),
        (0.01, 100, "EXPANSION 2", 3100),
        (1 / 32, 100, "EXPANSION 1", 1500),
        (0.5, 100, "EXPANSION 1", 1500),
    ],
)
def test_bloom_filter_meets_its_error_rate(rate: float, capacity: int, options: str, count: int) -> None:
    node, items = Node(), names(b"in", count)
    assert node.ask("BF.RESERVE", "key", str(rate), capacity, *options.split()) == b"OK"
    added = sum(node.ask("BF.MADD", "key", *items))
    assert node.ask("BF.CARD", "key") == added
    assert all(node.ask("BF.MEXISTS", "key", *items))
    bloom: BloomFilter = node.client.db.get_raw(b"key").value
    assert (len(bloom.layers) > 1) == (count > capacity)
    assert sum(map(bloom.has, names(b"out", 20_000))) <= rate * 20_000


@pytest.mark.parametrize("options", ["EXPANSION 0", "EXPANSION 1", "EXPANSION 2 BUCKETSIZE 8", "BUCKETSIZE 1"])
def test_cuckoo_filter_never_loses_an_item(options: str) -> None:
    node, rng, items = Node(), Random(2), names(b"item", 2000)
    assert node.ask("CF.RESERVE", "key", 32, *options.split()) == b"OK"
    present: list[bytes] = []
    for _ in range(12):
        batch = rng.choices(items, k=200)
        replies = node.ask("CF.INSERT", "key", "ITEMS", *batch)
        present += [item for item, reply in zip(batch, replies, strict=True) if reply == 1]
        rng.shuffle(present)
        for _ in range(len(present) // 10):
            assert node.ask("CF.DEL", "key", present.pop()) == 1
        assert all(node.ask("CF.MEXISTS", "key", *present))
    assert (-1 in replies) == ("EXPANSION 2" not in options)
    assert node.ask("CF.INFO", "key")[7] == len(present)
    assert all(node.ask("CF.DEL", "key", item) for item in present)
    assert not any(node.ask("CF.MEXISTS", "key", *items))


def test_cuckoo_filter_fills_up_and_meets_its_error_rate() -> None:
    node = Node()
    node.ask("CF.RESERVE", "key", 4096, "EXPANSION", 0)
    assert node.ask("CF.INSERT", "key", "ITEMS", *names(b"in", 4096)).index(-1) > 0.6 * 4096
    assert sum(node.ask("CF.MEXISTS", "key", *names(b"out", 20_000))) <= 4 / 255 * 20_000


def test_count_min_sketch_overestimates_within_its_bound() -> None:
    node, counts = Node(), Counter(zipf_stream(30_000))
    node.ask("CMS.INITBYPROB", "key", "0.005", "0.01")
    node.ask("CMS.INCRBY", "key", *[part for pair in counts.items() for part in pair])
    assert node.ask("CMS.INFO", "key") == [b"width", 400, b"depth", 7, b"count", 30_000]
    excess = [got - counts[item] for item, got in zip(counts, node.ask("CMS.QUERY", "key", *counts), strict=True)]
    assert min(excess) >= 0
    assert sum(each > 0.005 * 30_000 for each in excess) <= 0.01 * len(counts)


@pytest.mark.parametrize("increment", [1, 1000])
def test_topk_finds_the_most_frequent_items(increment: int) -> None:
    node, stream = Node(), zipf_stream(10_000)
    counts = Counter(stream)
    node.ask("TOPK.RESERVE", "key", 20, 200, 4, "0.9" if increment == 1 else "0.9999")
    node.ask("TOPK.INCRBY", "key", *[part for item in stream for part in (item, increment)])
    reply = node.ask("TOPK.LIST", "key", "WITHCOUNT")
    found = dict(zip(reply[::2], reply[1::2], strict=True))
    assert reply[1::2] == sorted(reply[1::2], reverse=True)
    assert len(found.keys() & dict(counts.most_common(20))) >= 19
    assert all(0.9 <= count / increment / counts[item] <= 1 for item, count in found.items())


@pytest.mark.parametrize(
    "draw",
    [Random.random, lambda rng: rng.lognormvariate(0, 2), lambda rng: rng.randrange(50)],
    ids=["uniform", "skewed", "repeated"],
)
@pytest.mark.parametrize("is_sorted", [False, True])
def test_tdigest_is_most_accurate_at_the_tails(draw: Callable[[Random], float], is_sorted: bool) -> None:
    node, rng = Node(), Random(3)
    values = [draw(rng) for _ in range(10_000)]
    ordered = sorted(values)
    node.ask("TDIGEST.CREATE", "a")
    node.ask("TDIGEST.CREATE", "b")
    for start in range(0, len(values), 100):
        node.ask("TDIGEST.ADD", rng.choice("ab"), *map(str, (ordered if is_sorted else values)[start : start + 100]))
    assert node.ask("TDIGEST.MERGE", "key", 2, "a", "b") == b"OK"
    assert node.ask("TDIGEST.INFO", "key")[5] <= 200
    assert [float(node.ask(name, "key")) for name in ("TDIGEST.MIN", "TDIGEST.MAX")] == [ordered[0], ordered[-1]]
    for quantile in (0.001, 0.01, 0.1, 0.25, 0.5, 0.75, 0.9, 0.99, 0.999):
        tolerance = 0.03 * sqrt(quantile * (1 - quantile))
        value = float(node.ask("TDIGEST.QUANTILE", "key", str(quantile))[0])
        value = round(value) if isinstance(values[0], int) else value
        low, high = bisect_left(ordered, value) / 10_000, bisect_right(ordered, value) / 10_000
        assert low - tolerance <= quantile <= high + tolerance
        assert low - tolerance <= float(node.ask("TDIGEST.CDF", "key", str(value))[0]) <= high + tolerance


@pytest.mark.parametrize(("middle", "step"), [(0, 5e-324), (1.7, 2**-52), (0, 8e307)])
def test_tdigest_quantiles_are_ordered_at_the_limits_of_precision(middle: float, step: float) -> None:
    node, rng = Node(), Random(4)
    node.ask("TDIGEST.CREATE", "key", "COMPRESSION", 5)
    node.ask("TDIGEST.ADD", "key", *[str(middle + step * rng.randint(-2, 2)) for _ in range(500)])
    values = [*map(float, node.ask("TDIGEST.QUANTILE", "key", *[str(rank / 500) for rank in range(501)]))]
    assert values == sorted(values)
    assert (values[0], values[-1]) == (middle - 2 * step, middle + 2 * step)

"""Generated commands, compared with a model and with copies of the node."""

import gc
from contextlib import suppress
from dataclasses import replace
from math import nan
from random import Random
from typing import Any

import numpy as np
import pytest
from pyredis_cluster.node.modules.builtin.timeseries.engine.chunks import Chunk

from tests.support.node import Node

from .model import AGGREGATORS, POLICIES, Query, Series
from .support import KEYS, assert_rows, fill_in, generate_write

OTHERS = (
    "TS.GET K LATEST",
    "TS.INFO K DEBUG",
    "TS.RANGE K T + LATEST COUNT N ALIGN N AGGREGATION A N BUCKETTIMESTAMP + EMPTY",
    "TS.REVRANGE K - T FILTER_BY_TS T T FILTER_BY_VALUE V N",
    "TS.MGET LATEST SELECTED_LABELS l FILTER l=(1,3)",
    "TS.MREVRANGE - + WITHLABELS COUNT N AGGREGATION A N EMPTY FILTER l=1 GROUPBY l REDUCE A",
    "TS.QUERYINDEX l=1 m=",
    "TS._APPLY K ts.add PUT T V",
    "TS._APPLY K ts.add LINKS N",
    "TS._LINK K K N",
)
READ_LATEST = b"TS.RANGE d - + LATEST".split()
HOSTILE = ("", "-1", "0", "inf", "1.7e308", "-1.7e308", 2**63 - 1, 2**63 - 1, 2**63, "LABELS", "x=(", b"\xff\r\n")


def seeds(count: int) -> list[Any]:
    return [*range(count), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(count, 25 * count))]


def write_both(rng: Random, node: Node, model: Series) -> None:
    time = rng.choice([rng.randint(0, model.last), *(model.last + step for step in (0, 1, 1, 2, 3, 15))])
    value, policy = nan if rng.random() < 0.15 else rng.randint(-60, 60) / 10, rng.choice(POLICIES)
    match rng.randrange(12):
        case 0:
            start = max(0, time - rng.choice([0, 5, 40]))
            reply, expected = node.ask("TS.DEL", "k", start, time), model.delete(start, time)
        case 1:
            reply, expected = node.ask("TS.DECRBY", "k", value, "TIMESTAMP", time), model.increment(time, -value)
        case 2 | 3:
            reply, expected = (
                node.ask("TS.ADD", "k", time, value, "ON_DUPLICATE", policy),
                model.add(time, value, policy),
            )
        case 4:
            [reply], expected = node.ask("TS.MADD", "k", time, value), model.add(time, value, model.policy)
        case _:
            reply, expected = node.ask("TS.ADD", "k", time, value), model.add(time, value, model.policy)
    assert str(reply).startswith("ERR TSDB") if expected is None else reply == expected


@pytest.mark.parametrize("seed", seeds(6))
def test_writes_and_ranges_match_the_model(seed: int) -> None:
    rng, node, model = Random(seed), Node(), Series(POLICIES[seed % 6], ignore=(2, 3))
    node.ask("HELLO", rng.choice([2, 3]))
    node.ask("TS.CREATE", "k", "CHUNK_SIZE", 48, "DUPLICATE_POLICY", model.policy, "IGNORE", *model.ignore)
    for _ in range(200):
        query = Query.generate(rng, model.last)
        reply = node.ask("TS.REVRANGE" if query.reverse else "TS.RANGE", "k", *query.arguments())
        assert_rows(reply, query.run(model.samples), query)
        write_both(rng, node, model)
        if rng.random() < 0.02:
            model.retention = rng.choice([0, 30, 200])
            model.expire()
            node.ask("TS.ALTER", "k", "RETENTION", model.retention, "CHUNK_SIZE", rng.choice([48, 160]))
    node.ask("HELLO", 3)
    info = node.ask("TS.INFO", "k")
    assert (info[b"totalSamples"], info[b"firstTimestamp"]) == (len(model.samples), min(model.samples, default=0))


@pytest.mark.parametrize("seed", seeds(1))
def test_compactions_equal_an_aggregation_of_the_source(seed: int) -> None:
    rng, node, model = Random(seed), Node(), Series("sum")
    opened = dict.fromkeys(AGGREGATORS, 0)
    node.ask("TS.CREATE", "k", "CHUNK_SIZE", 48, "DUPLICATE_POLICY", "sum")
    rules = {name: Query(aggregators=[name], bucket=rng.choice([1, 5, 30]), align=seed + 2) for name in AGGREGATORS}
    for name, rule in rules.items():
        node.ask("TS.CREATE", name, "CHUNK_SIZE", 48)
        assert node.ask("TS.CREATERULE", "k", name, "AGGREGATION", name, rule.bucket, rule.align) == b"OK"
    for _ in range(120):
        write_both(rng, node, model)
        for name, rule in rules.items():  # Deleting the latest samples opens the bucket after those that remain.
            latest = rule.bucket_of(model.last)
            opened[name] = min(max(opened[name], latest), latest + rule.bucket) if model.samples else 0
        for name in ("twa", rng.choice(AGGREGATORS)):
            rows = rules[name].run(model.samples)
            closed = [row for row in rows if row[0] < opened[name]]
            assert_rows(node.ask("TS.RANGE", name, "-", "+"), closed, name)
            assert_rows(node.ask("TS.RANGE", name, "-", "+", "LATEST"), rows, name)


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("name", ["sum", "twa"])
def test_retention_of_the_source_does_not_change_a_compaction(seed: int, name: str) -> None:
    rng, node, samples = Random(seed), Node(), {0: 1.0}
    rule, retention = Query(aggregators=[name], bucket=25, align=seed), 8 + 5 * seed
    node.ask("TS.CREATE", "k", "CHUNK_SIZE", 48, "DUPLICATE_POLICY", "last", "RETENTION", retention)
    node.ask("TS.CREATE", "d")
    node.ask("TS.CREATERULE", "k", "d", "AGGREGATION", name, rule.bucket, rule.align)
    node.ask("TS.ADD", "k", 0, 1)
    for _ in range(400):
        last = max(samples)
        oldest = max(0, last - retention)
        time = rng.randint(oldest, last + 3) if rng.random() < 0.9 else last + rng.randrange(1, 60)
        samples[time] = rng.randrange(100)
        assert node.ask("TS.ADD", "k", time, samples[time]) == time
    assert_rows(node.ask("TS.RANGE", "d", "-", "+", "LATEST"), rule.run(samples), name)
    assert node.ask("TS.RANGE", "k", "-", "+")[0][0] >= max(samples) - retention


@pytest.mark.parametrize("seed", seeds(2))
def test_every_accepted_write_reaches_the_compactions_although_time_jumps(seed: int) -> None:
    rng, node, history = Random(seed), Node(), Series("last")
    node.ask("TS.CREATE", "k", "CHUNK_SIZE", 48, "DUPLICATE_POLICY", "last")
    names = "sum", "countNaN", "twa"
    rules = {name: Query(aggregators=[name], bucket=rng.choice([4, 25]), align=seed) for name in names}
    for name, rule in rules.items():
        node.ask("TS.CREATE", name)
        node.ask("TS.CREATERULE", "k", name, "AGGREGATION", name, rule.bucket, rule.align)
    for _ in range(300):
        time = max(0, history.last + rng.choice([1, 1, 1, 2, 9, 500, -3, -30, -480]))
        if rng.random() < 0.1:
            node.ask("TS.ALTER", "k", "RETENTION", rng.choice([0, 10, 60]))
        elif rng.random() < 0.15:
            if isinstance(count := node.ask("TS.DEL", "k", min(time, history.last), "+"), int) and count:
                history.delete(min(time, history.last), history.last)
        elif node.ask("TS.ADD", "k", time, value := rng.choice([nan, 1, 2, 5])) == time:
            history.add(time, value, "last")
        for name, rule in rules.items():
            assert_rows(node.ask("TS.RANGE", name, "-", "+", "LATEST"), rule.run(history.samples), name)


@pytest.mark.parametrize("seed", seeds(3))
@pytest.mark.parametrize("name", ["sum", "twa"])
def test_new_rule_leaves_earlier_buckets_and_rejects_earlier_writes(seed: int, name: str) -> None:
    rng, node = Random(seed), Node()
    for _ in range(8):
        rule, samples = Query(aggregators=[name], bucket=10), {rng.randrange(50): 3.0 * at for at in range(12)}
        first = max(samples) + 1
        backfill = dict.fromkeys(range(0, rule.bucket_of(first), 10), -1.0)
        node.ask("FLUSHALL")
        for key, values in (("k", samples), ("d", backfill)):
            node.ask("TS.CREATE", key, "DUPLICATE_POLICY", "last")
            node.ask("TS.MADD", *(word for sample in values.items() for word in (key, *sample)))
        node.ask("TS.CREATERULE", "k", "d", "AGGREGATION", name, 10)
        for _ in range(12):
            last = max(samples)
            time = rng.randrange(last + 1) if rng.random() < 0.3 else last + rng.randint(1, 6)
            if time < first:
                assert "are final" in node.error("TS.ADD", "k", time, 1)
                assert "are final" in node.error("TS.DEL", "k", time, "+")
            elif time in samples:
                del samples[time]
                assert node.ask("TS.DEL", "k", time, time) == 1
            else:
                samples[time] = rng.choice([nan, 1, 2, 5])
                assert node.ask("TS.ADD", "k", time, samples[time]) == time
            rows = [[*sample] for sample in backfill.items()]
            assert_rows(
                node.ask("TS.RANGE", "d", "-", "+", "LATEST"), rows + replace(rule, start=first).run(samples), name
            )


@pytest.mark.parametrize("seed", seeds(2))
def test_compactions_do_not_depend_on_the_chunk_size(seed: int) -> None:
    rng, nodes, time = Random(seed), {48: Node(), 4096: Node()}, 0
    for chunk_bytes, node in nodes.items():
        node.ask("TS.CREATE", "k", "CHUNK_SIZE", chunk_bytes, "DUPLICATE_POLICY", "last", "RETENTION", 6)
        node.ask("TS.CREATE", "d")
    for _ in range(600):
        time += rng.choice([0, 1, 1, 2, 9])
        request = rng.choice(
            [
                *[("TS.ADD", "k", max(0, time - rng.choice([0, 0, 4])), rng.choice([nan, 1, 2, 5]))] * 12,
                ("TS.CREATERULE", "k", "d", "AGGREGATION", rng.choice(["count", "twa"]), rng.choice([10, 50])),
                ("TS.DELETERULE", "k", "d"),
            ]
        )
        small, large = (
            (node.run(*map(str.encode, map(str, request))), node.run(*READ_LATEST)) for node in nodes.values()
        )
        assert small == large, request


@pytest.mark.parametrize("seed", seeds(1))
def test_each_key_replays_alone_and_errors_change_nothing(seed: int) -> None:
    rng, node, replica = Random(seed), Node(), Node()
    replica.advance(-1000)
    after = dict.fromkeys(KEYS)
    for time in range(1000):
        request = generate_write(rng, time) if rng.random() < 0.7 else fill_in(rng, rng.choice(OTHERS), time)
        if rng.random() < 0.1:
            request[rng.randrange(min(2, len(request) - 1), len(request))] = rng.choice(HOSTILE)
        reply = node.ask(*request)
        assert "see the server's log" not in str(reply), request
        before, after = after, {key: node.ask("DUMP", key) for key in KEYS}
        assert not isinstance(reply, Exception) or after == before, request
        for args in node.propagated():
            hidden = {*KEYS} - {arg.decode("latin-1") for arg in args[1:3]} if args[0].startswith(b"TS.") else set()
            payloads = {key: replica.ask("DUMP", key) for key in hidden}
            replica.ask("DEL", "none", *hidden)
            assert not isinstance(replica.ask(*args), Exception), args
            assert all(replica.ask("RESTORE", key, 0, data) == b"OK" for key, data in payloads.items() if data)
        assert {key: replica.ask("DUMP", key) for key in KEYS} == after, request


def test_commands_leave_no_reference_cycles() -> None:
    def run() -> None:
        rng = Random(0)
        for time in range(150):
            for request in (generate_write(rng, time), fill_in(rng, rng.choice(OTHERS), time)):
                node.run(*(str(word).encode() for word in request))
        node.run(b"FLUSHALL")

    node = Node()
    run()  # An import may leave some.
    gc.collect()
    gc.disable()
    try:
        run()
        assert gc.collect() == 0
    finally:
        gc.enable()


@pytest.mark.parametrize("seed", seeds(1))
def test_corrupt_chunk_is_rejected_without_a_panic(seed: int, capfd: pytest.CaptureFixture[str]) -> None:
    rng, numbers = Random(seed), np.random.default_rng(seed)
    for values in (np.arange(300.0), numbers.normal(size=300).round(2), numbers.random(300, "f").astype("d")):
        chunk = Chunk.encode(numbers.integers(1, 9, 300).cumsum() * 1000, values, compress=True)
        assert Chunk.load(*chunk[2:]) == chunk
        for _ in range(2000):
            columns = [bytearray(chunk.times), bytearray(chunk.values)]
            column = rng.choice(columns)
            for _ in range(rng.randint(1, 3)):
                column[rng.randrange(min(len(column), rng.choice([16, 64, 9999])))] ^= 1 << rng.randrange(8)
            with suppress(ValueError):
                Chunk.load(rng.choice([300, 300, 1, 8192, 1 << 40]), *map(bytes, columns))
    assert not capfd.readouterr().err

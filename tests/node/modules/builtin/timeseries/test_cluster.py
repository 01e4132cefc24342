"""Time series across shards, migrations, failovers and restarts."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from math import nan
from random import Random
from typing import Any

import pytest
import redis
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.testing import LocalCluster

from tests.support.node import Node
from tests.support.processes import Processes, wait_until

from .model import AGGREGATORS, Query, reduce
from .support import KEYS, WRITES, assert_rows, fill_in, generate_write

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(2, 1) as cluster:
        yield cluster


def connect(cluster: LocalCluster) -> redis.Redis:
    return redis.Redis.from_url(cluster.gateway_url.removesuffix("/1"), protocol=2, socket_timeout=60)


def other_primary(cluster: LocalCluster, key: str) -> Any:
    owner = cluster.primary_for(key, 0)
    return next(node for node in cluster.nodes if node.port != owner.port and node.call("ROLE")[0] == b"master")


def test_any_node_answers_for_the_whole_cluster(cluster: LocalCluster) -> None:
    rng = Random(0)
    data = {b"s%d" % n: {rng.randrange(50): rng.choice([nan, 1, 2.5, -7]) for _ in range(3 * n)} for n in range(8)}
    filters = {"g=(0,1)": range(8), "g=1 n!=(1,7) x=": (3, 5), "n=(2,3,4) g!=1 g!=": (2, 4), "g=0 x!=": ()}
    with connect(cluster) as gateway:
        for n, (key, samples) in enumerate(data.items()):
            gateway.execute_command("TS.CREATE", key, "LABELS", "g", n % 2, "n", n)
            for sample in samples.items():
                gateway.execute_command("TS.ADD", key, *sample)
        for call in [gateway.execute_command, *(node.call for node in cluster.nodes)] * 15:
            query, (text, numbers) = Query.generate(rng, 50), rng.choice([*filters.items()])
            query.aggregators, query.label = query.aggregators[:1], "-"
            request = ["TS.MREVRANGE" if query.reverse else "TS.MRANGE", *query.arguments(), "FILTER", *text.split()]
            expected = {b"s%d" % n: query.run(data[b"s%d" % n]) for n in numbers}
            assert call("TS.QUERYINDEX", *text.split()) == [*expected]
            for (key, _, rows), wanted in zip(call(*request), expected.values(), strict=True):
                assert_rows(rows, wanted, (key, request))
            for key, _, sample in call("TS.MGET", "FILTER", *text.split()):
                assert_rows([sample] if sample else [], Query(count=1, reverse=True).run(data[key]), key)
            reducer = rng.choice([name for name in AGGREGATORS if name not in ("first", "last", "twa")])
            groups = call(*request, "GROUPBY", "g", "REDUCE", reducer)
            for (_, _, rows), group in zip(groups, sorted({n % 2 for n in numbers}), strict=True):
                pairs = [row for n in numbers if n % 2 == group for row in expected[b"s%d" % n]]
                times = sorted({time for time, _ in pairs}, reverse=query.reverse)[: query.count]
                assert_rows(rows, [[t, reduce(reducer, [v for u, v in pairs if u == t])] for t in times], request)


def test_long_range_keeps_its_place_in_a_pipeline(cluster: LocalCluster) -> None:
    with connect(cluster) as gateway:
        pipeline = gateway.pipeline(transaction=False)
        for time in 1, 60_000, 60_001:
            pipeline.execute_command("TS.ADD", "long", time, 1)
            pipeline.execute_command("TS.RANGE", "long", "-", "+", "AGGREGATION", "count", 1, "EMPTY")
        replies = pipeline.execute()
    assert [*map(len, replies[1::2])] == replies[::2] == [1, 60_000, 60_001]


def test_query_of_many_time_slices_counts_each_series_once(cluster: LocalCluster) -> None:
    with connect(cluster) as gateway:
        pipeline = gateway.pipeline(transaction=False)
        for number in range(2000):
            pipeline.execute_command("TS.ADD", f"many{number}", 1, number, "LABELS", "many", 1)
        pipeline.execute()
    [(_, _, rows)] = cluster.nodes[0].call(
        "TS.MRANGE", "-", "+", "FILTER", "many=1", "GROUPBY", "many", "REDUCE", "sum"
    )
    assert rows == [[1, b"%d" % sum(range(2000))]]


def test_rule_across_slots_is_rejected(cluster: LocalCluster) -> None:
    with pytest.raises(NodeRefused, match="CROSSSLOT"):
        cluster.primary_for("a", 0).call("TS.CREATERULE", "a", "b", "AGGREGATION", "sum", 1)


def test_write_waits_while_a_migration_separates_linked_keys(cluster: LocalCluster) -> None:
    source, target = cluster.primary_for("m", 0), other_primary(cluster, "m")
    for line in ("TS.CREATE m", "TS.CREATE {m}d", "TS.CREATERULE m {m}d AGGREGATION sum 9", "TS.ADD m 1 5"):
        source.call(*line.split())
    slot, (source_id, target_id) = (
        source.call("CLUSTER", "KEYSLOT", "m"),
        (n.call("CLUSTER", "MYID") for n in (source, target)),
    )
    source.call("SET", "{m}x", 1)
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source_id)
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
    source.call("TS.ADD", "m", 2, 1)
    with redis.Redis(port=source.port) as client:
        transaction = client.pipeline().migrate(target.host, target.port, "{m}d", 0, 60_000)
        transaction.execute_command("TS.ADD", "m", 9, 1).execute_command("TS.DEL", "m", 1, 1)
        _, *errors = transaction.rename("m", "{m}x").execute(raise_on_error=False)
        assert all("is being migrated" in str(error) for error in errors)
    for line in ("TS.ADD m 9 1", "EVAL return 1 m"):
        with pytest.raises(NodeRefused, match="TRYAGAIN"):
            source.call(*line.split())
    _, offset, [(_, port, _)] = source.call("ROLE")
    with redis.Redis(port=int(port)) as replica:
        wait_until(lambda: replica.execute_command("ROLE")[4] >= offset, "the replica has caught up")
        replica.readonly()
        with pytest.raises(redis.exceptions.TryAgainError):
            replica.execute_command("TS.INFO", "m")
    source.call("MIGRATE", target.host, target.port, "", 0, 60_000, "KEYS", "m", "{m}x")
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", target_id)
    cluster.wait_until_ok()
    with connect(cluster) as gateway:
        gateway.execute_command("TS.ADD", "m", 9, 1)
        assert gateway.execute_command("TS.GET", "{m}d") == [0, b"6"]


@pytest.mark.system
def test_migration_under_load_and_failover_keep_every_byte() -> None:
    rng, reference, time = Random(1), Node(), 0
    with LocalCluster(2, 1) as cluster, connect(cluster) as gateway:
        source, target = cluster.primary_for("t", 0), other_primary(cluster, "t")
        slot = source.call("CLUSTER", "KEYSLOT", "t")
        while time < 400 or source.call("CLUSTER", "COUNTKEYSINSLOT", slot):
            pipeline = gateway.pipeline(transaction=rng.random() < 0.5)
            for _ in range(10):
                reference.ask(*(request := fill_in(rng, rng.choice(WRITES), time := time + 1)))
                pipeline.execute_command(*request)
            pipeline.execute(raise_on_error=False)
            if time == 200:
                source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.call("CLUSTER", "MYID"))
        cluster.wait_until_ok()
        promoted = cluster.failover("t", 0)
        assert [promoted.call("DUMP", key) for key in KEYS] == [reference.ask("DUMP", key) for key in KEYS]


@pytest.mark.system
def test_aof_reproduces_every_byte(processes: Processes) -> None:
    rng, server = Random(2), processes.node(appendonly="yes", enable_debug_command="yes")
    for time in range(1, 1001):
        with suppress(ResponseError):
            server.call(*generate_write(rng, time))
        if time % 200 == 0:
            before = [server.call("DUMP", key) for key in KEYS]
            server.call("DEBUG", "LOADAOF")
            assert [server.call("DUMP", key) for key in KEYS] == before


def test_reply_that_an_invalidation_may_have_overtaken_is_followed_by_one(cluster: LocalCluster) -> None:
    owner = cluster.primary_for("long", 0)
    for time_ms in (0, 200_000):
        owner.call("TS.ADD", "long", time_ms, 7)
    gateways = (node.call("CONFIG", "GET", "gateway-port")[1] for node in (owner, other_primary(cluster, "long")))
    for port in (owner.port, *map(int, gateways)):
        with socket.create_connection(("127.0.0.1", port), timeout=60) as link:
            link.sendall(b"HELLO 3\r\nCLIENT TRACKING ON\r\nTS.RANGE long - + AGGREGATION sum 1 EMPTY\r\n")
            received = b""
            while not received.endswith(b":200000\r\n,7\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$4\r\nlong\r\n"):
                received += link.recv(1 << 20) or pytest.fail("the connection was closed")

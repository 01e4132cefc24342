"""redis-py's module namespaces return what they return on redis-py's own client."""

import asyncio
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
import redis
from pyredis_cluster import ClusterClient
from pyredis_cluster.testing import LocalCluster, LocalNode
from redis.cache import CacheConfig
from redis.commands.search.aggregation import AggregateRequest
from redis.commands.search.field import TextField
from redis.commands.search.suggestion import Suggestion

from tests.support.clients import CLIENTS, Driver

pytestmark = pytest.mark.system

CALLS: dict[str, list[tuple[Any, ...]]] = {
    "json": [
        ("set", "$", {"n": 1, "list": [1.5, "x"], "flag": True}),
        ("get",),
        ("numincrby", ".n", 2),
        ("numincrby", "$.n", 2),
        ("type", "$.list"),
        ("objkeys",),
        ("toggle", ".flag"),
        ("arrpop", "$.list"),
        ("resp",),
    ],
    "bf": [("create", 0.01, 100), ("madd", "x", "y"), ("exists", "x"), ("info",)],
    "cf": [("create", 100), ("add", "x"), ("count", "x"), ("info",)],
    "cms": [("initbydim", 10, 3), ("incrby", ["x"], [2]), ("query", "x"), ("info",)],
    "topk": [("reserve", 2, 50, 3, 0.9), ("add", "x"), ("list",), ("info",)],
    "vset": [("vadd", [1.0, 2.0], "x"), ("vsim", "x", True), ("vemb", "x"), ("vlinks", "x"), ("vgetattr", "x")],
    "ts": [("create",), ("add", 1, 2.5), ("incrby", 1, 5), ("get",), ("range", "-", "+"), ("info",)],
    "tdigest": [("create",), ("add", [1.5, 2.5]), ("min",), ("quantile", 0.5), ("info",)],
}


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[LocalCluster, LocalNode]]:
    with LocalCluster(2, 0) as cluster, LocalNode() as node:
        yield cluster, node


def comparable(results: list[Any]) -> list[Any]:
    return [getattr(result, "__dict__", result) for result in results]


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize("name", CALLS)
async def test_results_match_redis_py(
    servers: tuple[LocalCluster, LocalNode],
    asyncio_loop: asyncio.AbstractEventLoop,
    name: str,
    kind: str,
    protocol: int,
) -> None:
    def call_all(namespace: Any, key: str) -> list[Any]:
        return [getattr(namespace, method)(f"{key}:{name}:{kind}:{protocol}", *args) for method, *args in CALLS[name]]

    cluster, node = servers
    with redis.Redis.from_url(node.url, protocol=protocol) as reference:
        expected = comparable(call_all(getattr(reference, name)(), "reference"))
    driver = Driver(kind, SimpleNamespace(addresses=[(each.host, each.port) for each in cluster.nodes]), asyncio_loop)
    client = driver.client(protocol=protocol).wrapped
    try:
        for transaction in (False, True):  # First, so that the pipeline has to set the callbacks itself.
            pipe = client.pipeline(transaction=transaction)
            call_all(getattr(pipe, name)(), f"pipeline:{transaction}")
            assert comparable(await driver.call(pipe.execute)) == expected
        namespace, key = getattr(client, name)(), f"single:{name}:{kind}:{protocol}"
        results = [await driver.call(getattr(namespace, method), key, *args) for method, *args in CALLS[name]]
        assert comparable(results) == expected
        if name in ("json", "ts"):
            call_all(pipe := namespace.pipeline(), "own-pipeline")
            assert comparable(await driver.call(pipe.execute)) == expected
    finally:
        await driver.close()


def test_only_single_key_reads_of_a_module_are_cached(servers: tuple[LocalCluster, LocalNode]) -> None:
    _, node = servers
    with ClusterClient.from_url(node.url, cache_config=CacheConfig()) as client:
        for value in (1, 2):
            client.json().set("cached", "$", value)
            assert [client.json().get("cached") for _ in range(2)] == [value] * 2
            assert client.json().mget(["absent", "cached"], ".") == [None, value]
        assert client.get_cache().hits > 0


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("kind", CLIENTS)
async def test_search_pipelines_and_suggestions_match_redis_py(
    servers: tuple[LocalCluster, LocalNode], asyncio_loop: asyncio.AbstractEventLoop, kind: str, protocol: int
) -> None:
    cluster, node = servers
    driver = Driver(kind, SimpleNamespace(addresses=[(node.host, cluster.nodes[0].port)]), asyncio_loop)

    async def run(server: LocalCluster | LocalNode, client: Any) -> list[Any]:
        server.reset()
        index = client.ft("books")
        await driver.call(index.create_index, [TextField("title")])
        await driver.call(client.hset, "book", "title", "dune")
        added = await driver.call(index.sugadd, "titles", Suggestion("dune"), Suggestion("emma"))
        pipe = index.pipeline(transaction=False)
        await driver.call(pipe.search, "dune")
        pipe.aggregate(AggregateRequest("*").load("@title")).sugget("titles", "du").hlen("book")
        return [added, await driver.call(pipe.execute)]

    with redis.Redis.from_url(node.url, protocol=protocol) as reference:
        assert await run(cluster, driver.client(protocol=protocol).wrapped) == await run(node, reference)
    await driver.close()

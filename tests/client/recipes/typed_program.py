"""Sample application code that `make check` type-checks with mypy."""

import pickle
from typing import assert_type

import redis
import redis.asyncio
from pyredis_cluster import ClusterClient, TrioClusterClient
from pyredis_cluster.recipes import Cache, Decision, FixedWindow, TokenBucket, WriteBehindCache, cached


def blocking(client: ClusterClient, standalone: redis.Redis, cluster: redis.RedisCluster) -> None:
    assert_type(TokenBucket(client, limit=100, period=60).hit("user:7"), Decision)
    assert_type(FixedWindow(cluster, limit=100, period=60).hit("user:7", cost=2), Decision)
    assert_type(WriteBehindCache(standalone, "names", ttl=60, writer=print).flush(), int)
    cache = Cache(standalone, "names", ttl=60, serializer=pickle)
    cache.invalidate(7)  # type: ignore[arg-type]

    @cached(cache, name="name")
    def name_of(user_id: int) -> str:
        return "Ada"

    assert_type(name_of(7), str)
    assert_type(name_of.invalidate(7), bool)
    name_of("7")  # type: ignore[arg-type]

    class Page:
        @cached(cache, name="title", key=lambda self, lang: lang)
        def title(self, lang: str = "en") -> str:
            return lang

    assert_type(Page().title("de"), str)
    assert_type(Page().title.invalidate("de"), bool)
    Page().title(7)  # type: ignore[arg-type]


async def awaited(
    client: TrioClusterClient, standalone: redis.asyncio.Redis, cluster: redis.asyncio.RedisCluster
) -> None:
    assert_type(await TokenBucket(client, limit=100, period=60).hit("user:7"), Decision)
    assert_type(await WriteBehindCache(cluster, "names", ttl=60, writer=print).set("7", "Ada"), bool)

    @cached(Cache(standalone, "names", ttl=60), name="name")
    async def name_of(user_id: int) -> str:
        return "Ada"

    assert_type(await name_of(7), str)
    assert_type(await name_of.invalidate(7), bool)

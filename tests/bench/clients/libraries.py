"""Connect each client library to a cluster. A process imports only the library that it measures."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from functools import partial
from importlib import import_module
from operator import methodcaller
from typing import Any, NamedTuple

from ..servers import HOST, TIMEOUT_S

OURS, REDIS_PY, GLIDE, COREDIS = LIBRARIES = ("pyredis-cluster", "redis-py", "valkey-glide", "coredis")
CALLERS_MAX = 1000


class SyncClient(NamedTuple):
    """A client, and its way to create and run a pipeline."""

    client: Any
    create_pipeline: Callable[[], Any]
    execute: Callable[[Any], list[Any]] = methodcaller("execute")


@contextmanager
def _open_sync(module: str, name: str, port: int) -> Iterator[SyncClient]:
    with _create(module, name, port) as client:
        yield SyncClient(client, client.pipeline)


def _create(module: str, name: str, port: int, **options: object) -> Any:
    return getattr(import_module(module), name)(HOST, port, **options)


def _configure_glide(glide: Any, port: int, **options: object) -> Any:
    addresses = [glide.NodeAddress(HOST, port)]
    return glide.GlideClusterClientConfiguration(addresses, request_timeout=int(TIMEOUT_S * 1000), **options)


@contextmanager
def _open_sync_glide(port: int) -> Iterator[SyncClient]:
    glide = import_module("glide_sync")
    client = glide.GlideClusterClient.create(_configure_glide(glide, port))
    try:
        yield SyncClient(
            client, partial(glide.ClusterBatch, is_atomic=False), partial(client.exec, raise_on_error=True)
        )
    finally:
        client.close()


@asynccontextmanager
async def _open_async_glide(port: int) -> AsyncIterator[Any]:
    glide = import_module("glide")
    client = await glide.GlideClusterClient.create(
        _configure_glide(glide, port, inflight_requests_limit=2 * CALLERS_MAX)
    )
    try:
        yield client
    finally:
        await client.close()


SYNC_CLIENTS: dict[str, Callable[[int], AbstractContextManager[SyncClient]]] = {
    OURS: partial(_open_sync, "pyredis_cluster", "ClusterClient"),
    REDIS_PY: partial(_open_sync, "redis", "RedisCluster"),
    GLIDE: _open_sync_glide,
}
ASYNC_CLIENTS: dict[str, dict[str, Callable[[int], AbstractAsyncContextManager[Any]]]] = {
    "asyncio": {
        OURS: partial(_create, "pyredis_cluster", "AsyncioClusterClient"),
        REDIS_PY: partial(_create, "redis.asyncio", "RedisCluster", max_connections=CALLERS_MAX),
        GLIDE: _open_async_glide,
        COREDIS: partial(_create, "coredis", "RedisCluster"),
    },
    "trio": {
        OURS: partial(_create, "pyredis_cluster", "TrioClusterClient"),
        GLIDE: _open_async_glide,
        COREDIS: partial(_create, "coredis", "RedisCluster"),
    },
}

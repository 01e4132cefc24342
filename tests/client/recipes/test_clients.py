"""The recipes work with every client, on our nodes and on Redis."""

import subprocess
import sys
from typing import Any

import msgpack
import pytest
from pyredis_cluster.recipes import Cache, FixedWindow, SlidingWindow, TokenBucket, WriteBehindCache, cached
from pyredis_cluster.testing import LocalCluster

from tests.support.processes import Processes, wait_for_cluster_ok

from .support import CLIENTS, CLUSTER_CLIENTS, PATIENT_S, resolve, run_with_client

KEYS = ["plain", "", "{tag}", "{}", "}{", "é"]
BINARY = {"data": b"\xff\x00"}


async def use_every_recipe(client: Any) -> None:
    await resolve(client.flushall())
    await resolve(client.script_flush())
    database: dict[str, Any] = {}
    options = {"ttl": 3600, "serializer": msgpack, "loader": database.get, "timeout": PATIENT_S}

    def write(key: str, value: Any, version: int = 0) -> None:
        database[key] = value

    cache = Cache(client, "through", writer=write, **options)
    for key in KEYS:
        assert await resolve(cache.get(key)) is None
        assert await resolve(cache.set(key, BINARY))
        assert database.pop(key) == await resolve(cache.get(key)) == BINARY
        assert await resolve(cache.invalidate(key))
        assert await resolve(cache.get(key)) is None

    behind = WriteBehindCache(client, "behind", writer=write, partitions=3, **options)
    for key in KEYS:
        assert await resolve(behind.set(key, BINARY))
        assert await resolve(behind.invalidate(key))
        assert await resolve(behind.get(key)) == BINARY
    assert await resolve(behind.backlog()) == await resolve(behind.flush()) == len(KEYS)
    assert database == dict.fromkeys(KEYS, BINARY)

    failing = WriteBehindCache(
        client, "failing", writer=lambda *_: 1 / 0, partitions=1, redeliver_after=0.001, max_attempts=1, **options
    )
    await resolve(failing.set("é", BINARY))
    while not (failed := await resolve(failing.failed_keys())):
        await resolve(failing.flush())
    assert failed == ["é"]
    assert await resolve(failing.discard("é"))

    async def count_async() -> Any:
        return await client.incr("calls")

    count = cached(cache, name="count")(count_async if hasattr(client, "aclose") else lambda: client.incr("calls"))
    assert await resolve(count()) == await resolve(count()) == 1
    assert await resolve(count.invalidate())
    assert await resolve(count()) == 2

    for kind in (FixedWindow, SlidingWindow, TokenBucket):
        limiter = kind(client, limit=2, period=3600, timeout=PATIENT_S)
        decisions = [await resolve(limiter.hit("}{")) for _ in range(3)]
        assert [(each.allowed, each.remaining) for each in decisions] == [(True, 1), (True, 0), (False, 0)]


@pytest.mark.exhaustive
@pytest.mark.system
@pytest.mark.parametrize("decode_responses", [False, True])
@pytest.mark.parametrize("kind", CLIENTS)
def test_with_our_nodes(request: pytest.FixtureRequest, kind: str, decode_responses: bool) -> None:
    server = request.getfixturevalue("redis_cluster" if kind in CLUSTER_CLIENTS else "redis_node")
    run_with_client(kind, server.url, use_every_recipe, decode_responses=decode_responses)


def test_with_the_gateway(redis_cluster: LocalCluster) -> None:
    run_with_client("redis-py", redis_cluster.gateway_url, use_every_recipe)


@pytest.fixture(scope="module")
def redis_url(module_processes: Processes) -> str:
    """Start a Redis Cluster of one node, which standalone clients can use too."""
    server = module_processes.redis(cluster_enabled="yes", cluster_announce_ip="127.0.0.1")
    server.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_for_cluster_ok(server)
    return f"redis://127.0.0.1:{server.port}"


@pytest.mark.parametrize(("decode_responses", "protocol"), [(False, 3), (True, 2)])
@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.requires("redis-server")
def test_with_redis(redis_url: str, kind: str, decode_responses: bool, protocol: int) -> None:
    run_with_client(kind, redis_url, use_every_recipe, decode_responses=decode_responses, protocol=protocol)


@pytest.mark.system
def test_importing_loads_no_client_or_server() -> None:
    code = "import sys, pyredis_cluster.recipes; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert not {"redis", "trio", "pyredis_cluster.node", "pyredis_cluster.client.api"} & set(modules)

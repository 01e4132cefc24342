"""The bundled clients and the recipes keep their promises under each fault at each command."""

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest
import redis
import trio
from pyredis_cluster import ClusterClient, TrioClusterClient
from pyredis_cluster.recipes import Cache, SlidingWindow, UnavailableError, WriteBehindCache
from pyredis_cluster.testing import FaultBlock, sweep_faults
from redis.backoff import NoBackoff
from redis.retry import Retry

PATIENT_S = 20
Scenario = Callable[[Any, Any, Any, FaultBlock], Awaitable[None]]
"""Takes the servers, the client under test, a patient client for the checks, and the block."""


async def resolve(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def check_count(faults: FaultBlock, count: bytes | None) -> None:
    """Check that a write has run once, unless its error or a lossy failover allows something else."""
    if faults.error is None and faults.fault != "lossy-failover":
        assert count == b"1"
    else:
        assert count in ((None, b"1") if getattr(faults.error, "maybe_applied", True) else (None,))


async def count(servers: Any, client: Any, checker: Any, faults: FaultBlock) -> None:
    with faults:
        assert await resolve(client.pipeline(transaction=False).incr("a").get("a").incr("b").execute()) in (
            [1, b"1", 1],
            *([[1, None, 1]] if faults.fault == "lossy-failover" else []),
        )
    for key in "ab":
        check_count(faults, checker.get(key))


async def transact(servers: Any, client: Any, checker: Any, faults: FaultBlock) -> None:
    with faults:
        assert await resolve(client.pipeline(transaction=True).incr("{k}a").incr("{k}b").execute()) == [1, 1]
    first, second = checker.mget("{k}a", "{k}b")
    assert first == second
    check_count(faults, first)


async def run_script(servers: Any, client: Any, checker: Any, faults: FaultBlock) -> None:
    script = client.register_script("return redis.call('INCR', KEYS[1])")
    with faults:
        assert await resolve(script(["a"])) == 1
    assert faults.error is None or faults.fault not in ("flush-scripts", "move-slot", "half-move-slot")
    check_count(faults, checker.get("a"))


async def limit(servers: Any, client: Any, checker: Any, faults: FaultBlock) -> None:
    limiter = SlidingWindow(client, limit=1, period=3600, timeout=0.2)
    with faults:
        allowed = [(await resolve(limiter.hit("ada"))).allowed for _ in range(2)]
    assert faults.error is None
    assert sum(allowed) <= 1 + (faults.fault in ("expire", "lossy-failover"))
    assert all(checker.ttl(key) != -1 for key in checker.scan_iter())


async def write_through(servers: Any, client: Any, checker: Any, faults: FaultBlock) -> None:
    rows = {"k": "old"}
    options = {"ttl": 3600, "loader": rows.get, "writer": rows.__setitem__}
    cache = Cache(client, "rows", timeout=0.2, **options)
    may_be_stale = faults.fault == "lossy-failover"  # That can undo the invalidation, and then `set` must not succeed.
    with faults, suppress(UnavailableError):
        assert await resolve(cache.get("k")) == "old"
        await resolve(cache.set("k", "new"))
        may_be_stale = False
    assert faults.error is None
    servers.elapse(60)  # longer than a lease
    assert Cache(checker, "rows", timeout=PATIENT_S, **options).get("k") == rows["k"] or may_be_stale


async def write_behind(servers: Any, client: Any, checker: Any, faults: FaultBlock) -> None:
    rows, is_acknowledged = {}, False
    options = {"ttl": 3600, "partitions": 1, "writer": lambda key, value, version: rows.update({key: value})}
    cache = WriteBehindCache(client, "rows", timeout=0.2, **options)
    with faults, suppress(UnavailableError):
        await resolve(cache.set("k", "new"))
        is_acknowledged = faults.fault != "lossy-failover"
        await resolve(cache.flush())
    assert faults.error is None
    servers.elapse(60)  # longer than `redeliver_after`
    worker = WriteBehindCache(checker, "rows", timeout=PATIENT_S, **options)
    worker.flush()
    assert worker.backlog() == 0
    assert rows == {"k": "new"} or not is_acknowledged


RECIPES = [limit, write_through, write_behind]
CASES = [(each, kind) for each in (count, transact, run_script, *RECIPES) for kind in ("blocking", "trio")]
CASES += [(each, "redis-py") for each in RECIPES]


def sweep(servers: Any, scenario: Scenario, kind: str, **options: Any) -> None:
    async def run(faults: FaultBlock) -> None:
        timeout_s = 0.2 if faults.fault in ("silence", "hold-request", "hold-reply") else PATIENT_S
        if kind == "redis-py":
            cls = redis.RedisCluster if hasattr(servers, "nodes") else redis.Redis
            client = cls.from_url(servers.url, socket_timeout=timeout_s, retry=Retry(NoBackoff(), 3))
        else:
            cls = TrioClusterClient if kind == "trio" else ClusterClient
            retry_ms = 100 if faults.fault in ("unreachable", "demote") else 1000 * PATIENT_S
            client = cls.from_url(servers.url, socket_timeout=timeout_s, retry_timeout_ms=retry_ms)
        with ClusterClient.from_url(servers.url, socket_timeout=PATIENT_S) as checker:
            try:
                await scenario(servers, client, checker, faults)
            finally:
                await resolve(client.aclose() if kind == "trio" else client.close())

    assert sweep_faults(lambda faults: trio.run(run, faults), servers, hold_s=0.3, **options).tried


@pytest.mark.exhaustive
@pytest.mark.parametrize(("scenario", "kind"), CASES)
def test_on_a_server(redis_node: Any, scenario: Scenario, kind: str) -> None:
    sweep(redis_node, scenario, kind, faults=["unreachable", "lose-reply", "server"])


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "kind"), CASES)
def test_on_a_cluster(redis_cluster: Any, scenario: Scenario, kind: str) -> None:
    sweep(redis_cluster, scenario, kind)

"""In an outage, the recipes follow `on_outage` without waiting for the client to give up."""

from __future__ import annotations

import asyncio
import queue
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
import redis
import trio
from pyredis_cluster import ClusterClient
from pyredis_cluster.recipes import Cache, Decision, FixedWindow, UnavailableError, WriteBehindCache, drivers
from pyredis_cluster.testing import LocalCluster, LocalNode

from tests.support.processes import free_port, wait_until

from .support import CLIENTS, PATIENT_S, resolve, run_with_client

BRIEF_S = 0.01


@pytest.fixture(scope="module")
def one_shard() -> Iterator[LocalCluster]:
    """Start a cluster that standalone clients can use too."""
    with LocalCluster(shards=1, replicas=0) as cluster:
        yield cluster


def count_threads() -> int:
    return sum(each.name == drivers.__name__ for each in threading.enumerate())


async def check_policies(client: Any, timeout: float) -> None:
    writes: list[str] = []

    def make(kind: Any, on_outage: str) -> Any:
        options = {"ttl": 3600, "lease": 3600, "on_outage": on_outage, "timeout": timeout}
        return kind(client, "test", writer=lambda key, *_: writes.append(key), **options)

    for on_outage, decision in [("open", Decision(True, 0, 0, True)), ("closed", Decision(False, 0, timeout, True))]:
        limiter = FixedWindow(client, limit=1, period=1, on_outage=on_outage, timeout=timeout)
        assert await resolve(limiter.hit("k")) == decision

    cache = make(Cache, "open")
    assert await resolve(cache.get("k", "default")) == "default"
    assert await resolve(cache.get_or_load("k", lambda: (1, 2))) == [1, 2]
    assert await resolve(cache.set("open", 1)) is False

    cache, behind = make(Cache, "closed"), make(WriteBehindCache, "open")
    for call in (lambda: cache.get_or_load("k", pytest.fail), lambda: cache.set("k", 1), lambda: behind.set("k", 1)):
        with pytest.raises(UnavailableError):
            await resolve(call())
    assert writes == ["open"]


async def wait_for_abandoned_requests(kind: str) -> None:
    """Let the requests in the background finish, so that closing the client closes their connections."""

    def is_running() -> bool:
        if kind.endswith("trio"):
            nurseries = trio.lowlevel.current_root_task().child_nurseries
            return any(drivers.__name__ in task.name for nursery in nurseries for task in nursery.child_tasks)
        return bool(drivers._Asyncio._tasks) or count_threads() > 0

    while is_running():
        await (trio if kind.endswith("trio") else asyncio).sleep(0.001)


@pytest.mark.parametrize("kind", CLIENTS)
def test_a_frozen_server_is_an_outage_until_it_thaws(one_shard: LocalCluster, kind: str) -> None:
    (node,) = one_shard.nodes

    async def scenario(client: Any) -> None:
        patient = Cache(client, "test", ttl=3600, lease=PATIENT_S / 2, timeout=PATIENT_S)
        await resolve(patient.get(kind))
        node.freeze()
        started_s = time.monotonic()
        await check_policies(client, BRIEF_S)
        hasty = Cache(client, "test", ttl=3600, lease=3600, on_outage="open", timeout=BRIEF_S)
        assert await resolve(hasty.get_or_load(kind, lambda: "first")) == "first"
        assert await resolve(hasty.invalidate("k")) is False
        assert time.monotonic() - started_s < PATIENT_S / 2, "the client's own timeout ended a call"
        node.thaw()
        await wait_for_abandoned_requests(kind)
        # The request that timed out has now taken a lease of an hour, which must have been released.
        assert await resolve(patient.get_or_load(kind, lambda: "second")) == "second"

    try:
        run_with_client(kind, one_shard.url, scenario)
    finally:
        node.thaw()


@pytest.mark.parametrize("kind", ["bundled", "bundled-asyncio", "redis-py", "redis-py-cluster-asyncio"])
def test_a_refused_connection_is_an_outage(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    options = {"retry_timeout_ms": 1} if kind.startswith("bundled") else {}
    run_with_client(kind, f"redis://127.0.0.1:{free_port()}", lambda each: check_policies(each, PATIENT_S), **options)
    assert "FixedWindow: Redis is unavailable" in caplog.text


@pytest.mark.parametrize("kind", ["redis-py-asyncio", "redis-py-cluster-asyncio"])
def test_more_tasks_than_connections_is_not_an_outage(one_shard: LocalCluster, kind: str) -> None:
    async def scenario(client: Any) -> None:
        limiter = FixedWindow(client, limit=5, period=3600, on_outage="open", timeout=PATIENT_S)
        decisions = await asyncio.gather(*(limiter.hit(kind) for _ in range(20)))
        assert sum(map(bool, decisions)) == 5

    run_with_client(kind, one_shard.url, scenario, max_connections=2)


def test_a_thread_waits_for_a_connection_until_the_timeout(redis_node: LocalNode) -> None:
    with redis.Redis.from_url(redis_node.url, max_connections=1) as client:
        holder = client.pipeline()
        holder.watch("k")
        with pytest.raises(UnavailableError, match="no free connection within"):
            Cache(client, "test", ttl=3600, timeout=0.05).get("k")
        release = threading.Timer(0.05, holder.reset)
        release.start()
        assert Cache(client, "test", ttl=3600, timeout=PATIENT_S).set("k", 1)
        release.join()


def test_a_client_with_a_longer_timeout_still_finds_a_frozen_primarys_successor() -> None:
    async def scenario(client: Any) -> None:
        assert await FixedWindow(client, limit=1, period=1, timeout=PATIENT_S).hit("k")
        primary = cluster.primary_for("k")
        replica = cluster.replicas_of(primary)[0]
        primary.freeze()
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
        limiter = FixedWindow(client, limit=1, period=1, timeout=0.1)
        async with asyncio.timeout(PATIENT_S):
            while (await limiter.hit("k")).degraded:
                await asyncio.sleep(0)
        primary.thaw()
        await wait_for_abandoned_requests("asyncio")

    with LocalCluster(shards=1, replicas=2) as cluster:
        run_with_client("redis-py-cluster-asyncio", cluster.url, scenario, socket_timeout=0.3)


@pytest.mark.parametrize("kind", ["bundled", "redis-py", "redis-py-cluster-asyncio"])
def test_a_wrong_password_does_not_fail_open(one_shard: LocalCluster, kind: str) -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(
            (redis.RedisError, redis.exceptions.RedisClusterException), match="invalid username-password"
        ):
            await resolve(FixedWindow(client, limit=1, period=1, on_outage="open", timeout=PATIENT_S).hit("k"))

    run_with_client(kind, one_shard.url, scenario, username="nobody", password="wrong")


def test_a_slow_login_failure_does_not_fail_open_until_a_request_succeeds() -> None:
    outcomes: queue.Queue[Any] = queue.Queue()

    class Client:
        def execute_command(self, *args: Any, **options: Any) -> Any:
            if isinstance(outcome := outcomes.get(timeout=PATIENT_S), Exception):
                raise outcome
            return outcome

    def answer(outcome: Any) -> None:
        outcomes.put(outcome)
        wait_until(lambda: not cache._driver._abandoned, "the abandoned request")

    cache = Cache(Client(), "test", ttl=60, on_outage="open", timeout=BRIEF_S)
    assert not cache.invalidate("k")
    answer(redis.AuthenticationError("wrong password"))
    with pytest.raises(redis.AuthenticationError):
        cache.invalidate("k")
    answer(1)
    assert not cache.invalidate("k")
    answer(1)


@pytest.mark.parametrize("code", ["OOM", "READONLY", "CLUSTERDOWN", "MASTERDOWN", "TRYAGAIN", "BUSY", "NOREPLICAS"])
def test_a_temporary_rejection_is_an_outage(client: redis.Redis, redis_node: LocalNode, code: str) -> None:
    redis_node.fail_next("EVALSHA", f"{code} try later")
    assert FixedWindow(client, limit=1, period=1, timeout=PATIENT_S).hit("k").degraded


@pytest.mark.parametrize("code", ["NOPERM", "WRONGTYPE"])
def test_a_mistake_does_not_fail_open(client: redis.Redis, redis_node: LocalNode, code: str) -> None:
    redis_node.fail_next("EVALSHA", f"{code} mistake", count=100)
    with pytest.raises(redis.RedisError, match="mistake"):
        FixedWindow(client, limit=1, period=1, on_outage="open", timeout=PATIENT_S).hit("k")


def test_a_loaded_value_is_returned_even_if_it_cannot_be_stored(client: redis.Redis, redis_node: LocalNode) -> None:
    cache = Cache(client, "test", ttl=3600, timeout=PATIENT_S)
    assert cache.get_or_load("k", lambda: redis_node.fill_memory() or "loaded") == "loaded"
    assert cache.get("k") is None


def test_flush_skips_an_unavailable_partition(client: redis.Redis, redis_node: LocalNode) -> None:
    cache = WriteBehindCache(client, "test", ttl=3600, writer=lambda *_: None, partitions=2, timeout=PATIENT_S)
    for key in "abde":  # two in each partition
        cache.set(key, 1)
    redis_node.fail_next("EVALSHA", "CLUSTERDOWN try later")
    assert (cache.flush(), cache.flush(), cache.backlog()) == (2, 2, 0)


def test_abandoned_requests_are_bounded(one_shard: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drivers, "ABANDONED_MAX", 3)
    (node,) = one_shard.nodes
    wait_until(lambda: count_threads() == 0, "the requests of earlier tests end")
    with ClusterClient.from_url(node.url, socket_timeout=PATIENT_S, retry_timeout_ms=PATIENT_S * 1000) as client:
        limiter = FixedWindow(client, limit=1, period=1, timeout=BRIEF_S)
        node.freeze()
        try:
            assert all(limiter.hit("k").degraded for _ in range(10))
            assert count_threads() == 3
        finally:
            node.thaw()
        wait_until(lambda: not limiter.hit("k").degraded, "the limiter recovers")
        wait_until(lambda: count_threads() == 0, "the requests end")

"""In an outage, the recipes follow `on_outage` after their timeout. Overload and mistakes never fail open."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import redis
import trio
import trio.testing
from pyredis_cluster import ClusterClient, TrioClusterClient
from pyredis_cluster.client.recipes import base, breaker, drivers, probe, sender
from pyredis_cluster.client.transport import clock
from pyredis_cluster.recipes import Cache, Decision, FixedWindow, OverloadedError, UnavailableError, WriteBehindCache
from pyredis_cluster.testing import LocalCluster, LocalNode
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from tests.support.processes import Certificates, free_port, wait_until

from .support import CLIENTS, CLUSTER_CLIENTS, PATIENT_S, resolve, run_with_client

BRIEF_S = 0.01
AMPLE_S = 0.5
"""A timeout within which a healthy node answers a probe."""


@pytest.fixture(scope="module")
def one_shard(starts_processes: None) -> Iterator[LocalCluster]:
    """Start a cluster that standalone clients can use too."""
    with LocalCluster(shards=1, replicas=0) as cluster:
        yield cluster


def give_up_after(kind: str, timeout_s: float) -> dict[str, Any]:
    """Return the options that make a blocking redis-py client give up. A recipe does not wait for the others."""
    if kind not in ("redis-py", "redis-py-cluster"):
        return {}
    return {"socket_timeout": timeout_s, "socket_connect_timeout": timeout_s, "retry": Retry(ConstantBackoff(0), 0)}


async def wait_for_abandoned_requests(kind: str) -> None:
    """Let the requests in the background finish, so that closing the client closes their connections."""

    def is_running() -> bool:
        if kind.endswith("trio"):
            nurseries = trio.lowlevel.current_root_task().child_nurseries
            return any(drivers.__name__ in task.name for nursery in nurseries for task in nursery.child_tasks)
        return any(task.get_loop() is asyncio.get_running_loop() for task in drivers._tasks)

    while is_running():
        await (trio if kind.endswith("trio") else asyncio).sleep(0.001)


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


@pytest.mark.exhaustive
@pytest.mark.system
@pytest.mark.parametrize("kind", CLIENTS)
def test_a_frozen_server_is_an_outage_until_it_thaws(one_shard: LocalCluster, kind: str) -> None:
    (node,) = one_shard.nodes

    async def scenario(client: Any) -> None:
        cache = Cache(client, "test", ttl=3600, lease=3600, on_outage="open", timeout=AMPLE_S)
        await resolve(cache.get(kind))
        node.freeze()
        started_s = time.monotonic()
        assert await resolve(cache.get_or_load(kind, lambda: "first")) == "first"
        assert await resolve(cache.invalidate("k")) is False
        await check_policies(client, BRIEF_S)
        assert time.monotonic() - started_s < PATIENT_S / 2, "the client's own timeout ended a call"
        node.thaw()
        await wait_for_abandoned_requests(kind)
        while not await resolve(cache.invalidate("k")):
            pass
        # The request that timed out has now taken a lease of an hour, which must have been released.
        assert await resolve(cache.get_or_load(kind, lambda: "second")) == "second"

    try:
        run_with_client(kind, one_shard.url, scenario, **give_up_after(kind, AMPLE_S))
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
        decisions = await asyncio.gather(*(limiter.hit(kind) for _ in range(200)))
        assert sum(map(bool, decisions)) == 5

    run_with_client(kind, one_shard.url, scenario, max_connections=2)


def has_failed_open(decisions: list[Decision]) -> bool:
    return any(decision.allowed and decision.degraded for decision in decisions)


async def gather(kind: str, call: Callable[[], Any], callers: int) -> list[Any]:
    """Make concurrent calls with a client of the given kind."""
    if kind.endswith("asyncio"):
        return await asyncio.gather(*(call() for _ in range(callers)))
    if not kind.endswith("trio"):
        with ThreadPoolExecutor(callers) as threads:
            return list(threads.map(lambda _: call(), range(callers)))
    results = []

    async def collect() -> None:
        results.append(await call())

    async with trio.open_nursery() as nursery:
        for _ in range(callers):
            nursery.start_soon(collect)
    return results


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "kind", [kind if kind == "bundled-asyncio" else pytest.param(kind, marks=pytest.mark.system) for kind in CLIENTS]
)
def test_a_burst_is_not_an_outage(one_shard: LocalCluster, kind: str) -> None:
    async def scenario(client: Any) -> None:
        limiter = FixedWindow(client, limit=10, period=3600, on_outage="open")
        decisions = await gather(kind, lambda: limiter.hit(kind), 8000 if hasattr(client, "aclose") else 300)
        assert sum(map(bool, decisions)) <= 10  # Under load, the server may count a hit whose reply times out.
        assert not has_failed_open(decisions)
        await wait_for_abandoned_requests(kind)

    run_with_client(kind, one_shard.url, scenario)


@pytest.mark.parametrize("kind", ["bundled-asyncio", "redis-py-asyncio"])
def test_a_blocked_event_loop_is_not_an_outage(one_shard: LocalCluster, kind: str) -> None:
    async def scenario(client: Any) -> None:
        limiter = FixedWindow(client, limit=1, period=3600, on_outage="open", timeout=AMPLE_S)
        loop, hits = asyncio.get_running_loop(), asyncio.gather(*(limiter.hit(kind) for _ in range(5)))
        loop.call_soon(loop.call_soon, time.sleep, 1.1 * AMPLE_S)  # while the client is connecting
        assert not has_failed_open(await hits)

    run_with_client(kind, one_shard.url, scenario, socket_connect_timeout=AMPLE_S)


@pytest.mark.system
def test_a_full_pool_is_not_an_outage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def check(client: Any) -> None:
        with closing(client), client.pipeline() as holder:
            holder.watch("k")
            options: dict[str, Any] = {"on_outage": "open", "timeout": AMPLE_S}
            assert FixedWindow(client, limit=1, period=3600, **options).hit("k") == Decision(False, 0, AMPLE_S, True)
            with pytest.raises(OverloadedError, match="no free connection within"):
                Cache(client, "test", ttl=3600, **options).get_or_load("k", pytest.fail)
            release = threading.Timer(0.05, holder.reset)
            release.start()
            assert Cache(client, "test", ttl=3600, timeout=PATIENT_S).set("other", 1)
            release.join()

    with LocalNode(tls=True, password="secret", settings={"unixsocket": "socket"}) as node:
        path = Path(node.call("CONFIG", "GET", "dir")[1].decode(), "socket")
        monkeypatch.chdir(tmp_path)
        Path("node").symlink_to(path)  # The path of a Unix socket must be short.
        clients = [
            ClusterClient.from_url(node.url, max_connections=1),
            ClusterClient.from_url(node.url, max_connections=1, pool_wait_ms=1),
            redis.Redis.from_url(node.url, max_connections=1),
            redis.Redis(unix_socket_path="node", password="secret", max_connections=1),
            redis.Redis.from_pool(redis.BlockingConnectionPool.from_url(node.url, max_connections=1, timeout=AMPLE_S)),
            redis.Redis.from_pool(redis.BlockingConnectionPool.from_url(node.url, max_connections=1, timeout=0.001)),
        ]
        with ThreadPoolExecutor(len(clients)) as threads:
            list(threads.map(check, clients))


@pytest.mark.exhaustive
@pytest.mark.system
@pytest.mark.parametrize("kind", CLUSTER_CLIENTS)
def test_an_outage_affects_only_the_keys_of_its_shard(redis_cluster: LocalCluster, kind: str) -> None:
    paused = redis_cluster.primary_for("a")
    assert redis_cluster.primary_for("b").port != paused.port

    async def scenario(client: Any) -> None:
        limiter = FixedWindow(client, limit=1, period=3600, on_outage="open", timeout=AMPLE_S)
        await resolve(client.get("b"))
        paused.call("CLIENT", "PAUSE", PATIENT_S * 1000, "WRITE")
        try:
            assert set(await gather(kind, lambda: limiter.hit("{a}"), 300)) == {Decision(True, 0, 0, degraded=True)}
            assert sum(map(bool, await gather(kind, lambda: limiter.hit("{b}"), 5))) == 1
        finally:
            paused.call("CLIENT", "UNPAUSE")
        await wait_for_abandoned_requests(kind)

    run_with_client(kind, redis_cluster.url, scenario, **give_up_after(kind, 2 * AMPLE_S))


@pytest.mark.parametrize("kind", ["bundled-asyncio", "redis-py-asyncio"])
def test_reaching_maxclients_is_not_an_outage(redis_node: LocalNode, kind: str) -> None:
    async def scenario(client: Any) -> None:
        limiter = FixedWindow(client, limit=1, period=3600, on_outage="open")
        assert not has_failed_open(await gather(kind, lambda: limiter.hit("k"), 30))
        await wait_for_abandoned_requests(kind)

    redis_node.call("CONFIG", "SET", "maxclients", 8)
    run_with_client(kind, redis_node.url, scenario)


@pytest.mark.parametrize("error", [redis.ConnectionError, redis.TimeoutError])
@pytest.mark.parametrize(
    ("on_outage", "losses", "is_answered"), [("open", 1, True), ("open", 2, False), ("closed", 1, False)]
)
def test_a_lost_reply_of_a_healthy_node_is_not_an_outage(
    client: redis.Redis, monkeypatch: pytest.MonkeyPatch, error: Any, on_outage: Any, losses: int, is_answered: bool
) -> None:
    execute, calls = client.execute_command, count()

    def lose(*args: Any, **options: Any) -> Any:
        if next(calls) < losses:
            raise error("lost")
        return execute(*args, **options)

    monkeypatch.setattr(client, "execute_command", lose)
    decision = FixedWindow(client, limit=1, period=3600, on_outage=on_outage, timeout=PATIENT_S).hit("k")
    assert (decision.allowed, decision.degraded) == (is_answered, not is_answered)


def test_an_oversized_key_is_not_an_outage(client: redis.Redis, redis_node: LocalNode) -> None:
    redis_node.call("CONFIG", "SET", "client-query-buffer-limit", "1mb")
    assert not FixedWindow(client, limit=1, period=1, on_outage="open", timeout=PATIENT_S).hit("k" * 2**22)


def test_a_gateway_is_probed_in_the_clients_database(redis_cluster: LocalCluster) -> None:
    with redis.Redis.from_url(redis_cluster.gateway_url, socket_timeout=4 * AMPLE_S) as client:
        client.set("k", 1)
        owner = redis_cluster.primary_for("k")
        limiter = FixedWindow(client, limit=1, period=3600, on_outage="open", timeout=0.2)
        key = next(key for key in ("{a}", "{b}") if redis_cluster.primary_for(key, database=0).port != owner.port)
        owner.call("CLIENT", "PAUSE", PATIENT_S * 1000, "WRITE")
        try:
            assert limiter.hit(key) == Decision(True, 0, 0, degraded=True)
        finally:
            owner.call("CLIENT", "UNPAUSE")


@pytest.mark.system
def test_requests_that_end_with_their_event_loop_still_find_a_frozen_primarys_successor() -> None:
    with LocalCluster(shards=1, replicas=1) as cluster:
        client = TrioClusterClient.from_url(cluster.url, socket_timeout=PATIENT_S, socket_connect_timeout=PATIENT_S)
        wait_until(lambda: trio.run(client.connect).get_replicas(), "the client knows the replica")
        primary = cluster.primary_for("k")
        (replica,) = cluster.replicas_of(primary)
        primary.freeze()
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
        limiter = FixedWindow(client, limit=1, period=1, timeout=0.1)
        wait_until(lambda: not trio.run(limiter.hit, "k").degraded, "the limiter recovers")
        trio.run(client.aclose)


@pytest.mark.system
def test_a_blocking_call_that_is_interrupted_still_finds_a_frozen_primarys_successor() -> None:
    with LocalCluster(shards=1, replicas=1) as cluster, ClusterClient.from_url(cluster.url) as client:
        wait_until(lambda: client.connect().get_replicas(), "the client knows the replica")
        (replica,) = cluster.replicas_of(primary := cluster.primary_for("k"))
        primary.freeze()
        limiter = FixedWindow(client, limit=1, period=1, timeout=0.1)
        assert limiter.hit("k").degraded
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
        wait_until(lambda: not limiter.hit("k").degraded, "the limiter recovers")


def test_an_outage_is_detected_without_blocking_credentials() -> None:
    class Provider(redis.CredentialProvider):
        async def get_credentials_async(self) -> tuple[str]:
            return ("secret",)

    url = f"redis://127.0.0.1:{free_port()}"
    run_with_client("bundled-trio", url, lambda each: check_policies(each, PATIENT_S), credential_provider=Provider())


@pytest.mark.parametrize("kind", ["bundled", "bundled-trio", "redis-py", "redis-py-asyncio"])
def test_a_slow_server_is_an_outage(redis_node: LocalNode, kind: str) -> None:
    async def scenario(client: Any) -> None:
        redis_node.slow(500)
        limiter = FixedWindow(client, limit=1, period=1, on_outage="open", timeout=BRIEF_S)
        assert await resolve(limiter.hit("k")) == Decision(True, 0, 0, True)
        await wait_for_abandoned_requests(kind)

    run_with_client(kind, redis_node.url, scenario, **give_up_after(kind, BRIEF_S))


@pytest.mark.parametrize("kind", ["bundled", "bundled-trio", "redis-py-asyncio"])
def test_a_late_hit_is_counted_once(redis_node: LocalNode, kind: str) -> None:
    async def scenario(client: Any) -> None:
        limiter = FixedWindow(client, limit=5, period=10**6, on_outage="open", timeout=4)
        await resolve(limiter.hit("k"))
        redis_node.call("CLIENT", "PAUSE", 600, "WRITE")
        assert (await resolve(limiter.hit("k"))).remaining == 3
        await wait_for_abandoned_requests(kind)

    run_with_client(kind, redis_node.url, scenario)


@pytest.mark.system
def test_abandoned_requests_are_bounded(one_shard: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drivers, "RUNNING_MAX", 3)
    (node,) = one_shard.nodes

    async def scenario(client: Any) -> None:
        patient, hasty = (FixedWindow(client, limit=20, period=10**6, timeout=each) for each in (PATIENT_S, AMPLE_S))
        await patient.hit("bounded")
        node.freeze()
        try:
            assert all(each.degraded for each in await gather("trio", lambda: hasty.hit("bounded"), 10))
        finally:
            node.thaw()
        await wait_for_abandoned_requests("trio")
        assert (await patient.hit("bounded")).remaining == 20 - 2 - 3

    run_with_client("bundled-trio", one_shard.url, scenario)


@pytest.mark.system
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


@pytest.mark.system
def test_a_login_that_the_client_retries_and_the_node_delays_does_not_fail_open() -> None:
    with LocalNode(password="secret") as node:
        for _ in range(12):  # The next logins wait for 0.4 and 0.8 seconds.
            with pytest.raises(Exception, match="WRONGPASS"):
                node.call("AUTH", "wrong")
        retry = Retry(ConstantBackoff(0), 1)
        client = redis.Redis("127.0.0.1", node.port, password="wrong", socket_timeout=0.3, retry=retry)
        with client, pytest.raises(redis.AuthenticationError):
            FixedWindow(client, limit=1, period=1, on_outage="open", timeout=0.3).hit("k")


@pytest.mark.system
@pytest.mark.parametrize(
    ("has_tls", "scheme", "error", "message"),
    [
        (True, "rediss", redis.ConnectionError, "certificate"),
        (True, "redis", ValueError, "requires TLS"),
        (False, "rediss", ValueError, "does not use TLS"),
    ],
)
def test_a_tls_mistake_does_not_fail_open(has_tls: bool, scheme: str, error: type[Exception], message: str) -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(error, match=message):
            await resolve(FixedWindow(client, limit=1, period=1, on_outage="open", timeout=PATIENT_S).hit("k"))

    # A plaintext port may never answer a handshake.
    options = {} if has_tls else {"socket_timeout": BRIEF_S, "socket_connect_timeout": BRIEF_S}
    with LocalNode(tls=has_tls) as node:
        for kind in ("bundled", "bundled-asyncio", "bundled-trio", "redis-py", "redis-py-asyncio"):
            run_with_client(kind, f"{scheme}://{node.host}:{node.port}", scenario, **options)


def test_probes_share_a_tls_context_until_a_certificate_changes(tmp_path: Path) -> None:
    client = redis.Redis(**Certificates(tmp_path).options())
    settings = probe._read_settings(client)
    assert probe._read_settings(client) == settings
    wait_until(lambda: (tmp_path / "client.crt").touch() or probe._read_settings(client) != settings, "it is reloaded")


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


def test_calls_are_not_sent_to_a_node_that_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(breaker, "_OPEN_MAX_S", PATIENT_S)
    client = redis.Redis.from_url(f"redis://127.0.0.1:{free_port()}", socket_timeout=PATIENT_S)
    limiter = FixedWindow(client, limit=1, period=1, on_outage="open", timeout=PATIENT_S)
    assert has_failed_open([limiter.hit("k")])
    monkeypatch.setattr(client, "execute_command", lambda *_, **__: pytest.fail("the breaker is closed"))
    assert has_failed_open([limiter.hit("other")])


def test_an_open_breaker_holds_back_only_reads_and_only_briefly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(breaker, "_OPEN_MAX_S", PATIENT_S)
    client = redis.Redis.from_url(f"redis://127.0.0.1:{free_port()}", socket_timeout=PATIENT_S)
    cache = Cache(client, "test", ttl=1, on_outage="open", timeout=PATIENT_S)
    assert cache.get("k") is None
    monkeypatch.setattr(sender, "has_fixed_address", lambda client: False)
    monkeypatch.setattr(client, "execute_command", Mock(side_effect=redis.AuthenticationError))
    assert cache.get("k") is None
    for write in (lambda: cache.set("k", 1), lambda: cache.invalidate("k")):
        with pytest.raises(redis.AuthenticationError):
            write()
    monkeypatch.setattr(breaker, "clock", Mock(monotonic=lambda: clock.monotonic() + PATIENT_S))
    for _ in range(3):
        with pytest.raises(redis.AuthenticationError):
            cache.get("k")


def test_a_client_without_a_timeout_gets_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    base._warn_of_missing_timeout.cache_clear()
    for _ in range(2):
        FixedWindow(redis.Redis(socket_timeout=None), limit=1, period=1)
    assert caplog.text.count("socket_timeout") == 1


def test_an_exception_that_the_caller_is_handling_is_not_taken_for_the_cause() -> None:
    client = redis.Redis.from_url(f"redis://127.0.0.1:{free_port()}", socket_timeout=PATIENT_S)
    try:
        raise redis.AuthenticationError
    except redis.AuthenticationError:
        assert FixedWindow(client, limit=1, period=1).hit("k").degraded


def test_a_cancelled_request_is_sent_and_its_lease_is_released(redis_node: LocalNode) -> None:
    async def scenario(client: Any) -> None:
        cache = Cache(client, "test", ttl=3600, lease=3600, writer=lambda *_: None, timeout=PATIENT_S)
        await cache.set("k", 1)
        with trio.move_on_after(0):
            await cache.set("k", 2)
        with trio.fail_after(PATIENT_S):
            while await client.exists("cache:test:k"):
                pass
        await trio.testing.wait_all_tasks_blocked(0.1)

    run_with_client("bundled-trio", redis_node.url, scenario)

"""A forked child neither uses nor disturbs its parent's connections, with any driver."""

import asyncio
import gc
import inspect
import os
import re
import signal
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest
import redis
import trio
from pyredis_cluster import AsyncioClusterClient, TrioClusterClient
from pyredis_cluster.client.recipes import drivers
from pyredis_cluster.recipes import FixedWindow
from pyredis_cluster.testing import LocalCluster, LocalNode
from redis.cache import CacheConfig

from tests.support.clients import CLIENTS
from tests.support.processes import wait_until

pytestmark = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")

PATIENT_S = 30


class Application:
    """Makes blocking calls to clients of one kind. Each call runs in a new event loop."""

    def __init__(self, kind: str, url: str) -> None:
        self._kind = kind
        self._url = url
        self.opened: list[Any] = []

    def connect(self, **options: Any) -> Any:
        self.opened.append(CLIENTS[self._kind].from_url(self._url, **{"socket_timeout": PATIENT_S, **options}))
        return self.opened[-1]

    def call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        async def main() -> Any:
            result = method(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        return trio.run(main) if self._kind == "trio" else asyncio.run(main())

    def close(self) -> None:
        for each in self.opened:
            self.call(each.close if self._kind == "blocking" else each.aclose)


@pytest.fixture(params=CLIENTS)
def app(request: pytest.FixtureRequest, redis_node: LocalNode) -> Iterator[Application]:
    application = Application(request.param, redis_node.url)
    yield application
    application.close()


@contextmanager
def forked(*functions: Callable[[], object]) -> Iterator[None]:
    """Run each function in a child, and check after the block that none has failed."""
    pids = []
    for function in functions:
        if (pid := os.fork()) == 0:
            try:
                signal.alarm(PATIENT_S)
                function()
                gc.collect()
            except BaseException:
                traceback.print_exc()
                os._exit(1)
            os._exit(0)
        pids.append(pid)
    try:
        yield
    finally:
        statuses = [os.waitpid(pid, 0)[1] for pid in pids]
    assert not any(statuses)


def run_in_child(function: Callable[[], object]) -> None:
    with forked(function):
        pass


def count_blocked(node: LocalNode) -> int:
    return len(re.findall(rb"flags=\w*b", node.call("CLIENT", "LIST")))


def test_each_process_gets_its_own_replies(app: Application) -> None:
    client = app.connect()
    parent_id = app.call(client.client_id)

    def read_own_key(key: bytes) -> None:
        app.call(client.set, key, key)
        assert {app.call(client.get, key) for _ in range(30)} == {key}

    def child(key: bytes) -> None:
        assert app.call(client.client_id) != parent_id
        with forked(partial(read_own_key, key + b"'s child")):
            read_own_key(key)

    with forked(app.close, *(partial(child, key) for key in (b"a", b"b", b"c"))):
        read_own_key(b"parent")
    assert app.call(client.client_id) == parent_id


def test_a_child_does_not_take_its_parents_invalidations(app: Application, redis_node: LocalNode) -> None:
    client = app.connect(cache_config=CacheConfig())
    assert app.call(client.get, "k") is None

    def child() -> None:
        app.call(client.set, "k", "new")
        assert app.call(client.get, "k") == redis_node.call("GET", "k") == b"new"
        app.close()

    with client.operations._trackers.get().lock:  # Another thread may hold it during the fork.
        run_in_child(child)
    assert app.call(client.get, "k") == b"new"


@pytest.mark.system
def test_a_childs_first_hit_finds_a_frozen_primarys_successor() -> None:
    def child(app: Application) -> None:
        limiter = FixedWindow(app.opened[0], limit=1, period=60, on_outage="open", timeout=1.5)
        assert not app.call(limiter.hit, "k").degraded

    with LocalCluster(shards=1, replicas=1) as cluster:
        apps = [Application(kind, cluster.url) for kind in CLIENTS]
        for app in apps:
            connect = partial(app.call, app.connect(socket_connect_timeout=PATIENT_S).connect)
            wait_until(lambda connect=connect: connect().get_replicas(), "the client knows the replica")
        (replica,) = cluster.replicas_of(primary := cluster.primary_for("k"))
        primary.freeze()
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
        with forked(*(partial(child, app) for app in apps)):
            for app in apps:
                app.close()


def test_an_inherited_subscriber_resubscribes(app: Application) -> None:
    client = app.connect()
    subscriber = client.pubsub()
    app.opened.append(subscriber)
    app.call(subscriber.subscribe, "news")
    app.call(client.publish, "news", "before")

    def receive() -> Any:
        return app.call(subscriber.get_message, timeout=PATIENT_S)["data"]

    def child() -> None:
        assert (receive(), subscriber.gaps) == (1, 1)
        assert app.call(client.publish, "news", "during") == 2
        assert receive() == b"during"

    for function in (child, partial(app.call, subscriber.unsubscribe), app.close):
        run_in_child(function)
    app.call(client.publish, "news", "after")
    assert [receive() for _ in range(4)] == [1, b"before", b"during", b"after"]
    assert subscriber.gaps == 0


def test_a_watch_stays_with_the_parent(app: Application) -> None:
    client = app.connect(max_connections=1)
    pipe = client.pipeline()
    app.call(pipe.watch, "k")
    pipe.multi()
    pipe.incr("k")

    def child() -> None:
        with pytest.raises(redis.ConnectionError, match="before this process was forked"):
            app.call(pipe.execute)
        assert app.call(client.get, "k") is None

    run_in_child(child)
    run_in_child(partial(app.call, pipe.reset))
    assert app.call(pipe.execute) == [1]


def test_a_child_does_not_wait_for_its_parents_requests(
    app: Application, redis_node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drivers, "RUNNING_MAX", 1)
    limiter = FixedWindow(app.connect(max_connections=1), limit=3, period=3600, timeout=PATIENT_S)

    def child() -> None:
        assert app.call(limiter.hit, "k")

    redis_node.call("CLIENT", "PAUSE", PATIENT_S * 1000, "WRITE")
    with ThreadPoolExecutor() as threads:
        pending = threads.submit(app.call, limiter.hit, "k")
        wait_until(lambda: count_blocked(redis_node), "the parent's request is paused")
        with forked(child):
            redis_node.call("CLIENT", "UNPAUSE")
        assert pending.result()
    assert [app.call(limiter.hit, "k").allowed for _ in range(2)] == [True, False]


def test_a_child_does_not_keep_a_cancelled_pop_alive(redis_node: LocalNode) -> None:
    client = AsyncioClusterClient.from_url(redis_node.url)

    async def cancel_pop() -> None:
        pop = asyncio.create_task(client.blpop("jobs"))
        await asyncio.to_thread(wait_until, lambda: count_blocked(redis_node), "the pop blocks")
        pop.cancel()

    asyncio.run(client.ping())
    with forked(partial(wait_until, lambda: redis_node.call("EXISTS", "done"), "the parent is done")):
        asyncio.run(cancel_pop())
        wait_until(lambda: not count_blocked(redis_node), "the node sees the disconnect")
        redis_node.call("SET", "done", 1)
    asyncio.run(client.aclose())


def test_a_child_leaves_its_parents_event_loop_alone(redis_node: LocalNode) -> None:
    client = AsyncioClusterClient.from_url(redis_node.url)
    with asyncio.Runner() as runner:
        parent_id = runner.run(client.client_id())
        run_in_child(lambda: asyncio.run(client.aclose()))
        assert runner.run(client.client_id()) == parent_id
        runner.run(client.aclose())


@pytest.mark.parametrize("is_shared", [True, False])
def test_tasks_of_successive_event_loops_queue_for_a_connection(redis_node: LocalNode, is_shared: bool) -> None:
    client = AsyncioClusterClient.from_url(redis_node.url, max_connections=1, auto_pipelining=is_shared)

    async def increment() -> int:
        return max(await asyncio.gather(*(client.incr("k") for _ in range(3))))

    assert [asyncio.run(increment()) for _ in range(2)] == [3, 6]
    asyncio.run(client.aclose())


def test_the_clock_does_not_jump_between_trio_runs() -> None:
    """Otherwise a child would not refresh the inherited slot map for hours."""

    async def read_clock() -> float:
        return TrioClusterClient().operations.clock_ms()

    readings = [trio.run(read_clock) for _ in range(10)]
    assert readings == sorted(readings)

"""Compare the bundled client with redis-py's RedisCluster: CPU time per call, and failed calls during faults.

Both use their defaults, except that the bundled client gets `retry_writes`, because redis-py always retries writes.
"""

from __future__ import annotations

import asyncio
import itertools
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any

from ...testing import LocalCluster
from ..measure import Repeats
from ..results import Figure, Section
from ..site import Scale, Site

RATIO_CPU_MAX = 0.8
FAILED_MAX = 0
KEYS = [f"key:{number}" for number in range(200)]
PIPELINE = 100
CALLS_DIVISOR = 100
"""Clients are slower than servers, so this section sends fewer requests."""
THREADS = 4
PAUSE_S = 0.002
PIPELINED_KEYS = 9
MOVED_KEYS = 20
SETTLE_S = 0.5

NOTES = (
    "The bundled client and redis-py's RedisCluster, on one pyredis cluster of three shards with one replica "
    "each. CPU time is the client's, per call. Failures are counted over {threads} threads per client that read "
    "and write during each fault."
)


def _call(client: Any, calls: int) -> None:
    for key in itertools.islice(itertools.cycle(KEYS), calls // 2):
        client.set(key, "value")
        client.get(key)


def _pipelines(client: Any, calls: int) -> None:
    for _ in range(calls // PIPELINE):
        pipe = client.pipeline()
        for key in KEYS[: PIPELINE // 2]:
            pipe.set(key, "value")
            pipe.get(key)
        pipe.execute()


async def _call_async(client: Any, calls: int) -> None:
    for key in itertools.islice(itertools.cycle(KEYS), calls // 2):
        await client.set(key, "value")
        await client.get(key)


async def _pipelines_async(client: Any, calls: int) -> None:
    for _ in range(calls // PIPELINE):
        pipe = client.pipeline()
        for key in KEYS[: PIPELINE // 2]:
            pipe.set(key, "value")
            pipe.get(key)
        await pipe.execute()


def _pipeline_of(client: Any, key: str) -> None:
    pipe = client.pipeline()
    for other in (key, *KEYS[:PIPELINED_KEYS]):
        pipe.set(other, "value")
        pipe.get(other)
    pipe.execute()


class _Load:
    """Threads that read and write through one client, and count their calls and failures."""

    def __init__(self, client: Any) -> None:
        self.failed = 0
        self.calls = 0
        self._client = client
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(number,)) for number in range(THREADS)]
        for thread in self._threads:
            thread.start()

    def _run(self, number: int) -> None:
        for key in itertools.cycle(KEYS[number::THREADS]):
            for call, *args in (
                (self._client.set, key, "value"),
                (self._client.get, key),
                (_pipeline_of, self._client, key),
            ):
                self.calls += 1
                try:
                    call(*args)
                except Exception:  # any exception would reach the application
                    self.failed += 1
            if self._stop.wait(PAUSE_S):
                return

    def stop(self) -> None:
        """Stop the threads and wait for them."""
        self._stop.set()
        for thread in self._threads:
            thread.join()


def _fail_over(cluster: LocalCluster) -> None:
    victim = cluster.primary_for(KEYS[0])
    victim.kill()
    cluster.wait_until_ok()
    victim.restart()
    cluster.wait_until_ok()


def _restart_all(cluster: LocalCluster) -> None:
    for node in cluster.nodes:
        node.restart()
        cluster.wait_until_ok()


def _reshard(cluster: LocalCluster) -> None:
    for key in KEYS[:MOVED_KEYS]:
        owner = cluster.primary_for(key)
        cluster.move_slot(key, next(node for node in map(cluster.primary_for, KEYS) if node is not owner))


def _freeze(cluster: LocalCluster) -> None:
    victim = cluster.primary_for(KEYS[0])
    victim.freeze()
    cluster.wait_until_ok()
    victim.thaw()
    cluster.wait_until_ok()


DISTURBANCES: dict[str, Callable[[LocalCluster], None]] = {
    "a primary is killed": _fail_over,
    "a primary hangs": _freeze,
    "all nodes are restarted, one by one": _restart_all,
    f"{MOVED_KEYS} slots move": _reshard,
}


def _cpu_us(work: Callable[[Any, int], None], client: Any, calls: int) -> float:
    began = time.process_time()
    work(client, calls)
    return (time.process_time() - began) / calls * 1e6


async def _cpu_us_async(work: Callable[[Any, int], Awaitable[None]], client: Any, calls: int) -> float:
    began = time.process_time()
    await work(client, calls)
    return (time.process_time() - began) / calls * 1e6


def measure_client(site: Site, scale: Scale, repeats: Repeats) -> Section:
    from redis.asyncio.cluster import RedisCluster as AsyncioRedisCluster
    from redis.cluster import RedisCluster

    from ...client.aio._asyncio import AsyncioClusterClient
    from ...client.sync.client import ClusterClient

    section = Section("client", "The client library", NOTES.format(threads=THREADS), other="redis-py")
    calls = max(scale.requests // CALLS_DIVISOR, PIPELINE)
    blocking = {
        _call: Figure("SET and GET", "µs", ratio_max=RATIO_CPU_MAX),
        _pipelines: Figure(f"a pipeline of {PIPELINE}, each command", "µs", ratio_max=RATIO_CPU_MAX),
    }
    awaited = {
        _call_async: Figure("SET and GET, asyncio", "µs", ratio_max=RATIO_CPU_MAX),
        _pipelines_async: Figure(f"a pipeline of {PIPELINE}, asyncio", "µs", ratio_max=RATIO_CPU_MAX),
    }

    async def measure_async(url: str) -> None:
        ours, theirs = AsyncioClusterClient.from_url(url), AsyncioRedisCluster.from_url(url)
        for repeat in itertools.takewhile(repeats.should_repeat, range(repeats.count)):
            for work, figure in awaited.items():
                site.report(f"{figure.what}, {repeat + 1}")
                figure.ours.append(await _cpu_us_async(work, ours, calls))
                figure.redis.append(await _cpu_us_async(work, theirs, calls))
        await ours.aclose()
        await theirs.aclose()

    with LocalCluster(shards=3, replicas=1) as cluster:
        with ClusterClient.from_url(cluster.url) as ours, RedisCluster.from_url(cluster.url) as theirs:
            for repeat in itertools.takewhile(repeats.should_repeat, range(repeats.count)):
                for work, figure in blocking.items():
                    site.report(f"{figure.what}, {repeat + 1}")
                    figure.ours.append(_cpu_us(work, ours, calls))
                    figure.redis.append(_cpu_us(work, theirs, calls))
        asyncio.run(measure_async(cluster.url))
        section.figures = [*blocking.values(), *awaited.values()]
        for what, disturb in DISTURBANCES.items():
            site.report(f"failed calls: {what}")
            with (
                ClusterClient.from_url(cluster.url, retry_writes=True) as ours,
                RedisCluster.from_url(cluster.url) as theirs,
            ):
                loads = [_Load(ours), _Load(theirs)]
                time.sleep(SETTLE_S)
                try:
                    disturb(cluster)
                    time.sleep(SETTLE_S)
                finally:
                    for load in loads:
                        load.stop()
            failed = Figure(f"calls that fail while {what}", "calls", ours_max=FAILED_MAX)
            done = Figure("calls done meanwhile", "calls", less_is_better=False)
            for load, values in zip(loads, ((failed.ours, done.ours), (failed.redis, done.redis)), strict=True):
                values[0].append(load.failed)
                values[1].append(load.calls - load.failed)
            section.figures += [failed, done]
    return section

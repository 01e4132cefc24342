"""Celery, RQ, BullMQ, channels-redis, python-socketio and redis-py's client-side cache work unchanged."""

import asyncio
import gc
import operator
import os
import random
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, Thread
from typing import TYPE_CHECKING, Any

import pytest
import redis
import rq
import socketio
from bullmq import Queue, Worker
from celery import Celery, chord
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from pyredis_cluster.testing import LocalCluster
from redis.asyncio.cluster import RedisCluster as AsyncRedisCluster
from redis.cache import CacheConfig
from redis.cluster import RedisCluster

from tests.support.processes import wait_until

if TYPE_CHECKING:
    from tests.support.clusters import RunningNodes
    from tests.support.processes import Processes

# These packages leave connections for the garbage collector to close.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 60
CACHE_SECONDS = 2.0
CACHED_KEYS = 20

Work = Callable[[], Awaitable[None]]


@contextmanager
def celery_worker(broker: str, log: Path) -> Iterator[None]:
    command = [sys.executable, "-m", "celery", "-A", "tests.interop.celery_tasks", "worker", "--pool", "solo"]
    with log.open("w") as output:
        worker = subprocess.Popen(
            command, cwd=ROOT, env=os.environ | {"BROKER": broker}, stdout=output, stderr=subprocess.STDOUT
        )
        try:
            yield
        finally:
            worker.terminate()
            worker.wait(TIMEOUT_S)


@pytest.fixture(autouse=True)
def _collected() -> Iterator[None]:
    """Collect garbage while resource warnings are ignored, so that they cannot fail a later test."""
    yield
    gc.collect()


def test_celery_runs_tasks_and_answers_control_ping(processes: Processes, tmp_path: Path) -> None:
    from .celery_tasks import add, application, total

    broker = f"redis://127.0.0.1:{processes.node().port}/0"
    application.conf.update(broker_url=broker, result_backend=broker)
    with celery_worker(broker, tmp_path / "worker.log"):
        assert add.delay(2, 3).get(timeout=TIMEOUT_S) == 5
        (answer,) = application.control.ping(timeout=2)
        assert [*answer.values()] == [{"ok": "pong"}]
        assert chord([add.s(number, 1) for number in range(3)])(total.s()).get(timeout=TIMEOUT_S) == 6
    application.close()


def test_celery_accepts_a_gateway_url_with_tls_and_a_password() -> None:
    with (
        LocalCluster(1, 0, tls=True, password='it\'s "a" p@ss/word#1') as cluster,
        Celery(broker=cluster.gateway_url, backend=cluster.gateway_url, set_as_current=False) as app,
    ):
        app.send_task("work", ignore_result=True)
        assert app.backend.client.llen("celery") == 1


def test_rq_runs_jobs_and_keeps_their_results(processes: Processes, monkeypatch: pytest.MonkeyPatch) -> None:
    # RQ's command listener thread sometimes takes 60 s to stop, even with redis-server.
    for name in ("subscribe", "unsubscribe"):
        monkeypatch.setattr(rq.SimpleWorker, name, lambda self: None)
    client = redis.Redis(port=processes.node().port)
    queue = rq.Queue(connection=client)
    jobs = [queue.enqueue(operator.add, number, 1) for number in range(3)]
    assert rq.SimpleWorker([queue], connection=client).work(burst=True)
    assert [job.return_value(refresh=True) for job in jobs] == [1, 2, 3]


def test_bullmq_runs_jobs_in_a_cluster(cluster: RunningNodes) -> None:
    async def run() -> None:
        client = AsyncRedisCluster(host="127.0.0.1", port=cluster.port, decode_responses=True)
        options = {"connection": client, "prefix": "{jobs}"}
        done: asyncio.Queue[int] = asyncio.Queue()

        async def process(job: Any, token: str) -> None:
            await done.put(job.data["number"])

        queue = Queue("sums", options)
        for number in range(3):
            await queue.add("add", {"number": number})
        worker = Worker("sums", process, options)
        assert [await done.get() for _ in range(3)] == [0, 1, 2]
        await worker.close()
        assert (await queue.getJobCounts("completed"))["completed"] == 3
        await queue.close()

    asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))


@pytest.mark.parametrize("layer", [RedisChannelLayer, RedisPubSubChannelLayer])
def test_channels_redis_sends_to_channels_and_groups(processes: Processes, layer: Any) -> None:
    address = f"redis://127.0.0.1:{processes.node().port}/0"

    async def run() -> None:
        first, second = layer(hosts=[address]), layer(hosts=[address])
        names = [await first.new_channel(), await second.new_channel()]
        await first.send(names[1], {"type": "direct"})
        assert await second.receive(names[1]) == {"type": "direct"}
        for each, name in zip((first, second), names, strict=True):
            await each.group_add("room", name)
        await first.group_send("room", {"type": "to.all"})
        assert [await first.receive(names[0]), await second.receive(names[1])] == [{"type": "to.all"}] * 2
        for each in (first, second):
            await each.flush()

    asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))


def test_socketio_servers_on_different_nodes_exchange_events(cluster: RunningNodes) -> None:
    """Each Socket.IO server connects to a different node."""

    async def run() -> None:
        heard: asyncio.Queue[Any] = asyncio.Queue()
        managers = [socketio.AsyncRedisManager(f"redis://127.0.0.1:{port}/0") for port in cluster.ports[::5]]
        servers = [socketio.AsyncServer(client_manager=manager, async_mode="asgi") for manager in managers]
        managers[1]._handle_emit = heard.put
        for manager in managers:
            manager.initialize()
        while heard.empty():  # The manager subscribes in the background.
            await servers[0].emit("news", {"number": 1})
            await asyncio.sleep(0.1)
        assert (await heard.get())["data"] == [{"number": 1}]

    asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))


class Race:
    """A writer and a caching reader, which must never read a value older than the last acknowledged write."""

    def __init__(self, connect: Callable[..., Any]) -> None:
        self._connect = connect
        self._written = dict.fromkeys((f"key:{number}" for number in range(CACHED_KEYS)), 0)
        self._ended = Event()
        self.reads = 0
        self.stale: list[str] = []

    def _write(self) -> None:
        client = self._connect()
        while not self._ended.is_set():
            key = random.choice([*self._written])
            number = self._written[key] + 1
            client.set(key, number)
            self._written[key] = number
            time.sleep(0.0005)
        client.close()

    def _read(self) -> None:
        client = self._connect(protocol=3, cache_config=CacheConfig())
        while not self._ended.is_set():
            key = random.choice([*self._written])
            least = self._written[key]
            found = int(client.get(key) or 0)
            self.reads += 1
            if found < least:
                self.stale.append(f"{key}: {found}, was {least}")
        client.close()

    def run(self, meanwhile: Callable[[], None]) -> None:
        """Run the writer and the reader until `meanwhile` returns, then assert that no read was stale."""
        threads = [Thread(target=self._write), Thread(target=self._read)]
        for thread in threads:
            thread.start()
        try:
            meanwhile()
        finally:
            self._ended.set()
            for thread in threads:
                thread.join()
        assert self.reads > CACHED_KEYS
        assert not self.stale


def test_redis_py_cache_is_never_stale(processes: Processes) -> None:
    port = processes.node().port
    Race(lambda **options: redis.Redis(port=port, **options)).run(lambda: time.sleep(CACHE_SECONDS))


def test_redis_py_cache_is_never_stale_while_slots_move(cluster: RunningNodes) -> None:
    def move_slots() -> None:
        for number in range(CACHED_KEYS):
            slot = cluster.call(cluster.port, "CLUSTER", "KEYSLOT", f"key:{number}")
            source = cluster.owners(cluster.port)[slot]
            target = next(port for port in cluster.primaries() if port != source)
            cluster.call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", cluster.node_id(target))
            wait_until(lambda: cluster.owners(cluster.port)[slot] == target, "the slot has moved")  # noqa: B023

    Race(lambda **options: RedisCluster(host="127.0.0.1", port=cluster.port, **options)).run(move_slots)

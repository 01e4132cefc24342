"""Task queues work unchanged: Taskiq and Docket on a cluster, arq and Dramatiq on a single node."""

import asyncio
import gc
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import arq
import dramatiq
import pytest
from arq.connections import RedisSettings
from docket import Docket
from docket import Worker as DocketWorker
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from taskiq.receiver import Receiver
from taskiq_redis import ListQueueClusterBroker, RedisAsyncClusterResultBackend, RedisStreamClusterBroker

if TYPE_CHECKING:
    from tests.support.clusters import RunningNodes
    from tests.support.processes import Processes

# These packages leave connections for the garbage collector to close.
pytestmark = pytest.mark.filterwarnings(
    "ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning", "ignore::DeprecationWarning"
)

TIMEOUT_S = 60
SOON = timedelta(milliseconds=200)


@pytest.fixture(autouse=True)
def _collected() -> Iterator[None]:
    """Collect garbage while resource warnings are ignored, so that they cannot fail a later test."""
    yield
    gc.collect()


@pytest.mark.parametrize("broker_class", [ListQueueClusterBroker, RedisStreamClusterBroker])
def test_taskiq_runs_tasks_on_a_cluster(cluster: RunningNodes, broker_class: Any) -> None:
    url = f"redis://127.0.0.1:{cluster.port}"

    async def run() -> None:
        broker = broker_class(url, queue_name=broker_class.__name__).with_result_backend(
            RedisAsyncClusterResultBackend(url)
        )

        @broker.task
        async def add(first: int, second: int) -> int:
            return first + second

        broker.is_worker_process = True
        await broker.startup()
        stop = asyncio.Event()
        with ThreadPoolExecutor(1) as pool:
            worker = asyncio.create_task(Receiver(broker, executor=pool, max_async_tasks=4).listen(stop))
            tasks = [await add.kiq(number, 1) for number in range(3)]
            assert [(await task.wait_result(timeout=TIMEOUT_S)).return_value for task in tasks] == [1, 2, 3]
            stop.set()
            await worker
        await broker.shutdown()

    asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))


def test_docket_runs_immediate_and_scheduled_tasks_on_a_cluster(cluster: RunningNodes) -> None:
    async def run() -> None:
        done: list[tuple[int, datetime]] = []

        async def note(number: int) -> None:
            done.append((number, datetime.now(UTC)))

        async with Docket(name="notes", url=f"redis+cluster://127.0.0.1:{cluster.port}") as docket:
            docket.register(note)
            due = datetime.now(UTC) + SOON
            await docket.add(note, when=due)(2)
            await docket.add(note)(1)
            async with DocketWorker(docket) as worker:
                await worker.run_until_finished()
        # Both tasks may be due by the time the worker starts, so their order is not fixed.
        assert sorted(number for number, _ in done) == [1, 2]
        assert dict(done)[2] >= due

    asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))


def test_arq_runs_jobs_and_keeps_their_results(processes: Processes) -> None:
    settings = RedisSettings(port=processes.node().port)

    async def add(context: dict[str, Any], first: int, second: int) -> int:
        return first + second

    async def run() -> None:
        pool = await arq.create_pool(settings)
        jobs = [await pool.enqueue_job("add", number, 1) for number in range(3)]
        worker = arq.Worker(
            [arq.func(add, name="add")], redis_settings=settings, burst=True, poll_delay=0.05, handle_signals=False
        )
        await worker.async_run()
        assert [await job.result(timeout=TIMEOUT_S) for job in jobs if job is not None] == [1, 2, 3]
        await worker.close()
        await pool.close()

    asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))


def test_dramatiq_runs_immediate_and_delayed_messages(processes: Processes) -> None:
    port = processes.node().port
    broker = RedisBroker(port=port)
    backend = RedisBackend(port=port)
    broker.add_middleware(Results(backend=backend))

    def add(first: int, second: int) -> int:
        return first + second

    actor = dramatiq.actor(add, broker=broker, store_results=True)
    worker = dramatiq.Worker(broker, worker_timeout=50, worker_threads=1)
    worker.start()
    later = actor.send_with_options(args=(3, 1), delay=SOON)
    messages = [*(actor.send(number, 1) for number in range(3)), later]
    results = [message.get_result(backend=backend, block=True, timeout=TIMEOUT_S * 1000) for message in messages]
    assert results == [1, 2, 3, 4]
    worker.stop()
    broker.close()

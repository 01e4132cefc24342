"""The process that sends one workload through one client library."""

import random
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from itertools import cycle, islice
from multiprocessing.connection import Connection
from time import perf_counter
from typing import Any, NamedTuple

import anyio

from ..servers import read_cpu_ns
from .libraries import ASYNC_CLIENTS, CALLERS_MAX, SYNC_CLIENTS, SyncClient

KEYS = [f"key:{number}" for number in range(10_000)]
VALUE = b"x" * 100
READ_SHARE = 0.8
THREADS = "threads"


class Workload(NamedTuple):
    """A number of threads or tasks that share a client. Each waits for a reply before it sends more."""

    runtime: str
    callers: int
    depth: int = 1

    @property
    def libraries(self) -> list[str]:
        return list(SYNC_CLIENTS if self.runtime == THREADS else ASYNC_CLIENTS[self.runtime])


WORKLOADS = {
    "1 thread": Workload(THREADS, 1),
    "16 threads": Workload(THREADS, 16),
    "Pipelines of 100": Workload(THREADS, 1, depth=100),
    **{
        f"{count:,} {runtime} task{'s' * (count > 1)}": Workload(runtime.lower(), count)
        for runtime in ("asyncio", "Trio")
        for count in (1, 100, CALLERS_MAX)
    },
}


class Cluster(NamedTuple):
    """One node's port, and the processes of all nodes."""

    port: int
    pids: Sequence[int]


class Sample(NamedTuple):
    """The result of one round. CPU times are per command."""

    client_us: float
    servers_us: float
    per_s: float
    p99_ms: float

    @property
    def total_us(self) -> float:
        return self.client_us + self.servers_us


class _Round:
    """A measurement, which starts when it is created."""

    def __init__(self, cluster: Cluster, seconds: float, depth: int) -> None:
        rng = random.Random(0)
        self._commands = cycle([(rng.random() < READ_SHARE, key) for key in KEYS])
        self._cluster = cluster
        self._depth = depth
        self._latencies_s: list[float] = []
        self._start = self._read_clocks_s()
        self._end_s = perf_counter() + seconds

    def _read_clocks_s(self) -> tuple[float, float, float]:
        return time.process_time(), sum(map(read_cpu_ns, self._cluster.pids)) / 1e9, perf_counter()

    def _time_calls(self) -> Iterator[None]:
        """Yield until the round is over, and record how long the caller takes each time."""
        record, now_s = self._latencies_s.append, perf_counter()
        while (start_s := now_s) < self._end_s:
            yield
            now_s = perf_counter()
            record(now_s - start_s)

    def send_commands(self, opened: SyncClient) -> None:
        client = opened.client
        for _, (is_read, key) in zip(self._time_calls(), self._commands, strict=False):
            reply = client.get(key) if is_read else client.set(key, VALUE)
            assert reply

    def send_pipelines(self, opened: SyncClient) -> None:
        for _ in self._time_calls():
            pipeline = opened.create_pipeline()
            for is_read, key in islice(self._commands, self._depth):
                if is_read:
                    pipeline.get(key)
                else:
                    pipeline.set(key, VALUE)
            replies = opened.execute(pipeline)
            assert len(replies) == self._depth

    async def send_from_task(self, client: Any) -> None:
        for _, (is_read, key) in zip(self._time_calls(), self._commands, strict=False):
            reply = await (client.get(key) if is_read else client.set(key, VALUE))
            assert reply

    def finish(self) -> Sample:
        client_s, servers_s, real_s = (
            end - start for start, end in zip(self._start, self._read_clocks_s(), strict=True)
        )
        calls = len(self._latencies_s)
        commands = calls * self._depth
        p99_s = sorted(self._latencies_s)[calls * 99 // 100]
        return Sample(client_s * 1e6 / commands, servers_s * 1e6 / commands, commands / real_s, p99_s * 1000)


def serve(parent: Connection, library: str, workload: Workload, clusters: Mapping[str, Cluster]) -> None:
    """Answer each request of the parent process, a cluster's name and a duration in seconds, with a `Sample`."""
    if workload.runtime == THREADS:
        _serve_threads(parent, library, workload, clusters)
    else:
        anyio.run(_serve_tasks, parent, library, workload, clusters, backend=workload.runtime)


def _serve_threads(parent: Connection, library: str, workload: Workload, clusters: Mapping[str, Cluster]) -> None:
    with ExitStack() as stack, ThreadPoolExecutor(workload.callers) as pool:
        clients = {name: stack.enter_context(SYNC_CLIENTS[library](each.port)) for name, each in clusters.items()}
        while True:
            name, seconds = parent.recv()
            current = _Round(clusters[name], seconds, workload.depth)
            send = current.send_commands if workload.depth == 1 else current.send_pipelines
            list(pool.map(send, [clients[name]] * workload.callers))
            parent.send(current.finish())


async def _serve_tasks(parent: Connection, library: str, workload: Workload, clusters: Mapping[str, Cluster]) -> None:
    connect = ASYNC_CLIENTS[workload.runtime][library]
    async with AsyncExitStack() as stack:
        clients = {name: await stack.enter_async_context(connect(each.port)) for name, each in clusters.items()}
        while True:
            name, seconds = await anyio.to_thread.run_sync(parent.recv)
            current = _Round(clusters[name], seconds, workload.depth)
            async with anyio.create_task_group() as tasks:
                for _ in range(workload.callers):
                    tasks.start_soon(current.send_from_task, clients[name])
            parent.send(current.finish())

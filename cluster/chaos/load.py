"""Client threads that run workloads and record every operation in a history."""

import random
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Self

from pyredis_cluster.client.protocol.errors import ClientError, ResponseError

from ..errors import ClusterUnready
from .clients import Client, Request, Response, is_rejection
from .history import History, Incident, Operation, Outcome
from .workloads import Workload

RETRY_TIMEOUT_S = 30.0
BATCH_SIZE = 500
_RETRY_PAUSE_S = 0.05
_ids = count(1)


@dataclass(frozen=True, slots=True)
class Recorder:
    """A named client whose operations go into a history."""

    name: str
    client: Client
    history: History

    def execute(self, pipeline: Sequence[Request], *, durable: bool = False) -> list[Operation]:
        """Send the requests, as `Client.execute` does, and record them."""
        pipeline_id = next(_ids) if len(pipeline) > 1 else None
        start_s = self.history.now()
        responses = self.client.execute(pipeline)
        end_s = self.history.now()
        operations = []
        for request, response in zip(pipeline, responses, strict=True):
            outcome, result, error = self._interpret(request, response)
            operation = Operation(
                id=next(_ids),
                client=self.name,
                model=request.model,
                key=request.key,
                function=request.function,
                args=request.args,
                start_s=start_s,
                end_s=end_s,
                outcome=outcome,
                result=result,
                error=error,
                pipeline=pipeline_id,
                node=response.node,
                durable=durable,
            )
            self.history.add(operation)
            operations.append(operation)
        return operations

    def execute_until_ok(self, request: Request) -> Operation:
        """Repeat a request until it succeeds. A write is repeated only if it certainly had no effect.

        Raises:
            ClusterUnready: If it has not succeeded after `RETRY_TIMEOUT_S`, or cannot be repeated.
        """
        deadline_s = time.monotonic() + RETRY_TIMEOUT_S
        while (operation := self.execute([request])[0]).outcome is not Outcome.OK:
            is_unknown_write = operation.outcome is Outcome.UNKNOWN and bool(operation.args)
            if is_unknown_write or time.monotonic() > deadline_s:
                raise ClusterUnready(f"{request.function} of {request.key} did not succeed: {operation.error}")
            time.sleep(_RETRY_PAUSE_S)
        return operation

    def read_all(self, reads: Sequence[Request]) -> list[Operation]:
        """Like `execute_until_ok` for each read, but in pipelines."""
        batches = (reads[first : first + BATCH_SIZE] for first in range(0, len(reads), BATCH_SIZE))
        return [
            operation if operation.outcome is Outcome.OK else self.execute_until_ok(request)
            for batch in batches
            for request, operation in zip(batch, self.execute(batch), strict=True)
        ]

    def _interpret(self, request: Request, response: Response) -> tuple[Outcome, object, str]:
        reply = response.reply
        if is_rejection(reply):
            return Outcome.FAILED, None, str(reply)
        if isinstance(reply, ClientError) and not isinstance(reply, ResponseError):
            return Outcome.UNKNOWN, None, str(reply)
        try:
            return Outcome.OK, request.parse(reply), ""
        except ResponseError, ValueError, TypeError, IndexError:
            detail = f"{self.name} got {reply!r:.200} for {request.function} of {request.key}"
            self.history.add(Incident("unexpected-reply", detail, self.history.now()))
            return Outcome.UNKNOWN, None, f"{reply!r:.200}"


@dataclass(slots=True)
class Worker:
    """One thread of a load. At every tick it sends up to `pipeline_max` requests of one or two of its workloads."""

    recorder: Recorder
    workloads: Sequence[Workload]
    rng: random.Random
    rate_per_s: float
    pipeline_max: int = 1
    busy: threading.Lock = field(default_factory=threading.Lock)

    def run(self, running: threading.Event, stopping: threading.Event) -> None:
        interval_s = (1 + self.pipeline_max) / 2 / self.rate_per_s
        with closing(self.recorder.client):
            # Workers with the same rate tick at the same moments, which makes their operations overlap.
            while not stopping.wait(interval_s - time.monotonic() % interval_s):
                with self.busy:
                    if running.is_set():
                        self.tick()

    def tick(self) -> None:
        """Send one group of requests."""
        chosen = self.rng.choices(self.workloads, k=2)
        sources = self.rng.choices(chosen, k=self.rng.randint(1, self.pipeline_max))
        requests = [workload.generate(self.rng) for workload in sources]
        operations = [operation for part in _split(requests) for operation in self.recorder.execute(part)]
        for workload, operation in zip(sources, operations, strict=True):
            workload.observe(operation)


def _split(requests: Iterable[Request]) -> list[list[Request]]:
    """Group requests into pipelines. The bundled client cannot pipeline a transaction with anything else."""
    pipelines: list[list[Request]] = []
    for request in requests:
        if pipelines and not request.is_transaction and not pipelines[-1][0].is_transaction:
            pipelines[-1].append(request)
        else:
            pipelines.append([request])
    return pipelines


class Load:
    """Runs workers for the duration of a `with` block. `slots` are those that their workloads use."""

    def __init__(self, workers: Sequence[Worker], slots: Iterable[int]) -> None:
        self.slots = frozenset(slots)
        self._workers = workers
        self._running = threading.Event()
        self._stopping = threading.Event()
        self._failures: list[Exception] = []
        self._threads = [
            threading.Thread(target=self._run, args=(worker,), name=worker.recorder.name) for worker in workers
        ]

    def __enter__(self) -> Self:
        self._running.set()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        if self._failures:
            raise self._failures[0]

    def _run(self, worker: Worker) -> None:
        try:
            worker.run(self._running, self._stopping)
        except Exception as error:
            self._failures.append(error)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Wait for the requests in flight, and send no more until the block ends."""
        self._running.clear()
        for worker in self._workers:
            with worker.busy:
                pass
        try:
            yield
        finally:
            self._running.set()

    def final_reads(self) -> list[Request]:
        """Return a read of each key whose state should be checked once the load has ended."""
        workloads = dict.fromkeys(workload for worker in self._workers for workload in worker.workloads)
        return [request for workload in workloads for request in workload.final_reads()]

    def prepare_migration(self, slots: frozenset[int]) -> None:
        """Give slots that are about to move enough data for the move to take a while. By default they have it."""

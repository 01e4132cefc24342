"""Run standalone task queues through the gateway while primaries fail: `python -m tests.chaos.task_queues`.

Each queue's unmodified worker has its own process and database, and gets a few jobs per second. A primary is killed
and restarted every 20 s, and slots migrate, including those of the databases. Every accepted job must be done in the
end, unless it was in flight when its node was killed.
"""

import argparse
import asyncio
import itertools
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import redis
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import pinned_slot_of
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster, Node

KILL_EVERY_S = 20.0
MOVE_EVERY_S = 2.0
MOVED_SLOTS = 500
JOB_EVERY_S = 0.25
REST_S = 60.0
"""The time that workers get to finish the remaining jobs."""
ON_ITS_WAY_S = 0.5
"""Replication is asynchronous, so jobs that were queued or fetched this shortly before a kill may be lost."""
HERE = Path(__file__).parent
JOBS = "tests.chaos.task_queue_jobs"

Send = Callable[[int], object]
"""A function that queues the job with a given number."""


def _celery(url: str) -> tuple[list[str], Send]:
    from tests.chaos import task_queue_jobs as jobs

    command = ["celery", "-A", f"{JOBS}:celery_application", "worker"]
    return [*command, "--pool", "threads", "--concurrency", "2", "--loglevel", "warning"], jobs.celery_note.delay


def _rq(url: str) -> tuple[list[str], Send]:
    from rq import Queue

    from tests.chaos.task_queue_jobs import note

    queue = Queue(connection=redis.Redis.from_url(url))
    worker = ["rq.cli", "worker", "--url", url, "--quiet", "--worker-class", "rq.SimpleWorker"]
    return worker, lambda number: queue.enqueue(note, number)


def _huey(url: str) -> tuple[list[str], Send]:
    from tests.chaos import task_queue_jobs as jobs

    return ["huey.bin.huey_consumer", f"{JOBS}.huey", "--quiet"], jobs.huey_note


def _dramatiq(url: str) -> tuple[list[str], Send]:
    from tests.chaos import task_queue_jobs as jobs

    return ["dramatiq", JOBS, "--processes", "1", "--threads", "2"], jobs.dramatiq_note.send


def _arq(url: str) -> tuple[list[str], Send]:
    from arq import create_pool
    from arq.connections import RedisSettings

    loop = asyncio.new_event_loop()
    pool = loop.run_until_complete(create_pool(RedisSettings.from_dsn(url)))

    def send(number: int) -> None:
        # None means that its watched keys may have changed.
        if loop.run_until_complete(pool.enqueue_job("arq_note", number)) is None:
            raise RuntimeError("enqueue_job returned None")

    return ["arq", f"{JOBS}.ArqWorker"], send


def _channels(url: str) -> tuple[list[str], Send]:
    from tests.chaos import task_queue_jobs as jobs

    loop, layer = asyncio.new_event_loop(), jobs.channel_layer
    message = {"type": "job"}
    return [JOBS], lambda number: loop.run_until_complete(layer.send(jobs.CHANNEL, {**message, "number": number}))


QUEUES: dict[str, Callable[[str], tuple[list[str], Send]]] = {
    "celery": _celery,
    "rq": _rq,
    "huey": _huey,
    "dramatiq": _dramatiq,
    "arq": _arq,
    "channels": _channels,
}
DATABASES = {name: number for number, name in enumerate(QUEUES, start=1)}


class Supervisor:
    """Runs a worker and restarts it when it exits, as systemd or Kubernetes would."""

    def __init__(self, module: list[str], log: Path) -> None:
        self.restarts = 0
        self._command = [sys.executable, "-m", *module]
        self._log = log
        self._process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        with open(self._log, "ab") as out:
            return subprocess.Popen(self._command, stdout=out, stderr=out, cwd=HERE.parents[1])

    def restart_if_exited(self) -> None:
        if self._process.poll() is not None:
            self.restarts += 1
            self._process = self._start()

    def close(self) -> None:
        self._process.terminate()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def run_queue(name: str, seconds: float, directory: Path) -> bool:
    """Feed one queue at QUEUE_URL, print a summary, and return whether it lost only what a crash may lose."""
    done_file, kills_file = directory / f"{name}.done", directory / f"{name}.kills"
    done_file.touch()
    os.environ["QUEUE_DONE"] = str(done_file)
    module, send = QUEUES[name](os.environ["QUEUE_URL"])
    accepted: dict[int, float] = {}
    refused: list[str] = []
    with closing(Supervisor(module, directory / f"{name}.log")) as worker:
        ends = time.monotonic() + seconds
        for number in itertools.count():
            if time.monotonic() > ends:
                break
            try:
                send(number)
                accepted[number] = time.time()
            except Exception as error:  # each library has its own exceptions
                refused.append(repr(error))
            worker.restart_if_exited()
            time.sleep(JOB_EVERY_S)
        missing, deadline = set(accepted), time.monotonic() + REST_S
        while missing and time.monotonic() < deadline:
            worker.restart_if_exited()
            missing = set(accepted) - set(map(int, done_file.read_text().split()))
            time.sleep(0.2)
    kills = [float(line) for line in kills_file.read_text().split()] if kills_file.exists() else []
    lost = {job for job in missing if any(abs(kill - accepted[job]) < ON_ITS_WAY_S for kill in kills)}
    print(
        f"{name}: {len(accepted)} jobs accepted, {len(refused)} refused {refused[:1] or ''}, {len(missing)} not done, "
        f"{len(lost)} of them on their way when their node was killed ({len(kills)} kills); "
        f"{worker.restarts} worker restarts",
        flush=True,
    )
    return bool(accepted) and missing == lost and worker.restarts <= len(kills)


class Disturbance:
    """Kills primaries and migrates slots. The spared node is never killed, because its gateway is in use."""

    def __init__(self, cluster: LocalCluster, spared: Node, directory: Path) -> None:
        self.ended = threading.Event()
        self.moves = self.kills = 0
        self._cluster = cluster
        self._spared = spared
        self._directory = directory

    def run(self) -> None:
        """Inject faults until `ended` is set."""
        names = itertools.cycle(QUEUES)
        kill_at = time.monotonic() + KILL_EVERY_S / 2
        while not self.ended.wait(MOVE_EVERY_S):
            name = next(names)
            with suppress(OperatorError):  # a slot may briefly have no agreed owner
                self._move(pinned_slot_of(DATABASES[name]))
                if time.monotonic() > kill_at:
                    self._kill(self._cluster.primary_for("", DATABASES[name]))
                    kill_at = time.monotonic() + KILL_EVERY_S

    def _move(self, slot: int) -> None:
        """Migrate a range around this slot to another primary."""
        rows = self._spared.call("CLUSTER", "SLOTS")
        _, last, (_, port, owner_id, *_), *_ = next(row for row in rows if row[0] <= slot <= row[1])
        target_id = random.choice([row[2][2] for row in rows if row[2][2] != owner_id])
        owner = next(node for node in self._cluster.nodes if node.port == port)
        last = min(last, slot + MOVED_SLOTS)
        with suppress(OperatorError):  # a migration is already running
            owner.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, last, "NODE", target_id)
            self.moves += 1

    def _kill(self, node: Node) -> None:
        if node is self._spared:
            return
        hit = [name for name, database in DATABASES.items() if self._cluster.primary_for("", database) is node]
        node.kill()
        self.kills += 1
        for name in hit:
            with open(self._directory / f"{name}.kills", "a") as kills:
                kills.write(f"{time.time()}\n")
        try:
            self._cluster.wait_until_ok()
        finally:
            node.restart()
        self._cluster.wait_until_ok()
        if self._spared.call("ROLE")[0] == b"master":
            node.call("CLUSTER", "FAILOVER")  # Keep the data off the gateway's node.


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--queue", choices=QUEUES, help=argparse.SUPPRESS)
    parser.add_argument("--directory", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("queues", nargs="*", default=[*QUEUES])
    options = parser.parse_args()
    if options.queue:
        sys.exit(0 if run_queue(options.queue, options.seconds, options.directory) else 1)
    directory = Path(tempfile.mkdtemp(prefix="task-queues-"))
    with LocalCluster() as cluster:
        gateway = cluster.nodes[-1]
        command = [
            sys.executable,
            "-m",
            __spec__.name,
            "--seconds",
            str(options.seconds),
            "--directory",
            str(directory),
        ]
        queues = []
        for name in options.queues:  # one process each, because the libraries read their URL on import
            url = f"redis://127.0.0.1:{gateway.port + GATEWAY_PORT_OFFSET}/{DATABASES[name]}"
            queues.append(subprocess.Popen([*command, "--queue", name], env={**os.environ, "QUEUE_URL": url}))
        disturbance = Disturbance(cluster, gateway, directory)
        disturbing = threading.Thread(target=disturbance.run)
        disturbing.start()
        time.sleep(options.seconds)
        disturbance.ended.set()
        for queue in queues:
            queue.wait()
        disturbing.join()
    print(f"{disturbance.kills} kills, {disturbance.moves} moves of slots; the workers' logs are in {directory}")
    sys.exit(1 if any(queue.returncode for queue in queues) else 0)


if __name__ == "__main__":
    main()

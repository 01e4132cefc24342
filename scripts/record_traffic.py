"""Record what Celery, RQ, BullMQ and Django send to a server, for `make bench` to replay.

Usage: record_traffic.py REDIS_SERVER DIRECTORY

Each application runs against a temporary server under MONITOR. Its commands are saved as DIRECTORY/NAME.resp. Every
worker stops while jobs are still queued, so no recorded command blocks when it is replayed.
"""

import asyncio
import codecs
import hashlib
import multiprocessing
import os
import re
import socket
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

import hiredis
import redis

JOBS = 100
QUEUED_JOBS = JOBS + 20
PAYLOAD = {"user": 1234, "template": "welcome", "items": list(range(20))}
TIMEOUT_S = 60

SKIPPED = {b"CLIENT", b"HELLO", b"INFO", b"SELECT", b"SUBSCRIBE", b"PSUBSCRIBE", b"UNSUBSCRIBE", b"PUNSUBSCRIBE"}
"""Commands about the connection or the server, which one replaying connection cannot stand in for."""


def run_celery(port: int) -> None:
    import celery
    from celery.signals import task_postrun

    url = f"redis://127.0.0.1:{port}"
    app = celery.Celery(broker=url, backend=url)
    finished = []

    @app.task(name="count")
    def task(payload: dict[str, object]) -> int:
        return len(payload)

    @task_postrun.connect(weak=False)
    def stop_after_last_job(task_id: str, **_: object) -> None:
        finished.append(app.AsyncResult(task_id).get(disable_sync_subtasks=False))
        if len(finished) == JOBS:
            os._exit(0)

    for _ in range(QUEUED_JOBS):
        task.delay(PAYLOAD)
    app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "--without-gossip", "--loglevel=ERROR"])


def run_rq(port: int) -> None:
    import rq

    queue = rq.Queue(connection=redis.Redis(port=port))
    for _ in range(QUEUED_JOBS):
        queue.enqueue(len, PAYLOAD)
    worker = rq.SimpleWorker([queue], connection=queue.connection)
    worker.teardown = lambda: os._exit(0)  # With some versions of redis-py, it waits forever for its pub/sub thread.
    worker.work(burst=True, max_jobs=JOBS, logging_level="ERROR")


def run_bullmq(port: int) -> None:
    import bullmq

    async def process(job: bullmq.Job, token: str) -> int:
        if int(job.id) > JOBS:
            os._exit(0)
        return len(job.data)

    async def main() -> None:
        options = {"connection": f"redis://127.0.0.1:{port}"}
        queue = bullmq.Queue("mail", options)
        for _ in range(QUEUED_JOBS):
            await queue.add("count", PAYLOAD)
        bullmq.Worker("mail", process, options)
        await asyncio.sleep(TIMEOUT_S)

    asyncio.run(main())


def run_django(port: int) -> None:
    """Use the cache and the cached sessions as a page view does."""
    from django.conf import settings

    backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://127.0.0.1:{port}"}
    settings.configure(SECRET_KEY="benchmark", CACHES={"default": backend})
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache

    session_keys: dict[int, str | None] = defaultdict(lambda: None)
    for view in range(JOBS):
        session = SessionStore(session_keys[view % 20])
        session["views"] = session.get("views", 0) + 1
        session.save()
        session_keys[view % 20] = session.session_key
        cache.get_or_set(f"page:{view % 30}", "<p>text</p>" * 200)
        cache.get_many([f"product:{view + offset}" for offset in range(5)])
        cache.set_many({f"product:{view + offset}": PAYLOAD for offset in range(2)})
        cache.add("views", 0)
        cache.incr("views")


APPLICATIONS = {"Celery": run_celery, "RQ": run_rq, "BullMQ": run_bullmq, "Django": run_django}


def record(application: Callable[[int], None], port: int) -> Iterator[list[bytes]]:
    """Run an application, and yield its commands in the order in which they took effect."""
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as monitor, monitor.makefile("rb") as lines:
        monitor.sendall(b"FLUSHALL\r\nSCRIPT FLUSH\r\nMONITOR\r\n")
        for _ in range(3):
            next(lines)
        process = multiprocessing.Process(target=application, args=(port,), daemon=True)
        process.start()
        process.join(TIMEOUT_S)
        if process.exitcode != 0:
            sys.exit(f"{application.__name__} failed with exit code {process.exitcode}")
        redis.Redis(port=port).echo("end")
        transactions: dict[bytes, list[list[bytes]]] = defaultdict(list)
        loaded: set[bytes] = set()
        for line in lines:
            client = line.split()[2]
            args = [codecs.escape_decode(text)[0] for text in re.findall(rb'"((?:[^"\\]|\\.)*)"', line)]
            name = args[0].upper()
            if args == [b"ECHO", b"end"]:
                return
            if name == b"SCRIPT":
                loaded.add(hashlib.sha1(args[-1]).hexdigest().encode())
            has_failed = name == b"EVALSHA" and args[1] not in loaded
            if client != b"lua]" and name not in SKIPPED and not has_failed:
                # Transactions are kept together, because all commands are replayed on one connection.
                transactions[client].append(args)
                if name in (b"EXEC", b"DISCARD") or transactions[client][0][0].upper() != b"MULTI":
                    yield from transactions.pop(client)


def main(redis_server: str, directory: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [os.path.abspath(redis_server), "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    with tempfile.TemporaryDirectory() as home, subprocess.Popen(command, cwd=home, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None
            next(line for line in server.stdout if b"Ready to accept" in line)
            for name, application in APPLICATIONS.items():
                commands = [hiredis.pack_command(tuple(args)) for args in record(application, port)]
                (directory / f"{name}.resp").write_bytes(b"".join(commands))
                print(f"{name}: {len(commands)} commands")
        finally:
            server.kill()


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))

"""The fault sweep finds reported bugs of other projects, without being told where, and passes where they are fixed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.requirements import require

pytestmark = pytest.mark.requires("old-releases")

TIMEOUT_S = 400
HEADER = """
import asyncio, contextlib, types
import pytest, redis, redis.asyncio

pytestmark = pytest.mark.redis_faults(hold_s=0.5)
"""

# redis/redis-py#3554 was closed without a change. The remedy is a client that does not resend.
DUPLICATE_WRITE = """
def test(redis_node, redis_faults):
    with redis.Redis(redis_node.host, redis_node.port, socket_timeout=1, %s) as client:
        with redis_faults:
            client.xadd("orders", {"item": "apple"})
    assert redis_node.call("XLEN", "orders") <= 1
"""

# redis/redis-py#2624
FOREIGN_REPLY = """
@pytest.mark.asyncio
async def test(redis_node, redis_faults):
    async with redis.asyncio.Redis.from_url(redis_node.url) as client:
        await client.mset({"ada": "ada", "bob": "bob"})
        with redis_faults:
            for user in ("ada", "bob"):
                with contextlib.suppress(TimeoutError):
                    assert await asyncio.wait_for(client.get(user), 0.2) == user.encode()
"""

# rq/rq#1716. The fix keeps a dequeued job in an intermediate list.
LOST_JOB = """
import rq

def test(redis_node, redis_faults):
    with redis.Redis.from_url(redis_node.url, socket_timeout=1) as client:
        queue = rq.Queue(connection=client)
        job = queue.enqueue("time.time")
        taken = None
        with redis_faults:
            taken = rq.Queue.dequeue_any([queue], None, connection=client)
        listed = [each for key in client.scan_iter(_type="list") for each in client.lrange(key, 0, -1)]
        assert taken or job.id.encode() in listed
"""

# long2ice/fastapi-limiter#32
MISSING_SCRIPT = """
from fastapi import FastAPI, Request, Response
from fastapi_limiter import FastAPILimiter
from fastapi_limiter.depends import RateLimiter

@pytest.mark.asyncio
async def test(async_redis_client, redis_faults):
    await FastAPILimiter.init(async_redis_client)
    limit = RateLimiter(times=100, seconds=60)
    request = Request({"type": "http", "app": FastAPI(), "path": "/", "headers": [], "client": ("ada", 1)})
    with redis_faults:
        await limit(request, Response())
    await limit(request, Response())
"""


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("code", "releases", "finding"),
    [
        pytest.param(DUPLICATE_WRITE % "", [], "lose-reply:1", id="duplicate-write"),
        pytest.param(DUPLICATE_WRITE % "retry=None", [], None, id="duplicate-write-fixed"),
        pytest.param(FOREIGN_REPLY, ["redis==4.5.1", "async-timeout"], "hold-request:1", id="foreign-reply"),
        pytest.param(FOREIGN_REPLY, ["redis==4.5.5", "async-timeout"], None, id="foreign-reply-fixed"),
        pytest.param(LOST_JOB, ["rq==1.11.1"], "unreachable:2", id="lost-job"),
        pytest.param(LOST_JOB, [], None, id="lost-job-fixed"),
        pytest.param(MISSING_SCRIPT, ["fastapi-limiter==0.1.5", "fastapi"], "flush-scripts:1", id="missing-script"),
        pytest.param(MISSING_SCRIPT, ["fastapi-limiter==0.1.6", "fastapi"], None, id="missing-script-fixed"),
    ],
)
def test_the_sweep_tells_a_bug_from_its_fix(
    tmp_path: Path, code: str, releases: list[str], finding: str | None
) -> None:
    (tmp_path / "test_bug.py").write_text(HEADER + code)
    path = os.pathsep.join(f"{require('old-releases')}/{name}" for name in (*releases, "pytest-asyncio"))
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-o", "redis_client_timeout=1"]
    environment = {**os.environ, "PYTHONPATH": path}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (f"--redis-fault {finding}\n" if finding else "1 passed") in done.stdout, done.stdout + done.stderr

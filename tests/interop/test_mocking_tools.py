"""The fixtures beside pyfakefs, freezegun, time-machine and mocks, each in a new process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.docs import BLOCKS

MOCKED = """
import contextlib, os, tempfile
from unittest import mock
import freezegun, pytest, time_machine

BROKEN = '''time.sleep time.monotonic socket.socket socket.socketpair select.poll subprocess.Popen os.kill os.getpid
    os.read os.posix_spawn builtins.open threading.Thread shutil.rmtree pickle.dumps psutil.Process'''.split()

@contextlib.contextmanager
def break_everything():
    with contextlib.ExitStack() as stack:
        with tempfile.TemporaryDirectory() as deleted:
            stack.enter_context(contextlib.chdir(deleted))
        stack.enter_context(mock.patch.dict(os.environ, {"PYTHONHOME": "/nowhere"}, clear=True))
        for name in BROKEN:
            stack.enter_context(mock.patch(name, side_effect=AssertionError(name)))
        yield

def exercise(factory):
    from pyredis_cluster.testing import ClusterUnready
    cluster = factory(shards=2, replicas=0)
    node = cluster.primary_for("a")
    node.call("SET", "a", 1, "EX", 1000)
    cluster.elapse(1000)
    assert node.call("DBSIZE") == 0
    node.kill()
    with pytest.raises(ClusterUnready):
        cluster.wait_until_ok(0.1)
    assert "last log lines" in cluster.describe()
    cluster.reset()
    assert "Ready to accept" in node.log
    cluster.stop()

def test_mocks(redis_cluster_factory):
    with freezegun.freeze_time("2001-01-01"), break_everything():
        exercise(redis_cluster_factory)

def test_fake_files(fs, redis_cluster_factory):
    with time_machine.travel(0, tick=False):
        exercise(redis_cluster_factory)

@pytest.mark.parametrize("again", range(2))
def test_fake_files_and_a_client(fs, redis_client, again):
    assert redis_client.incr("runs") == 1
"""
LATE_IMPORT = """
import pytest
from pyredis_cluster import client, gossip, node  # The finder of an editable install needs the real files.

@pytest.mark.parametrize("again", range(2))
def test_it(fs, again):
    from pyredis_cluster.testing import LocalNode
    with LocalNode() as node:
        assert node.call("PING") == b"PONG"
"""
FOLLOWING = """
import time
from datetime import UTC, datetime, timedelta
import freezegun, pytest, time_machine

START = datetime.fromtimestamp(10**9, UTC)
pytestmark = pytest.mark.parametrize("travel", [freezegun.freeze_time, time_machine.travel])

@pytest.fixture
def anyio_backend():
    return "asyncio"

def test_stopped(travel, redis_client, redis_cluster_client):
    for client in (redis_client, redis_cluster_client):
        with travel(START, tick=False) as clock:
            client.set("a", 1, ex=1000)
            clock.move_to(START + timedelta(seconds=900))
            assert client.pipeline().pttl("a").execute() == [100_000]
        assert client.get("a") is None

def test_explicit_changes(travel, redis_node, redis_client):
    with travel(START, tick=False) as clock:
        redis_node.set_time(1000)
        assert redis_client.time()[0] == 1000
        redis_node.reset()
        assert redis_client.time()[0] == 10**9
        clock.move_to(START + timedelta(seconds=50))
        redis_node.elapse(10)
        assert redis_client.time()[0] == 10**9 + 60
        clock.move_to(START + timedelta(seconds=55))
        assert int(redis_node.call("TIME")[0]) == 10**9 + 65

def test_worker_threads(travel, redis_client):
    from concurrent.futures import ThreadPoolExecutor
    steps = [*range(1, 150)]

    def work():
        while steps:
            redis_client.ping()

    with travel(START, tick=False) as clock, ThreadPoolExecutor() as pool:
        redis_client.set("a", 1, ex=1000)
        workers = [pool.submit(work) for _ in range(3)]
        errors = []
        while steps:
            clock.move_to(START + timedelta(seconds=(step := steps.pop(0))))
            errors.append(redis_client.pttl("a") - (1000 - step) * 1000)
    assert not any(errors + [worker.result() for worker in workers])

def test_auto_tick(travel, redis_node):
    from pyredis_cluster import ClusterClient  # redis-py reads the mocked clock itself.
    with ClusterClient(redis_node.url) as client, freezegun.freeze_time(START, auto_tick_seconds=10):
        client.set("a", 1, ex=1000)
        assert client.pttl("a") == 1_000_000
        time.time()
        assert client.pttl("a") == 990_000

@pytest.mark.anyio
async def test_bundled_clients(travel, redis_node):
    from pyredis_cluster import AsyncioClusterClient, ClusterClient
    async with AsyncioClusterClient(redis_node.url) as tasks:
        with ClusterClient(redis_node.url) as threads, travel(START, tick=False) as clock:
            threads.set("a", 1, ex=1000)
            clock.move_to(START + timedelta(seconds=900))
            assert await tasks.pttl("a") == 100_000

def test_ordinary_mock(travel, redis_client):
    from unittest.mock import patch
    with patch("time.time"):
        assert redis_client.time()[0] > 10**9

def test_factory(travel, fs, redis_cluster_factory):
    import redis
    with travel(START, tick=False), redis.Redis.from_url(redis_cluster_factory(1, 0).gateway_url) as client:
        assert client.time() == (10**9, 0)

def test_running(travel, redis_client, redis_node):
    with travel(START, tick=True):
        assert (10**9 - 1, 0) < redis_client.time() < redis_client.time() < (10**9 + 1000, 0)
        redis_node.elapse(2000)
        assert redis_client.time()[0] > 10**9 + 1000
    assert int(time.time()) <= redis_client.time()[0] <= time.time()

@pytest.mark.anyio
async def test_async(travel, async_redis_client, async_redis_cluster_client):
    for client in (async_redis_client, async_redis_cluster_client):
        with travel(START, tick=False):
            assert await client.xadd("stream", {"a": 1}) == b"1000000000000-0"
"""
UNRELATED = """
import sys, freezegun

def test_it():
    with freezegun.freeze_time("2001-01-01"):
        assert "pyredis_cluster.testing.plugin" in sys.modules
    assert not {"trio", "redis", "psutil"} & set(sys.modules)
"""
DJANGO_SETTINGS = """
SECRET_KEY = "test"
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": "redis://127.0.0.1:1"}}
"""
WORKERS = """
import pathlib, time

class First(CacheTestCase):
    def test_it(self):
        self.assertTrue(cache.add("owner", os.getpid()))
        pathlib.Path(f"{os.getpid()}.worker").touch()
        for _ in range(1200):
            if len([*pathlib.Path().glob("*.worker")]) == 2:
                return self.assertEqual(cache.get("owner"), os.getpid())
            time.sleep(0.05)
        self.fail("the other worker did not run")

class Second(First):
    pass
"""


def run(directory: Path, code: str, *arguments: str) -> None:
    (directory / "test_it.py").write_text(code)
    command = [sys.executable, "-m", *arguments]
    plugins = "-p pyredis_cluster -p pyfakefs.pytest_plugin"
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": plugins}
    done = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, timeout=200, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("name", ["mocks", "fake_files"])
def test_nodes_start_and_obey_whatever_is_mocked(tmp_path: Path, name: str) -> None:
    run(tmp_path, MOCKED, "pytest", "-k", f"test_{name}")


def test_the_package_can_be_imported_on_a_fake_file_system(tmp_path: Path) -> None:
    run(tmp_path, LATE_IMPORT, "pytest")


def test_the_data_clock_follows_the_mocked_time(tmp_path: Path) -> None:
    run(tmp_path, FOLLOWING, "pytest", "-p", "anyio", "-o", "redis_follow_time=true", "-o", "redis_cluster_replicas=0")


def test_an_unrelated_test_imports_nothing(tmp_path: Path) -> None:
    run(tmp_path, UNRELATED, "pytest")


def test_djangos_parallel_workers_have_their_own_data(tmp_path: Path) -> None:
    (recipe,) = (block.code for block in BLOCKS if "class CacheTestCase" in block.code)
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS)
    run(tmp_path, recipe + WORKERS, "django", "test", "--settings=settings", "--parallel=2")

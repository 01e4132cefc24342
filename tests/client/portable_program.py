"""Use each client on the cluster at the URL in argv[1], on Windows or without the APIs that it lacks.

The recipes and the pytest plugin, which pytest loads wherever the package is installed, must work there too.
"""

import os
import select
import shutil
import signal
import socket
import sys
import tempfile
from functools import partial
from importlib import import_module
from pathlib import Path
from types import ModuleType, SimpleNamespace

import trio  # Trio has its own backend for each platform, and chooses one on import.

MISSING = {
    select: ("poll", "POLL", "epoll", "EPOLL", "kqueue"),
    os: (
        *("fork", "register_at_fork", "getuid", "geteuid", "setsid", "killpg", "sched_", "uname", "pipe2", "eventfd"),
        *("fdatasync", "O_CLOEXEC", "O_DIRECTORY", "O_NONBLOCK", "WNOHANG", "getloadavg"),
    ),
    signal: ("SIGKILL", "SIGHUP", "SIGUSR", "SIGSTOP", "SIGCONT", "SIGCHLD", "SIGPIPE", "alarm", "setitimer"),
    socket: ("TCP_KEEP", "TCP_USER_TIMEOUT", "MSG_DONTWAIT", "MSG_NOSIGNAL", "SO_REUSEPORT", "AF_UNIX"),
}

if sys.platform != "win32":
    trio._core._io_epoll.select = SimpleNamespace(**vars(select))
    socket.socketpair = partial(socket.socketpair, socket.AF_UNIX)  # Windows has one too, built on TCP.
    # The standard library of Linux uses some of the missing names, which that of Windows does not.
    shutil.os = SimpleNamespace(**vars(os))
    os.process_cpu_count = os.cpu_count
    for name in ("fcntl", "resource", "termios", "pwd", "grp", "pty", "tty", "syslog", "psutil"):
        sys.modules[name] = None
    for module, prefixes in MISSING.items():
        for name in [name for name in dir(module) if name.startswith(prefixes)]:
            delattr(module, name)
    for name in [name for name in sys.modules if name.partition(".")[0] in ("selectors", "asyncio")]:
        del sys.modules[name]
    import_module("asyncio")
    del os.sysconf, os.sysconf_names  # asyncio needs them on import.

import asyncio  # noqa: E402

import pyredis_cluster  # noqa: E402
import pytest  # noqa: E402
from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient, recipes  # noqa: E402
from redis.cache import CacheConfig  # noqa: E402

URL = sys.argv[1] + "?socket_timeout=30&socket_connect_timeout=30"
LARGE = b"x" * 4_000_000  # more than the socket buffers hold
PROJECT_TESTS = """
import pytest

@pytest.mark.parametrize("name", ["redis_cluster", "redis_node"])
def test_fixture_explains_itself(request, name):
    with pytest.raises(ImportError, match="need Linux or macOS"):
        request.getfixturevalue(name)
"""


def use_blocking_client() -> None:
    with ClusterClient.from_url(URL, protocol=3, cache_config=CacheConfig()) as client:
        assert client.set("a", LARGE)
        assert client.mset({"a": 1, "b": LARGE})
        assert client.mget("a", "b") == [b"1", LARGE]
        assert [client.get("missing"), client.get("missing")] == [None, None]
        with client.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.ssubscribe("news")
            assert subscriber.get_message(timeout=0.01) is None
            client.spublish("news", "hello")
            assert subscriber.get_message(timeout=30)["data"] == b"hello"


async def use_async_client(kind: type[AsyncioClusterClient | TrioClusterClient]) -> None:
    async with kind.from_url(URL) as client:
        assert await client.mset({"a": 1, "b": 2})
        assert await client.mget("a", "b") == [b"1", b"2"]


def use_recipes() -> None:
    with ClusterClient.from_url(URL) as client:
        client.flushall()
        assert recipes.TokenBucket(client, limit=100, period=3600).hit("user:7").remaining == 99


def use_pytest_plugin() -> None:
    """A project's other tests run, and one that needs a node says why it cannot have one."""
    sys.modules["psutil"] = sys.modules.get("psutil") or ModuleType("psutil")  # It can be imported on Windows.
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "pytest.ini").touch()
        Path(directory, "test_project.py").write_text(PROJECT_TESTS)
        plugins = ["-p", "pyredis_cluster.testing.plugin", "-p", "no:cacheprovider", "--assert=plain"]
        assert pytest.main([directory, "-q", *plugins]) == 0


use_blocking_client()
with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
    runner.run(use_async_client(AsyncioClusterClient))
trio.run(use_async_client, TrioClusterClient)
use_recipes()
assert "pyredis_cluster.client.api.tracing" not in sys.modules
for package in (pyredis_cluster, recipes):
    assert all(getattr(package, name) for name in package.__all__)
use_pytest_plugin()

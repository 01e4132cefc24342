"""Use each client on the cluster at the URL in argv[1], without the APIs that Windows lacks."""

import os
import select
import signal
import socket
import sys

import trio  # Trio has its own backend for each platform, and chooses one on import.

for name in ("fcntl", "resource", "termios", "pwd", "grp", "pty", "tty", "syslog", "psutil"):
    sys.modules[name] = None
epoll = select.epoll
for module, prefixes in (
    (select, ("poll", "POLL", "epoll")),
    (os, ("fork", "register_at_fork", "getuid", "geteuid", "setsid", "killpg", "sched_", "uname", "pipe2", "eventfd")),
    (signal, ("SIGKILL", "SIGHUP", "SIGUSR", "SIGSTOP", "alarm", "setitimer")),
    (socket, ("TCP_KEEP", "TCP_USER_TIMEOUT", "MSG_DONTWAIT", "MSG_NOSIGNAL", "SO_REUSEPORT")),
):
    for name in [name for name in dir(module) if name.startswith(prefixes)]:
        delattr(module, name)
for name in [name for name in sys.modules if name.partition(".")[0] in ("selectors", "asyncio")]:
    del sys.modules[name]

import asyncio  # noqa: E402

from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient  # noqa: E402
from redis.cache import CacheConfig  # noqa: E402

URL = sys.argv[1] + "?socket_timeout=30&socket_connect_timeout=30"
LARGE = b"x" * 4_000_000  # more than the socket buffers hold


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


use_blocking_client()
asyncio.run(use_async_client(AsyncioClusterClient))
select.epoll = epoll  # for Trio's Linux backend
trio.run(use_async_client, TrioClusterClient)
assert "pyredis_cluster.client.api.tracing" not in sys.modules

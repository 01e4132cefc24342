"""Slow servers, silent addresses and frozen clocks, with each kind of client."""

import asyncio
import socket
import threading
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any
from unittest.mock import patch

import pytest
import redis
from pyredis_cluster import AsyncioClusterClient, AsyncioRingClient, RingClient, TrioRingClient
from pyredis_cluster.recipes import FixedWindow

from tests.support.clients import CLIENTS, Awaited, Driver
from tests.support.processes import Processes, ServerProcess

pytestmark = pytest.mark.system

HOST = "127.0.0.1"
PATIENT = {"socket_timeout": 30, "socket_connect_timeout": 30}
PIECES, PIECE_S = 50, 0.05


@pytest.fixture(scope="module")
def server(module_processes: Processes) -> ServerProcess:
    return module_processes.node()


@pytest.fixture(params=CLIENTS)
async def driver(request: pytest.FixtureRequest, asyncio_loop: asyncio.AbstractEventLoop) -> AsyncIterator[Driver]:
    driver = Driver(request.param, None, asyncio_loop)
    yield driver
    await driver.close()


@contextmanager
def trickling_server(name: str, pieces: int) -> Iterator[str]:
    """Yield the URL of a server that sends this many of a reply's PIECES bytes one by one."""

    def serve() -> None:
        with suppress(OSError), listener.accept()[0] as connection:
            for reply in (b":1\r\n", b"$%d\r\n" % (PIECES - 2)):
                connection.recv(1000)
                connection.sendall(reply)
            for byte in (b"x" * (PIECES - 2) + b"\r\n")[:pieces]:
                time.sleep(PIECE_S)
                connection.sendall(bytes([byte]))
            connection.recv(1)

    with socket.create_server((HOST, 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"redis://{HOST}:{listener.getsockname()[1]}?name={name}"


def open_ring(driver: Driver, urls: list[str], timeout_s: float) -> Any:
    """Return a client that sends no commands of its own to find the topology."""
    kind = {"blocking": RingClient, "asyncio": AsyncioRingClient, "trio": TrioRingClient}[driver.kind]
    driver.opened.append(kind(urls, socket_timeout=timeout_s, socket_connect_timeout=30))
    return Awaited(driver.opened[-1], driver.call)


@pytest.mark.exhaustive
@pytest.mark.parametrize("servers", [1, 2])
async def test_reply_that_keeps_arriving_outlasts_the_socket_timeout(driver: Driver, servers: int) -> None:
    with trickling_server("a", PIECES) as first, trickling_server("b", PIECES) as second:
        client = open_ring(driver, [first, second][:servers], 0.8 * PIECES * PIECE_S)
        assert str(await client.echo("x", target_nodes="all")).count("x") == servers * (PIECES - 2)


@contextmanager
def frozen_clocks() -> Iterator[None]:
    """Do to the clocks of asyncio and Trio what freezegun does."""
    with (
        patch("time.monotonic", return_value=time.monotonic()),
        patch("trio._core._run.perf_counter", return_value=time.perf_counter()),
    ):
        yield


async def test_reply_that_stalls_times_out_under_a_frozen_clock(driver: Driver) -> None:
    with trickling_server("a", 2) as url, frozen_clocks(), pytest.raises(redis.TimeoutError):
        await open_ring(driver, [url], 0.2).getdel("key")


async def test_get_message_times_out_under_a_frozen_clock(driver: Driver, server: ServerProcess) -> None:
    client = driver.client(startup_nodes=[(HOST, server.port)], **PATIENT)
    messages = Awaited(client.wrapped.pubsub(ignore_subscribe_messages=True), driver.call)
    driver.opened.append(messages.wrapped)
    with frozen_clocks():
        await messages.subscribe("news")
        assert await messages.get_message(timeout=0.2) is None


async def test_lock_times_out_under_a_frozen_clock(driver: Driver, server: ServerProcess) -> None:
    client = driver.client(startup_nodes=[(HOST, server.port)], **PATIENT)
    await client.set("lock", "taken")
    with frozen_clocks():
        assert not await driver.call(client.wrapped.lock("lock", blocking_timeout=0.3).acquire)


@pytest.mark.parametrize("driver", ["asyncio", "trio"], indirect=True)
async def test_async_recipe_gives_up_under_a_frozen_clock(driver: Driver) -> None:
    with socket.create_server((HOST, 0)) as silent, frozen_clocks():
        client = driver.client(startup_nodes=[silent.getsockname()], socket_timeout=None, socket_connect_timeout=None)
        assert await driver.call(FixedWindow(client.wrapped, limit=1, period=1, on_outage="open").hit, "key")


async def test_second_address_of_a_name_is_tried_if_the_first_is_silent(driver: Driver, server: ServerProcess) -> None:
    resolve = socket.getaddrinfo
    with socket.create_server((HOST, 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        both = [resolve(HOST, port, type=socket.SOCK_STREAM)[0] for port in (full.getsockname()[1], server.port)]
        with patch("socket.getaddrinfo", return_value=both):
            client = driver.client(startup_nodes=[("two.example", server.port)], socket_connect_timeout=2)
            assert await client.ping()


@pytest.mark.parametrize("host", [HOST, "localhost"])
def test_asyncio_client_connects_to_a_url_without_the_default_executor(server: ServerProcess, host: str) -> None:
    async def main() -> None:
        with ThreadPoolExecutor() as unusable:
            asyncio.get_running_loop().set_default_executor(unusable)
        async with AsyncioClusterClient(f"redis://{host}:{server.port}?decode_responses=yes", **PATIENT) as client:
            assert await client.echo("hello") == "hello"

    asyncio.run(main())

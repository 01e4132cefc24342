"""The commands that a node accepts while it is busy with a script reach it, whatever state the client is in."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.connection import Connection
from redis import exceptions

from tests.client.conftest import TestCluster
from tests.support.clients import CLIENTS, Driver
from tests.support.processes import Processes, wait_until

FOREVER = "while true do end"
LIBRARY = (
    "#!lua name=busy\n"
    f"redis.register_function{{function_name='forever', callback=function() {FOREVER} end, flags={{'no-writes'}}}}"
)
PATIENT = {"socket_timeout": 60, "socket_connect_timeout": 60}


@pytest.fixture(params=CLIENTS)
async def driver(request: pytest.FixtureRequest, asyncio_loop: asyncio.AbstractEventLoop) -> AsyncIterator[Driver]:
    driver = Driver(request.param, None, asyncio_loop)
    yield driver
    await driver.close()


@contextmanager
def keep_busy(port: int, *command: Any) -> Iterator[Connection]:
    """Yield the connection that waits for a script, once its node is busy."""
    with Connection("127.0.0.1", port, 60_000) as caller, Connection("127.0.0.1", port, 60_000) as other:
        caller.call("CONFIG", "SET", "busy-reply-threshold", 10)
        caller.send(*command)
        wait_until(lambda: isinstance(other.pipeline([["PING"]])[0], ResponseError), "the node is busy")
        yield caller


@pytest.mark.parametrize("seed_index", [0, 1], ids=["through the busy node", "through another"])
async def test_new_client_kills_a_script_in_a_cluster(driver: Driver, our_nodes: TestCluster, seed_index: int) -> None:
    client = driver.client(startup_nodes=[our_nodes.addresses[seed_index]], client_name="operator", **PATIENT)
    with keep_busy(our_nodes.ports[0], "EVAL", FOREVER, 0) as caller:
        await client.connect()
        with pytest.raises(exceptions.ResponseError, match="only call SCRIPT KILL"):
            await client.function_kill()
        assert await client.script_kill() is True
        assert "killed" in str(caller.receive())
    with pytest.raises(exceptions.ResponseError, match="NOTBUSY"):
        await client.script_kill()
    assert await client.client_getname() in ("operator", b"operator")


async def test_client_without_free_connections_kills_a_function_on_a_replica(
    driver: Driver, our_nodes: TestCluster
) -> None:
    client = driver.client(startup_nodes=our_nodes.addresses, read_from="replica", max_connections=1, **PATIENT)
    await client.function_load(LIBRARY, replace=True)
    for port in our_nodes.ports[0], our_nodes.ports[3]:
        with our_nodes.node(port) as node:
            wait_until(lambda: node.call("FUNCTION", "LIST"), "the node has the library")
    _, watching = driver.pipeline(client, transaction=True)
    await watching.watch("b")  # This takes the only connection to the first primary.
    for port in our_nodes.ports[0], our_nodes.ports[3]:
        with keep_busy(port, "FCALL_RO", "forever", 0) as caller:
            assert await client.function_kill() in (True, b"OK")
            assert "killed" in str(caller.receive())
    await watching.reset()


async def test_new_client_inspects_kills_and_stops_a_standalone_server(driver: Driver, processes: Processes) -> None:
    server = processes.node(save="")
    server.call("FUNCTION", "LOAD", LIBRARY)
    client = driver.client(startup_nodes=[("127.0.0.1", server.port)], db=1, **PATIENT)
    with keep_busy(server.port, "FCALL", "forever", 0) as caller:
        assert "forever" in str(await client.function_stats())
        await client.function_kill()
        assert "killed" in str(caller.receive())
    client = driver.client(startup_nodes=[("127.0.0.1", server.port)], **PATIENT)
    with keep_busy(server.port, "EVAL", f"redis.call('SET', 'k', 1) {FOREVER}", 0):
        with pytest.raises(exceptions.ResponseError, match="UNKILLABLE"):
            await client.script_kill()
        await client.shutdown(nosave=True)
    wait_until(lambda: server.process.poll() is not None, "the server has exited")

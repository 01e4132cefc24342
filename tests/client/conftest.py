"""A shared cluster of three primaries with one replica each.

A test that uses `cluster` or `own_cluster` runs on our nodes, and again on Redis in `make test-interop`.
"""

import asyncio
import subprocess
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.client.transport.socket_stream import Address
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from tests.support.clients import CLIENTS, Driver
from tests.support.processes import ForkedNode, free_port

READY_TIMEOUT_S = 60.0
NODE_TIMEOUT_MS = 1000
OUR_SERVER = "pyredis-node"
SERVERS = [OUR_SERVER, pytest.param("redis-server", marks=pytest.mark.requires("redis-server"))]


@dataclass
class TestCluster:
    """The processes of a cluster; the first three ports are primaries."""

    __test__ = False
    server: str
    directory: Path
    ports: list[int]
    processes: dict[int, subprocess.Popen[bytes] | ForkedNode] = field(default_factory=dict)

    @property
    def addresses(self) -> list[Address]:
        return [("127.0.0.1", port) for port in self.ports]

    def start_node(self, port: int) -> None:
        home = self.directory / str(port)
        home.mkdir(exist_ok=True)
        arguments = [
            *("--port", str(port), "--bind", "127.0.0.1", "--dir", str(home)),
            *("--cluster-enabled", "yes", "--cluster-node-timeout", str(NODE_TIMEOUT_MS)),
            *(("--cluster-durability", "async") if self.server == OUR_SERVER else ()),
            *("--save", "", "--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"),
            # CLUSTER SLOTS leaves replicas out until their first replicated byte, such as a ping.
            *("--repl-ping-replica-period", "1"),
        ]
        if self.server == OUR_SERVER:
            self.processes[port] = ForkedNode([*arguments, "--cluster-migrate-key-by-key", "yes"], home / "log")
        else:
            with open(home / "log", "ab") as log:
                self.processes[port] = subprocess.Popen([self.server, *arguments], stdout=log, stderr=log)

    def node(self, port: int) -> Connection:
        return Connection("127.0.0.1", port)

    def is_responding(self, port: int) -> bool:
        try:
            with self.node(port) as node:
                return bool(node.call("PING") == b"PONG")
        except ClientError:
            return False

    def wait_until(self, condition: Callable[[], bool], what: str) -> None:
        """Poll a condition, and fail the test after READY_TIMEOUT_S."""
        deadline = time.monotonic() + READY_TIMEOUT_S
        while not condition():
            if time.monotonic() > deadline:
                pytest.fail(f"not within {READY_TIMEOUT_S} s: {what}")
            time.sleep(0.02)

    def form(self) -> None:
        """Start the nodes and form a cluster, as `redis-cli --cluster create` does."""
        for port in self.ports:
            self.start_node(port)
        for port in self.ports:
            self.wait_until(lambda port=port: self.is_responding(port), f"node {port} answers")  # type: ignore[misc]
        share = SLOT_COUNT // 3
        for index, port in enumerate(self.ports):
            with self.node(port) as node:
                node.call("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
                if index < 3:
                    last = SLOT_COUNT - 1 if index == 2 else (index + 1) * share - 1
                    node.call("CLUSTER", "ADDSLOTSRANGE", index * share, last)
        for port in self.ports[1:]:
            with self.node(self.ports[0]) as node:
                node.call("CLUSTER", "MEET", "127.0.0.1", port)
        for port in self.ports:
            self.wait_until(lambda port=port: self.known_nodes(port) == 6, f"{port} knows all")  # type: ignore[misc]
        for port, primary in zip(self.ports[3:], self.ports[:3], strict=True):
            with self.node(port) as node, self.node(primary) as other:
                node.call("CLUSTER", "REPLICATE", other.call("CLUSTER", "MYID"))
        self.wait_until(self.is_ok, "all nodes are ok and all replicas online")

    def known_nodes(self, port: int) -> int:
        with self.node(port) as node:
            nodes: bytes = node.call("CLUSTER", "NODES")
        return sum(b"handshake" not in line for line in nodes.splitlines())

    def is_ok(self) -> bool:
        linked = 0
        for port in self.ports:
            with self.node(port) as node:
                if b"cluster_state:ok" not in node.call("CLUSTER", "INFO"):
                    return False
                if len(node.call("CLUSTER", "SLOTS")) < 3 or len(node.call("CLUSTER", "SLOTS")[0]) < 4:
                    return False
                linked += b"master_link_status:up" in node.call("INFO", "replication")
        return linked == 3

    def kill(self, port: int) -> None:
        """Kill a node with SIGKILL. `start_node` restarts it."""
        self.processes[port].kill()
        self.processes[port].wait(timeout=10)

    def stop(self) -> None:
        for process in self.processes.values():
            with suppress(psutil.NoSuchProcess):
                process.kill()
        for process in self.processes.values():
            process.wait(timeout=10)


def _run_cluster(directory: Path, server: str) -> Iterator[TestCluster]:
    cluster = TestCluster(server, directory, [free_port() for _ in range(6)])
    try:
        cluster.form()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="session", params=SERVERS)
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, starts_processes: None
) -> Iterator[TestCluster]:
    """Yield a shared cluster, which tests must leave healthy."""
    yield from _run_cluster(tmp_path_factory.mktemp("cluster"), request.param)


@pytest.fixture(scope="module")
def our_nodes(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[TestCluster]:
    """Yield a module-scoped cluster of pyredis nodes, which tests must leave healthy."""
    yield from _run_cluster(tmp_path_factory.mktemp("cluster"), OUR_SERVER)


@pytest.fixture(params=SERVERS)
def own_cluster(request: pytest.FixtureRequest, tmp_path: Path, starts_processes: None) -> Iterator[TestCluster]:
    """Yield a private cluster whose nodes the test may kill."""
    yield from _run_cluster(tmp_path, request.param)


@pytest.fixture(scope="session")
def asyncio_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Yield an event loop that runs in its own thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture(params=CLIENTS)
async def driver(
    request: pytest.FixtureRequest, cluster: TestCluster, asyncio_loop: asyncio.AbstractEventLoop
) -> AsyncIterator[Driver]:
    """Yield each kind of client, connected to an empty cluster."""
    driver = Driver(request.param, cluster, asyncio_loop)
    await driver.client().flushall()
    yield driver
    await driver.close()

"""The reactor reads from many clients before it runs their commands. Each client must see what it would see alone."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress

import pytest
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.execution.connection import Connection

from tests.bench.inprocess import InProcessNode, in_process_node

from .pure_python import python_methods

pytestmark = pytest.mark.c_extension

CLIENTS = 20
LARGE = b"x" * 4_000_000


@contextmanager
def clients(node: InProcessNode, count: int = CLIENTS) -> Iterator[list[tuple[Connection, socket.socket]]]:
    """Add `count` connections, and yield each with its client socket."""
    created = []
    for _ in range(count):
        near, far = socket.socketpair()
        near.setblocking(False)
        connection = node.server.build_connection(near)
        node.server.accept(connection, b"in-process:0")
        created.append((connection, far))
    yield created
    for connection, far in created:
        connection.close("the end")
        far.close()


def test_slow_or_closed_client_does_not_delay_other_replies() -> None:
    with in_process_node() as node, clients(node) as created:
        node.server.keyspace.databases[0].put(b"large", LARGE)
        slow, gone = created[3], created[7]
        for connection, far in created:
            far.sendall(encode_command([b"GET", b"large"] if connection is slow[0] else [b"PING"]))
        gone[1].close()
        node.run_once()
        others = [far for connection, far in created if connection not in (slow[0], gone[0])]
        assert [far.recv(100) for far in others] == [b"+PONG\r\n"] * (CLIENTS - 2)
        assert gone[0].closed
        assert slow[0].writing
        expected = b"$%d\r\n%b\r\n" % (len(LARGE), LARGE)
        read = b""
        while len(read) < len(expected):
            read += slow[1].recv(1 << 20)
            node.run_once()
        assert read == expected
        assert not slow[0].writing


@pytest.fixture(params=["c", "python"])
def node(request: pytest.FixtureRequest) -> Iterator[InProcessNode]:
    with nullcontext() if request.param == "c" else python_methods(), in_process_node() as node:
        yield node


def test_killed_client_is_not_served_later_in_the_iteration(node: InProcessNode) -> None:
    with clients(node, 3) as ((_, killer), (victim, far), (_, other)):
        killer.sendall(encode_command([b"CLIENT", b"KILL", b"ID", b"%d" % victim.client.id]))
        far.sendall(encode_command([b"SET", b"k", b"v"]))
        other.sendall(encode_command([b"GET", b"k"]))
        node.run_once()
        assert killer.recv(100) == b":1\r\n"
        assert victim.closed
        assert other.recv(100) == b"$-1\r\n"


def test_client_pause_applies_later_in_the_same_iteration(node: InProcessNode) -> None:
    with clients(node, 3) as ((_, pauser), (paused, far), (_, other)):
        pauser.sendall(encode_command([b"CLIENT", b"PAUSE", b"100000", b"WRITE"]))
        far.sendall(encode_command([b"SET", b"k", b"v"]) + encode_command([b"PING"]))
        other.sendall(encode_command([b"GET", b"k"]))
        node.run_once()
        assert pauser.recv(100) == b"+OK\r\n"
        assert other.recv(100) == b"$-1\r\n"
        assert not paused.client.out
        other.sendall(encode_command([b"CLIENT", b"UNPAUSE"]))
        for _ in range(3):
            node.run_once()
        assert far.recv(100) == b"+OK\r\n+PONG\r\n"


def test_partial_and_pipelined_requests_are_read_together(node: InProcessNode) -> None:
    with clients(node) as created:
        requests = [encode_command([b"ECHO", b"%d" % number * 5_000]) * (1 + number % 3) for number in range(CLIENTS)]
        replies = [b""] * CLIENTS
        for part in (slice(0, 20), slice(20, 9_000), slice(9_000, None)):
            for request, (_, far) in zip(requests, created, strict=True):
                far.sendall(request[part])
            for _ in range(4):
                node.run_once()
            for number, (_, far) in enumerate(created):
                far.setblocking(False)
                with suppress(BlockingIOError):
                    replies[number] += far.recv(1 << 20)
                far.setblocking(True)
        echoed = [b"%d" % number * 5_000 for number in range(CLIENTS)]
        assert replies == [b"$%d\r\n%b\r\n" % (len(text), text) * (1 + n % 3) for n, text in enumerate(echoed)]

"""A client that has never logged in has a small budget, on every port and in every waiting state."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.execution.acl.login_throttle import FREE_FAILURES
from pyredis_cluster.node.execution.connection import Connection
from pyredis_cluster.node.server.base import LOGIN_GRACE_MS

from tests.bench.inprocess import InProcessNode, in_process_node
from tests.support.processes import Certificates, Processes, free_port

BUDGET_BYTES = 1 << 20
FLOOD_BYTES = 8 << 20
PARSED_COMMAND_BYTES = 120

FLOODS = {
    "rejected commands": b"HELLO\r\n" * 2000,
    "short commands": b"a\n" * 8000,
    "large commands": encode_command([b"x" * 16_000] * 10),
    "a forbidden size": encode_command([b"x" * 20_000]),
}
WAITS = {
    "not reading": b"",
    "throttled": b"AUTH wrong\r\n" * (FREE_FAILURES + 1),
    "paused": b"HELLO\r\n",
}


@pytest.fixture
def node() -> Iterator[InProcessNode]:
    with in_process_node() as node:
        node.server.reactor.update_clock = lambda: None
        node.server.clock.freeze(node.server.clock.unix_ms)
        node.server.config.requirepass = "right"
        node.server.users.set_default_password()
        yield node


def connect(node: InProcessNode, stack: ExitStack) -> tuple[Connection, socket.socket]:
    near, far = socket.socketpair()
    for each in (near, far):
        each.setblocking(False)
    connection = node.server.build_connection(near)
    node.server.accept(connection, b"10.0.0.1:5")
    stack.callback(connection.close, "the end")
    return connection, stack.enter_context(far)


def held_bytes(connection: Connection) -> int:
    frontend: Any = connection.client.frontend
    commands = [*connection.queued, *(frontend.session.queue if frontend else ())]
    queued_bytes = sum(PARSED_COMMAND_BYTES + sum(map(len, args)) for args in commands)
    return connection.unsent_bytes + connection.parser.held_max_bytes + queued_bytes


def receive_all(node: InProcessNode, sock: socket.socket) -> bytes:
    received = b""
    for _ in range(1000):
        node.run_once()
        with suppress(BlockingIOError):
            received += sock.recv(1 << 20)
    return received


@pytest.mark.parametrize("port", ["data", "gateway", "relayed"])
@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("flood", FLOODS)
def test_flood_before_login_is_bounded(node: InProcessNode, port: str, wait: str, flood: str) -> None:
    with ExitStack() as stack:
        connection, sock = connect(node, stack)
        if port == "gateway":
            node.server.gateway.attach(connection)
        elif port == "relayed":  # The relay logs in with its own password, and then passes its client's bytes on.
            sock.send(b"AUTH right\r\nCLUSTER GATEWAY RELAY 10.0.0.2:5\r\n")
            assert receive_all(node, sock) == b"+OK\r\n+OK\r\n"
        if wait == "paused":
            assert node.exchange(b"CLIENT PAUSE 100000\r\n") == b"+OK\r\n"
        unsent, sent_bytes, peak_bytes, idle_iterations = WAITS[wait], 0, 0, 0
        while not connection.closed and sent_bytes < FLOOD_BYTES and idle_iterations < 100:
            unsent = unsent or FLOODS[flood]
            idle_iterations += 1
            with suppress(BlockingIOError):
                count = sock.send(unsent)
                unsent, sent_bytes, idle_iterations = unsent[count:], sent_bytes + count, 0
            node.run_once()
            peak_bytes = max(peak_bytes, 0 if connection.closed else held_bytes(connection))
        assert peak_bytes < BUDGET_BYTES


def test_large_pipeline_may_follow_a_throttled_login(node: InProcessNode) -> None:
    with ExitStack() as stack:
        connection, sock = connect(node, stack)
        sock.sendall(b"AUTH wrong\r\n" * FREE_FAILURES + b"AUTH right\r\n" + encode_command([b"PING"]) * 5000)
        assert receive_all(node, sock).count(b"\n") == FREE_FAILURES
        node.server.clock.monotonic_ms += 1000
        node.server.blocking.expire(node.server.clock.monotonic_ms)
        assert receive_all(node, sock) == b"+OK\r\n" + b"+PONG\r\n" * 5000
        assert not connection.closed


def test_reset_does_not_discard_pending_replies(node: InProcessNode) -> None:
    with ExitStack() as stack:
        _, sock = connect(node, stack)
        sock.sendall(b"AUTH right\r\nSETRANGE k 2000000 x\r\nGET k\r\nRESET\r\nPING\r\n")
        assert receive_all(node, sock).endswith(b"x\r\n+RESET\r\n-NOAUTH Authentication required.\r\n")


def test_protected_mode_rejects_other_hosts_until_there_is_a_password(node: InProcessNode) -> None:
    def is_served(host: str) -> bool:
        near, far = socket.socketpair()
        listener = Mock(path=None, is_tls=False)
        with near, far:
            node.server.listeners.on_accepted(near, (host, 5), listener)
            assert listener.serve.called or far.recv(100).startswith(b"-DENIED")
        return bool(listener.serve.called)

    assert is_served("10.0.0.1")
    assert node.exchange(b"ACL SETUSER default nopass\r\n") == b"+OK\r\n"
    assert [is_served(host) for host in ("10.0.0.1", "2001:db8::1", "127.0.0.1", "::1")] == [False, False, True, True]


def test_stranger_loses_its_place_at_maxclients(node: InProcessNode) -> None:
    with ExitStack() as stack:
        strangers = [connect(node, stack)[0] for _ in range(2)]
        node.server.config.maxclients = len(node.server.clients)
        assert not node.server.listeners.make_capacity()
        for client in node.server.clients.values():
            client.created_ns -= LOGIN_GRACE_MS * 1_000_000
        assert node.server.listeners.make_capacity()
        assert [each.closed for each in (node.connection, *strangers)] == [False, True, False]


def test_every_port_closes_a_stranger_that_never_reads(processes: Processes, certificates: Certificates) -> None:
    gateway_port, relay_port = free_port(), free_port()
    directives = certificates.directives(tls_auth_clients="no")
    node = processes.node(cluster_enabled="yes", cluster_secret="s" * 32, gateway_port=str(gateway_port))
    sentinel = processes.sentinel("")
    for server in (processes.node(**directives), node, sentinel):
        server.call("ACL", "SETUSER", "default", ">right")
    processes.node(gateway_port=str(relay_port), gateway_nodes=f"127.0.0.1:{node.port}", masterauth="right")
    tls = ssl.create_default_context(cafile=directives["tls_ca_cert_file"])
    for port in (node.port, gateway_port, relay_port, sentinel.port, int(directives["tls_port"])):
        sock = socket.create_connection(("127.0.0.1", port), timeout=60)
        if port == int(directives["tls_port"]):
            sock = tls.wrap_socket(sock, server_hostname="127.0.0.1")
        with sock:
            assert not _can_send(sock, b"HELLO 3\r\n" * 100, times=100_000), port


def _can_send(sock: socket.socket, data: bytes, times: int) -> bool:
    try:
        for _ in range(times):
            sock.sendall(data)
    except (ConnectionError, ssl.SSLError):
        return False
    return True

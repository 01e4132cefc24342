"""A client that has never logged in has a small budget, on every port and in every waiting state."""

import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.execution.acl.login_throttle import FREE_FAILURES
from pyredis_cluster.node.execution.connection import STRANGER_READ_BYTES, Connection
from pyredis_cluster.node.execution.memory.client_eviction import STRANGERS_MAX_BYTES
from pyredis_cluster.node.networking import low_priority
from pyredis_cluster.node.server.base import LOGIN_GRACE_MS

from tests.bench.inprocess import InProcessNode, in_process_node
from tests.support.processes import Certificates, Processes, ServerHandle, free_port, wait_for_cluster_ok, wait_until

BUDGET_BYTES = 1 << 20
FLOOD_BYTES = 8 << 20
UNREAD_BYTES = 48 << 20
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
        assert node.exchange(b"CONFIG SET requirepass right\r\n") == b"+OK\r\n"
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
            assert receive_all(node, sock) == b"+OK\r\n+OK %016x\r\n" % node.server.cluster.core.view.find_cluster_id()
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


def test_strangers_delay_neither_clients_nor_a_new_login(node: InProcessNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(low_priority, "TIME_SLICE_NS", 1)
    with ExitStack() as stack:
        strangers = [connect(node, stack) for _ in range(20)]
        for _, sock in strangers:
            sock.sendall(b'"" ' * 20_000 + b"\r\n")
        while not all(connection.client.reads_processed for connection, _ in strangers):
            node.run_once()
        read_bytes = node.server.stats.net_input_bytes
        newcomer, sock = connect(node, stack)
        sock.sendall(b"AUTH right\r\n")
        for _ in range(3):
            assert node.exchange(b"PING\r\n") == b"+PONG\r\n"
        assert newcomer.client.authenticated
        assert node.server.stats.net_input_bytes - read_bytes < 4 * STRANGER_READ_BYTES


@pytest.mark.parametrize("rules", ["+cluster|gateway", "+@all -@admin -@dangerous"])
def test_only_a_permitted_gateway_gives_its_clients_their_own_attempts(node: InProcessNode, rules: str) -> None:
    assert node.exchange(f"ACL SETUSER relay on >right {rules}\r\n".encode()) == b"+OK\r\n"
    with ExitStack() as stack:
        for address, logins in ((b"10.0.0.2:5", b"AUTH wrong\r\n" * FREE_FAILURES), (b"10.0.0.3:5", b"AUTH right\r\n")):
            connection, sock = connect(node, stack)
            for request in (b"AUTH relay right\r\nCLUSTER GATEWAY RELAY %b\r\n" % address, logins):
                sock.sendall(request)
                receive_all(node, sock)
        assert connection.client.authenticated == (rules == "+cluster|gateway")


def test_relay_stops_sending_a_rejected_password(processes: Processes) -> None:
    node, port = processes.node(cluster_enabled="yes", cluster_secret="s" * 32), free_port()
    node.call("ACL", "SETUSER", "relay", "on", ">new")
    login = {"masteruser": "relay", "masterauth": "old"}
    relay = processes.node(gateway_port=str(port), gateway_nodes=f"127.0.0.1:{node.port}", **login)
    wait_until(lambda: "cannot log in" in relay.log(), "the relay reports its password")
    for _ in range(FREE_FAILURES):
        with socket.create_connection(("127.0.0.1", port), timeout=60) as sock:
            sock.sendall(b"QUIT\r\n")
            assert sock.recv(100) == b"+OK\r\n"
    assert int(node.info("stats")["acl_access_denied_auth"]) < FREE_FAILURES


def test_many_strangers_together_hold_little(node: InProcessNode) -> None:
    with ExitStack() as stack:
        strangers = [connect(node, stack) for _ in range(100)]
        for _, sock in strangers[:-1]:
            sock.sendall(b"x" * 60_000)
        while node.server.stats.net_input_bytes < 99 * 60_000:
            node.run_once()
        node.server.client_eviction.limit_strangers()
        assert sum(each.parser.tail_bytes for each, _ in strangers if not each.closed) <= STRANGERS_MAX_BYTES
        assert not strangers[-1][0].closed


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
    tls_node, tls_port = processes.node(**directives), int(directives["tls_port"])
    tls = ssl.create_default_context(cafile=directives["tls_ca_cert_file"])
    with node.connect() as link, sentinel.connect() as sentinel_link, tls_node.connect() as tls_link:
        for each in (link, sentinel_link, tls_link):
            each.call("ACL", "SETUSER", "default", ">right", timeout_ms=60_000)
        processes.node(gateway_port=str(relay_port), gateway_nodes=f"127.0.0.1:{node.port}", masterauth="right")
        for port in (node.port, gateway_port, relay_port, sentinel.port, tls_port):
            sock = socket.create_connection(("127.0.0.1", port), timeout=60)
            if port == tls_port:
                sock = tls.wrap_socket(sock, server_hostname="127.0.0.1")
            with sock:
                if not _is_reset(sock, b"HELLO 3\r\n" * 500_000):  # The kernel's buffers cannot take all the replies.
                    wait_until(partial(_is_reset, sock), f"port {port} closes the connection")
        for each, ports in ((link, 3), (sentinel_link, 1), (tls_link, 1)):  # No larger limit has closed them.
            stats = each.call("INFO", "stats", timeout_ms=60_000)
            assert b"client_output_buffer_limit_disconnections:%d\r" % ports in stats


@pytest.fixture
def stalled_relay(processes: Processes) -> Iterator[tuple[ServerHandle, socket.socket]]:
    """A node, and a relay's client whose unread reply has filled all buffers between them."""
    node, port = processes.node(cluster_enabled="yes", cluster_secret="s" * 32), free_port()
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_for_cluster_ok(node)
    processes.node(gateway_port=str(port), gateway_nodes=f"127.0.0.1:{node.port}")
    sent_bytes = [0]

    def has_stalled() -> bool:
        sent_bytes.append(max(map(int, re.findall(rb"tot-net-out=(\d+)", node.call("CLIENT", "LIST")))))
        return sent_bytes[-1] > BUDGET_BYTES and len({*sent_bytes[-10:]}) == 1

    with socket.create_connection(("127.0.0.1", port), timeout=60) as sock:
        sock.sendall(b"SETRANGE k %d x\r\nGET k\r\n" % UNREAD_BYTES)
        wait_until(has_stalled, "the node stops sending")
        yield node, sock


def test_relay_closes_a_client_that_its_node_has_closed(stalled_relay: tuple[ServerHandle, socket.socket]) -> None:
    node, sock = stalled_relay
    node.call("CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0")
    wait_until(partial(_is_reset, sock), "the relay closes the connection")


def test_relay_delivers_all_replies_after_a_half_close(stalled_relay: tuple[ServerHandle, socket.socket]) -> None:
    _, sock = stalled_relay
    sock.shutdown(socket.SHUT_WR)
    assert sum(map(len, iter(partial(sock.recv, 4096), b""))) > UNREAD_BYTES


def _is_reset(sock: socket.socket, data: bytes = b"\n") -> bool:
    """Find out by sending, because a client that does not read never gets to the end of its input."""
    try:
        sock.sendall(data)
    except ConnectionError, ssl.SSLError:
        return True
    return False

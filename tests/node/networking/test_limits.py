"""Misbehaving clients (not reading, flooding, idling, disconnecting) are contained while others are served."""

import signal
import socket
import struct
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.execution.blocking import SERVED_KEYS_MAX

from tests.support.processes import wait_until

Node = Any
TIMEOUT_S = 60.0
MEGABYTE = 1 << 20


@pytest.fixture(scope="module")
def node(module_processes: Any) -> Node:
    return module_processes.node()


def connect(node: Node) -> socket.socket:
    sock = socket.create_connection(("127.0.0.1", node.port), timeout=TIMEOUT_S)
    sock.settimeout(TIMEOUT_S)
    return sock


def encode(*args: object) -> bytes:
    return encode_command([arg if isinstance(arg, bytes) else str(arg).encode() for arg in args])


def read_to_end(sock: socket.socket) -> bytes:
    data = b""
    with suppress(ConnectionError):
        while chunk := sock.recv(MEGABYTE):
            data += chunk
    return data


def receive(sock: socket.socket, expected: bytes) -> None:
    data = b""
    while len(data) < len(expected):
        chunk = sock.recv(len(expected) - len(data))
        assert chunk, data
        data += chunk
    assert data == expected


def set_config(node: Node, name: str, value: str) -> None:
    assert node.call("CONFIG", "SET", name, value) == b"OK"


def disconnections(node: Node, what: str) -> int:
    return int(node.info("stats")[f"client_{what}_limit_disconnections"])


def test_client_that_never_reads_is_closed_at_the_hard_limit(node: Node) -> None:
    set_config(node, "client-output-buffer-limit", "normal 1mb 0 0")
    node.call("SET", "k", b"x" * 100_000)
    before = disconnections(node, "output_buffer")
    with connect(node) as sock:
        sock.sendall(encode("GET", "k") * 1000)
        wait_until(lambda: disconnections(node, "output_buffer") > before, "the client is closed")
        assert len(read_to_end(sock)) < 1000 * 100_000
    set_config(node, "client-output-buffer-limit", "normal 0 0 0")


def test_reply_over_hard_limit_is_dropped_but_transaction_completes(node: Node) -> None:
    node.call("SET", "k", b"x" * 100_000)
    node.call("DEL", "after")
    set_config(node, "client-output-buffer-limit", "normal 100000 0 0")
    with connect(node) as sock:
        sock.sendall(encode("MULTI") + encode("GET", "k") + encode("SET", "after", 1) + encode("EXEC"))
        assert len(read_to_end(sock)) < 100
    assert node.call("GET", "after") == b"1"
    set_config(node, "client-output-buffer-limit", "normal 0 0 0")


def test_client_over_soft_limit_is_closed_after_grace_period(node: Node) -> None:
    set_config(node, "client-output-buffer-limit", "normal 0 256kb 1")
    node.call("SET", "k", b"x" * 100_000)
    before = disconnections(node, "output_buffer")
    with connect(node) as sock:
        started = time.monotonic()
        sock.sendall(encode("GET", "k") * 200)
        wait_until(lambda: disconnections(node, "output_buffer") > before, "the client is closed")
        assert time.monotonic() - started >= 1
    set_config(node, "client-output-buffer-limit", "normal 0 0 0")


@pytest.mark.parametrize(
    ("beginning", "more"),
    [
        (b"*2\r\n$3\r\nGET\r\n$100000000\r\n", b"x" * 100_000),
        (b"*1000\r\n", b"$100000\r\n%b\r\n" % (b"x" * 100_000)),
        (b"*2000000000\r\n", b"$0\r\n\r\n" * 20_000),
    ],
    ids=["large", "many", "empty"],
)
def test_command_beyond_the_query_buffer_limit_closes_the_client(node: Node, beginning: bytes, more: bytes) -> None:
    set_config(node, "client-query-buffer-limit", "1mb")
    before = disconnections(node, "query_buffer")
    with connect(node) as sock, suppress(ConnectionError):
        sock.sendall(beginning)
        for _ in range(20):
            sock.sendall(more)
        assert read_to_end(sock) == b""
    assert disconnections(node, "query_buffer") == before + 1
    set_config(node, "client-query-buffer-limit", "1gb")


def test_protocol_error_disconnects_a_replica(node: Node) -> None:
    with connect(node) as sock:
        sock.sendall(b"SYNC\r\n*x\r\n")
        assert b"-ERR" not in read_to_end(sock)


def test_protocol_error_has_no_line_break(node: Node) -> None:
    with connect(node) as sock:
        sock.sendall(b"*1\r\n\n\r\n")
        assert read_to_end(sock) == b"-ERR Protocol error: expected '$', got ' '\r\n"


def test_idle_clients_are_closed_and_blocked_ones_are_not(node: Node) -> None:
    with connect(node) as idle, connect(node) as blocked:
        blocked.sendall(encode("BLPOP", "idle-queue", 0))
        set_config(node, "timeout", "1")
        assert idle.recv(1) == b""
        node.call("RPUSH", "idle-queue", "x")
        receive(blocked, b"*2\r\n$10\r\nidle-queue\r\n$1\r\nx\r\n")
    set_config(node, "timeout", "0")


def test_tcp_keepalive_is_on(node: Node) -> None:
    with connect(node) as sock:
        sock.sendall(b"PING\r\n")
        receive(sock, b"+PONG\r\n")
        here = f"0100007F:{node.port:04X} 0100007F:{sock.getsockname()[1]:04X} 01"
        lines = Path("/proc/net/tcp").read_text().splitlines()
        timer = next(line.split()[5] for line in lines if here in line)
        assert timer.startswith("02:")


def test_half_closed_client_gets_its_whole_answer(node: Node) -> None:
    node.call("SET", "k", b"x" * 100_000)
    with connect(node) as sock:
        sock.sendall(encode("GET", "k") * 100)
        sock.shutdown(socket.SHUT_WR)
        assert len(read_to_end(sock)) == 100 * len(b"$100000\r\n" + b"x" * 100_000 + b"\r\n")


def test_reset_in_the_middle_of_a_pipeline_ends_that_client_only(node: Node) -> None:
    before = int(node.info("clients")["connected_clients"])
    for _ in range(20):
        sock = connect(node)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.sendall(encode("SET", "k", b"x" * 1000) * 500)
        sock.close()
    wait_until(lambda: int(node.info("clients")["connected_clients"]) <= before, "all are gone")
    assert "Internal error" not in node.log()


def test_client_that_disconnects_while_blocked_pops_nothing(node: Node) -> None:
    for _ in range(5):
        with connect(node) as sock:
            sock.sendall(encode("BLPOP", "dead-queue", 0) + encode("SET", "after-death", 1))
            wait_until(lambda: node.info("clients")["blocked_clients"] == "1", "the client blocks")
        wait_until(lambda: node.info("clients")["blocked_clients"] == "0", "it is gone")
    assert node.call("RPUSH", "dead-queue", "x") == 1
    assert node.call("EXISTS", "after-death") == 0


def test_killed_blocked_client_does_not_run_queued_commands(node: Node) -> None:
    with connect(node) as sock:
        sock.sendall(encode("CLIENT", "ID"))
        identifier = int(sock.recv(100)[1:-2])
        sock.sendall(encode("BLPOP", "kill-queue", 0) + encode("SET", "after-kill", 1))
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", "the client blocks")
        assert node.call("CLIENT", "KILL", "ID", identifier) == 1
        assert sock.recv(1) == b""
    assert node.call("RPUSH", "kill-queue", "x") == 1
    assert node.call("EXISTS", "after-kill") == 0


def test_reading_stops_while_blocked_client_keeps_sending(node: Node) -> None:
    command = encode("SET", "k", b"y" * 1000)
    sent = 0
    with connect(node) as sock:
        sock.sendall(encode("BLPOP", "flood-queue", 0))
        sock.settimeout(0.5)
        with suppress(TimeoutError):
            while sent < 200 * MEGABYTE:
                sent += sock.send(command * 100)
        assert sent < 60 * MEGABYTE
        sock.settimeout(TIMEOUT_S)
        node.call("RPUSH", "flood-queue", "x")
        complete = sent // len(command)
        receive(sock, b"*2\r\n$11\r\nflood-queue\r\n$1\r\nx\r\n" + b"+OK\r\n" * complete)


def test_long_chain_of_blocked_clients_is_served(node: Node) -> None:
    length = 300
    chain = [connect(node) for _ in range(length)]
    for number, sock in enumerate(chain):
        sock.sendall(encode("BLPOP", f"chain{number}", 0) + encode("RPUSH", f"chain{number + 1}", "x"))
    wait_until(lambda: node.info("clients")["blocked_clients"] == str(length), "all are blocked")
    node.call("RPUSH", "chain0", "x")
    wait_until(lambda: node.call("LLEN", f"chain{length}") == 1, "the last one ran")
    for sock in chain:
        sock.close()


def test_ready_keys_beyond_the_per_iteration_limit_are_all_served(node: Node) -> None:
    keys = [f"ready{number}" for number in range(2 * SERVED_KEYS_MAX + 100)]
    with connect(node) as first, connect(node) as last, connect(node) as pushing:
        first.sendall(encode("BLPOP", *keys[:-1], 0))
        last.sendall(encode("BLPOP", keys[-1], 0))
        wait_until(lambda: node.info("clients")["blocked_clients"] == "2", "both are blocked")
        pushing.sendall(encode("MULTI") + b"".join(encode("RPUSH", key, "x") for key in keys) + encode("EXEC"))
        receive(first, b"*2\r\n$6\r\nready0\r\n$1\r\nx\r\n")
        receive(last, b"*2\r\n$%d\r\n%b\r\n$1\r\nx\r\n" % (len(keys[-1]), keys[-1].encode()))


def test_protocol_error_comes_after_the_reply_of_a_blocked_command(node: Node) -> None:
    with connect(node) as sock:
        sock.sendall(encode("BLPOP", "error-queue", 0) + b"PING\r\n*1\r\n:x\r\n")
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", "the client blocks")
        node.call("RPUSH", "error-queue", "x")
        expected = b"*2\r\n$11\r\nerror-queue\r\n$1\r\nx\r\n+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n"
        assert read_to_end(sock) == expected


@pytest.mark.parametrize("count", [7, 8, 9, 63, 64, 65, 200, 5000])
def test_blocked_command_in_pipeline_replies_in_order(node: Node, count: int) -> None:
    pings = encode("ECHO", "e") * count
    replies = b"$1\r\ne\r\n" * count
    with connect(node) as sock:
        sock.sendall(pings)
        receive(sock, replies)
        sock.sendall(pings + encode("BLPOP", "nothing-here", "0.001") + pings)
        receive(sock, replies + b"*-1\r\n" + replies)


def test_command_sent_byte_by_byte_is_parsed(node: Node) -> None:
    with connect(node) as slow:
        slow.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in encode("SET", "slow", b"z" * 300):
            slow.sendall(bytes([byte]))
        receive(slow, b"+OK\r\n")


@pytest.mark.parametrize(
    ("command", "count"), [(("SET", "k", "v"), 150_000), (("SORT", "long", "LIMIT", 0, 0), 100)], ids=["huge", "slow"]
)
def test_others_are_served_during_a_pipeline(node: Node, command: tuple[object, ...], count: int) -> None:
    """Both connections' requests are waiting when the node resumes, so its speed does not affect their order."""
    node.call("DEL", "long", "done")
    node.call("RPUSH", "long", *range(20_000))
    with connect(node) as busy, connect(node) as other:
        for sock in (other, busy):
            sock.sendall(encode("PING"))
            receive(sock, b"+PONG\r\n")
        step = encode(*command) + encode("INCR", "done")
        node.kill(signal.SIGSTOP)
        try:
            sent = busy.send(step * count) // len(step)
            other.sendall(encode("INCRBY", "done", 0))
        finally:
            node.kill(signal.SIGCONT)
        assert int(other.recv(100)[1:]) < sent / 2
        wait_until(lambda: node.call("INCRBY", "done", 0) == sent, "the pipeline ends")

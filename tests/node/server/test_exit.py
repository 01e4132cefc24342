"""No command runs once a node has decided to exit."""

import signal
import socket
from contextlib import ExitStack, suppress

import pytest
from pyredis_cluster.client.protocol.errors import ClientError

from tests.support.processes import START_TIMEOUT_S, Processes, ServerProcess, wait_until


def send(node: ServerProcess, requests: bytes) -> socket.socket:
    sock = socket.create_connection(("127.0.0.1", node.port), START_TIMEOUT_S)
    sock.sendall(requests)
    return sock


def read_until_closed(sock: socket.socket) -> bytes:
    received = b""
    with sock, suppress(ConnectionResetError):
        while data := sock.recv(4096):
            received += data
    return received


def test_commands_pipelined_after_shutdown_do_not_run(processes: Processes) -> None:
    assert read_until_closed(send(processes.node(), b"SET k v\r\nSHUTDOWN\r\nGET k\r\nPING\r\n")) == b"+OK\r\n"


def test_other_clients_are_not_served_after_shutdown(processes: Processes) -> None:
    node = processes.node()
    assert node.process is not None
    with ExitStack() as stack:
        socks = [stack.enter_context(send(node, b"PING\r\n")) for _ in range(4)]
        assert all(sock.recv(7) for sock in socks)
        node.process.send_signal(signal.SIGSTOP)
        for sock in socks:
            sock.sendall(b"PING\r\nSHUTDOWN\r\n")
        node.process.send_signal(signal.SIGCONT)
        assert b"".join(map(read_until_closed, socks)) == b"+PONG\r\n"


def test_writes_of_an_aborted_script_are_not_read_or_saved(processes: Processes) -> None:
    node = processes.node()
    node.call("CONFIG", "SET", "busy-reply-threshold", 1)
    sock = send(node, b"EVAL \"redis.call('set', 'k', 'partial') while true do end\" 0\r\nGET k\r\nSAVE\r\n")
    wait_until(lambda: "Slow script" in node.log(), "the node is busy")
    with pytest.raises(ClientError):
        node.call("SHUTDOWN", "NOSAVE")
    assert b"partial" not in read_until_closed(sock)
    assert "DB saved" not in node.log()

"""The place in a pipeline's replies of the messages that the client's own commands cause."""

import socket

import pytest

from tests.support.processes import Processes

INVALIDATE_ALL = b">2\r\n$10\r\ninvalidate\r\n_\r\n"


def run_pipeline(processes: Processes, *commands: str) -> bytes:
    with socket.create_connection(("127.0.0.1", processes.node().port)) as sock, sock.makefile("rb") as replies:
        sock.sendall("\r\n".join([*commands, "QUIT", ""]).encode())
        return replies.read()


@pytest.mark.parametrize("mode", ["", "BCAST"])
def test_each_flush_invalidates_once_before_the_next_reply(processes: Processes, mode: str) -> None:
    output = run_pipeline(processes, "HELLO 3", f"CLIENT TRACKING ON {mode}", *["GET a", "FLUSHALL"] * 2)
    assert output.endswith((b"_\r\n+OK\r\n" + INVALIDATE_ALL) * 2 + b"+OK\r\n")


def test_monitor_sees_its_own_command_after_the_reply(processes: Processes) -> None:
    lines = run_pipeline(processes, "MONITOR", "PING", "PING").splitlines()
    assert [line.split()[-1] for line in lines[1:5]] == [b"+PONG", b'"PING"'] * 2

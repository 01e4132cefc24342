"""MONITOR: output format and order, redaction, and cleanup."""

import re
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from pyredis_cluster.node.execution.client import Client

pytestmark = pytest.mark.usefixtures("plane")


class Watching:
    """A client in MONITOR mode."""

    def __init__(self, node: Any) -> None:
        ours, self.socket = socket.socketpair()
        ours.setblocking(False)
        self.socket.setblocking(False)
        connection = node.server.build_connection(ours)
        node.server.accept(connection, b"127.0.0.1:9")
        self.client: Client = connection.client
        self.node = node
        node.server.dispatcher.run(self.client, [[b"MONITOR"]])
        assert bytes(self.client.out) == b"+OK\r\n"
        self.client.out.clear()

    def lines(self) -> list[str]:
        """Return the lines received since the last call, without timestamps."""
        received = self.socket.recv(1 << 20).decode()
        found = re.findall(r"\+\d{10}\.\d{6} (.*)\r\n", received)
        assert len(found) == received.count("\n")
        return found

    def is_silent(self) -> bool:
        try:
            self.socket.recv(1)
        except BlockingIOError:
            return True
        return False


@pytest.fixture
def watching(node: Any) -> Iterator[Watching]:
    node.client.peer = b"127.0.0.1:5"
    made = Watching(node)
    yield made
    if made.client.connection is not None:
        made.client.connection.close("test")
    made.socket.close()


def test_commands_are_quoted_and_show_database_and_address(node: Any, watching: Watching) -> None:
    node.ask("SET", "k", 'a"\n\x00\\z')
    node.ask("SELECT", 3)
    node.ask("GET", "k")
    node.client.peer = b"/tmp/node.sock:0"
    node.ask("LPUSH")
    node.ask("HGET", "k", "f")
    assert watching.lines() == [
        r'[0 127.0.0.1:5] "SET" "k" "a\"\n\x00\\z"',
        '[3 127.0.0.1:5] "SELECT" "3"',
        '[3 127.0.0.1:5] "GET" "k"',
        '[3 unix:/tmp/node.sock] "HGET" "k" "f"',
    ]


def test_scripts_precede_their_calls_and_exec_follows_its_commands(node: Any, watching: Watching) -> None:
    node.ask("EVAL", "return redis.call('set', KEYS[1], 1)", 1, "k")
    for words in (("MULTI",), ("INCR", "k"), ("EXEC",)):
        node.ask(*words)
    assert [line.split('"')[1] for line in watching.lines()] == ["EVAL", "set", "MULTI", "INCR", "EXEC"]


def test_aborted_transaction_shows_multi_and_exec(node: Any, watching: Watching) -> None:
    node.ask("MULTI")
    node.ask("SET", "k", "v")
    node.ask("CONFIG", "SET", "min-replicas-to-write", 1, client=node.connect())
    assert "EXECABORT" in node.error("EXEC")
    assert [line.split('"')[1] for line in watching.lines()] == ["MULTI", "EXEC"]


def test_admin_commands_and_secrets_are_hidden(node: Any, watching: Watching) -> None:
    node.ask("CONFIG", "SET", "requirepass", "")
    node.ask("SLOWLOG", "GET")
    node.ask("AUTH", "secret")
    node.ask("HELLO", 2, "AUTH", "default", "secret")
    assert [line.partition("] ")[2] for line in watching.lines()] == [
        '"AUTH" "(redacted)"',
        '"HELLO" "2" "AUTH" "(redacted)" "(redacted)"',
    ]


def test_a_blocked_command_is_shown_once(node: Any, watching: Watching) -> None:
    node.run(b"BLPOP", b"l", b"0", client=node.connect())
    node.ask("RPUSH", "l", "x")
    assert [line.split('"')[1] for line in watching.lines()] == ["BLPOP", "RPUSH"]


def test_a_monitor_may_not_use_the_keyspace_until_reset(node: Any, watching: Watching) -> None:
    assert b"Replica can't interact with the keyspace" in node.run(b"GET", b"k", client=watching.client)
    assert node.run(b"MONITOR", client=watching.client) == b""
    assert " flags=OU " in node.ask("CLIENT", "LIST").decode()
    assert node.run(b"RESET", client=watching.client) == b"+RESET\r\n"
    node.ask("GET", "k")
    assert watching.is_silent()
    assert node.server.context.admission.mask == 0


def test_observer_is_removed_with_the_last_monitor(node: Any, watching: Watching) -> None:
    assert node.server.dispatcher.observers
    node.ask("CLIENT", "KILL", "ID", watching.client.id)
    assert not node.server.dispatcher.observers
    assert node.server.context.admission.mask == 0


def test_monitor_is_rejected_in_a_transaction(node: Any) -> None:
    node.ask("MULTI")
    node.ask("MONITOR")
    (error,) = node.ask("EXEC")
    assert str(error) == "ERR MONITOR isn't allowed for DENY BLOCKING client"


@pytest.mark.parametrize("limits", ["normal 1000000 0 0", "normal 0 0 0 pubsub 1000000 0 0"])
def test_monitor_is_disconnected_at_the_output_buffer_limit(node: Any, watching: Watching, limits: str) -> None:
    node.ask("CONFIG", "SET", "client-output-buffer-limit", limits)
    for _ in range(40):
        node.ask("SET", "k", "x" * 100_000)
    for hook in node.server.cron:
        hook()
    assert watching.client.connection is None
    assert node.server.stats.output_limit_disconnections == 1

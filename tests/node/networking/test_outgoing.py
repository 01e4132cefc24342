"""Connections to other nodes: every way they begin and end, with the clock in the test's hand."""

from __future__ import annotations

import fcntl
import resource
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from pyredis_cluster.node.networking import outgoing
from pyredis_cluster.node.networking.outgoing import LOOKUPS_MAX, Address, Lost, Outgoing

Node = Any

LOCAL = "127.0.0.1"
WAIT_MS = 5000
"""In real time, for what the kernel does at once."""

TIMEOUT_MS = 60_000
"""In the node's time, which only the test moves on."""

SELECT_MAX = 1024
"""select() takes no descriptor from this number on."""


class Recorder:
    """An owner that writes down what it is told."""

    def __init__(self) -> None:
        self.told: list[Any] = []

    def on_connected(self) -> None:
        self.told.append("connected")

    def on_data(self, data: bytes) -> None:
        self.told.append(data)

    def on_drained(self) -> None:
        self.told.append("room")

    def on_lost(self, why: Lost, detail: str) -> None:
        self.told.append((why, detail))

    def on_fault(self) -> None:
        self.told.append("fault")


class Attempt:
    """A connection of the node, and what its owner was told."""

    def __init__(self, node: Node, address: Address, **options: Any) -> None:
        self.owner = Recorder()
        self.connection = Outgoing(node.server, self.owner, address, **options)
        self.connection.connect()

    @property
    def told(self) -> list[Any]:
        return self.owner.told

    def until(self, done: Callable[[], bool]) -> None:
        assert self.connection.wait_for(done, WAIT_MS), self.told

    def until_told(self, count: int) -> list[Any]:
        """until_told(count) -> what the owner was told, at least so much."""
        self.until(lambda: len(self.told) >= count)
        return self.told


@pytest.fixture
def attempt(node: Node) -> Iterator[Callable[..., Attempt]]:
    """attempt(address) -> a connection that has begun."""
    made: list[Attempt] = []

    def begin(address: Address, **options: Any) -> Attempt:
        made.append(Attempt(node, address, **options))
        return made[-1]

    yield begin
    for each in made:
        each.connection.close()


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server((LOCAL, 0)) as made:
        yield made


@pytest.fixture
def closed_port() -> Iterator[int]:
    """A port that is taken and refuses connections."""
    with socket.socket() as taken:
        taken.bind((LOCAL, 0))
        yield taken.getsockname()[1]


def names(monkeypatch: pytest.MonkeyPatch, find: Callable[[], list[Address]]) -> None:
    """What the name `other` stands for is what `find()` gives; it is called in the look-up's thread."""
    real = socket.getaddrinfo

    def look_up(host: str, port: int, **options: Any) -> list[Any]:
        if host != "other" or options.get("flags"):
            return real(host, port, **options)
        return [entry for address in find() for entry in real(*address, **options)]

    monkeypatch.setattr(outgoing.socket, "getaddrinfo", look_up)


# -- refused


def test_a_refused_connection_is_told_once_and_in_the_systems_words(attempt: Any, closed_port: int) -> None:
    made = attempt((LOCAL, closed_port))
    assert made.until_told(1) == [(Lost.UNREACHABLE, "Connection refused")]
    made.connection.send(b"PING\r\n")
    made.connection.flush()
    made.connection.expire(0)
    assert len(made.told) == 1


@pytest.mark.parametrize("port", [0, -1, 65536, 1 << 40])
def test_a_port_that_is_none_is_never_tried(attempt: Any, port: int) -> None:
    assert attempt((LOCAL, port)).told == [(Lost.UNREACHABLE, "invalid port")]


def test_a_refused_password_ends_the_connection(node: Node, attempt: Any, listener: socket.socket) -> None:
    node.ask("CONFIG", "SET", "masterauth", "wrong")
    made = attempt(listener.getsockname())
    assert made.until_told(1) == ["connected"]
    peer, _ = listener.accept()
    with peer:
        peer.sendall(b"-WRONGPASS invalid")
        made.connection.on_readable()
        assert made.told == ["connected"], "the line isn't whole yet"
        peer.sendall(b" username-password pair\r\n")
        assert made.until_told(2)[1] == (Lost.REFUSED, "-WRONGPASS invalid username-password pair")


def test_the_owner_sees_only_what_follows_the_answer_to_the_password(
    node: Node, attempt: Any, listener: socket.socket
) -> None:
    node.ask("CONFIG", "SET", "masteruser", "repl")
    node.ask("CONFIG", "SET", "masterauth", "secret")
    made = attempt(listener.getsockname())
    made.until_told(1)
    made.connection.send(b"PING\r\n")
    peer, _ = listener.accept()
    with peer:
        assert peer.recv(100) == b"*3\r\n$4\r\nAUTH\r\n$4\r\nrepl\r\n$6\r\nsecret\r\nPING\r\n"
        peer.sendall(b"+OK\r\n+PONG\r\n")
        assert made.until_told(2) == ["connected", b"+PONG\r\n"]


# -- timed out


def test_a_connection_that_nobody_answers_is_given_up_in_time(node: Node, attempt: Any) -> None:
    with socket.socket() as full:
        full.bind((LOCAL, 0))
        full.listen(0)
        # Linux answers nobody while as many wait to be accepted as the backlog holds.
        for_good = [attempt(full.getsockname()) for _ in range(4)]
        made = for_good[-1]
        assert not made.connection.wait_for(lambda: made.connection.connected, 50)
        node.advance(TIMEOUT_MS)
        made.connection.expire(TIMEOUT_MS)
        assert made.told == []
        node.advance(1)
        made.connection.expire(TIMEOUT_MS)
        assert made.told == [(Lost.SILENT, "")]


# -- half open


def test_a_peer_that_has_vanished_without_a_word_is_given_up_in_time(
    node: Node, attempt: Any, listener: socket.socket
) -> None:
    made = attempt(listener.getsockname())
    made.until_told(1)
    node.advance(TIMEOUT_MS - 1)
    peer, _ = listener.accept()
    with peer:
        peer.sendall(b"+PONG\r\n")
        made.until_told(2)
        made.connection.send(b"PING\r\n")
        node.advance(TIMEOUT_MS)
        made.connection.expire(TIMEOUT_MS)
        assert made.told == ["connected", b"+PONG\r\n"], "what came last counts"
        node.advance(1)
        made.connection.expire(TIMEOUT_MS)
        assert made.told[2:] == [(Lost.SILENT, "")]


def test_an_answer_that_waits_in_the_socket_counts_when_this_node_was_stopped(
    node: Node, attempt: Any, listener: socket.socket
) -> None:
    made = attempt(listener.getsockname())
    made.until_told(1)
    peer, _ = listener.accept()
    with peer:
        peer.sendall(b"+PONG\r\n")
        node.advance(10 * TIMEOUT_MS)
        made.connection.expire(TIMEOUT_MS)
        assert made.until_told(2) == ["connected", b"+PONG\r\n"]


def test_a_node_with_a_thousand_clients_can_wait_for_another_one(
    node: Node, attempt: Any, listener: socket.socket
) -> None:
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] <= SELECT_MAX + 1:
        pytest.skip("needs more file descriptors: ulimit -n 4096")
    made = attempt(listener.getsockname())
    made.until_told(1)
    connection = made.connection
    low = connection._sock
    node.server.reactor.remove(low.fileno())
    connection._sock = socket.socket(fileno=fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, SELECT_MAX))
    node.server.reactor.add(connection._sock.fileno(), connection)
    low.close()
    assert not connection.wait_for(lambda: False, 0)
    node.advance(TIMEOUT_MS + 1)
    connection.expire(TIMEOUT_MS)
    assert made.told == ["connected", (Lost.SILENT, "")]


def test_a_peer_that_closes_or_resets_is_told_from_one_that_is_silent(attempt: Any, listener: socket.socket) -> None:
    for option, detail in ((None, ""), (struct.pack("ii", 1, 0), "Connection reset by peer")):
        made = attempt(listener.getsockname())
        made.until_told(1)
        peer, _ = listener.accept()
        if option is not None:
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, option)
        peer.close()
        assert made.until_told(2) == ["connected", (Lost.CLOSED, detail)]


def test_what_a_peer_leaves_unread_is_bounded(attempt: Any, listener: socket.socket) -> None:
    made = attempt(listener.getsockname(), output_max_bytes=1 << 20)
    made.until_told(1)
    chunk = bytes(1 << 20)
    for _ in range(64):
        made.connection.send(chunk)
        assert made.connection.unsent_bytes <= 2 << 20
    assert made.told == ["connected", (Lost.CONGESTED, "")]


def test_what_is_not_to_be_read_yet_stays_in_the_socket(attempt: Any, listener: socket.socket) -> None:
    made = attempt(listener.getsockname())
    made.until_told(1)
    peer, _ = listener.accept()
    with peer:
        made.connection.reading = False
        made.connection.watch()
        peer.sendall(b"+PONG\r\n")
        assert not made.connection.wait_for(lambda: len(made.told) > 1, 20)
        made.connection.reading = True
        made.connection.watch()
        made.until_told(2)


# -- names


def test_a_name_is_looked_up_while_the_node_goes_on(
    monkeypatch: pytest.MonkeyPatch, attempt: Any, listener: socket.socket, closed_port: int
) -> None:
    answered = threading.Event()

    def find() -> list[Address]:
        assert answered.wait(WAIT_MS / 1000)
        return [(LOCAL, closed_port), listener.getsockname()]

    names(monkeypatch, find)
    made = attempt(("other", 1))
    assert not made.connection.wait_for(lambda: made.connection.connected, 20)
    answered.set()
    assert made.until_told(1) == ["connected"], "the second address is tried when the first refuses"


def test_a_name_that_nobody_knows_is_an_end_like_others(monkeypatch: pytest.MonkeyPatch, attempt: Any) -> None:
    def find() -> list[Address]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    names(monkeypatch, find)
    assert attempt(("other", 1)).until_told(1) == [(Lost.UNREACHABLE, "Name or service not known")]


def test_few_names_are_looked_up_at_a_time_and_one_that_is_given_up_counts_until_its_answer(
    monkeypatch: pytest.MonkeyPatch, attempt: Any, closed_port: int
) -> None:
    answered = threading.Event()

    def find() -> list[Address]:
        assert answered.wait(WAIT_MS / 1000)
        return [(LOCAL, closed_port)]

    names(monkeypatch, find)
    waiting = [attempt(("other", 1)) for _ in range(LOOKUPS_MAX)]
    waiting[0].connection.close()
    assert attempt(("other", 1)).told == [(Lost.UNREACHABLE, "too many names are being looked up")]
    answered.set()
    for each in waiting[1:]:
        assert each.until_told(1) == [(Lost.UNREACHABLE, "Connection refused")]
    assert waiting[0].told == []

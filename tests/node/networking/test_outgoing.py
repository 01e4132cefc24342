"""Outgoing connections to other nodes: connecting, failing and timing out under a manual clock."""

import fcntl
import resource
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.networking.outgoing import Address, DisconnectReason, Outgoing
from pyredis_cluster.node.networking.resolver import LOOKUPS_MAX

Node = Any

LOCAL = "127.0.0.1"
WAIT_MS = 5000
"""A real-time limit for operations that the kernel completes immediately."""

TIMEOUT_MS = 60_000
"""Measured on the node's clock, which only the test advances."""

SELECT_MAX = 1024
"""select() cannot handle descriptors from this number up."""


class Recorder:
    """A connection owner that records its callbacks."""

    def __init__(self) -> None:
        self.events: list[Any] = []

    def on_connected(self) -> None:
        self.events.append("connected")

    def on_data(self, data: bytes) -> None:
        self.events.append(data)

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        self.events.append((why, detail))

    def on_fault(self) -> None:
        self.events.append("fault")


class Attempt:
    """An outgoing connection and the events that its owner received."""

    def __init__(self, node: Node, address: Address, **options: Any) -> None:
        self.owner = Recorder()
        self.connection = Outgoing(node.server.connector, self.owner, address, **options)
        self.connection.connect()

    @property
    def events(self) -> list[Any]:
        return self.owner.events

    def until(self, done: Callable[[], bool]) -> None:
        assert self.connection.wait_for(done, WAIT_MS), self.events

    def wait_for_events(self, count: int) -> list[Any]:
        """Wait for at least `count` events and return them."""
        self.until(lambda: len(self.events) >= count)
        return self.events


@pytest.fixture
def attempt(node: Node) -> Iterator[Callable[..., Attempt]]:
    """Return a function that starts connecting to an address."""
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
    """A port that is bound but refuses connections."""
    with socket.socket() as taken:
        taken.bind((LOCAL, 0))
        yield taken.getsockname()[1]


def fake_resolver(monkeypatch: pytest.MonkeyPatch, find: Callable[[], list[Address]]) -> None:
    """Resolve the host name `other` by calling `find` in the resolver thread."""
    real = socket.getaddrinfo

    def look_up(host: str, port: int, **options: Any) -> list[Any]:
        if host != "other" or options.get("flags"):
            return real(host, port, **options)
        return [entry for address in find() for entry in real(*address, **options)]

    monkeypatch.setattr(HOST, "getaddrinfo", look_up)


# Connection failures


def test_connection_failure_is_reported_once_with_system_error(attempt: Any, closed_port: int) -> None:
    made = attempt((LOCAL, closed_port))
    assert made.wait_for_events(1) == [(DisconnectReason.UNREACHABLE, "Connection refused")]
    made.connection.send(b"PING\r\n")
    made.connection.flush()
    made.connection.expire(0)
    assert len(made.events) == 1


@pytest.mark.parametrize("port", [0, -1, 65536, 1 << 40])
def test_invalid_port_is_never_tried(attempt: Any, port: int) -> None:
    assert attempt((LOCAL, port)).events == [(DisconnectReason.UNREACHABLE, "invalid port")]


def test_input_is_delivered_after_a_write_has_failed(attempt: Any, listener: socket.socket) -> None:
    made = attempt(listener.getsockname())
    made.wait_for_events(1)
    with listener.accept()[0] as peer:
        peer.sendall(b"-ERR last reply\r\n")
    while made.connection.connected and not made.connection.unsent_bytes:
        made.connection.send(b"PING\r\n")
        made.connection.flush()
    made.until(lambda: not made.connection.connected)
    assert made.events[:-1] == ["connected", b"-ERR last reply\r\n"]
    assert made.events[-1][0] is DisconnectReason.CLOSED


# Timeouts


def test_unanswered_connect_times_out(node: Node, attempt: Any) -> None:
    with socket.socket() as full:
        full.bind((LOCAL, 0))
        full.listen(0)
        # Linux ignores new connections while the accept backlog is full.
        for_good = [attempt(full.getsockname()) for _ in range(4)]
        made = for_good[-1]
        assert not made.connection.wait_for(lambda: made.connection.connected, 50)
        node.advance(TIMEOUT_MS)
        made.connection.expire(TIMEOUT_MS)
        assert made.events == []
        node.advance(1)
        made.connection.expire(TIMEOUT_MS)
        assert made.events == [(DisconnectReason.TIMED_OUT, "")]


# Half-open connections


def test_silent_peer_times_out(node: Node, attempt: Any, listener: socket.socket) -> None:
    made = attempt(listener.getsockname())
    made.wait_for_events(1)
    node.advance(TIMEOUT_MS - 1)
    peer, _ = listener.accept()
    with peer:
        peer.sendall(b"+PONG\r\n")
        made.wait_for_events(2)
        made.connection.send(b"PING\r\n")
        node.advance(TIMEOUT_MS)
        made.connection.expire(TIMEOUT_MS)
        assert made.events == ["connected", b"+PONG\r\n"], "what came last counts"
        node.advance(1)
        made.connection.expire(TIMEOUT_MS)
        assert made.events[2:] == [(DisconnectReason.TIMED_OUT, "")]


def test_reply_buffered_while_node_was_stopped_prevents_timeout(
    node: Node, attempt: Any, listener: socket.socket
) -> None:
    made = attempt(listener.getsockname())
    made.wait_for_events(1)
    peer, _ = listener.accept()
    with peer:
        peer.sendall(b"+PONG\r\n")
        node.advance(10 * TIMEOUT_MS)
        made.connection.expire(TIMEOUT_MS)
        assert made.wait_for_events(2) == ["connected", b"+PONG\r\n"]


@pytest.fixture
def high_descriptors() -> Iterator[None]:
    """Raise the soft limit on open files, which is usually the same as the limit of select()."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.usefixtures("high_descriptors")
def test_waiting_works_with_descriptors_above_select_limit(node: Node, attempt: Any, listener: socket.socket) -> None:
    made = attempt(listener.getsockname())
    made.wait_for_events(1)
    connection = made.connection
    low = connection._sock
    node.server.reactor.remove(low.fileno())
    connection._sock = socket.socket(fileno=fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, SELECT_MAX))
    node.server.reactor.add(connection._sock.fileno(), connection)
    low.close()
    assert not connection.wait_for(lambda: False, 0)
    node.advance(TIMEOUT_MS + 1)
    connection.expire(TIMEOUT_MS)
    assert made.events == ["connected", (DisconnectReason.TIMED_OUT, "")]


def test_close_and_reset_are_distinguished_from_silence(attempt: Any, listener: socket.socket) -> None:
    for option, detail in ((None, ""), (struct.pack("ii", 1, 0), "Connection reset by peer")):
        made = attempt(listener.getsockname())
        made.wait_for_events(1)
        peer, _ = listener.accept()
        if option is not None:
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, option)
        peer.close()
        assert made.wait_for_events(2) == ["connected", (DisconnectReason.CLOSED, detail)]


def test_unsent_output_is_bounded(attempt: Any, listener: socket.socket) -> None:
    made = attempt(listener.getsockname(), output_max_bytes=1 << 20)
    made.wait_for_events(1)
    chunk = bytes(1 << 20)
    for _ in range(64):
        made.connection.send(chunk)
        assert made.connection.unsent_bytes <= 2 << 20
    assert made.events == ["connected", (DisconnectReason.CONGESTED, "")]


def test_input_stays_in_socket_while_reading_is_paused(attempt: Any, listener: socket.socket) -> None:
    made = attempt(listener.getsockname())
    made.wait_for_events(1)
    peer, _ = listener.accept()
    with peer:
        made.connection.reading = False
        made.connection.watch()
        peer.sendall(b"+PONG\r\n")
        assert not made.connection.wait_for(lambda: len(made.events) > 1, 20)
        made.connection.reading = True
        made.connection.watch()
        made.wait_for_events(2)


# Name resolution


def test_name_resolution_does_not_block_the_node(
    monkeypatch: pytest.MonkeyPatch, attempt: Any, listener: socket.socket, closed_port: int
) -> None:
    answered = threading.Event()

    def find() -> list[Address]:
        assert answered.wait(WAIT_MS / 1000)
        return [(LOCAL, closed_port), listener.getsockname()]

    fake_resolver(monkeypatch, find)
    made = attempt(("other", 1))
    assert not made.connection.wait_for(lambda: made.connection.connected, 20)
    answered.set()
    assert made.wait_for_events(1) == ["connected"], "the second address is tried when the first refuses"


def test_unknown_host_is_reported_as_unreachable(monkeypatch: pytest.MonkeyPatch, attempt: Any) -> None:
    def find() -> list[Address]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    fake_resolver(monkeypatch, find)
    assert attempt(("other", 1)).wait_for_events(1) == [(DisconnectReason.UNREACHABLE, "Name or service not known")]


def test_concurrent_lookups_are_limited_including_abandoned_ones(
    monkeypatch: pytest.MonkeyPatch, attempt: Any, closed_port: int
) -> None:
    answered = threading.Event()

    def find() -> list[Address]:
        assert answered.wait(WAIT_MS / 1000)
        return [(LOCAL, closed_port)]

    fake_resolver(monkeypatch, find)
    waiting = [attempt(("other", 1)) for _ in range(LOOKUPS_MAX)]
    waiting[0].connection.close()
    assert attempt(("other", 1)).events == [(DisconnectReason.UNREACHABLE, "too many concurrent name lookups")]
    answered.set()
    for each in waiting[1:]:
        assert each.wait_for_events(1) == [(DisconnectReason.UNREACHABLE, "Connection refused")]
    assert waiting[0].events == []

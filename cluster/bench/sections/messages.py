"""Measure the server's CPU time for PUBLISH, keyspace notifications and client tracking."""

from __future__ import annotations

import select
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from threading import Thread

from pyredis_cluster.client.protocol.resp import encode_command, encode_commands
from pyredis_cluster.client.transport.connection import Connection

from ..measure import Repeats
from ..results import Figure, Section
from ..servers import CALL_TIMEOUT_MS, HOST, BenchServer, cpu_time
from ..site import Scale, Site, measure_in_turn

PIPELINES = (1, 16)
RATIO_MAX = 1.2
MESSAGE = b"x" * 64
READ_BYTES = 1 << 20

NOTES = (
    f"Server CPU time per request on standalone servers, with subscribers that keep up. The target is {RATIO_MAX} "
    "times redis-server's."
)


@dataclass(frozen=True, slots=True)
class Row:
    """A repeated `request`. `first` sets up its connection, and `listening` is what each subscriber sends."""

    what: str
    request: tuple[bytes, ...]
    listening: tuple[bytes, ...] = ()
    subscribers: int = 0
    first: tuple[tuple[bytes, ...], ...] = ()
    events: bytes = b""
    requests_divisor: int = 1


PUBLISH = (b"PUBLISH", b"news", MESSAGE)
TRACKING = ((b"HELLO", b"3"), (b"CLIENT", b"TRACKING", b"ON"))

ROWS = (
    Row("PUBLISH to nobody", PUBLISH),
    Row("PUBLISH to one subscriber", PUBLISH, (b"SUBSCRIBE", b"news"), 1),
    Row("PUBLISH to 1,000 subscribers", PUBLISH, (b"SUBSCRIBE", b"news"), 1000, requests_divisor=200),
    Row("SET with a keyspace event", (b"SET", b"key", b"value"), (b"PSUBSCRIBE", b"__key*"), 1, events=b"KEA"),
    Row("GET with tracking on", (b"GET", b"key"), first=TRACKING),
)


def _drain(sockets: Sequence[socket.socket]) -> None:
    """Discard input until the server closes the sockets, so that subscribers never fall behind."""
    poll = select.epoll()
    by_number = {sock.fileno(): sock for sock in sockets}
    for number in by_number:
        poll.register(number, select.EPOLLIN)
    while by_number:
        for number, _ in poll.poll():
            if not by_number[number].recv(READ_BYTES):
                poll.unregister(number)
                by_number.pop(number).close()
    poll.close()


@contextmanager
def _subscribed(server: BenchServer, row: Row) -> Iterator[None]:
    sockets = []
    for _ in range(row.subscribers):
        sock = socket.create_connection((HOST, server.port))
        sock.sendall(encode_command(row.listening))
        sock.recv(READ_BYTES)
        sockets.append(sock)
    reader = Thread(target=_drain, args=(sockets,), daemon=True)
    reader.start()
    try:
        yield
    finally:
        for sock in sockets:
            sock.shutdown(socket.SHUT_WR)
        reader.join()


def measure_row(row: Row, pipeline: int, requests: int, server: BenchServer) -> float:
    """Return the server's CPU microseconds per request."""
    server.link.call("CONFIG", "SET", "notify-keyspace-events", row.events)
    server.link.call("SET", "key", "value")
    rounds = max(requests // pipeline // row.requests_divisor, 10)
    payload = encode_commands([row.request] * pipeline)
    with _subscribed(server, row), Connection(HOST, server.port, CALL_TIMEOUT_MS) as connection:
        for words in row.first:
            reply = connection.exchange(encode_command(words), 1)[0]
            assert not isinstance(reply, Exception), reply
        server.settle()
        before = cpu_time(server.primaries)
        for _ in range(rounds):
            replies = connection.exchange(payload, pipeline)
            assert not isinstance(replies[0], Exception), replies[0]
        server.settle()
        return cpu_time(server.primaries).since(before).total_ns / (rounds * pipeline) / 1e3


def measure_messages(site: Site, scale: Scale, repeats: Repeats) -> Section:
    section = Section("messages", "Messages", NOTES)
    tests = [
        (Figure(f"{row.what}, -P {pipeline}", "µs", ratio_max=RATIO_MAX), row, pipeline)
        for row in ROWS
        for pipeline in PIPELINES
    ]
    section.figures = [figure for figure, *_ in tests]
    measures = [(figure, partial(measure_row, row, pipeline, scale.requests)) for figure, row, pipeline in tests]
    measure_in_turn(site, repeats, measures)
    return section

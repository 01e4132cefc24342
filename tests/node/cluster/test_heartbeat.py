"""The heartbeat of a node whose event loop is blocked."""

import ctypes
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from select import select

import pytest
from pyredis_cluster.node.cluster.heartbeat import BusyHeartbeat, Schedule

PERIOD_MS = 10
HOUR_MS = 3_600_000


@pytest.fixture
def sock() -> Iterator[socket.socket]:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        sock.settimeout(20)
        yield sock


@pytest.fixture
def heartbeat(sock: socket.socket) -> Iterator[BusyHeartbeat]:
    """Return a heartbeat that sends consecutive numbers to `sock`, and whose event loop is not overdue."""
    numbers = count()
    with closing(BusyHeartbeat(lambda: b"%d" % next(numbers))) as heartbeat:
        heartbeat.set_deadline(now_ms() + HOUR_MS)
        heartbeat.set_schedule(Schedule(((sock, sock.getsockname()),), PERIOD_MS, HOUR_MS))
        yield heartbeat


def now_ms() -> float:
    return time.monotonic() * 1000


def received(sock: socket.socket) -> list[int]:
    numbers = []
    while select([sock], [], [], 0)[0]:
        numbers.append(int(sock.recv(100)))
    return numbers


@pytest.mark.parametrize("overdue_ms", [-HOUR_MS, HOUR_MS])
def test_nothing_is_sent_before_the_deadline_or_after_the_limit(
    heartbeat: BusyHeartbeat, sock: socket.socket, overdue_ms: int
) -> None:
    heartbeat.set_deadline(now_ms() - overdue_ms)
    assert not select([sock], [], [], 10 * PERIOD_MS / 1000)[0]


def test_no_datagram_is_repeated_in_a_later_stall(heartbeat: BusyHeartbeat, sock: socket.socket) -> None:
    numbers = []
    for _ in range(3):
        heartbeat.set_deadline(now_ms())
        numbers += [int(sock.recv(100)), int(sock.recv(100))]
    assert numbers == [*range(6)]


@pytest.mark.c_extension
def test_datagrams_are_sent_while_the_gil_is_held(heartbeat: BusyHeartbeat, sock: socket.socket) -> None:
    heartbeat.set_deadline(now_ms())
    deadline_ms = now_ms() + 20_000
    arrived = 0
    while arrived < 5 and now_ms() < deadline_ms:
        received(sock)
        ctypes.PyDLL(None).usleep(20 * PERIOD_MS * 1000)  # PyDLL keeps the GIL.
        arrived = len(received(sock))
    assert arrived >= 5

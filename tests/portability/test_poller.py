"""What the reactor needs from a poller, on this system's backend and on the portable one."""

import select
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest
from pyredis_cluster.node.host import platform
from pyredis_cluster.node.host.platform import _posix
from pyredis_cluster.node.networking.reactor import READABLE, WRITABLE


@pytest.fixture(params=[platform, _posix], ids=["native", "portable"])
def poller(request: pytest.FixtureRequest) -> Iterator[Any]:
    with closing(request.param.Poller()) as created:
        yield created


@pytest.fixture
def open_readable() -> Iterator[Callable[[], int]]:
    with ExitStack() as stack:

        def create() -> int:
            near, far = map(stack.enter_context, socket.socketpair())
            far.send(b"x")
            return near.fileno()

        yield create


def test_only_the_watched_events_are_reported(poller: Any, open_readable: Callable[[], int]) -> None:
    poller.register(fd := open_readable(), 0)
    for events in (READABLE, READABLE | WRITABLE, 0, WRITABLE):
        poller.modify(fd, events)
        assert poller.poll(0) == ([(fd, events)] if events else [])
    poller.unregister(fd)
    assert poller.poll(0) == []


def test_ready_descriptors_take_turns(poller: Any, open_readable: Callable[[], int]) -> None:
    descriptors = [open_readable() for _ in range(10)]
    for fd in descriptors:
        poller.register(fd, READABLE)
    assert Counter(fd for _ in range(10) for fd, _ in poller.poll(0, 3)) == dict.fromkeys(descriptors, 3)


def test_another_event_loop_can_wait_for_the_poller(poller: Any, open_readable: Callable[[], int]) -> None:
    with closing(platform.Poller()) as outer:
        outer.register(poller.fileno(), select.POLLIN)
        assert not outer.poll(0)
        poller.register(open_readable(), READABLE)
        assert outer.poll(5)

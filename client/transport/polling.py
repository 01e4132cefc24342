"""Wait for sockets with `select.poll`, or with `select.select` on Windows, which has no `poll`.

The `selectors` module would do the same, but adds to the cost of every request.
"""

import select
from math import inf
from typing import Final, Protocol

READABLE: Final[int] = getattr(select, "POLLIN", 1)
WRITABLE: Final[int] = getattr(select, "POLLOUT", 4)
PEER_CLOSED: Final[int] = getattr(select, "POLLRDHUP", READABLE)
"""Only Linux can tell the end of a connection from unread data. Elsewhere, this event also reports data."""


class Poller(Protocol):
    """The part of `select.poll` that the client uses."""

    def register(self, descriptor: int, events: int, /) -> None:
        """Watch a socket, or change its events."""

    def unregister(self, descriptor: int, /) -> None:
        """Stop watching a socket."""

    def poll(self, timeout_ms: float | None, /) -> list[tuple[int, int]]:
        """Wait until a socket is ready, and return the ready descriptors with their events."""


class SelectPoller:
    """A `Poller` that is built on `select.select`."""

    def __init__(self) -> None:
        self._events: dict[int, int] = {}

    def register(self, descriptor: int, events: int, /) -> None:
        if descriptor < 0:
            raise ValueError("the socket is closed")
        self._events[descriptor] = events

    def unregister(self, descriptor: int, /) -> None:
        del self._events[descriptor]

    def poll(self, timeout_ms: float | None, /) -> list[tuple[int, int]]:
        readers = [descriptor for descriptor, events in self._events.items() if events & READABLE]
        writers = [descriptor for descriptor, events in self._events.items() if events & WRITABLE]
        try:
            readers, writers, _ = select.select(readers, writers, [], None if timeout_ms is None else timeout_ms / 1000)
        except OSError:
            # A socket was closed meanwhile, or Windows was given none. The caller's next read finds out which.
            return list(self._events.items())
        return [(fd, READABLE * (fd in readers) | WRITABLE * (fd in writers)) for fd in {*readers, *writers}]


def create_poller() -> Poller:
    """Return an empty poller for this platform."""
    return select.poll() if hasattr(select, "poll") else SelectPoller()


def poll_timeout(timeout_ms: float) -> float | None:
    """Convert a timeout for `Poller.poll`: None for infinity, and never negative."""
    return None if timeout_ms == inf else max(timeout_ms, 0)

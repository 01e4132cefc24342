"""The idle-connection stack that the blocking and async pools share."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

from ..protocol.resp import encode_command
from .socket_stream import Address, Wire

HEALTH_CHECK: Final = encode_command([b"PING"])
"""Any reply passes the check. Even an error shows that the connection works."""


class Pooled(Protocol):
    """A pooled connection."""

    wire: Wire
    idle_since_ms: float


C = TypeVar("C", bound=Pooled)


class IdleConnections(Generic[C]):
    """A thread-safe LIFO stack of idle connections to one node."""

    def __init__(self, address: Address, check_interval_ms: float, clock_ms: Callable[[], float]) -> None:
        self.address = address
        self._check_interval_ms = check_interval_ms
        self._clock_ms = clock_ms
        self.closed = False
        self._idle: deque[C] = deque()

    def take(self) -> C | None:
        """Return a healthy idle connection, or None."""
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            if not connection.wire.is_stale():
                return connection
            connection.wire.close()

    def is_check_due(self, connection: C) -> bool:
        """Return whether a connection from `take` must pass HEALTH_CHECK before it carries a command."""
        interval_ms = self._check_interval_ms
        return interval_ms > 0 and self._clock_ms() - connection.idle_since_ms > interval_ms

    def put(self, connection: C) -> None:
        """Store an idle connection, or close it if the pool is closed.

        A broken connection also discards the idle ones. A dying process loses its connections one by one, and each
        write sent on the next of them would have an unknown outcome.
        """
        if connection.wire.closed:
            self._drop_idle()
            return
        if self._check_interval_ms:
            connection.idle_since_ms = self._clock_ms()
        self._idle.append(connection)
        if self.closed:
            self._drop_idle()

    def close(self) -> None:
        """Close idle connections now, and the others when they are returned."""
        self.closed = True
        self._drop_idle()

    def _drop_idle(self) -> None:
        while self._idle:
            try:
                self._idle.pop().wire.close()
            except IndexError:
                return

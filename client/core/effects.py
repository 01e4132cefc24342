"""The I/O requests that operations yield to their driver.

The driver performs an effect and resumes the generator. It reports a failure in the effect's `error` attribute and
never raises into the operation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from ..protocol.errors import ClientError
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address, Wire


class Batch:
    """Encoded commands for one node, and their replies.

    Attributes:
        timeout_ms: How long the exchange may go without sending or receiving a byte.
        lease: A connection from `Lease` to use instead of a pooled one.
        replies: The replies that arrived.
        error: Why fewer than `count` replies arrived.
    """

    __slots__ = ("address", "count", "error", "lease", "payload", "replies", "timeout_ms", "wire")

    def __init__(self, address: Address, payload: bytes, count: int, timeout_ms: float, lease: Any = None) -> None:
        self.address = address
        self.payload = payload
        self.count = count
        self.timeout_ms = timeout_ms
        self.lease = lease
        self.wire: Wire | None = None
        """The connection that was used, if the exchange had only this batch."""
        self.replies: list[Any] = []
        self.error: ClientError | None = None


class Exchange:
    """Send each batch to its node and read the replies, all concurrently."""

    __slots__ = ("batches",)

    def __init__(self, batches: list[Batch]) -> None:
        self.batches = batches


@dataclass(slots=True)
class Sleep:
    """Wait for `duration_ms`."""

    duration_ms: float


@dataclass(slots=True)
class Lease:
    """Take a connection out of a node's pool for exclusive use, and store it in `connection`."""

    address: Address
    connection: Any = None
    error: ClientError | None = None


@dataclass(slots=True)
class Release:
    """Return a leased connection. If it may still be in WATCH or MULTI, `reusable` is false and it is closed."""

    connection: Any
    reusable: bool


@dataclass(slots=True)
class Retain:
    """Close the pools of all nodes except these, after a topology change."""

    addresses: Iterable[Address]


@dataclass(slots=True)
class Open:
    """Open a push connection outside the pool, and store it in `connection`."""

    address: Address
    connection: PushConnection | None = None
    error: ClientError | None = None


class Wakeup:
    """Lets another task end a `Listen` early. The driver waits inside `calling`."""

    def __init__(self) -> None:
        self.is_set = False
        self._callback: Callable[[], object] | None = None

    def set(self) -> None:
        self.is_set = True
        if self._callback:
            self._callback()

    @contextmanager
    def calling(self, callback: Callable[[], object]) -> Iterator[None]:
        self._callback = callback
        try:
            yield
        finally:
            self._callback = None


@dataclass(slots=True)
class Listen:
    """Flush the connections, and wait until one of them receives data or fails, or until `wakeup` is set."""

    connections: list[PushConnection]
    timeout_ms: float
    wakeup: Wakeup = field(default_factory=Wakeup)


@dataclass(slots=True)
class Send:
    """Flush the connections as far as possible without blocking."""

    connections: list[PushConnection]


@dataclass(slots=True)
class Close:
    """Close the connection."""

    connection: PushConnection


Effect = Exchange | Sleep | Lease | Release | Retain | Open | Listen | Send | Close

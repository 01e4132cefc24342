"""The I/O requests that operations yield to their driver.

The driver performs an effect and resumes the generator. It reports a failure in the effect's `error` attribute and
never raises into the operation.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from operator import ge
from typing import Any, Final

from ..protocol.errors import ClientError
from ..transport.push_connection import PushConnection
from ..transport.socket_stream import Address, Wire

SHARED_BYTES_MAX: Final = 1024 * 1024
"""A larger batch would delay its neighbors, and could exceed a limit for which the node closes the connection."""


class Batch:
    """Encoded commands for one node, and their replies.

    Attributes:
        timeout_ms: How long the exchange may go without sending or receiving a byte.
        lease: A connection from `Lease` to use instead of a pooled one.
        is_shareable: Whether the batches of other callers may queue behind it on its connection.
        is_urgent: Whether it is for a node that may be busy with a script. It then gets a new connection, because
            the script's callers may occupy all others, and the node may reject a part of the handshake.
        queued_ms: When a `Multiplexer` got it.
        replies: The replies that arrived.
        error: Why fewer than `count` replies arrived.
    """

    __slots__ = (
        *("address", "count", "is_shareable", "is_urgent", "lease", "payload", "timeout_ms"),
        *("error", "queued_ms", "replies", "wire"),
    )

    def __init__(self, address: Address, payload: bytes, count: int, timeout_ms: float, lease: Any = None) -> None:
        self.address = address
        self.payload = payload
        self.count = count
        self.timeout_ms = timeout_ms
        self.lease = lease
        self.is_shareable = lease is None and len(payload) <= SHARED_BYTES_MAX
        self.is_urgent = False
        self.queued_ms = 0.0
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
class Confirm:
    """Run WAIT or WAITAOF on each shared connection to a node, and collect each reply or ClientError in `replies`.

    These commands cover only the writes of their own connection. The driver repeats them until the reply is final.
    A driver that shares no connections ignores this effect.
    """

    address: Address
    args: Sequence[bytes]
    deadline_ms: float
    replies: list[Any] = field(default_factory=list)

    def is_reached(self, reply: Any) -> bool:
        """Return whether a reply confirms as many copies as the command has asked for."""
        counts = reply if isinstance(reply, list) else [reply]
        return not isinstance(reply, ClientError) and all(map(ge, counts, map(int, self.args[1:-1])))

    def is_final(self, reply: Any, now_ms: float) -> bool:
        return isinstance(reply, ClientError) or now_ms >= self.deadline_ms or self.is_reached(reply)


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

    addresses: Collection[Address]


@dataclass(slots=True)
class Open:
    """Open a push connection outside the pool, and store it in `connection`."""

    address: Address
    connection: PushConnection | None = None
    error: ClientError | None = None


class Wakeup:
    """Lets another task end a `Listen` early. The driver waits inside `calling`."""

    def __init__(self) -> None:
        self._callback: Callable[[], object] | None = None

    def set(self) -> None:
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


Effect = Exchange | Confirm | Sleep | Lease | Release | Retain | Open | Listen | Send | Close

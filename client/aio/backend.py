"""The interface between the async client and asyncio or Trio."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

from ..core.effects import Batch, Listen
from ..transport.options import ClientOptions
from ..transport.pool import Permits
from ..transport.socket_stream import Address, Wire


class Semaphore(Permits, Protocol):
    """A fair semaphore with a timeout."""

    async def take(self, wait_ms: float) -> bool:
        """Acquire a permit. Return False on timeout."""


class Backend(Protocol):
    """The waiting primitives of an async library. Cancellation leaks nothing, but can leave an exchange unfinished."""

    def create_semaphore(self, count: int) -> Semaphore:
        """Return a semaphore with `count` permits."""

    async def checkpoint(self) -> None:
        """Yield to other tasks and check for cancellation."""

    async def sleep(self, duration_ms: float) -> None:
        """Suspend the current task."""

    async def open_wire(self, address: Address, options: ClientOptions) -> Wire:
        """Connect to a node, or raise RequestTimeoutError or ConnectionLostError."""

    async def finish(self, wire: Wire, timeout_ms: float) -> list[Any]:
        """Complete the exchange started by `wire.begin` and return its replies, or raise TransportError.

        Sending and receiving are concurrent, so a large pipeline cannot deadlock. The timeout starts again whenever
        bytes are sent or received.
        """

    async def finish_all(self, exchanges: Iterable[tuple[Wire, Batch]]) -> None:
        """Complete several exchanges concurrently, and store the replies or error in each batch."""

    async def listen(self, effect: Listen) -> None:
        """Perform the `Listen` effect. Cancellation loses no data."""

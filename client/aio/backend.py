"""What the clients that are awaited need of asyncio or Trio. Everything else they share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

from ..core.effects import Batch
from ..transport.options import ClientOptions
from ..transport.push_connection import Link
from ..transport.socket_stream import Address, Wire


class Places(Protocol):
    """A number of places, which tasks take and give back."""

    async def take(self, wait_ms: float) -> bool:
        """take(wait_ms) -> False if none got free in that time."""

    def release(self) -> None:
        """release(): give one back."""


class Runtime(Protocol):
    """Waiting, in one event loop. Where a task is cancelled, nothing is left behind but an exchange half done."""

    def places(self, count: int) -> Places:
        """places(64) -> so many Places."""

    async def checkpoint(self) -> None:
        """checkpoint(): give others a turn; here a cancelled task ends."""

    async def sleep(self, duration_ms: float) -> None:
        """sleep(duration_ms)."""

    async def open_wire(self, address: Address, options: ClientOptions) -> Wire:
        """open_wire(address, options) -> a connected wire. Raises RequestTimeoutError, ConnectionLostError."""

    async def finish(self, wire: Wire, timeout_ms: float) -> list[Any]:
        """finish(wire, timeout_ms) -> the replies to what `wire.begin` has sent in part. Raises TransportError.

        The rest is sent while replies are received, so that both sides can't block for ever.
        """

    async def finish_all(self, exchanges: Iterable[tuple[Wire, Batch]]) -> None:
        """finish_all([(wire, batch)]): the same for several at a time; what came of it goes into the batches."""

    async def listen(self, links: list[Link], timeout_ms: float) -> None:
        """listen(links, timeout_ms): what the effect `Listen` asks for. Nothing is lost if it's cancelled."""

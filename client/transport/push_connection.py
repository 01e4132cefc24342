"""A connection that receives unsolicited messages, for pub/sub and cache invalidation."""

from typing import Any

from ..protocol.errors import ClientError
from ..protocol.resp import INCOMPLETE
from .socket_stream import Address, Wire


class PushConnection:
    """A non-blocking connection that operations use through two buffers. Any error closes it permanently.

    Attributes:
        outgoing: Bytes waiting to be sent.
        incoming: Unprocessed messages. Each `receive` reads once, so a slow consumer leaves its backlog on the node.
        has_activity: Whether any bytes have arrived, even less than a message.
        error: Why the connection closed.
    """

    __slots__ = ("address", "error", "has_activity", "incoming", "outgoing", "wire")

    def __init__(self, address: Address, wire: Wire) -> None:
        self.address = address
        self.wire = wire
        self.outgoing = b""
        self.incoming: list[Any] = []
        self.has_activity = False
        self.error: ClientError | None = None

    def send(self) -> None:
        """Send as much as the socket accepts."""
        wire = self.wire
        try:
            if wire.wants_write:
                wire.on_writable()
            if self.outgoing and not wire.wants_write:
                payload, self.outgoing = self.outgoing, b""
                wire.begin(payload, 0)
        except ClientError as error:
            self.error = error

    def receive(self) -> None:
        """Read from the socket once and decode the complete messages."""
        wire = self.wire
        try:
            self.has_activity |= wire.receive() > 0
            while (message := wire.next_message()) is not INCOMPLETE:
                self.incoming.append(message)
        except ClientError as error:
            wire.close()
            self.error = error

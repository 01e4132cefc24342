"""A connection on which both sides speak when they like, as a subscriber's: operations read and write its two buffers.

The law: `send` and `receive` never wait, and an error closes the link for good.
"""

from __future__ import annotations

from typing import Any

from ..protocol.errors import ClientError
from ..protocol.resp import INCOMPLETE
from .socket_stream import Address, Wire


class Link:
    """Link(address, wire): `outgoing` is what an operation wants to be sent, `incoming` what has come since it looked.

    `incoming` holds what one read of the socket has brought, not more: what nobody fetches stays with the node.
    `heard` says that something has come, even if it was no whole message; `error`, why the link has ended.
    """

    __slots__ = ("address", "error", "heard", "incoming", "outgoing", "wire")

    def __init__(self, address: Address, wire: Wire) -> None:
        self.address = address
        self.wire = wire
        self.outgoing = b""
        self.incoming: list[Any] = []
        self.heard = False
        self.error: ClientError | None = None

    def send(self) -> None:
        """send(): as much as the socket takes now."""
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
        """receive(): what the socket holds now, at most one read of it."""
        wire = self.wire
        try:
            self.heard = wire.receive() or self.heard
            while (message := wire.next_message()) is not INCOMPLETE:
                self.incoming.append(message)
        except ClientError as error:
            wire.close()
            self.error = error

"""The start of each TCP connection to the bus port, in which both nodes prove that they know the cluster secret.

The initiator sends its purpose and a nonce, the responder a nonce, and the initiator a confirmation. Each message ends
with an HMAC of all that has been sent. So a stranger receives nothing, and a replayed greeting gets only a nonce.
"""

import hmac
from enum import Enum
from typing import Final

import trio

from ..host.system import HOST

_NONCE_BYTES: Final = 32
_TAG_BYTES: Final = 32


class Purpose(Enum):
    """The first byte of a connection."""

    SYNC = b"S"
    CATALOG = b"C"


class ChannelError(Exception):
    """The peer has closed the connection, or what it has sent is not authentic."""


async def receive_exactly(stream: trio.abc.Stream, size: int, start: bytes = b"") -> bytes:
    """Return `start` and what follows it, `size` bytes in all, or raise ChannelError."""
    received = bytearray(start)
    while len(received) < size:
        if not (data := await stream.receive_some(min(size - len(received), 1 << 16))):
            raise ChannelError
        received += data
    return bytes(received)


class Handshake:
    """One side of a connection. Its methods raise ChannelError.

    Args:
        keys: Those of a `Keyring`. The initiator uses the first one, and the responder the initiator's.
    """

    def __init__(self, stream: trio.abc.Stream, keys: list[bytes]) -> None:
        self.stream = stream
        self._keys = keys
        self._transcript = b"pyredis-cluster bus"

    async def initiate(self, purpose: Purpose) -> None:
        self._keys = self._keys[:1]
        await self._send(purpose.value + HOST.random_bytes(_NONCE_BYTES))
        await self._receive(_NONCE_BYTES)
        await self._send(b"")

    async def receive_greeting(self) -> Purpose:
        """Receive the initiator's first message, which may be a replay. Call `respond` next."""
        size = 1 + _NONCE_BYTES
        start = bytes(await self.stream.receive_some(size + _TAG_BYTES))
        try:
            purpose = Purpose(start[:1])
        except ValueError:
            raise ChannelError from None
        await self._receive(size, start)
        return purpose

    async def respond(self) -> None:
        await self._send(HOST.random_bytes(_NONCE_BYTES))
        await self._receive(0)

    def derive_key(self) -> bytes:
        """Return a key that only the two ends of this connection have."""
        return _tag(self._keys[0], self._transcript + b"key")

    async def _send(self, body: bytes) -> None:
        message = body + _tag(self._keys[0], self._transcript + body)
        self._transcript += message
        await self.stream.send_all(message)

    async def _receive(self, size: int, start: bytes = b"") -> None:
        message = await receive_exactly(self.stream, size + _TAG_BYTES, start)
        signed, tag = self._transcript + message[:size], message[size:]
        self._keys = [key for key in self._keys if hmac.compare_digest(tag, _tag(key, signed))]
        if not self._keys:
            raise ChannelError
        self._transcript += message


def _tag(key: bytes, data: bytes) -> bytes:
    return hmac.digest(key, data, "sha256")

"""One request and its reply, on a TCP connection to the bus port.

A frame is a marker, a nonce, a size, a tag, the encrypted message and another tag. Without a cluster secret, a stranger
can pose as a member, or relay between two. So frames are encrypted even without TLS, and no password is sent.
"""

from __future__ import annotations

import hmac
from hashlib import shake_256
from struct import Struct
from typing import Any, Final

import trio

from ...host.system import HOST
from ..streams import CATALOG_MARKER, READ_BYTES
from .model import SIZE_MAX_BYTES, pack, unpack

_NONCE_BYTES: Final = 16
_TAG_BYTES: Final = 32
_HEADER: Final = Struct(f"!c{_NONCE_BYTES}sI")


class ChannelError(Exception):
    """The peer has closed the connection, or has no secret in common with this node."""


class Channel:
    """Sends and receives frames in turn. Each is bound to the one before, and the first to the responder's process.

    Args:
        secrets: The first is for sending. Receiving a frame selects the one that it was sent with.
        received: What has been read from the stream already.
    """

    def __init__(self, stream: trio.abc.Stream, secrets: list[bytes], boot: int, received: bytes = b"") -> None:
        self._stream = stream
        self._secrets = secrets
        self._transcript = b"catalog %d" % boot
        self._buffer = bytearray(received)

    @property
    def secret(self) -> bytes:
        return self._secrets[0]

    async def send(self, message: object) -> None:
        data = pack(message)
        header = _HEADER.pack(CATALOG_MARKER, HOST.random_bytes(_NONCE_BYTES), len(data))
        self._transcript += header
        key = _tag(self.secret, self._transcript)
        data = _apply_keystream(key, data)
        await self._stream.send_all(header + _tag(key, b"header") + data + _tag(key, b"data" + data))

    async def authenticate(self) -> int:
        """Receive the header of a frame, and return the size to pass to `receive`."""
        header, tag = await self._read(_HEADER.size), await self._read(_TAG_BYTES)
        self._transcript += header
        tags = {secret: _tag(_tag(secret, self._transcript), b"header") for secret in self._secrets}
        self._secrets = [secret for secret, expected in tags.items() if hmac.compare_digest(tag, expected)]
        size: int = _HEADER.unpack(header)[-1]
        if not self._secrets or size > 2 * SIZE_MAX_BYTES:
            raise ChannelError
        return size

    async def receive(self, size: int) -> Any:
        data, tag = await self._read(size), await self._read(_TAG_BYTES)
        key = _tag(self.secret, self._transcript)
        if not hmac.compare_digest(tag, _tag(key, b"data" + data)):
            raise ChannelError
        try:
            return unpack(_apply_keystream(key, data))
        except (ValueError, TypeError):
            raise ChannelError from None

    async def _read(self, size: int) -> bytes:
        while len(self._buffer) < size:
            if not (data := await self._stream.receive_some(READ_BYTES)):
                raise ChannelError
            self._buffer += data
        taken, self._buffer = bytes(self._buffer[:size]), self._buffer[size:]
        return taken


def _tag(key: bytes, data: bytes) -> bytes:
    return hmac.digest(key, data, "sha3_256")  # With SHA-256, a long password would equal its hash in ACL LIST.


def _apply_keystream(key: bytes, data: bytes) -> bytes:
    keystream = shake_256(_tag(key, b"keystream")).digest(len(data))
    return (int.from_bytes(data) ^ int.from_bytes(keystream)).to_bytes(len(data))

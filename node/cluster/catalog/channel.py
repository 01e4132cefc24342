"""One request and its reply, on a TCP connection to the bus port. They are encrypted even without TLS."""

from functools import cache
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from ...host.allocated import LibraryMemory
from ..handshake import ChannelError, Handshake, receive_exactly
from .model import SIZE_MAX_BYTES, pack, unpack

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

_NONCE_BYTES: Final = 12
_HEADER_BYTES: Final = 4
_FRAME_MAX_BYTES: Final = 3 * SIZE_MAX_BYTES
"""Enough for both parts of a full catalog, and its history."""


@cache
def _import_cipher() -> type[AESGCM]:
    """Many nodes never need this large library, and no key may be evicted for it."""
    with LibraryMemory.measure():
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        AESGCM(bytes(32))  # OpenSSL initializes itself on first use.
    return AESGCM


class Channel:
    """Sends and receives frames in turn. A frame is a size and a message under AES-256-GCM.

    The key belongs to this connection, and the nonce counts the frames of both directions. So no nonce is used twice,
    and a frame is valid nowhere else.

    Args:
        handshake: A completed one.
        boot: The responder's boot ID. It keeps a request from being diverted to another member.
    """

    def __init__(self, handshake: Handshake, boot: int) -> None:
        self._stream = handshake.stream
        self._cipher = _import_cipher()(handshake.derive_key())
        self._nonces = (number.to_bytes(_NONCE_BYTES) for number in count())
        self._responder = b"%d" % boot

    async def send(self, message: object) -> None:
        data = self._cipher.encrypt(next(self._nonces), pack(message), self._responder)
        await self._stream.send_all(len(data).to_bytes(_HEADER_BYTES) + data)

    async def receive(self) -> Any:
        """Return the next message, or raise ChannelError."""
        from cryptography.exceptions import InvalidTag

        size = int.from_bytes(await receive_exactly(self._stream, _HEADER_BYTES))
        if size > _FRAME_MAX_BYTES:
            raise ChannelError
        data = await receive_exactly(self._stream, size)
        try:
            return unpack(self._cipher.decrypt(next(self._nonces), data, self._responder))
        except InvalidTag, ValueError, TypeError:
            raise ChannelError from None

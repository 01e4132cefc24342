"""A non-blocking socket under TLS, used as a plain one is: `recv`, `send`, `close`.

Laws: all that the socket gave is decrypted at once, so that nothing readable is left where epoll doesn't see it. `send`
counts what the socket has taken in its encrypted form: who sends goes on with the same bytes, as with a plain socket.
What is wrong with the other side's TLS is an OSError with its reason.
"""

from __future__ import annotations

import contextlib
import errno
import socket
import ssl
from typing import Any

RECORD_BYTES = 16 * 1024
"""TLS encrypts no more than this at a time."""

ENCRYPTED_AHEAD_BYTES = 4 * RECORD_BYTES
"""So much is encrypted before the socket is asked to take it."""


class TlsSocket:
    """TlsSocket(socket, context, server_side=True): `shake_hands` until it is True, then the rest."""

    __slots__ = (
        *("_ahead", "_encrypted", "_fd", "_incoming", "_outgoing", "_raw", "session"),
        *("_decrypt", "_encrypt", "_feed", "_take", "failure"),
    )

    def __init__(
        self, raw: socket.socket, context: ssl.SSLContext, *, server_side: bool, hostname: str | None = None
    ) -> None:
        self._raw = raw
        self._fd = raw.fileno()
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.session = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_side, server_hostname=hostname
        )
        self._encrypted = b""
        """What the socket has yet to take."""
        self.failure = ""
        """What was wrong with the other side's TLS; an OSError has told that."""
        self._ahead = 0
        """How many of the bytes that `send` will get next are in there."""
        # Each request needs all four: they are looked up once, and past the methods of SSLObject, which only pass on.
        passed_on = getattr(self.session, "_sslobj", self.session)
        self._feed = self._incoming.write
        self._decrypt = passed_on.read
        self._encrypt = passed_on.write
        self._take = self._outgoing.read

    def __getattr__(self, name: str) -> Any:
        """What concerns the socket alone: `fileno`, `family`, `getsockname`, `setsockopt`."""
        return getattr(self._raw, name)

    @property
    def has_unsent(self) -> bool:
        """Whether something waits for the socket that nobody will send again: the handshake's."""
        return bool(self._encrypted)

    @property
    def has_unread(self) -> bool:
        """Whether something came with the handshake's last message."""
        return self._incoming.pending > 0

    def shake_hands(self) -> bool:
        """shake_hands() -> whether the handshake is complete: go on when the socket is ready again. Raises OSError."""
        with contextlib.suppress(BlockingIOError, InterruptedError):
            data = self._raw.recv(RECORD_BYTES)
            if not data:
                raise ConnectionResetError(errno.ECONNRESET, "closed during the TLS handshake")
            self._feed(data)
        try:
            self.session.do_handshake()
            done = True
        except ssl.SSLWantReadError:
            done = False
        except ssl.SSLError as error:
            raise self._failure(error) from None
        self._push()
        return done and not self._encrypted

    def _failure(self, error: ssl.SSLError) -> OSError:
        """What the session found wrong; the other side gets the alert, if the socket takes it."""
        with contextlib.suppress(OSError):
            self._push()
        reason = getattr(error, "verify_message", None) or (error.reason or str(error)).replace("_", " ").lower()
        return self._broken(reason)

    def _broken(self, reason: str) -> OSError:
        self.failure = f"TLS: {reason}"
        return OSError(errno.EPROTO, self.failure)

    def _speak(self) -> None:
        """The session has something to say by itself. Raises OSError.

        In TLS 1.2 that is the refusal of a renegotiation, in 1.3 the answer to new keys.
        """
        self._push()
        if self.session.server_side and self.session.version() != "TLSv1.3":
            raise self._broken("a renegotiation was asked for, and refused")

    def _push(self) -> None:
        """What the session has to say by itself goes out, as far as the socket takes it. Raises OSError."""
        self._encrypted += self._take()
        if self._encrypted:
            with contextlib.suppress(BlockingIOError, InterruptedError):
                self._encrypted = self._encrypted[self._raw.send(self._encrypted) :]

    # -- as a socket

    def recv(self, size: int) -> bytes:
        """recv(size) -> what came in up to `size` encrypted bytes, b"" at the end. BlockingIOError if there is none."""
        try:
            data = self._raw.recv(size)
        except (BlockingIOError, InterruptedError):
            if not self.has_unread:
                raise
            data = b""
        else:
            if not data and not self.has_unread:
                return b""
        self._feed(data)
        try:
            data = self._decrypt(RECORD_BYTES)
        except ssl.SSLError as error:
            raise self._nothing(error) from None
        return self._rest(data) if self._incoming.pending or self._outgoing.pending else data

    def _nothing(self, error: ssl.SSLError) -> OSError:
        """Why the first record wasn't read: it isn't there as a whole, or broken."""
        if not isinstance(error, ssl.SSLWantReadError):
            return self._failure(error)
        try:
            if self._outgoing.pending:
                self._speak()
        except OSError as failure:
            return failure
        return BlockingIOError(errno.EAGAIN, "no whole record")

    def _rest(self, first: bytes) -> bytes:
        """The records behind the first one, with it. The session may have something to say about them."""
        parts = [first]
        try:
            while parts[-1] and (self._incoming.pending or self.session.pending()):
                parts.append(self._decrypt(RECORD_BYTES))
            if first and not parts[-1]:
                # Make the next `recv` see the end. This fails if the connection is already closed in both directions.
                with contextlib.suppress(OSError):
                    self._raw.shutdown(socket.SHUT_RD)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            raise self._failure(error) from None
        if self._outgoing.pending:
            self._speak()
        return b"".join(parts)

    def send(self, data: bytes | bytearray | memoryview) -> int:
        """send(data) -> how much of it was taken. BlockingIOError if that is nothing."""
        size, sent = len(data), 0
        while True:
            if self._encrypted:
                try:
                    self._encrypted = self._encrypted[self._raw.send(self._encrypted) :]
                except (BlockingIOError, InterruptedError):
                    if not sent and size:
                        raise
                    return sent
                if self._encrypted:
                    continue
                sent += min(self._ahead, size - sent)
                self._ahead = 0
            if sent == size:
                return sent
            self._encrypt_from(data, sent)

    def _encrypt_from(self, data: bytes | bytearray | memoryview, start: int) -> None:
        end = min(len(data), start + ENCRYPTED_AHEAD_BYTES)
        with memoryview(data) as view:
            while start < end:
                with view[start:end] as part:
                    try:
                        done = self._encrypt(part)
                    except ssl.SSLError as error:
                        raise self._failure(error) from None
                start += done
                self._ahead += done
        self._encrypted = self._take()

    def close(self) -> None:
        """close(): a client is told that it was the end, if the socket takes that now.

        A server needs no word: it would come from a forked child, too, whose parent goes on with the connection.
        """
        if self.session.server_side and not self._encrypted:
            with contextlib.suppress(OSError):
                with contextlib.suppress(ssl.SSLError):
                    self.session.unwrap()
                self._raw.send(self._take())
        self._raw.close()

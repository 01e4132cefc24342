"""A non-blocking TLS socket with the `recv`, `send` and `close` methods of an ordinary socket.

`recv` decrypts everything that it reads, so no data stays buffered where epoll cannot see it. `send` counts bytes only
once the socket has accepted their ciphertext, and the caller must retry with the same remaining bytes. TLS errors are
raised as OSError.
"""

import contextlib
import errno
import socket
import ssl
from typing import Any

RECORD_BYTES = 16 * 1024
"""The maximum plaintext size of a TLS record."""

ENCRYPTED_AHEAD_BYTES = 4 * RECORD_BYTES
"""How much plaintext is encrypted before each write to the socket."""


class TlsSocket:
    """A TLS session over a non-blocking socket. Call `do_handshake` until it returns True before any other I/O."""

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
        """Ciphertext that the socket has not accepted yet."""
        self.failure = ""
        """The description of the TLS error that was raised, if any."""
        self._ahead = 0
        """How many bytes at the start of the next `send` are already in `_encrypted`."""
        # Bind the four hot-path methods once, bypassing SSLObject's thin wrappers.
        ssl_object = getattr(self.session, "_sslobj", self.session)
        self._feed = self._incoming.write
        self._decrypt = ssl_object.read
        self._encrypt = ssl_object.write
        self._take = self._outgoing.read

    def __getattr__(self, name: str) -> Any:
        """Delegate `fileno`, `setsockopt` and other socket attributes."""
        return getattr(self._raw, name)

    @property
    def has_unsent(self) -> bool:
        """Whether ciphertext is waiting to be sent, such as a handshake message."""
        return bool(self._encrypted)

    @property
    def has_unread(self) -> bool:
        """Whether data arrived together with the last handshake message."""
        return self._incoming.pending > 0

    def do_handshake(self) -> bool:
        """Advance the handshake and return whether it is complete. If not, call again when the socket is ready."""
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
        self._flush()
        return done and not self._encrypted

    def _failure(self, error: ssl.SSLError) -> OSError:
        """Try to send the pending TLS alert, and return the error as an OSError."""
        with contextlib.suppress(OSError):
            self._flush()
        reason = getattr(error, "verify_message", None) or (error.reason or str(error)).replace("_", " ").lower()
        return self._record_failure(reason)

    def _record_failure(self, reason: str) -> OSError:
        self.failure = f"TLS: {reason}"
        return OSError(errno.EPROTO, self.failure)

    def _send_control_response(self) -> None:
        """Respond to a TLS 1.3 key update or a TLS 1.2 renegotiation. A server rejects the latter."""
        self._flush()
        if self.session.server_side and self.session.version() != "TLSv1.3":
            raise self._record_failure("renegotiation is not allowed")

    def _flush(self) -> None:
        """Send the session's pending output, as far as the socket accepts it."""
        self._encrypted += self._take()
        if self._encrypted:
            with contextlib.suppress(BlockingIOError, InterruptedError):
                self._encrypted = self._encrypted[self._raw.send(self._encrypted) :]

    # Socket interface

    def recv(self, size: int) -> bytes:
        """Read up to `size` bytes of ciphertext and return their plaintext, or b"" at EOF.

        Raises:
            BlockingIOError: If no complete record is available.
        """
        try:
            data = self._raw.recv(size)
        except BlockingIOError, InterruptedError:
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
            raise self._read_error(error) from None
        return self._decrypt_remaining(data) if self._incoming.pending or self._outgoing.pending else data

    def _read_error(self, error: ssl.SSLError) -> OSError:
        """Return the error for a first record that is incomplete or invalid."""
        if not isinstance(error, ssl.SSLWantReadError):
            return self._failure(error)
        try:
            if self._outgoing.pending:
                self._send_control_response()
        except OSError as failure:
            return failure
        return BlockingIOError(errno.EAGAIN, "incomplete TLS record")

    def _decrypt_remaining(self, first: bytes) -> bytes:
        """Decrypt the remaining records and return their plaintext, prefixed with `first`."""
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
            self._send_control_response()
        return b"".join(parts)

    def send(self, data: bytes | bytearray | memoryview) -> int:
        """Return how many bytes were accepted, or raise BlockingIOError if none were."""
        size, sent = len(data), 0
        while True:
            if self._encrypted:
                try:
                    self._encrypted = self._encrypted[self._raw.send(self._encrypted) :]
                except BlockingIOError, InterruptedError:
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
        """Close the socket. The server side first tries to send close_notify."""
        if self.session.server_side and not self._encrypted:
            with contextlib.suppress(OSError):
                with contextlib.suppress(ssl.SSLError):
                    self.session.unwrap()
                self._raw.send(self._take())
        self._raw.close()

"""A raw, non-blocking RESP connection that preserves the exact type and text of every reply."""

import socket
import ssl
import struct
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple


class Frame(NamedTuple):
    """A RESP value: its type byte, and bytes, a tuple of frames, or None for a RESP2 null."""

    kind: str
    value: Any

    def __repr__(self) -> str:
        return f"{self.kind}{self.value!r:.400}"


EOF = Frame("EOF", b"")


def encode(args: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args)


def _parse(data: bytes, start: int) -> tuple[Frame, int]:
    end = data.find(b"\r\n", start)
    if end < 0:
        raise EOFError
    kind, line, end = chr(data[start]), data[start + 1 : end], end + 2
    if kind not in "$=*~>%":
        return Frame(kind, line), end
    size = int(line)
    if size < 0:
        return Frame(kind, None), end
    if kind in "$=":
        if len(data) < end + size + 2:
            raise EOFError
        return Frame(kind, data[end : end + size]), end + size + 2
    items = []
    for _ in range(size * 2 if kind == "%" else size):
        item, end = _parse(data, end)
        items.append(item)
    return Frame(kind, tuple(items)), end


class Wire:
    """One socket. Append to `packets` to send; an empty packet half-closes the socket."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        sock = socket.create_connection(("127.0.0.1", port))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock = tls.wrap_socket(sock, server_hostname="127.0.0.1") if tls else sock
        self.sock.setblocking(False)
        self.address = "{}:{}".format(*self.sock.getsockname())
        self.packets: deque[bytes] = deque()
        self.is_open = True
        self.unparsed = b""

    def send_packet(self) -> None:
        """Send as much of the next packet as the socket accepts."""
        if not self.packets:
            return
        packet = self.packets.popleft()
        try:
            if not packet:
                socket.socket.shutdown(self.sock, socket.SHUT_WR)  # SSLSocket.shutdown would stop decrypting.
            elif rest := packet[self.sock.send(packet) :]:
                self.packets.appendleft(rest)
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            self.packets.appendleft(packet)
        except OSError:
            self.packets.clear()

    def receive(self) -> list[Frame]:
        """Return the frames that have arrived, followed by EOF if the server has just disconnected."""
        if not self.is_open:
            return []
        chunks = [self.unparsed]
        try:
            while chunk := self.sock.recv(1 << 16):
                chunks.append(chunk)
            self.close()
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass
        except OSError:
            self.close()
        data, frames, position = b"".join(chunks), [], 0
        with suppress(EOFError):
            while True:
                frame, position = _parse(data, position)
                frames.append(frame)
        self.unparsed = data[position:]
        return frames if self.is_open else [*frames, EOF]

    def close(self, *, reset: bool = False) -> None:
        if reset and self.is_open:
            self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.is_open = False
        self.packets.clear()
        self.sock.close()

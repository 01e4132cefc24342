"""The replica's side of the replication protocol, for downloading a snapshot and the stream that follows it."""

import time
from collections.abc import Iterator
from contextlib import suppress

from pyredis_cluster.client.protocol.errors import TransportError

from .._util.closeable import Closeable
from ..admin.connections import AdminConnection
from ..errors import NodeRefused, NodeUnreachable

SILENCE_MAX_S = 60.0
"""A node sends a newline every `repl-ping-replica-period` while it writes its snapshot."""
_READ_BYTES = 1 << 18
_LINE_MAX = 1024
_END_MARK_PREFIX = b"$EOF:"
_VALKEY_VERSION = "9.2.0"
"""The newest Valkey whose records can be read or named."""


class ReplicationConnection(Closeable):
    """A replication connection.

    For a snapshot alone, as `redis-cli --rdb` takes it, call `begin` and `download`. To follow the node, call `psync`,
    then `download` if it starts a full sync, and then `read` and `acknowledge`.
    """

    def __init__(self, node: AdminConnection) -> None:
        self.address = node.address
        self._connection = node.access.connect(node.address)
        self._received = b""

    def begin(self, timeout_s: float, *, diskless: bool = False) -> str | None:
        """Start the snapshot, and return the reply with its replication ID and offset.

        Return None on timeout, which happens when the node is busy with another fork.
        """
        deadline = time.monotonic() + timeout_s
        try:
            # Redis before 7.0 rejects this option, and sends a replication stream that we never read.
            with suppress(NodeRefused):
                self._request(deadline, "REPLCONF", "rdb-only", 1)
            if diskless:
                self._request(deadline, "REPLCONF", "capa", "eof")
            return self._request(deadline, "PSYNC", "?", -1)
        except TimeoutError:
            return None

    def psync(self, replid: str, offset: int) -> tuple[str, int | None]:
        """Ask for the stream after `offset`, or for a full sync if `replid` is "?".

        Returns:
            The node's replication ID, and the offset of its snapshot if it starts a full sync.
        """
        self._request(None, "REPLCONF", "capa", "eof", "capa", "psync2")
        # Otherwise Valkey 9 uses an older RDB format, and fails if a hash has field TTLs. Redis rejects the option.
        with suppress(NodeRefused):
            self._request(None, "REPLCONF", "version", _VALKEY_VERSION)
        match self._request(None, "PSYNC", replid, offset + 1).split():
            case ["FULLRESYNC", new_replid, new_offset]:
                return new_replid, int(new_offset)
            case ["CONTINUE", new_replid]:
                return new_replid, None
            case words:
                raise NodeRefused(self.address, "PSYNC", " ".join(words))

    def acknowledge(self, offset: int) -> None:
        self._send("REPLCONF", "ACK", offset)

    def hang_up(self) -> None:
        """Make another thread's pending read fail."""
        self._connection.wire.hang_up()

    def _send(self, *args: str | int) -> None:
        try:
            self._connection.send(*args)
        except TransportError as error:
            raise NodeUnreachable(str(error)) from error

    def _request(self, deadline: float | None, name: str, *args: str | int) -> str:
        self._send(name, *args)
        line = self._line(deadline).decode(errors="replace")
        if not line.startswith("+"):
            raise NodeRefused(self.address, name, line.lstrip("-"))
        return line[1:]

    def read(self, deadline: float | None = None) -> bytes:
        """Read at least one byte. Raise TimeoutError at the deadline or, without one, NodeUnreachable on silence."""
        if self._received:
            data, self._received = self._received, b""
            return data
        wire = self._connection.wire
        while True:
            if not wire.wait_readable((SILENCE_MAX_S if deadline is None else deadline - time.monotonic()) * 1000):
                if deadline is None:
                    raise NodeUnreachable(f"{self.address} was silent for {SILENCE_MAX_S:.0f} s")
                raise TimeoutError
            try:
                data = wire.sock.recv(_READ_BYTES)
            except BlockingIOError:
                continue  # an incomplete TLS record
            except OSError as error:
                raise NodeUnreachable(f"the connection to {self.address} was lost: {error}") from error
            if not data:
                raise NodeUnreachable(f"{self.address} closed the replication connection")
            return data

    def _line(self, deadline: float | None) -> bytes:
        """Return the next non-empty line. Empty lines are keepalives."""
        buffer = b""
        while True:
            buffer = (buffer + self.read(deadline)).lstrip(b"\r\n")
            line, end, rest = buffer.partition(b"\n")
            if end:
                self._received = rest
                return line.rstrip(b"\r")
            if len(line) > _LINE_MAX:
                raise NodeRefused(self.address, "PSYNC", "the reply line is too long")

    def download(self) -> Iterator[tuple[bytes, int]]:
        """Yield each piece of the snapshot with the total size, which is 0 in a diskless sync."""
        header = self._line(None)
        if header.startswith(_END_MARK_PREFIX):
            # Nothing follows the mark until the replica has acknowledged it.
            mark, held = header.removeprefix(_END_MARK_PREFIX), b""
            while held != mark:
                data = held + self.read()
                held = data[-len(mark) :]
                yield data[: -len(mark)], 0
        elif header.startswith(b"$") and header[1:].isdigit():
            total = left = int(header[1:])
            while left:
                data = self.read()
                data, self._received = data[:left], data[left:]
                left -= len(data)
                yield data, total
        else:
            raise NodeRefused(self.address, "PSYNC", header.lstrip(b"-").decode(errors="replace"))

    def close(self) -> None:
        self._connection.close()

"""Download an RDB snapshot over the replication protocol, as `redis-cli --rdb` does."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType

from pyredis_cluster.client.protocol.errors import ResponseError, TransportError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.platform import sync_file

from ..admin.connections import Access, NodeLink
from ..errors import NodeRefused, NodeUnreachable

SILENCE_MAX_S = 60.0
"""A node sends a newline every `repl-ping-replica-period` while it writes its snapshot."""
_READ_BYTES = 1 << 18
_LINE_MAX = 1024


class SnapshotLink:
    """A connection for one snapshot. `begin` starts the snapshot and `save` downloads it."""

    def __init__(self, node: NodeLink) -> None:
        self.address = node.address
        self._connection = self._connect(node.access)
        self._received = b""

    def _connect(self, access: Access) -> Connection:
        try:
            connection = Connection(
                self.address.host,
                self.address.port,
                access.timeout_ms,
                username=access.username,
                password=access.password,
                tls=access.context,
            )
            # Redis before 7.0 rejects this option, and sends a replication stream that we never read.
            connection.pipeline([("REPLCONF", "rdb-only", 1)])
        except ResponseError as error:
            raise NodeRefused(self.address, "AUTH", error.message) from error
        except TransportError as error:
            raise NodeUnreachable(str(error)) from error
        return connection

    def begin(self, timeout_s: float) -> bool:
        """Start the snapshot. Return False on timeout, which happens when the node is busy with another fork."""
        deadline = time.monotonic() + timeout_s
        try:
            self._connection.send("PSYNC", "?", -1)
            line = self._line(deadline)
        except TimeoutError:
            return False
        if not line.startswith(b"+FULLRESYNC"):
            raise NodeRefused(self.address, "PSYNC", line.lstrip(b"-").decode(errors="replace"))
        return True

    def _read(self, deadline: float) -> bytes:
        """Read at least one byte, or raise TimeoutError at the deadline."""
        if self._received:
            data, self._received = self._received, b""
            return data
        wire = self._connection.wire
        while True:
            if not wire.wait_readable((deadline - time.monotonic()) * 1000):
                raise TimeoutError
            try:
                data = wire.sock.recv(_READ_BYTES)
            except BlockingIOError:
                continue  # an incomplete TLS record
            except OSError as error:
                raise NodeUnreachable(f"the connection to {self.address} was lost: {error}") from error
            if not data:
                raise NodeUnreachable(f"{self.address} closed the connection before its snapshot was complete")
            return data

    def _line(self, deadline: float) -> bytes:
        """Return the next non-empty line. Empty lines are keepalives."""
        text = b""
        while True:
            text = (text + self._read(deadline)).lstrip(b"\r\n")
            line, end, rest = text.partition(b"\n")
            if end:
                self._received = rest
                return line.rstrip(b"\r")
            if len(line) > _LINE_MAX:
                raise NodeRefused(self.address, "PSYNC", "the reply line is too long")

    def save(self, path: Path, on_progress: Callable[[int, int], None]) -> tuple[int, str]:
        """Write and fsync the snapshot, and return its size and SHA-256. `on_progress` gets (bytes written, total)."""
        try:
            header = self._line(time.monotonic() + SILENCE_MAX_S)
            if not header.startswith(b"$") or not header[1:].isdigit():
                raise NodeRefused(self.address, "PSYNC", header.decode(errors="replace"))
            total, done, digest = int(header[1:]), 0, hashlib.sha256()
            with open(path, "xb") as file:
                while done < total:
                    data = self._read(time.monotonic() + SILENCE_MAX_S)[: total - done]
                    file.write(data)
                    digest.update(data)
                    done += len(data)
                    on_progress(done, total)
                file.flush()
                sync_file(file.fileno())
        except TimeoutError as error:
            raise NodeUnreachable(f"{self.address} was silent for {SILENCE_MAX_S:.0f} s") from error
        return total, digest.hexdigest()

    def __enter__(self) -> SnapshotLink:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._connection.close()

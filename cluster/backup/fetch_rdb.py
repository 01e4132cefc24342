"""A node's data set as it is at one moment, received as a replica would (as `redis-cli --rdb`)."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType

from pyredis_cluster.client.protocol.errors import ResponseError, TransportError
from pyredis_cluster.client.transport.connection import Connection

from ..admin.connections import Access, NodeLink
from ..errors import NodeRefused, NodeUnreachable

SILENCE_MAX_S = 60.0
"""A node that writes its snapshot sends a newline every `repl-ping-replica-period`."""
_READ_BYTES = 1 << 18
_LINE_MAX = 1024


class SnapshotLink:
    """SnapshotLink(node's link): `begin` fixes the moment, `save` gets the data. A context manager."""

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
            # Redis before 7 doesn't know it, and goes on with the stream of writes, which nobody reads here.
            connection.pipeline([("REPLCONF", "rdb-only", 1)])
        except ResponseError as error:
            raise NodeRefused(self.address, "AUTH", error.message) from error
        except TransportError as error:
            raise NodeUnreachable(str(error)) from error
        return connection

    def begin(self, timeout_s: float) -> bool:
        """begin(timeout_s) -> whether the snapshot has begun: writes from now on are not in it.

        False if a child process of the node kept it from that for so long. NodeRefused, NodeUnreachable.
        """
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
        """At least one byte. TimeoutError at `deadline`."""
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
                continue  # under TLS, the rest of a record is to come
            except OSError as error:
                raise NodeUnreachable(f"the connection to {self.address} was lost: {error}") from error
            if not data:
                raise NodeUnreachable(f"{self.address} ended the connection before its snapshot was complete")
            return data

    def _line(self, deadline: float) -> bytes:
        """The next line that isn't empty: newlines are signs of life."""
        text = b""
        while True:
            text = (text + self._read(deadline)).lstrip(b"\r\n")
            line, end, rest = text.partition(b"\n")
            if end:
                self._received = rest
                return line.rstrip(b"\r")
            if len(line) > _LINE_MAX:
                raise NodeRefused(self.address, "PSYNC", "a line without an end")

    def save(self, path: Path, tell: Callable[[int, int], None]) -> tuple[int, str]:
        """save(path, tell) -> bytes written and synced, their SHA-256. `tell` hears of (bytes so far, of all)."""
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
                    tell(done, total)
                file.flush()
                os.fsync(file.fileno())
        except TimeoutError as error:
            raise NodeUnreachable(f"{self.address} was silent for {SILENCE_MAX_S:.0f} s") from error
        return total, digest.hexdigest()

    def __enter__(self) -> SnapshotLink:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._connection.close()

"""Receive a source's replication stream and parse it into commands with offsets."""

import os
import tempfile
import threading
import time
from contextlib import suppress

from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.protocol.parser import RequestParser

from .._util.closeable import Closeable
from ..backup.fetch_rdb import SILENCE_MAX_S, ReplicationConnection
from ..errors import NodeUnreachable, OperatorError

ACK_INTERVAL_S = 0.2
_READ_BYTES = 1 << 17
_BULK_MAX_BYTES = 1 << 40

StreamEntry = tuple[list[bytes], bytes, int]
"""A command, its encoding, and the offset after it."""


class ReplicationStream(Closeable):
    """The stream after `offset`. Leaving a `with` block hangs up the connection.

    A thread moves it into a temporary file as fast as it arrives. Otherwise it would pile up on the source while the
    snapshot is loaded or the target is slow, until the source dropped the connection.
    """

    def __init__(self, connection: ReplicationConnection, offset: int) -> None:
        self._connection = connection
        self._offset = self._fed_offset = offset
        self._parser = RequestParser(_BULK_MAX_BYTES)
        self._file = tempfile.TemporaryFile()  # noqa: SIM115 - closed by __exit__
        self._changed = threading.Condition()
        self._written_bytes = self._read_bytes = 0
        self._error: OperatorError | OSError | None = None
        self._receiver = threading.Thread(target=self._receive, daemon=True)
        self._receiver.start()

    def _receive(self) -> None:
        heard_at = time.monotonic()
        try:
            while time.monotonic() - heard_at < SILENCE_MAX_S:
                # Offset 0 is a keepalive that never counts for the source's WAIT: the importer cannot take over.
                self._connection.acknowledge(0)
                deadline = time.monotonic() + ACK_INTERVAL_S
                with suppress(TimeoutError):
                    while time.monotonic() < deadline:
                        self._append(self._connection.read(deadline))
                        heard_at = time.monotonic()
            raise NodeUnreachable(f"{self._connection.address} was silent for {SILENCE_MAX_S:.0f} s")
        except (OperatorError, OSError) as error:
            with self._changed:
                self._error = error
                self._changed.notify()

    def _append(self, data: bytes) -> None:
        with self._changed:
            if self._read_bytes == self._written_bytes:
                self._read_bytes = self._written_bytes = 0
            self._file.seek(self._written_bytes)
            self._file.write(data)
            self._file.flush()
            self._written_bytes += len(data)
            self._changed.notify()

    @property
    def is_drained(self) -> bool:
        """Whether everything that has arrived was read."""
        return self._read_bytes == self._written_bytes

    def read(self) -> list[StreamEntry]:
        """Wait for data and return the commands that it completes. Raise the connection's error after its last data."""
        with self._changed:
            while self.is_drained:
                if self._error is not None:
                    raise self._error
                self._changed.wait()
            size = min(_READ_BYTES, self._written_bytes - self._read_bytes)
            data = os.pread(self._file.fileno(), size, self._read_bytes)
            self._read_bytes += len(data)
        self._fed_offset += len(data)
        entries = []
        for args in self._parser.feed(data):
            encoded = encode_command(args)
            self._offset += len(encoded)
            entries.append((args, encoded, self._offset))
        if self._parser.error is not None or self._offset + self._parser.tail_bytes != self._fed_offset:
            raise OperatorError(f"the replication stream of {self._connection.address} is invalid near {self._offset}")
        return entries

    def close(self) -> None:
        self._connection.hang_up()
        self._receiver.join()
        self._file.close()

"""Measure how long a shard accepts no writes, by writing to each of its nodes every few milliseconds.

The probe has no redirects, timeouts or backoff, so it measures the cluster and not a client.
"""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.client.transport.tls import start_tls
from pyredis_cluster.client.transport.tls_socket import TlsSocket
from pyredis_cluster.gossip.model.slots import key_slot

from ..admin.connections import Access
from ..admin.plan import Address
from .outage_load import AcknowledgedWrite

WRITE_INTERVAL_S = 0.002
CONNECT_TIMEOUT_S = 0.05
JOIN_TIMEOUT_S = 5.0
_READ_BYTES = 4096
_OK = b"+OK"


@dataclass(slots=True)
class _ProbeConnection:
    """A connection to one node of the shard, with at most one write in flight."""

    address: Address
    handshake: bytes
    tls: ssl.SSLContext | None
    sock: socket.socket | TlsSocket | None = None
    number: int | None = None
    """The sequence number of the write in flight."""
    buffer: bytearray = field(default_factory=bytearray)
    replies_to_skip: int = 0

    def send_write(self, number: int, request: bytes) -> None:
        try:
            if self.sock is None:
                raw = socket.create_connection((self.address.host, self.address.port), CONNECT_TIMEOUT_S)
                raw.setblocking(False)
                tls = self.tls
                self.sock = raw if tls is None else start_tls(raw, self.address.host, tls, CONNECT_TIMEOUT_S * 1000)
                self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.buffer.clear()
                self.replies_to_skip = bool(self.handshake)
                request = self.handshake + request
            self.sock.send(request)
        except OSError:
            self.close()
        else:
            self.number = number

    def read_reply(self) -> int | None:
        """Read the pending reply, and return the write's number if it was accepted."""
        try:
            data = self.sock.recv(_READ_BYTES) if self.sock is not None else b""
        except BlockingIOError:
            return None
        except OSError:
            data = b""
        if not data:
            self.close()
            return None
        self.buffer += data
        found = None
        while (end := self.buffer.find(b"\r\n")) >= 0:
            line = bytes(self.buffer[:end])
            del self.buffer[: end + 2]
            if self.replies_to_skip:
                self.replies_to_skip -= 1
                continue
            if line == _OK:
                found = self.number
            self.number = None
        return found

    def close(self) -> None:
        if self.sock is not None:
            self.sock.close()
        self.sock = self.number = None


class ShardProbe:
    """Writes to one slot from a background thread for the duration of a `with` block."""

    def __init__(self, members: Sequence[Address], access: Access, tag: str, series: str) -> None:
        login = [access.username.encode(), access.password.encode()] if access.password is not None else []
        handshake = encode_command([b"AUTH", *login]) if login else b""
        self._members = [_ProbeConnection(address, handshake, access.context) for address in members]
        self._slot = key_slot(f"{{{tag}}}".encode())
        self._key = f"chaos:{{{tag}}}:{series}:raw:"
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="shard-probe")
        self._accepted: list[tuple[int, float]] = []
        self._sent = 0
        """The number of writes sent, which are numbered from 1."""

    def __enter__(self) -> ShardProbe:
        self._thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopping.set()
        self._thread.join(JOIN_TIMEOUT_S)

    def acknowledged_writes(self) -> list[AcknowledgedWrite]:
        """Return the acknowledged writes."""
        return [
            AcknowledgedWrite(f"{self._key}{number}", b"%d" % number, self._slot, at_s)
            for number, at_s in self._accepted
        ]

    def keys(self) -> list[str]:
        """Return all keys that may have been written, including unacknowledged ones."""
        return [f"{self._key}{number}" for number in range(1, self._sent + 1)]

    def _run(self) -> None:
        with contextlib.ExitStack() as closing:
            for member in self._members:
                closing.callback(member.close)
            due_s = time.monotonic()
            while not self._stopping.is_set():
                for member in self._members:
                    if member.number is None:
                        self._sent += 1
                        key = f"{self._key}{self._sent}".encode()
                        member.send_write(self._sent, encode_command([b"SET", key, b"%d" % self._sent]))
                due_s = max(due_s + WRITE_INTERVAL_S, time.monotonic())
                while (wait_s := due_s - time.monotonic()) > 0:
                    self._read(wait_s)

    def _read(self, wait_s: float) -> None:
        waiting = {member.sock.fileno(): member for member in self._members if member.sock is not None}
        poll = select.poll()  # select() cannot handle descriptors above 1023
        for descriptor in waiting:
            poll.register(descriptor, select.POLLIN)
        for descriptor, _ in poll.poll(wait_s * 1000):
            number = waiting[descriptor].read_reply()
            if number is not None:
                self._accepted.append((number, time.monotonic()))

    def outage_s(self, since_s: float, until_s: float) -> float:
        """Return the longest time in an interval without an accepted write."""
        times_s = [at_s for _, at_s in self._accepted if since_s < at_s < until_s]
        return max(later - earlier for earlier, later in pairwise([since_s, *times_s, until_s]))

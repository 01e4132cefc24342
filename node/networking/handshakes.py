"""TLS handshakes of incoming connections.

A handshake costs as much as a hundred requests, so handshakes get a bounded share of the time while clients are busy. A
socket becomes a client only when its handshake is complete.
"""

import logging
import socket
from collections.abc import Callable
from functools import partial

from pyredis_cluster.client.transport.tls_socket import TlsSocket

from .low_priority import LowPriorityQueue
from .reactor import READABLE, WRITABLE, Reactor
from .tls import Tls
from .traffic import Stats

log = logging.getLogger("pyredis")

Serve = Callable[[socket.socket | TlsSocket, bytes], None]
"""Turns a socket and its peer's address into a client."""

HANDSHAKE_MAX_MS = 10_000
"""The time limit of a handshake, counted from the accept."""

LINES_PER_SECOND_MAX = 5
"""Further failures in the same second are counted instead of logged."""


class _Handshake:
    """One pending handshake, as a reactor handler."""

    __slots__ = ("_handshakes", "accepted_ms", "fd", "peer", "raw", "serve", "tls")

    def __init__(self, handshakes: Handshakes, raw: socket.socket, peer: bytes, accepted_ms: int, serve: Serve) -> None:
        self.serve = serve
        self._handshakes = handshakes
        self.raw = raw
        self.fd = raw.fileno()
        self.peer = peer
        self.accepted_ms = accepted_ms
        self.tls: TlsSocket | None = None

    def on_readable(self) -> None:
        self._handshakes.wait(self)

    def on_writable(self) -> None:
        self._handshakes.wait(self)

    def on_fault(self) -> None:
        self._handshakes.abort(self, "internal error")


class Handshakes:
    """The pending handshakes. Each becomes a client or is closed within `HANDSHAKE_MAX_MS`."""

    def __init__(self, reactor: Reactor, tls: Tls, stats: Stats) -> None:
        self._reactor = reactor
        self._clock = reactor.clock
        self._tls = tls
        self._all: dict[_Handshake, None] = {}
        """All of them, oldest first."""
        self._waiting = LowPriorityQueue(reactor, stats)
        """Those that are ready to continue. The reactor does not watch them meanwhile."""
        self._lines = self._suppressed = 0
        self._second = 0

    def __len__(self) -> int:
        return len(self._all)

    def begin(self, raw: socket.socket, peer: bytes, serve: Serve) -> None:
        """Start the handshake with a new client. `serve` gets the socket once it is complete."""
        handshake = _Handshake(self, raw, peer, self._clock.monotonic_ms, serve)
        self._reactor.add(handshake.fd, handshake)
        self._all[handshake] = None

    def wait(self, handshake: _Handshake) -> None:
        """Queue a handshake whose socket is ready."""
        self._reactor.modify(handshake.fd, 0)
        self._waiting.add(handshake, partial(self._advance, handshake))

    def _advance(self, handshake: _Handshake) -> None:
        if handshake not in self._all:
            return  # it has timed out
        try:
            if handshake.tls is None:
                context = self._tls.accepting
                assert context is not None, "the TLS port is open"
                handshake.tls = TlsSocket(handshake.raw, context, server_side=True)
            if handshake.tls.do_handshake():
                self._forget(handshake)
                handshake.serve(handshake.tls, handshake.peer)
            else:
                self._reactor.modify(handshake.fd, READABLE | (WRITABLE if handshake.tls.has_unsent else 0))
        except OSError as error:
            self.abort(handshake, error.strerror or str(error))

    # Failures

    def abort(self, handshake: _Handshake, reason: str) -> None:
        """Close a handshake's socket and log the reason."""
        if handshake in self._all:
            self._forget(handshake)
            handshake.raw.close()
            self.log_failure("Error accepting a client connection", reason, handshake.peer)

    def log_failure(self, what: str, reason: str, peer: bytes) -> None:
        """Log a TLS failure, subject to rate limiting."""
        second = self._clock.monotonic_ms // 1000
        if second != self._second:
            if self._suppressed:
                log.warning("%d more TLS connections have failed", self._suppressed)
            self._second, self._lines, self._suppressed = second, 0, 0
        if self._lines >= LINES_PER_SECOND_MAX:
            self._suppressed += 1
            return
        self._lines += 1
        log.warning("%s: %s (addr=%s)", what, reason, peer.decode("ascii", "replace"))

    def _forget(self, handshake: _Handshake) -> None:
        del self._all[handshake]
        self._reactor.remove(handshake.fd)

    def cron(self) -> None:
        self.abort_older_than(HANDSHAKE_MAX_MS)

    def abort_older_than(self, age_ms: int) -> None:
        now_ms = self._clock.monotonic_ms
        while self._all:
            oldest = next(iter(self._all))
            if now_ms - oldest.accepted_ms < age_ms or self._waiting:
                return  # while handshakes are waiting for us, the delay is not the peer's fault
            self.abort(oldest, "the TLS handshake took too long")

    def close(self) -> None:
        for handshake in [*self._all]:
            self._forget(handshake)
            handshake.raw.close()

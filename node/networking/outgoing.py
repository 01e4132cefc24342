"""The one way to another node: a non-blocking connection that the primary's link, slot exports and MIGRATE share.

Laws: nothing here blocks, not even the look-up of a name, but for `wait_for`; what waits to be sent is bounded;
the owner is told of the end once, in the words of `Lost`, and of nothing after it. `_begin` says when bytes can be
exchanged, and by which kind of socket: that is all that TLS does otherwise (`tls_outgoing.py`).
"""

from __future__ import annotations

import contextlib
import enum
import errno
import os
import select
import socket
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.client.transport.tls_socket import TlsSocket

from .listeners import set_keepalive
from .reactor import READABLE, WRITABLE, Faultable

if TYPE_CHECKING:
    from ..server import Server

Address = tuple[str, int]

PORT_MAX: Final = 65535
READ_BYTES: Final = 64 * 1024
ANSWER_MAX_BYTES: Final = 4096
"""The answer to AUTH is no longer than that."""

OUTPUT_MAX_BYTES: Final = 1 << 20
"""While more than this waits to be sent, nothing may be added, unless the owner set another bound."""

POLL_MAX_MS: Final = (1 << 31) - 1
"""poll() takes no longer time-out."""

LOOKUPS_MAX: Final = 8
"""So many names are looked up at a time. A name server that is out of reach holds each for some thirty seconds."""

_NUMERIC = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
_lookups = threading.BoundedSemaphore(LOOKUPS_MAX)


def _ready(sock: socket.socket | TlsSocket, events: int, timeout_ms: int) -> int:
    """What the socket is ready for, after `timeout_ms` at the latest; 0 for nothing. With any number of files open."""
    poll = select.poll()
    poll.register(sock, events)
    return sum(found for _, found in poll.poll(min(timeout_ms, POLL_MAX_MS)))


class Lost(enum.Enum):
    """Why a connection ended, or never began; the values say it to an operator."""

    UNREACHABLE = "can't connect"
    REFUSED = "the password was refused"
    CLOSED = "the connection was closed"
    SILENT = "no answer in time"
    CONGESTED = "it doesn't read what it is sent"


class Owner(Faultable, Protocol):
    """Whom a connection belongs to. All of this is called from the reactor's rounds, or out of `wait_for`."""

    def on_connected(self) -> None:
        """The other node is there; what is sent from now on follows the password."""

    def on_data(self, data: bytes) -> None:
        """What came in, as it came."""

    def on_room(self) -> None:
        """The socket takes more; asked for with `eager`."""

    def on_lost(self, why: Lost, detail: str) -> None:
        """It is over; `detail` is the system's or the other node's word for it, or ""."""


class _Lookup:
    """A name's addresses, found in a thread; `sock` becomes readable when `found` or `failure` is there."""

    def __init__(self, address: Address) -> None:
        self.found: list[Any] = []
        self.failure = ""
        self.sock, theirs = socket.socketpair()
        threading.Thread(target=self._run, args=(address, theirs), name="lookup", daemon=True).start()

    def _run(self, address: Address, done: socket.socket) -> None:
        # Each side closes its own end: the number of one that was given up may be another file's by now.
        with done:
            try:
                self.found = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)
            except (OSError, ValueError) as error:
                self.failure = getattr(error, "strerror", None) or str(error)
            _lookups.release()


class Outgoing:
    """connect(), then `owner` hears of it; send(data); close(). Handler of the reactor, for one connection.

    `authenticate`: the node's masteruser and masterauth, where set, are the first that is sent. `carries_data`: it
    reads or changes this node's data, so it rests while a script runs.
    """

    __slots__ = (
        "_answer",
        "_authenticate",
        "_candidates",
        "_lookup",
        "_output_max_bytes",
        "_owner",
        "_server",
        "_sock",
        "_watching",
        "address",
        "carries_data",
        "connected",
        "eager",
        "fd",
        "last_heard_ms",
        "output",
        "reading",
    )

    def __init__(
        self,
        server: Server,
        owner: Owner,
        address: Address,
        *,
        authenticate: bool = True,
        carries_data: bool = True,
        output_max_bytes: int = OUTPUT_MAX_BYTES,
    ) -> None:
        self.address = address
        self.connected = False
        self.eager = False
        """Whether the owner has more to send as soon as the socket takes it; `watch` after a change."""
        self.reading = True
        """Whether what comes in is read, or left in the socket for now; `watch` after a change."""
        self.last_heard_ms = server.clock.now_ms
        self._server = server
        self._owner = owner
        self.carries_data = carries_data
        self._authenticate = authenticate
        self._output_max_bytes = output_max_bytes
        self.output = bytearray()
        self._answer: bytearray | None = None
        """What came of the answer to AUTH; None when none is due."""
        self._lookup: _Lookup | None = None
        self._candidates: list[Any] = []
        """Addresses that were not tried yet, as getaddrinfo gives them."""
        self._sock: socket.socket | TlsSocket | None = None
        """What the reactor watches: the connection's socket, or the look-up's."""
        self.fd = -1
        """Its descriptor; -1 before it is connected, and after it has ended."""
        self._watching = 0

    # -- connecting

    def connect(self) -> None:
        """connect(): begin. A failure that is known at once is told at once."""
        if self._server.faults.silences(self):
            return
        if not 0 < self.address[1] <= PORT_MAX:  # getaddrinfo takes others, too
            self._lose(Lost.UNREACHABLE, "invalid port")
            return
        try:
            self._candidates = socket.getaddrinfo(*self.address, type=socket.SOCK_STREAM, flags=_NUMERIC)
        except socket.gaierror:
            self._look_up()
        except ValueError as error:
            self._lose(Lost.UNREACHABLE, str(error))
        else:
            self._try_next("")

    def _look_up(self) -> None:
        if not _lookups.acquire(blocking=False):
            self._lose(Lost.UNREACHABLE, "too many names are being looked up")
            return
        self._lookup = _Lookup(self.address)
        self._watch_first(self._lookup.sock, READABLE)

    def _looked_up(self, lookup: _Lookup) -> None:
        self._lookup = None
        self._release()
        self._candidates = lookup.found
        self._try_next(lookup.failure)

    def _try_next(self, failure: str) -> None:
        """Connect to the next address; `failure` is why the last one didn't do."""
        while self._candidates:
            family, kind, protocol, _, address = self._candidates.pop(0)
            try:
                sock = socket.socket(family, kind, protocol)
            except OSError as error:
                failure = error.strerror or str(error)
                continue
            sock.setblocking(False)
            code = self._prepared(sock).connect_ex(address)
            if code in (0, errno.EINPROGRESS):
                self._watch_first(sock, READABLE | WRITABLE)
                return
            sock.close()
            failure = os.strerror(code)
        self._lose(Lost.UNREACHABLE, failure)

    def _prepared(self, sock: socket.socket) -> socket.socket:
        config = self._server.config
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if config.tcp_keepalive:
            set_keepalive(sock, config.tcp_keepalive)
        if config.bind_source_addr:
            with contextlib.suppress(OSError):  # as in Redis, where it can be done
                sock.bind((config.bind_source_addr, 0))
        return sock

    def _watch_first(self, sock: socket.socket, events: int) -> None:
        self._sock = sock
        self._watching = events
        self._server.reactor.add(sock.fileno(), self, events)

    def _begin(self, sock: socket.socket | TlsSocket) -> bool:
        """Whether bytes can be exchanged now: the socket is connected. Raises OSError where it isn't."""
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))
        return True

    def _go_on_connecting(self, sock: socket.socket | TlsSocket) -> None:
        try:
            if not self._begin(sock):
                return
        except OSError as error:
            self._release()
            self._try_next(error.strerror or str(error))
            return
        self.connected = True
        self.fd = sock.fileno()
        self.last_heard_ms = self._server.clock.now_ms
        config = self._server.config
        if self._authenticate and config.masterauth:
            words = [config.masteruser, config.masterauth] if config.masteruser else [config.masterauth]
            self._answer = bytearray()
            self.send(encode_command([b"AUTH", *(word.encode("utf-8", "surrogateescape") for word in words)]))
        self._owner.on_connected()

    # -- reading

    def on_readable(self) -> None:
        sock, lookup = self._sock, self._lookup
        if lookup is not None:
            self._looked_up(lookup)
            return
        if sock is None or not self.connected:
            return
        try:
            data = sock.recv(READ_BYTES)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._lose(Lost.CLOSED, error.strerror or str(error))
            return
        if not data:
            self._lose(Lost.CLOSED, "")
            return
        self.last_heard_ms = self._server.clock.now_ms
        if self._answer is not None:
            data = self._answered(self._answer, data)
        if data:
            self._owner.on_data(data)

    def _answered(self, answer: bytearray, data: bytes) -> bytes:
        """What follows the answer to AUTH in `data`."""
        answer += data
        line, newline, rest = bytes(answer).partition(b"\r\n")
        if not newline and len(line) <= ANSWER_MAX_BYTES:
            return b""
        if not line.startswith(b"+"):
            self._lose(Lost.REFUSED, line[:ANSWER_MAX_BYTES].decode(errors="replace"))
            return b""
        self._answer = None
        return rest

    def expire(self, timeout_ms: int) -> None:
        """expire(timeout_ms): it is lost if nothing came for longer. For an owner's cron, while something is due."""
        sock = self._sock
        if sock is None or self._server.clock.now_ms - self.last_heard_ms <= timeout_ms:
            return
        # It may be this node that was stopped for so long: then the answer waits in the socket.
        if not self.reading or not _ready(sock, READABLE, 0):
            self._lose(Lost.SILENT, "")

    # -- writing

    @property
    def unsent_bytes(self) -> int:
        """How much waits to be sent; of a lost connection, what was never sent."""
        return len(self.output)

    def send(self, data: bytes) -> None:
        """send(data): it goes out before the reactor waits again, or when the socket takes it."""
        if self._sock is None:
            return
        if len(self.output) > self._output_max_bytes:
            self._output_max_bytes = -1  # `flush` ends it: who sends need not expect that here
        else:
            self.output += data
        self._server.reactor.schedule(self)

    def flush(self) -> None:
        """flush(): send what the socket takes now."""
        sock = self._sock
        if sock is None or not self.connected:
            return
        if self._output_max_bytes < 0:
            self._lose(Lost.CONGESTED, "")
            return
        out = self.output
        try:
            while out:
                del out[: sock.send(out)]
        except (BlockingIOError, InterruptedError):
            pass
        except OSError as error:
            self._lose(Lost.CLOSED, error.strerror or str(error))
            return
        self.watch()

    def send_eof(self) -> None:
        """Half-close the connection. All output must have been sent."""
        assert not self.output
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(self.fd)) as sock:
            sock.shutdown(socket.SHUT_WR)

    def on_writable(self) -> None:
        sock = self._sock
        if sock is None or self._lookup is not None:
            return
        if not self.connected:
            self._go_on_connecting(sock)
        elif self.eager:
            self._owner.on_room()
        self.flush()

    def watch(self) -> None:
        """watch(): have the reactor look for what this connection can go on with."""
        if self._sock is not None and self.connected:
            events = (READABLE if self.reading else 0) | (WRITABLE if self.output or self.eager else 0)
            if events != self._watching:
                self._watching = events
                self._server.reactor.modify(self._sock.fileno(), events)

    # -- waiting here

    def wait_for(self, done: Callable[[], bool], timeout_ms: int) -> bool:
        """wait_for(done, timeout_ms) -> whether that came true; False if the socket was idle for so long.

        Nobody else is served meanwhile: this is for MIGRATE, whose keys may not change before it has ended.
        """
        self.flush()
        while not done():
            sock = self._sock
            assert sock is not None, "nothing is to be expected of a connection that has ended"
            ready = _ready(sock, self._watching, timeout_ms)
            if not ready:
                return False
            if ready & WRITABLE:
                self.on_writable()
            if ready & ~WRITABLE:
                self.on_readable()
        return True

    # -- the end

    def on_fault(self) -> None:
        self.close()
        self._owner.on_fault()

    def fall_silent(self) -> None:
        """fall_silent(): as if the network lost everything from now on, until `break_off` or `close`."""
        self.connected = False
        if self._sock is not None:
            self._server.reactor.remove(self._sock.fileno())

    def break_off(self) -> None:
        """break_off(): the owner hears that it was closed."""
        self._lose(Lost.CLOSED, "")

    def _lose(self, why: Lost, detail: str) -> None:
        self.close()
        self._owner.on_lost(why, detail)

    def close(self) -> None:
        """close(): the owner is told nothing any more. May be called again."""
        self._server.reactor.unschedule(self)
        self._server.faults.silent.pop(self, None)
        self._release()
        self._lookup = None
        self.connected = False

    def _release(self) -> None:
        sock, self._sock = self._sock, None
        self.fd = -1
        if sock is not None:
            self._server.reactor.remove(sock.fileno())
            sock.close()

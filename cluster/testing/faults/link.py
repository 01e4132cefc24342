"""The controller's end of DEBUG INTERCEPT. See node/server/interception.py."""

import socket
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal, NamedTuple

import msgpack

from ...admin.plan import Address

_CONNECT_TIMEOUT_S = 30.0
_READ_BYTES = 65_536
_TEXT_MAX_CHARACTERS = 80
_HANDSHAKE_COMMANDS = frozenset({"asking", "auth", "client", "cluster", "command", "hello", "readonly", "select"})


class Status(NamedTuple):
    """The progress of a request. `input_bytes` grows when its client sends more, or closes the connection."""

    has_ended: bool
    has_unused_error: bool
    withheld_bytes: int
    input_bytes: int


@dataclass(eq=False)
class Request:
    """A request that a node has stopped. Its connection is stalled until `finish` or `close`.

    Attributes:
        route: A gateway's request is reported twice: as "gateway" where it arrives, and as "forwarded" where it runs.
        command: The lower-case name, such as `get` or `client|list`.
        words: The arguments, truncated and without secrets.
        slot: That of the first key.
        commands_run: The `command` and, for EXEC, the queued ones. `keys` and `may_write` cover all of these.
    """

    link: Link
    client_id: int
    client_name: bytes
    peer: str
    route: Literal["direct", "gateway", "forwarded"]
    command: str
    words: list[bytes]
    keys: list[bytes]
    database: int
    slot: int | None
    commands_run: list[str]
    is_data_command: bool
    may_write: bool
    is_queued: bool
    state: Literal["stopped", "withheld", "finished"] = "stopped"

    def __str__(self) -> str:
        name, *arguments = (repr(word)[2:-1] for word in self.words)
        text = " ".join([name.upper(), *arguments])
        return text if len(text) <= _TEXT_MAX_CHARACTERS else f"{text[:_TEXT_MAX_CHARACTERS]}..."

    @property
    def is_handshake(self) -> bool:
        """Whether clients send this command to set up a connection or to find a node."""
        return self.command.partition("|")[0] in _HANDSHAKE_COMMANDS

    def read_status(self) -> Status | None:
        """Return the request's progress, or None if its connection has closed."""
        return self.link.call("status", self.client_id)

    def start(self, error: tuple[str, str] | None = None) -> None:
        """Run the command, or fail it with a message and a code, and withhold the reply."""
        self.state = "withheld"
        self.link.call("withhold", self.client_id, error)

    def finish(self) -> None:
        """Let whatever is left of the request happen normally."""
        state, self.state = self.state, "finished"
        if state != "finished":
            self.link.call("run" if state == "stopped" else "deliver", self.client_id)

    def ignore_connection(self) -> None:
        """Run this command and the connection's later ones without reporting them."""
        self.state = "finished"
        self.link.call("ignore", self.client_id)

    def close(self, reply_bytes: int = 0) -> None:
        """Close the connection, after the earlier replies and this much of the withheld one."""
        self.state = "finished"
        self.link.call("close", self.client_id, reply_bytes)


class Link:
    """Intercepts a node's requests until `close`, or until the node exits.

    `call` takes an address and a command, and runs it there. `on_request` must not block.
    """

    def __init__(self, address: Address, call: Callable[..., object], on_request: Callable[[Request], None]) -> None:
        self.address = address
        self.is_open = True
        self.application_ids: set[int] = set()
        """The clients that are known not to be a fixture's own."""
        self._lock = threading.Lock()
        self._unanswered: deque[Future[Status | None]] = deque()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(_CONNECT_TIMEOUT_S)
            call(address, "DEBUG", "INTERCEPT", listener.getsockname()[1])
            self._sock, _ = listener.accept()
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        threading.Thread(target=self._read, args=[on_request], daemon=True).start()

    def call(self, *order: object) -> Status | None:
        """Send an order and wait for the status, which is None if the client or the link has closed."""
        answer: Future[Status | None] = Future()
        with self._lock, suppress(OSError):  # `_read` notices the error too.
            if not self.is_open:
                return None
            self._unanswered.append(answer)
            self._sock.sendall(msgpack.packb(order))
        return answer.result()

    def _read(self, on_request: Callable[[Request], None]) -> None:
        messages = msgpack.Unpacker(max_buffer_size=0)
        with suppress(OSError):
            while data := self._sock.recv(_READ_BYTES):
                messages.feed(data)
                for kind, fields in messages:
                    if kind == "request":
                        on_request(Request(self, **fields))
                    else:
                        self._unanswered.popleft().set_result(fields and Status(**fields))
        with self._lock:
            self.is_open = False
            self._sock.close()
            for answer in self._unanswered:
                answer.set_result(None)

    def close(self) -> None:
        with self._lock, suppress(OSError):
            self.is_open = False
            self._sock.shutdown(socket.SHUT_RDWR)

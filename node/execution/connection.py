"""A client's non-blocking socket: reading requests, running them and sending the replies.

Commands run in time slices with bounded output. Parsed commands that do not fit are queued, and the socket is not read
again until they have run. After `close`, nothing is read, run or sent.
"""

import logging
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

from pyredis_cluster.client.transport.tls_socket import TlsSocket

from ..host.platform import NO_EVENTS, PEER_CLOSED
from ..host.system import HOST
from ..native.binding import overridden_in_c
from ..networking.low_priority import LowPriorityQueue
from ..networking.reactor import READABLE, WRITABLE, Reactor
from ..networking.traffic import Stats
from ..protocol.parser import RequestParser
from .client import (
    CLIENT_BLOCKED,
    CLIENT_CLOSING,
    CLIENT_FORWARDING,
    CLIENT_JOINING,
    CLIENT_MULTI,
    CLIENT_READONLY,
    CLIENT_RECEIVES_PUSHES,
    CLIENT_REPLICA,
    CLIENT_REPLY,
    CLIENT_TRACKING,
    CLIENT_TRUSTED,
    Client,
)

log = logging.getLogger("pyredis")

READ_CHUNK_BYTES = 16 * 1024
"""The size of one read, which also bounds a client's batch (Redis: PROTO_IOBUF_LEN)."""

READ_CHUNK_LARGE_BYTES = 256 * 1024
"""The size of one read while a large argument is incomplete."""

TIME_SLICE_NS = 2_000_000
"""The length of a client's time slice. Its remaining commands run in the next event-loop iteration."""

BATCH_NS = 1_000_000
BATCH_COMMANDS_INITIAL = 8
BATCH_COMMANDS_MAX = 64
"""The most commands between two clock readings. Fewer are run if the last batch took longer than `BATCH_NS`."""

TIME_SLICE_COMMANDS_MAX = 1024
"""The most queued commands per time slice."""

TIME_SLICE_OUTPUT_BYTES = 1 << 20
"""A time slice also ends after this much output, so that it is sent and checked against the limits."""

QUEUED_COMMANDS_MAX = 100_000
QUEUED_BYTES_MAX = 16 << 20
"""Limits on the commands queued behind a blocked one. Beyond them, the socket is not read."""

STRANGER_READ_BYTES = 1024
"""The size of one read before login. It holds a login, but not enough other commands to take long."""

STRANGER_INPUT_MAX_BYTES = 256 * 1024
STRANGER_OUTPUT_MAX_BYTES = 64 * 1024
"""The budget of a client that has never logged in, for `Connection.input_bytes` and for unsent output."""

COMMAND_OVERHEAD_BYTES = 128

MESSAGE_COPIED_MAX_BYTES = 4096
"""Longer messages, and all messages to slow clients, are shared between clients instead of being copied."""

_SUSPENDED = CLIENT_BLOCKED | CLIENT_FORWARDING | CLIENT_CLOSING
"""While a client has any of these flags, its queued commands do not run."""

DIRECT_READ_FLAGS = CLIENT_JOINING | CLIENT_MULTI | CLIENT_READONLY | CLIENT_REPLICA | CLIENT_TRACKING
"""The C extension reads from a client that has no flags but these."""


class CommandRunner(Protocol):
    """Runs a client's commands. This is the dispatcher, the gateway or a test's interceptor."""

    def run(self, client: Client, commands: list[list[bytes]]) -> int:
        """Run commands until the client blocks or closes, and return how many ran."""


class ConnectionHooks(NamedTuple):
    """What connections need from the layers above."""

    on_large_request: Callable[[Client, list[list[bytes]]], None]
    """More of a large request has arrived. If it is complete, it is the first of the commands."""
    check_output: Callable[[Connection], None]
    """Applies the memory limits to output that the client has not read."""
    on_tls_failure: Callable[[str, str, bytes], None]
    on_close: Callable[[Client], None]
    stranger_reads: LowPriorityQueue
    """Where the reads of all clients that have never logged in wait."""


class Connection:
    """An accepted socket and its `Client`, as a reactor handler."""

    __slots__ = (
        "_released_bytes",
        "batch_commands",
        "client",
        "clock",
        "close_after_reply",
        "closed",
        "dispatcher",
        "fd",
        "held_bytes",
        "hooks",
        "is_read_queued",
        "is_throttled",
        "kind",
        "messages",
        "messages_bytes",
        "over_soft_since_ms",
        "parser",
        "peer",
        "queued",
        "queued_bytes",
        "reactor",
        "sock",
        "stats",
        "watching",
        "writing",
    )  # fmt: skip
    is_tls = False

    def __init__(
        self, client: Client, sock: socket.socket | TlsSocket, reactor: Reactor, stats: Stats, hooks: ConnectionHooks
    ) -> None:
        self.hooks = hooks
        self.reactor = reactor
        self.dispatcher: CommandRunner = client.dispatcher
        self.clock = client.clock
        self.stats = stats
        self.sock = sock
        self.fd = sock.fileno()
        self.peer = b""
        """The address of the socket's other end. Unlike `Client.peer`, no command changes it."""
        self.parser = RequestParser(client.config.proto_max_bulk_len)
        self.client = client
        client.connection = self
        self.closed = False
        self.close_after_reply = False
        self.writing = False
        self.watching = READABLE
        self.kind = "normal"
        """The client-output-buffer-limit class: normal, replica or pubsub."""
        self.over_soft_since_ms = 0
        """When the pending output exceeded the soft limit, or 0 if it is within it."""
        self.messages: deque[bytes | memoryview] = deque()
        """Pushes that follow the output buffer. Other connections may share the same objects."""
        self.messages_bytes = 0
        self.queued: deque[list[bytes]] = deque()
        """Parsed commands that wait behind a blocked one, or for the next time slice."""
        self.queued_bytes = 0
        """The approximate size of `queued`."""
        self.batch_commands = BATCH_COMMANDS_INITIAL
        self.held_bytes = 0
        """How much of the end of the output is waiting for a commit."""
        self._released_bytes = 0
        """How much output precedes that, because the socket has not accepted it yet."""
        self.is_read_queued = False
        """Whether the socket is readable, and waits in `ConnectionHooks.stranger_reads`."""
        self.is_throttled = False
        """Whether commands wait, because too much is waiting for a commit."""

    # Reading

    @overridden_in_c("connection_on_readable")
    def on_readable(self) -> None:
        if not self.client.is_stranger:
            self._read()
        elif not self.is_read_queued:
            self.is_read_queued = True
            self._watch()
            # A first read is usually a login, so it does not wait behind the strangers that keep sending.
            self.hooks.stranger_reads.add(self, self._read_queued, is_first=not self.client.reads_processed)

    def _read_queued(self) -> None:
        self.is_read_queued = False
        if not self.closed:
            self._watch()
            self._read()

    def _read(self) -> None:
        client = self.client
        if client.flags & CLIENT_FORWARDING:
            self._watch()  # Stop polling until `resume`.
            return
        if self.queued and not client.flags & CLIENT_BLOCKED:
            return  # the queued commands run first
        parser = self.parser
        is_large = parser.pending_bytes >= READ_CHUNK_BYTES and not client.is_stranger
        size = STRANGER_READ_BYTES if client.is_stranger else READ_CHUNK_LARGE_BYTES if is_large else READ_CHUNK_BYTES
        try:
            data = self.sock.recv(size)
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            self._on_read_failed(error.errno)
            return
        if not data:
            self._on_eof()
            return
        commands = parser.feed(data)
        if is_large:
            self.hooks.on_large_request(client, commands)
        self._on_received(commands, len(data))

    def _on_received(self, commands: list[list[bytes]], size_bytes: int) -> None:
        """Run or queue the commands that `size_bytes` of input have completed."""
        client, parser = self.client, self.parser
        client.last_interaction_ms = self.clock.monotonic_ms
        stats = self.stats
        stats.net_input_bytes += size_bytes
        stats.reads_processed += 1
        client.count_read(size_bytes, len(commands))
        if commands:
            if client.flags & CLIENT_BLOCKED:
                self._enqueue(commands, size_bytes)
            elif (done := self._run(commands)) < len(commands):
                self._enqueue(commands[done:])
        if parser.error is not None:
            self._on_protocol_error()
        elif self._held_input_bytes() > client.config.client_query_buffer_limit:
            stats.query_limit_disconnections += 1
            log.warning("Closing client id=%d that reached max query buffer length.", client.id)
            self.close("query buffer limit")
        if client.is_stranger:
            self._enforce_stranger_budget()
        # The commit barrier must also see a writer without replies, to throttle it.
        if (client.out or self.close_after_reply or client.flags & CLIENT_REPLY) and not self.closed:
            self.reactor.schedule(self)

    @property
    def input_bytes(self) -> int:
        """The approximate memory of the input that has been read but has not run."""
        return self.parser.tail_bytes + self.queued_bytes + COMMAND_OVERHEAD_BYTES * len(self.queued)

    def _enforce_stranger_budget(self) -> None:
        """Close the connection if it holds too much. Nothing is logged, or a stranger could fill the disk."""
        if self.closed:
            return
        if self.input_bytes > STRANGER_INPUT_MAX_BYTES:
            self.stats.query_limit_disconnections += 1
            self.close("query buffer limit before login")
        elif self.unsent_bytes > STRANGER_OUTPUT_MAX_BYTES:
            self.stats.output_limit_disconnections += 1
            self.close("output buffer limit before login")

    def _held_input_bytes(self) -> int:
        """Return what counts towards client-query-buffer-limit. As in Redis 8, that includes MULTI's queue."""
        client, held_bytes = self.client, self.parser.tail_bytes  # With headers, or empty arguments would be free.
        if client.transaction is not None and not client.flags & CLIENT_TRUSTED:
            held_bytes += client.transaction.size_bytes
        return held_bytes

    def _on_read_failed(self, number: int | None) -> None:
        self.close(f"read error: {os.strerror(number or 0)}")

    def _on_eof(self) -> None:
        """Handle the end of the input. Pending replies are still sent."""
        client = self.client
        client.close_reason = "closed by peer"
        if client.out and not client.flags & CLIENT_BLOCKED:
            self._close_after_reply()
        else:
            self.close(client.close_reason)

    def _run(self, commands: list[list[bytes]]) -> int:
        """Run commands until the client blocks, closes or uses up its time slice. Return how many ran."""
        client = self.client
        run = self.dispatcher.run
        count = len(commands)
        if count == 1:
            return run(client, commands)
        now_ns = HOST.monotonic_ns()
        ends_ns = now_ns + TIME_SLICE_NS
        output_max_bytes = self.unsent_bytes + TIME_SLICE_OUTPUT_BYTES
        done = 0
        while done < count and now_ns < ends_ns and self.unsent_bytes < output_max_bytes:
            size = self.batch_commands
            ran = run(client, commands if not done and count <= size else commands[done : done + size])
            done += ran
            if not ran or client.flags & (CLIENT_BLOCKED | CLIENT_CLOSING):
                break
            began_ns, now_ns = now_ns, HOST.monotonic_ns()
            if now_ns - began_ns > BATCH_NS:
                self.batch_commands = max(1, size * BATCH_NS // (now_ns - began_ns))
            elif size < BATCH_COMMANDS_MAX:
                self.batch_commands = min(2 * size, BATCH_COMMANDS_MAX)
        return done

    def _enqueue(self, commands: list[list[bytes]], size_bytes: int = 0) -> None:
        client = self.client
        if client.flags & CLIENT_CLOSING:
            return
        self.queued.extend(commands)
        self.queued_bytes += size_bytes
        if not client.flags & CLIENT_BLOCKED:
            self.reactor.continue_later(self)
        elif self._is_full():
            self._watch()

    def _is_full(self) -> bool:
        if self.client.is_stranger:  # What follows a throttled AUTH waits in the kernel, and costs no budget.
            return bool(self.queued)
        return len(self.queued) > QUEUED_COMMANDS_MAX or self.queued_bytes > QUEUED_BYTES_MAX

    def _on_protocol_error(self) -> None:
        """Stop reading after a protocol error, and report it once all earlier commands have been answered."""
        client = self.client
        if not self.queued and not client.flags & _SUSPENDED:
            if (commands := self.parser.retry_after_login()) is not None:
                self.resume(commands)
                return
            message = str(self.parser.error).replace("\r", " ").replace("\n", " ").encode("utf-8", "surrogateescape")
            client.out += client.dispatcher.filter_reply(client, [], b"-ERR Protocol error: %b\r\n" % message)
            self._close_after_reply()
        self._watch()

    def resume(self, first: list[list[bytes]] | None = None) -> None:
        """Continue after being blocked: run `first`, then the queued commands."""
        if self.closed:
            return
        if first:
            self.queued.extendleft(reversed(first))
        if self.queued or self.parser.error is not None:
            self.reactor.continue_later(self)
        if self.watching != READABLE:
            self._watch()
        if self.client.out:
            self.reactor.schedule(self)

    def on_time_slice(self) -> None:
        client, queued = self.client, self.queued
        if queued and not client.flags & _SUSPENDED and not self.is_throttled:
            batch = [queued.popleft() for _ in range(min(TIME_SLICE_COMMANDS_MAX, len(queued)))]
            done = self._run(batch)
            if not client.flags & CLIENT_CLOSING:
                queued.extendleft(reversed(batch[done:]))
                if queued and not client.flags & CLIENT_BLOCKED:
                    self.reactor.continue_later(self)
        if client.is_stranger:
            self._enforce_stranger_budget()
        if self.closed:
            return
        if not queued:
            self.queued_bytes = 0
        if self.parser.error is not None:
            self._on_protocol_error()
        self._watch()
        if client.out or self.close_after_reply:
            self.reactor.schedule(self)

    # Writing

    def send(self, data: bytes) -> None:
        """Append to the output, which is sent before the reactor next waits."""
        self.client.out += data
        self.reactor.schedule(self)

    def push(self, message: bytes) -> None:
        """Like `send`, for a message that goes to many clients and should be stored only once."""
        # Without CLIENT_RECEIVES_PUSHES, replies go straight to the output and would overtake a queued message.
        if not self.client.flags & CLIENT_RECEIVES_PUSHES or (
            not self.messages and not self.writing and len(message) <= MESSAGE_COPIED_MAX_BYTES
        ):
            self.client.out += message
            self.reactor.schedule(self)
            return
        self.messages.append(message)
        self.messages_bytes += len(message)
        self.send_later()

    def merge_messages(self) -> None:
        """Move the queued messages into the output buffer."""
        while self.messages:
            self.client.out += self.messages.popleft()
        self.messages_bytes = 0

    @property
    def unsent_bytes(self) -> int:
        """The size of all pending output."""
        return len(self.client.out) + self.messages_bytes

    @property
    def has_pending_replies(self) -> bool:
        """Whether replies or pushes are waiting to be sent. A replication stream does not count."""
        return bool(self.unsent_bytes) and not self.client.flags & CLIENT_REPLICA

    def send_at_once(self, data: bytes) -> None:
        """Send `data` immediately and buffer what the socket does not accept. The output must be empty."""
        assert not self.client.out
        sent = self._send(data)
        if sent < len(data) and not self.closed:
            self.client.out += data[sent:]
            self.send_later()

    def _send(self, data: bytes | bytearray | memoryview) -> int:
        """Send what the socket accepts and return the number of bytes. An error closes the connection."""
        try:
            sent = self.sock.send(data)
        except BlockingIOError, InterruptedError:
            return 0
        except OSError as error:
            self._on_write_failed(error.errno)
            return 0
        self.stats.net_output_bytes += sent
        self.client.net_output_bytes += sent
        return sent

    def send_later(self) -> None:
        """Send the output in a later iteration, once the socket is writable."""
        if not self.writing and not self.closed:
            self.writing = True
            self._watch()

    def on_writable(self) -> None:
        self.client.last_interaction_ms = self.clock.monotonic_ms
        self.reactor.schedule(self)

    @overridden_in_c("connection_flush")
    def flush(self) -> None:
        """Send as much output as the socket accepts, and wait for it to become writable if some remains."""
        if self.closed:
            return
        assert not self.held_bytes, "this output has not passed the commit barrier"
        try:  # This is `_send`, inlined because it runs for every batch of replies.
            sent = self.sock.send(self.client.out)
        except BlockingIOError, InterruptedError:
            sent = 0
        except OSError as error:
            self._on_write_failed(error.errno)
            return
        self._on_sent(sent)

    def _on_write_failed(self, number: int | None) -> None:
        self.close(f"write error: {os.strerror(number or 0)}")

    def _on_sent(self, sent: int) -> None:
        """Account for `sent` bytes of the output having been sent."""
        out = self.client.out
        self.stats.net_output_bytes += sent
        self.client.net_output_bytes += sent
        if sent == len(out):
            out.clear()
            if self.messages and not self._send_messages():
                return
            if self.writing:
                self.writing = False
                self._watch()
            if self.close_after_reply:
                self.close(self.client.close_reason or "closed after reply")
            elif self.client.feed is not None:
                self.client.feed.on_drained(self.client)
            return
        del out[:sent]
        self.send_later()
        self.hooks.check_output(self)

    def _send_messages(self) -> bool:
        """Send queued messages for at most one time slice. Return whether all were sent."""
        messages = self.messages
        budget_bytes = TIME_SLICE_OUTPUT_BYTES
        while messages and budget_bytes > 0:
            message = messages.popleft()
            sent = self._send(message)
            if self.closed:
                return False
            self.messages_bytes -= sent
            budget_bytes -= sent
            if sent < len(message):
                messages.appendleft(memoryview(message)[sent:])
                break
        if messages:
            self.send_later()
            self.hooks.check_output(self)
        return not messages

    def _watch(self) -> None:
        """Update the events that the reactor watches for."""
        events = WRITABLE if self.writing else 0
        if self.client.flags & CLIENT_FORWARDING or self.is_throttled or self.is_read_queued:
            events = events or NO_EVENTS
        elif not self.close_after_reply:
            unread = self.parser.error is not None or (self.client.flags & CLIENT_BLOCKED and self._is_full())
            events |= PEER_CLOSED if unread else READABLE  # A client that has left must not stay blocked.
        if events != self.watching and not self.closed:
            self.watching = events
            self.reactor.modify(self.fd, events)

    # Output that waits for a commit

    def hold(self) -> int:
        """Hold the output that was added since the last call, and return its size. `flush` must not be called now."""
        if self.messages:
            self.merge_messages()
        if not self.held_bytes:
            self._released_bytes = 0
        size = len(self.client.out) - self._released_bytes - self.held_bytes
        self.held_bytes += size
        if not self.held_bytes:
            self.flush()
        elif self.writing:
            self.writing = False
            self._watch()
            self.hooks.check_output(self)
        return size

    def release(self, size: int) -> bool:
        """Release the oldest `size` held bytes. Return True if no other output remains, so that the caller flushes."""
        if not self.held_bytes or self.closed:
            return False
        self.held_bytes -= size
        self._released_bytes += size
        out = self.client.out
        if len(out) == self._released_bytes and not self.messages:
            return True
        sent = self._send(out[: self._released_bytes])
        del out[:sent]
        self._released_bytes -= sent
        return False

    def set_throttled(self, *, is_throttled: bool) -> None:
        """Stop or resume reading and running the client's commands."""
        self.is_throttled = is_throttled
        if is_throttled:
            self._watch()
            self.hooks.check_output(self)
        else:
            self.resume()

    # Closing

    def on_fault(self) -> None:
        self.client.running = False
        self.close("internal error")

    def finish(self, reason: str) -> None:
        """Close the connection once the pending output has been sent."""
        self.client.flags |= CLIENT_CLOSING
        self.client.close_reason = reason
        if self.unsent_bytes or self.client.running:
            self._close_after_reply()
            if not self.client.running:
                self.reactor.schedule(self)
        else:
            self.close(reason)

    def _close_after_reply(self) -> None:
        """Stop reading and running commands. `flush` closes the connection when the output is empty."""
        self.client.flags |= CLIENT_CLOSING
        self.close_after_reply = True
        self.queued.clear()
        self._watch()

    def close(self, reason: str) -> None:
        """Close the connection immediately and release all of the client's state."""
        if self.closed:
            return
        self.closed = True
        self.client.flags |= CLIENT_CLOSING
        self.client.close_reason = reason
        self.queued.clear()
        self.messages.clear()
        self.reactor.unschedule(self)
        self.reactor.remove(self.fd)
        self.sock.close()
        self.hooks.on_close(self.client)
        self.client.connection = None  # break the reference cycle


class TlsConnection(Connection):
    """A client connection whose socket is a `TlsSocket`."""

    __slots__ = ()
    is_tls = True

    def _on_read_failed(self, number: int | None) -> None:
        if isinstance(self.sock, TlsSocket) and self.sock.failure:
            self.hooks.on_tls_failure("Closing a client connection", self.sock.failure, self.client.peer)
        super()._on_read_failed(number)


def close_unanswered(clients: dict[int, Client], reason: str) -> None:
    """Close the connections that have pending replies, which tells their clients that the outcome is unknown."""
    for client in [*clients.values()]:
        is_writing = client.running and client.context.journal.held  # Its transaction or script has not ended yet.
        if client.connection is not None and (client.connection.has_pending_replies or is_writing):
            client.connection.close(reason)

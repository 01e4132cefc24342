"""A gateway's connection to one node, owned by one client."""

import weakref
from typing import Final, Protocol

import msgpack
from pyredis_cluster.gossip.model import slot_set

from ...networking.outgoing import Address, Connector, DisconnectReason
from ...protocol.errors import as_text
from ...protocol.reply import LARGE_REPLY_BYTES, encode_message
from .effects import Batch, Outcome
from .protocol import Args, Frame, FrameParser, Handshake, Rejection, control

UNSENT_MAX_BYTES: Final = 64 << 20
"""The connection is dropped if the node leaves this much unread. A single batch may be larger."""

_END: Final = encode_message(control(b"END"))


class UpstreamOwner(Protocol):
    """The callbacks of an `Upstream`."""

    def initial_state(self) -> list[Args]:
        """Return the control commands to send after the handshake."""

    def on_replies(self, batch: Batch, replies: bytes) -> None:
        """Handle one or more complete replies."""

    def on_partial_replies(self, upstream: Upstream) -> None:
        """Apply the output limits to what has arrived since the last frame."""

    def on_frame(self, upstream: Upstream, kind: bytes, payload: bytes) -> None:
        """Handle a frame that does not end a batch."""

    def on_batch_ended(self) -> None:
        """Handle the end of a batch, whose `outcome` is now final."""

    def on_upstream_lost(self, upstream: Upstream) -> None:
        """Handle the loss of the connection. If a batch was outstanding, `on_batch_ended` follows."""

    def on_fault(self) -> None:
        """Give up after an internal error."""


class Upstream:
    """Connects, logs in as the client, and then runs one batch at a time.

    Nothing is sent before the login has succeeded, so a command can never run under another identity.
    """

    def __init__(
        self, connector: Connector, owner: UpstreamOwner, node: str, address: Address, handshake: Handshake
    ) -> None:
        self.node = node
        self.created_ms = connector.clock.monotonic_ms
        self.remote_id = 0
        """The connection's client ID on the node."""
        self.batch: Batch | None = None
        self._owner = owner
        self._handshake = handshake
        self._parser: FrameParser | None = None
        self._socket = connector.create(
            self,
            address,
            tls=connector.config.tls_cluster,
            carries_data=False,
            output_max_bytes=UNSENT_MAX_BYTES,
        )

    @property
    def is_ready(self) -> bool:
        """Whether the handshake has succeeded."""
        return self._parser is not None

    @property
    def buffered_bytes(self) -> int:
        """The size of what has arrived since the last frame."""
        return 0 if self._parser is None else self._parser.buffered_bytes

    def discard_replies(self) -> None:
        """Drop the replies that have arrived since the last frame."""
        assert self._parser is not None
        self._parser.discard_replies()

    def connect(self) -> None:
        """Start connecting. A failure may be reported before this returns."""
        self._socket.connect()

    def submit(self, batch: Batch) -> None:
        """Send a batch as soon as the connection is ready."""
        self.batch = batch
        if self._parser is not None:
            batch.outcome = Outcome.UNKNOWN
            self._socket.send(b"".join([*map(encode_message, batch.commands), _END]))

    def send_controls(self, controls: list[Args]) -> None:
        """Send control commands between two batches."""
        self._socket.send(b"".join(map(encode_message, controls)))

    def close(self) -> None:
        """Close the connection without notifying the owner."""
        self._socket.close()
        self._socket.owner = weakref.proxy(self)  # No reference cycle

    def abort(self) -> None:
        """Close the connection and report it as lost."""
        self.close()
        self._owner.on_upstream_lost(self)
        if self.batch is not None:
            self.batch = None
            self._owner.on_batch_ended()

    # Callbacks of `Outgoing`

    def on_connected(self) -> None:
        self._socket.send(self._handshake.request)

    def on_data(self, data: bytes) -> None:
        if self._parser is None:
            if (reply := self._handshake.feed(data)) is not None:
                self._finish_handshake(reply)
            return
        for replies, kind, payload in self._parser.feed(data):
            if not self._socket.connected:
                return
            if replies:
                assert self.batch is not None
                self._owner.on_replies(self.batch, replies)
            if kind in (Frame.DONE, Frame.REJECTED):
                self._end_batch(kind, payload)
            elif kind == Frame.CLOSING:
                # In a longer batch, it is not known which command was the last to run.
                if self.batch is not None and len(self.batch.commands) == 1 and replies:
                    self._end_batch(kind, payload)
            else:
                self._owner.on_frame(self, kind, payload)
        if self._parser.buffered_bytes >= LARGE_REPLY_BYTES and self._socket.connected:
            self._owner.on_partial_replies(self)

    def _finish_handshake(self, reply: bytes) -> None:
        if reply.startswith(b"+"):
            remote_id, boundary, *_ = reply[1:].split()
            self.remote_id, self._parser = int(remote_id), FrameParser(bytes.fromhex(boundary.decode()))
            self.send_controls([*self._owner.initial_state(), control(b"RESTORED")])
            if self.batch is not None:
                self.submit(self.batch)
        elif reply.startswith(b"-WRONGPASS"):
            self._owner.on_frame(self, Frame.DENIED, reply[1:])
        else:
            if self.batch is not None:
                # Only the start: an "unknown command" error goes on to repeat the credentials.
                self.batch.connect_error = as_text(reply[1:]).partition(",")[0]
            self.abort()

    def _end_batch(self, kind: bytes, payload: bytes) -> None:
        batch, self.batch = self.batch, None
        assert batch is not None
        batch.outcome = Outcome.ANSWERED
        if kind == Frame.REJECTED:
            batch.rejection = Rejection(*msgpack.unpackb(payload)[: len(Rejection._fields)])
        elif payload:
            batch.covered_slots = slot_set.decode(payload)
        self._owner.on_batch_ended()

    def on_lost(self, why: DisconnectReason, detail: str) -> None:
        self.abort()

    def on_fault(self) -> None:
        self._owner.on_fault()

"""The wire protocol between a gateway and the nodes that run its clients' commands.

The gateway connects to a node's data port and sends CLUSTER GATEWAY UPSTREAM. It then sends batches: ordinary RESP
commands mixed with control commands and terminated by END. The node answers with ordinary RESP replies and puts
frames between them. A frame starts with a random boundary that the node chose in the handshake and that clients never
see, so no stored value or script reply can pass for a frame. The gateway never has to interpret a reply to learn
whether a command ran.
"""

import struct
from typing import Final, NamedTuple

from pyredis_cluster.client.protocol.error_texts import MAX_CLIENTS

from ...protocol.reply import encode_message

Args = list[bytes]

CONTROL: Final = b"\0gateway"
"""The name of every control command. `Backend` documents each of them."""

BOUNDARY_BYTES: Final = 16
HANDSHAKE_MAX_BYTES: Final = 4096
_HEADER: Final = struct.Struct("!cQ")


class Frame:
    """The kinds of frame, with their payloads."""

    DONE: Final = b"D"
    """The whole batch ran. Payload: the encoded bitmap of slots that it covered, if it had a scope."""
    REJECTED: Final = b"R"
    """The end of the batch did not run. Payload: a `Rejection` in MessagePack."""
    PROGRESS: Final = b"G"
    """The replies so far are complete, so the gateway need not keep them until the batch ends."""
    BLOCKED: Final = b"B"
    """A command of the batch has blocked."""
    PUSH: Final = b"P"
    """Payload: a published message or a MONITOR line, in RESP."""
    INVALIDATE: Final = b"I"
    """Payload: a RESP array of tracked keys, or nothing for all keys."""
    RESTORED: Final = b"S"
    """The client's state is in place on a new connection. Payload: b"1" if the node owns slots."""
    CLOSING: Final = b"C"
    """The last command has closed its own connection, for example by deleting its user. Nothing more runs."""
    DENIED: Final = b"X"
    """A control command failed and the node is closing the connection. Payload: the error."""


class Rejection(NamedTuple):
    """A node's report that the last commands of a batch did not run."""

    skipped: int
    """The number of commands: the rejected one and all after it."""
    code: str
    message: str
    redirect: str
    """The ID of the node to try next, or ""."""
    resume_args: Args | None
    """For a command that was blocked: its arguments with the remaining timeout and resolved stream IDs."""


def control(*words: bytes) -> Args:
    """Build a control command."""
    return [CONTROL, *words]


def encode_frame(boundary: bytes, kind: bytes, payload: bytes = b"") -> bytes:
    """Encode a frame, which may be placed between any two replies."""
    return boundary + _HEADER.pack(kind, len(payload)) + payload


class FrameParser:
    """Splits a node's output into frames and the replies that precede them."""

    def __init__(self, boundary: bytes) -> None:
        self._boundary = boundary
        self._done = encode_frame(boundary, Frame.DONE)
        self._buffer = bytearray()
        self._searched = 0

    @property
    def buffered_bytes(self) -> int:
        """The size of what has arrived since the last frame."""
        return len(self._buffer)

    def discard_replies(self) -> None:
        """Drop what is known to precede the next frame. The replies that come with that frame are then incomplete."""
        del self._buffer[: self._searched]
        self._searched = 0

    def feed(self, data: bytes) -> list[tuple[bytes, bytes, bytes]]:
        """Return (replies, kind, payload) for each frame that is now complete. O(len(data)), amortized."""
        buffer = self._buffer
        if not buffer and data.endswith(self._done) and self._boundary not in (replies := data[: -len(self._done)]):
            return [(replies, Frame.DONE, b"")]
        buffer += data
        frames: list[tuple[bytes, bytes, bytes]] = []
        while (start := buffer.find(self._boundary, self._searched)) >= 0:
            self._searched = start
            payload_start = start + BOUNDARY_BYTES + _HEADER.size
            if len(buffer) < payload_start:
                return frames
            kind, size = _HEADER.unpack_from(buffer, start + BOUNDARY_BYTES)
            end = payload_start + size
            if len(buffer) < end:
                return frames
            with memoryview(buffer) as view:
                frames.append((bytes(view[:start]), kind, bytes(view[payload_start:end])))
            del buffer[:end]
            self._searched = 0
        self._searched = max(0, len(buffer) - BOUNDARY_BYTES)
        return frames


class Handshake:
    """The opening exchange on a data port: an optional login as a node, then CLUSTER GATEWAY.

    A failed node login is not fatal. It only means that the node will not trust identities that the gateway passes on.
    """

    def __init__(self, node_login: tuple[bytes, bytes] | None, command: Args) -> None:
        commands = [command] if node_login is None else [[b"AUTH", *node_login], command]
        self.request = b"".join(map(encode_message, commands))
        self._expected = len(commands)
        self._received = b""

    def feed(self, data: bytes) -> bytes | None:
        """Return the one-line reply to CLUSTER GATEWAY, without its line break, once it is complete."""
        self._received += data
        if len(self._received) > HANDSHAKE_MAX_BYTES:
            return b"-ERR The reply to the handshake is too long"
        lines = self._received.split(b"\r\n")
        if len(lines) > 1 and lines[0].startswith((f"-ERR {MAX_CLIENTS}".encode(), b"-DENIED")):
            return lines[0]  # Sent on connecting, instead of any reply.
        return lines[self._expected - 1] if len(lines) > self._expected else None

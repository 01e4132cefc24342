"""A primary's state for one replica.

The replica gets the stream in order and without gaps from the offset of its snapshot. The backlog keeps everything
from `next_offset` on.
"""

import contextlib
import enum
import socket
from collections.abc import Hashable

from pyredis_cluster.gossip.model.transitions import Transitions

from ..execution.client import CLIENT_REPLICA, Client
from ..storage.journal.backlog import Backlog
from .restart_guard import Claim

SNAPSHOT_OUTPUT_HIGH_BYTES = 1 << 20
"""Reading the snapshot stops while a replica's output buffer is larger than this."""

STREAM_OUTPUT_HIGH_BYTES = 1 << 18
"""The most stream data copied into a replica's output buffer at a time. The rest stays in the backlog."""


class SyncState(enum.Enum):
    """The stages of a replica's sync."""

    WAIT_SNAPSHOT = "wait"
    """Its snapshot has not begun."""
    IN_SNAPSHOT = "wait_bgsave"
    """A child is writing its snapshot to a file or a pipe."""
    SENDING = "send_bulk"
    """The RDB file is being sent."""
    ONLINE = "online"

    @property
    def info_name(self) -> str:
        """The replica's `state` in INFO."""
        return "wait_bgsave" if self is SyncState.WAIT_SNAPSHOT else self.value


_TRANSITIONS = Transitions[SyncState | None](
    {
        None: {SyncState.WAIT_SNAPSHOT, SyncState.ONLINE},
        SyncState.WAIT_SNAPSHOT: {SyncState.IN_SNAPSHOT},
        SyncState.IN_SNAPSHOT: {SyncState.SENDING, SyncState.ONLINE},
        SyncState.SENDING: {SyncState.ONLINE},
        SyncState.ONLINE: (),
    }
)


class ReplicaLink:
    """The state of one replica."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.state: SyncState | None = None
        """None until the replica has sent PSYNC or SYNC."""
        self.node_id = ""
        """The replica's ID if it is a member of this cluster."""
        self.removed_at_ms: int | None = None
        """When this node noticed that the cluster has removed the replica."""
        self.incarnation = 0
        """The incarnation that a cluster replica has announced. It identifies the copy of the data that it holds."""
        self.run_id = b""
        """Identifies the process of a pyredis-cluster replica."""
        self._successor: Hashable = None
        """Another replica that has connected from this address since the last ACK, and may be this one, restarted."""
        self.listening_port = 0
        self.announced_ip = b""
        self.claim: Claim | None = None
        self.accepts_eof = False
        self.accepts_psync2 = False
        self.answers_psync = False
        """Whether +FULLRESYNC precedes the snapshot. It does not for SYNC."""
        self.snapshot_only = False
        self.snapshot_parts: frozenset[bytes] | None = None
        """What a snapshot without keys should contain (`redis-cli --functions-rdb`), or None for a full one."""
        self.version = b""
        self.unusable_modules: set[str] = set()
        """The modules whose libraries this node has, and the replica lacks."""
        self.has_acknowledged = False
        """Whether it has sent an ACK, which shows that it could load the data."""
        self.ack_offset = 0
        self.synced_offset = -1
        """The offset that its AOF has fsynced, or -1 without a complete AOF."""
        self.is_volatile = False
        """Whether it has reported that a restart would not load what it acknowledges."""
        self.is_saving: bool | None = None
        """Whether it has a snapshot to finish, or None if it has reported neither snapshots nor an AOF."""
        self.ack_time_ms = 0
        self.next_offset: int | None = None
        """The next offset to send, or None if the replica does not need the stream."""
        self.streaming = False
        """Whether the stream is being sent. After a diskless transfer, that starts with the first ACK."""
        self._snapshot_bytes = 0
        self._progress: tuple[int, int] | None = None
        """How many bytes of the snapshot had been sent when that number last changed, and the time of that."""

    @property
    def address(self) -> tuple[str, int]:
        """The IP address and the listening port of the replica."""
        host = self.announced_ip.decode() if self.announced_ip else peer_host(self.client.peer)
        return host, self.listening_port

    @property
    def replica(self) -> Hashable:
        """Identifies the replica, which has two links if it has reconnected before the old one has timed out.

        Its address would not, because replicas behind NAT can share one.
        """
        return self._successor or self.node_id or self.run_id or self

    @property
    def is_redis(self) -> bool:
        """Whether it is a Redis or Valkey server, and not one of ours or a tool."""
        return bool(self.listening_port and self.accepts_psync2 and not self.run_id)

    @property
    def name(self) -> str:
        """The replica's name in the log."""
        host, port = self.address
        return f"{host}:{port}" if port else f"client id #{self.client.id}"

    @property
    def in_sync(self) -> bool:
        """Whether the replica is online."""
        return self.state is SyncState.ONLINE

    @property
    def congested(self) -> bool:
        """Whether its output must drain before more of the snapshot is read."""
        return len(self.client.out) > SNAPSHOT_OUTPUT_HIGH_BYTES

    def become(self, state: SyncState) -> None:
        self.state = _TRANSITIONS.move(self.state, state)

    # Snapshot

    def begin(self, offset: int) -> None:
        """Note that its snapshot at `offset` has begun."""
        self.become(SyncState.IN_SNAPSHOT)
        self.next_offset = None if self.snapshot_only else offset + 1

    def send_snapshot(self, data: bytes) -> None:
        """Queue snapshot data for a later event-loop iteration."""
        connection = self.client.connection
        if connection is not None and not connection.closed:
            self._snapshot_bytes += len(data)
            self.client.out += data
            connection.send_later()

    def stalled_ms(self, now_ms: int) -> int:
        """Return how long the replica has not read any of its pending snapshot data."""
        taken = self._snapshot_bytes - len(self.client.out)
        if not self.client.out or self._progress is None or taken != self._progress[0]:
            self._progress = taken, now_ms
        return now_ms - self._progress[1]

    def snapshot_sent(self, *, wait_for_ack: bool, now_ms: int) -> None:
        """Mark the replica as online. With `wait_for_ack`, the stream starts only after its first ACK."""
        self.become(SyncState.ONLINE)
        self.ack_time_ms = now_ms
        self.streaming = not wait_for_ack
        connection = self.client.connection
        if self.snapshot_only and connection is not None:
            connection.finish("snapshot was sent")

    # Stream

    def resume(self, offset: int, now_ms: int) -> None:
        """Continue the stream from `offset` after a partial sync."""
        self.become(SyncState.ONLINE)
        self.streaming = True
        self.next_offset = offset
        self.ack_offset = offset - 1
        self.ack_time_ms = now_ms

    def unsent_bytes(self, backlog: Backlog) -> int:
        """Return how much of the stream has not been sent yet. This counts towards the output buffer limit."""
        if self.next_offset is None:
            return 0
        copied = len(self.client.out) if self.in_sync else 0
        return backlog.end - self.next_offset + copied

    def push(self, backlog: Backlog, last_offset: int) -> None:
        """Send or buffer the next part of the stream up to `last_offset`. Call it again when the output has drained."""
        offset = self.next_offset
        connection = self.client.connection
        if offset is None or offset > last_offset or not self.streaming or connection is None:
            return
        out = self.client.out
        if connection.closed or len(out) >= STREAM_OUTPUT_HIGH_BYTES:
            return
        data = backlog.read(offset, min(last_offset + 1 - offset, STREAM_OUTPUT_HIGH_BYTES))
        self.next_offset = offset + len(data)
        if not out and len(data) < STREAM_OUTPUT_HIGH_BYTES:
            connection.send_at_once(data)
        else:
            out += data
            connection.send_later()

    def acknowledge(self, offset: int, now_ms: int) -> None:
        """Handle REPLCONF ACK."""
        self.ack_offset = max(self.ack_offset, offset)
        self.ack_time_ms, self._successor = now_ms, None
        if self.in_sync:
            self.streaming = True

    def on_replica_connected(self, new: ReplicaLink) -> None:
        """Withdraw this link's acknowledgements if `new` may be the same replica, restarted after a power cut.

        If it is another replica behind the same NAT, this one acknowledges again.
        """
        if new.run_id and new.address == self.address and new.replica != self.replica:
            self.ack_offset, self.synced_offset, self._successor = 0, -1, new.replica

    def enter(self, *, no_delay: bool) -> None:
        """Turn the client into a replica, whose connection carries only the stream."""
        self.client.flags |= CLIENT_REPLICA
        connection = self.client.connection
        if connection is not None:
            connection.kind = "replica"
            if not no_delay:
                with contextlib.suppress(OSError):  # Unix sockets lack this option.
                    connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 0)

    def close(self, reason: str) -> None:
        """Close the replica's connection."""
        if self.client.connection is not None:
            self.client.connection.close(reason)


def peer_host(peer: bytes) -> str:
    """Return the host of a "host:port" address, without IPv6 brackets."""
    host, _, _ = peer.decode().rpartition(":")
    return host.strip("[]")

"""The commit barrier under synchronous replication: hold each reply and push until what it reveals is committed.

A client must never see a write that a failover could undo. That also applies to a read of another client's write. So
commands keep running, but their output waits. The output of one event-loop iteration forms a batch, which is sent once
two conditions hold:

1. All in-sync replicas have the journal up to the batch's offset. Any successor then has the writes.
2. A lease covers the time at which the batch was made. No successor can have had later writes at that time.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Final, NamedTuple

from pyredis_cluster.gossip.durability.leadership import Leadership

from ..execution.admission import Admission
from ..execution.client import CLIENT_JOINING, CLIENT_RECEIVES_PUSHES, CLIENT_REPLICA, Client
from ..execution.command import CHECK_STATUS, Command
from ..execution.connection import Connection
from ..execution.context import NodeContext
from ..networking.reactor import Flushable, Reactor
from ..scripting.running import ScriptRunner

CONNECTION_MAX_BYTES: Final = 1 << 20
"""A client's commands wait while more of its output than this is held."""
UNCOMMITTED_MAX_BYTES: Final = 4 << 20
"""The commands of every client with held output wait while more of the journal than this is uncommitted."""


class _Batch(NamedTuple):
    offset: int
    created_ms: float
    sizes: list[tuple[Connection, int]]


class HeldOutput:
    """Takes over sending from the reactor while it is enabled.

    Args:
        now_ms: The clock of the cluster core.
        renew_lease: Asks the followers for a new lease.
        running_script: Returns the script that is running, if any. Once it is busy, other clients get no data.
    """

    def __init__(
        self,
        reactor: Reactor,
        context: NodeContext,
        leadership: Leadership,
        now_ms: Callable[[], float],
        renew_lease: Callable[[], None],
        running_script: Callable[[], ScriptRunner | None],
    ) -> None:
        self._reactor = reactor
        self._context = context
        self._journal = context.journal
        self._keyspace = context.keyspace
        self._leadership = leadership
        self._now_ms = now_ms
        self._renew_lease = renew_lease
        self._running_script = running_script
        self._batches: deque[_Batch] = deque()
        self._status_only: set[Client] = set()
        """The clients whose output began with the reply to a status command in this iteration."""
        self._awaiting_lease: ExitStack | None = None
        self.committed_offset = 0
        """The journal is committed up to here."""
        self.committed_changes = 0
        """The keyspace's count of changes when all of them were last committed, or -1 if they have never been."""

    def enable(self) -> None:
        self._reactor.flush_or_hold = self._flush_or_hold
        self._context.admission.add(Admission.STATUS_REPLIES, CHECK_STATUS, self._track_status_command)

    def disable(self) -> None:
        """Stop holding output, and send what is held."""
        self._reactor.flush_or_hold = None
        self._context.admission.remove(Admission.STATUS_REPLIES)
        self._status_only.clear()
        self.committed_offset = 0
        self._set_awaiting_lease(is_awaiting=False)
        while self._batches:
            for connection, _ in self._batches.popleft().sizes:
                connection.stop_holding()

    def discard(self, reason: str) -> None:
        """Close the connections with held output, which tells their clients that the outcome is unknown."""
        while self._batches:
            for connection, _ in self._batches.popleft().sizes:
                if connection.held_bytes:
                    connection.close(reason)

    @property
    def lag_ms(self) -> float:
        """How long the oldest held output has been waiting."""
        return self._now_ms() - self._batches[0].created_ms if self._batches else 0.0

    @property
    def held_bytes(self) -> int:
        return sum(size for batch in self._batches for _, size in batch.sizes)

    def update_commit(self) -> int:
        """Advance `committed_offset` as far as the followers allow, and return it."""
        if self._leadership.can_commit():
            acknowledged = self._leadership.followers.acknowledged_offset(self._journal.offset)
            self.committed_offset = max(self.committed_offset, acknowledged)
            if acknowledged == self._journal.offset:
                self.committed_changes = self._keyspace.dirty
        return self.committed_offset

    def on_ack(self) -> None:
        """Release what a replica has acknowledged. A write can also be committed without any reply waiting for it."""
        if self._batches:
            self._reactor.schedule(self)
        else:
            self.update_commit()

    def schedule_release(self) -> None:
        """Have held output checked again, because a lease may have arrived."""
        if self._batches:
            self._reactor.schedule(self)

    def flush(self) -> None:
        return None  # Being scheduled is enough to make the reactor call `_flush_or_hold`.

    def _track_status_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Let status commands such as INFO be answered while a commit is stuck, unless they follow other commands."""
        has_written = client.waiting_offset > self.committed_offset  # Its reply may have been suppressed.
        if client.out or client.flags or has_written or client.connection is None or client.backend is not None:
            self._status_only.discard(client)
        else:
            self._status_only.add(client)

    def _take_status_replies(self) -> set[Connection]:
        clients, self._status_only = self._status_only, set()
        return {
            client.connection
            for client in clients
            if client.connection is not None and not client.flags
            if client.command is not None and client.command.check_mask & CHECK_STATUS
        }

    def _flush_or_hold(self, pending: Iterable[Flushable]) -> None:
        """Flush the handlers that reveal no data, hold the output of the others, and release what is committed."""
        script = self._running_script()
        is_busy = script is not None and script.is_busy
        clients: list[Connection] = []
        others: list[Flushable] = []
        statuses = self._take_status_replies() if self._status_only else ()
        for handler in pending:
            if not isinstance(handler, Connection) or handler in statuses:
                others.append(handler)
                continue
            client = handler.client
            if (client.flags or client.frontend or is_busy) and _is_exempt(handler, is_busy=is_busy):
                if handler.held_bytes:
                    handler.stop_holding()
                others.append(handler)
            else:
                clients.append(handler)
        self._reactor.flush_all(others)
        if not clients and not self._batches:
            return
        followers, now_ms, offset = self._leadership.followers, self._now_ms(), self._journal.offset
        committed = self.update_commit() if self._leadership.can_commit() else -1
        lease_until_ms = followers.lease_until_ms()
        if committed == offset and now_ms < lease_until_ms and not self._batches:
            self._reactor.flush_all(clients)
        else:
            if clients:
                self._hold(clients, _Batch(offset, now_ms, []))
            self._release(committed, lease_until_ms)
        needs_lease = bool(self._batches) and self._batches[-1].created_ms >= lease_until_ms
        if needs_lease:
            followers.need_lease(self._batches[-1].created_ms)
        self._set_awaiting_lease(is_awaiting=needs_lease or (committed < 0 and bool(self._batches)))
        if script is None and (clients or needs_lease) and followers.is_renewal_due(now_ms):
            self._renew_lease()

    def _hold(self, clients: list[Connection], batch: _Batch) -> None:
        is_behind = batch.offset - self.committed_offset > UNCOMMITTED_MAX_BYTES
        limit_bytes = 0 if is_behind else CONNECTION_MAX_BYTES
        for connection in clients:
            if size := connection.hold(limit_bytes):
                batch.sizes.append((connection, size))
        if batch.sizes:
            self._batches.append(batch)

    def _release(self, committed: int, lease_until_ms: float) -> None:
        batches = self._batches
        released: dict[Flushable, None] = {}
        while batches and batches[0].offset <= committed and batches[0].created_ms < lease_until_ms:
            for connection, size in batches.popleft().sizes:
                if connection.release(size):
                    released[connection] = None
        self._reactor.flush_all(released)

    def _set_awaiting_lease(self, *, is_awaiting: bool) -> None:
        """Keep the reactor from lingering while output waits for a datagram, because it does not watch the bus."""
        if is_awaiting and self._awaiting_lease is None:
            self._awaiting_lease = ExitStack()
            self._awaiting_lease.enter_context(self._reactor.without_lingering())
        elif not is_awaiting and self._awaiting_lease is not None:
            self._awaiting_lease.close()
            self._awaiting_lease = None


def _is_exempt(connection: Connection, *, is_busy: bool) -> bool:
    """Return whether a connection's output cannot reveal uncommitted data to a client."""
    client = connection.client
    if client.flags & (CLIENT_REPLICA | CLIENT_JOINING):
        return True
    if client.flags & CLIENT_RECEIVES_PUSHES or connection.held_bytes:
        return False
    # A gateway's replies come from other connections, which have passed the barrier.
    return client.frontend is not None or (is_busy and not client.running)

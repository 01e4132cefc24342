"""The queue in which replies and pushes wait until what they reveal is as durable as configured.

Commands never wait. Their output is sent once it meets three conditions:

1. The role is confirmed: no successor can have had later writes when the output was made.
2. The offset is synced: the AOF has the revealed writes on disk.
3. The offset is replicated: every in-sync replica has them, and so any successor does.

A mode only chooses which conditions apply. Without any, the reactor sends output directly.
"""

from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, NamedTuple

from ...host.system import HOST
from ...networking.reactor import Flushable, Reactor
from ...storage.journal.backlog import Backlog
from ..admission import Admission
from ..client import CLIENT_JOINING, CLIENT_MONITOR, CLIENT_PUBSUB, CLIENT_RECEIVES_PUSHES, CLIENT_REPLICA, Client
from ..command import CHECK_STATUS, Command
from ..connection import Connection
from ..context import NodeContext
from ..dispatch.dispatcher import UNLIMITED, Dispatcher
from .last_writes import LastWrites

CONNECTION_MAX_BYTES: Final = 1 << 20
"""A client's commands wait while more of its output than this is held."""
UNCOMMITTED_MAX_BYTES: Final = 4 << 20
"""The commands of every client that waits for a commit wait while more of the journal than this is uncommitted."""

_SEES_ALL_WRITES: Final = CLIENT_PUBSUB | CLIENT_MONITOR

OffsetCondition = Callable[[], int]
"""Returns the journal offset up to which the condition holds."""


class RoleCondition:
    """The first condition. This base class confirms nothing, for as long as it applies."""

    def confirmed_until_ms(self) -> float:
        """Return the monotonic time before which output must have been made."""
        return -inf

    def is_confirmed_by(self, offset: int) -> bool:
        """Return whether the commit of this offset will also confirm the role for the output made so far."""
        return False

    def on_pass(self, now_ms: float, *, has_used_role: bool) -> None:
        """Renew the confirmation if output needs it. This follows each pass through the barrier."""


class _Batch(NamedTuple):
    """Output of one event-loop iteration, with the offset and the time of the role that it waits for."""

    offset: int
    role_ms: float
    created_ms: float
    sizes: list[tuple[Connection, int]]


class CommitBarrier:
    """Takes over sending from the reactor while a condition applies.

    Args:
        is_script_busy: While it returns True, other clients get only errors and replies without data.
    """

    def __init__(
        self,
        context: NodeContext,
        reactor: Reactor,
        dispatcher: Dispatcher,
        *,
        get_backlog: Callable[[], Backlog | None],
        is_script_busy: Callable[[], bool],
    ) -> None:
        self._context = context
        self._journal = context.journal
        self._reactor = reactor
        self._dispatcher = dispatcher
        self._get_backlog = get_backlog
        self._is_script_busy = is_script_busy
        self.role: RoleCondition | None = None
        self.synced: OffsetCondition | None = None
        self.replicated: OffsetCondition | None = None
        self._writes: deque[_Batch] = deque()
        self._reads: deque[_Batch] = deque()
        """Output that reveals no uncommitted write. It waits only for the role, so it may overtake `_writes`."""
        self._throttled: dict[Connection, None] = {}
        self._status_only: set[Client] = set()
        """The clients whose output began with the reply to a status command in this iteration."""

    def on_conditions_changed(self) -> None:
        """Apply an assignment to `role`, `synced` or `replicated`."""
        self._context.admission.toggle(
            Admission.STATUS_REPLIES, CHECK_STATUS, self._track_status_command, on=self.role is not None
        )
        if self.synced or self.replicated:
            last_writes = LastWrites(self._context, self._dispatcher, self._get_backlog)
            self._dispatcher.on_uncommitted_read = last_writes.on_read
            self._dispatcher.committed_offset = -1
        else:
            self._dispatcher.committed_offset = UNLIMITED
        self._reactor.commit_barrier = self._pass
        self._reactor.schedule(self)

    def flush(self) -> None:
        return None  # Being scheduled is enough to make the reactor call `_pass`.

    @property
    def is_holding(self) -> bool:
        return bool(self._writes or self._reads)

    @property
    def held_since_ms(self) -> float:
        """When the oldest held output was made, or inf."""
        return min((queue[0].created_ms for queue in (self._reads, self._writes) if queue), default=inf)

    @property
    def lag_ms(self) -> float:
        return max(0.0, HOST.monotonic_ns() / 1e6 - self.held_since_ms)

    @property
    def held_bytes(self) -> int:
        return sum(size for batch in (*self._reads, *self._writes) for _, size in batch.sizes)

    def discard(self, reason: str) -> None:
        """Close the connections with held output, which tells their clients that the outcome is unknown."""
        for queue in (self._reads, self._writes):
            while queue:
                for connection, _ in queue.popleft().sizes:
                    if connection.held_bytes:
                        connection.close(reason)

    def _pass(self, pending: Iterable[Flushable]) -> None:
        """Send the new output that meets the conditions, hold the rest, and release what has come to meet them."""
        role, offset, committed = self.role, self._journal.offset, self._update_committed_offset()
        now_ms, confirmed_ms = HOST.monotonic_ns() / 1e6, inf if role is None else role.confirmed_until_ms()
        statuses = self._take_status_replies() if self._status_only else ()
        is_busy = self._journal.held is not None and self._is_script_busy()
        exempt: list[Flushable] = []
        ready: list[Flushable] = []
        reads: list[Connection] = []
        writes: list[Connection] = []
        for handler in pending:
            if not isinstance(handler, Connection):
                exempt.append(handler)
                continue
            client = handler.client
            flags = client.flags
            if handler in statuses or ((flags or client.frontend or is_busy) and _is_exempt(handler, is_busy=is_busy)):
                handler.held_bytes = 0
                exempt.append(handler)
            elif committed < offset and (
                client.waiting_offset > committed or client.revealed_offset > committed or flags & _SEES_ALL_WRITES
            ):
                client.revealed_offset = offset  # Its later replies must not overtake this one.
                writes.append(handler)
            else:
                client.revealed_offset = 0
                (ready if now_ms <= confirmed_ms and not handler.held_bytes else reads).append(handler)
        is_self_confirming = bool(writes) and role is not None and role.is_confirmed_by(offset)
        if writes:
            limit_bytes = -1 if offset - committed > UNCOMMITTED_MAX_BYTES else CONNECTION_MAX_BYTES
            self._hold(
                self._writes, _Batch(offset, -inf if is_self_confirming else now_ms, now_ms, []), writes, limit_bytes
            )
        if reads:
            self._hold(self._reads, _Batch(0, now_ms, now_ms, []), reads, CONNECTION_MAX_BYTES)
        self._reactor.flush_all(exempt + ready)  # The replicas come first, because the next commit waits for them.
        for queue in (self._reads, self._writes):
            while queue and queue[0].offset <= committed and queue[0].role_ms <= confirmed_ms:
                self._reactor.flush_all([each for each, size in queue.popleft().sizes if each.release(size)])
        if self._throttled:
            self._unthrottle(is_behind=offset - committed > UNCOMMITTED_MAX_BYTES)
        if self.role is not None:
            self.role.on_pass(now_ms, has_used_role=bool(reads or ready or (writes and not is_self_confirming)))
        elif not (self.synced or self.replicated or self.is_holding):
            self._reactor.commit_barrier = None

    def _update_committed_offset(self) -> int:
        committed = self._journal.offset
        if self.synced is not None:
            committed = min(committed, self.synced())
        if self.replicated is not None:
            committed = min(committed, self.replicated())
        if self.synced or self.replicated:
            self._dispatcher.committed_offset = committed
        return committed

    def _hold(self, queue: deque[_Batch], batch: _Batch, connections: list[Connection], limit_bytes: int) -> None:
        for connection in connections:
            if size := connection.hold():
                batch.sizes.append((connection, size))
            if connection.held_bytes > limit_bytes and not connection.is_throttled:
                self._throttled[connection] = None
                connection.set_throttled(is_throttled=True)
        if batch.sizes:
            queue.append(batch)

    def _unthrottle(self, *, is_behind: bool) -> None:
        for connection in [*self._throttled]:
            if connection.closed or (not is_behind and connection.held_bytes <= CONNECTION_MAX_BYTES):
                del self._throttled[connection]
                connection.set_throttled(is_throttled=False)

    def _track_status_command(self, client: Client, command: Command, args: list[bytes]) -> None:
        """Let status commands such as INFO be answered while the role is in doubt, unless they follow others."""
        has_written = client.waiting_offset > self._dispatcher.committed_offset  # Its reply may have been suppressed.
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


def _is_exempt(connection: Connection, *, is_busy: bool) -> bool:
    """Return whether a connection's output cannot reveal uncommitted data to a client."""
    client = connection.client
    if client.flags & (CLIENT_REPLICA | CLIENT_JOINING):
        return True
    if client.flags & CLIENT_RECEIVES_PUSHES or connection.held_bytes:
        return False
    # A gateway's replies come from other connections, which have passed the barrier.
    return client.frontend is not None or (is_busy and not client.running)

"""The FAILOVER command of a standalone node, which swaps roles with one of its replicas.

Writes are paused until the replica has taken over or the failover is aborted, so none is lost without FORCE. This node
becomes a replica before the target becomes a primary. As in Redis, it takes its role back if the target rejects its
PSYNC or disconnects before replying.
"""

import enum
import logging
from typing import TYPE_CHECKING

from pyredis_cluster.gossip.model.transitions import Transitions

from ..execution.pausing import FOREVER_MS, PausePurpose
from ..protocol.errors import CommandError
from .replica_link import ReplicaLink

if TYPE_CHECKING:
    from .replication import Replication

log = logging.getLogger("pyredis")


class SwapState(enum.Enum):
    """The values of `master_failover_state` in INFO."""

    NONE = "no-failover"
    WAITING = "waiting-for-sync"
    """The replica has not acknowledged all writes yet."""
    IN_PROGRESS = "failover-in-progress"
    """This node follows the replica, which its PSYNC FAILOVER is about to promote."""


_TRANSITIONS = Transitions(
    {
        SwapState.NONE: {SwapState.WAITING},
        SwapState.WAITING: {SwapState.IN_PROGRESS, SwapState.NONE},
        SwapState.IN_PROGRESS: {SwapState.NONE},
    }
)


class RoleSwap:
    """The state machine of one FAILOVER command at a time."""

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._context = replication.context
        self._blocking = replication.blocking
        self.state = SwapState.NONE
        self._target: tuple[str, int] | None = None
        self._force = False
        self._timeout_ends_ms: int | None = None

    @property
    def is_in_progress(self) -> bool:
        """Whether the replica is being asked to become the primary."""
        return self.state is SwapState.IN_PROGRESS

    def begin(self, target: tuple[str, int] | None, timeout_ms: int, *, force: bool) -> None:
        """Pause writes until `target`, or any replica if it is None, has caught up.

        After `timeout_ms`, unless that is 0, the failover proceeds with `force` and is aborted without it.

        Raises:
            CommandError: If the failover is not possible.
        """
        if self.state is not SwapState.NONE:
            raise CommandError("FAILOVER already in progress.")
        if self._context.state.is_replica:
            raise CommandError("FAILOVER is not valid when server is a replica.")
        if not self._replication.primary.links:
            raise CommandError("FAILOVER requires connected replicas.")
        if force and not (timeout_ms and target):
            raise CommandError("FAILOVER with force option requires both a timeout and target HOST and IP.")
        if target is not None:
            link = self._find(target)
            if link is None:
                raise CommandError("FAILOVER target HOST and PORT is not a replica.")
            if not link.in_sync:
                raise CommandError("FAILOVER target replica is not online.")
        links = self._replication.primary.links.values() if target is None else filter(None, [self._find(target)])
        if not force and all(each.is_volatile for each in links):
            raise CommandError("FAILOVER target replica has no complete AOF yet, or cannot write it. See its INFO.")
        log.info("FAILOVER requested to %s.", _name(target))
        self.state = _TRANSITIONS.move(self.state, SwapState.WAITING)
        self._target = target
        self._force = force
        self._timeout_ends_ms = self._context.clock.monotonic_ms + timeout_ms if timeout_ms else None
        self._blocking.pause(PausePurpose.FAILOVER, FOREVER_MS, writes_only=True)
        self._replication.primary.request_acks()

    def _find(self, target: tuple[str, int]) -> ReplicaLink | None:
        host, port = target
        for link in self._replication.primary.links.values():
            link_host, link_port = link.address
            if (link_host.lower(), link_port) == (host.lower(), port):
                return link
        return None

    def check(self) -> None:
        """Proceed if the target has caught up or the timeout has passed. Call it after each ACK and from cron."""
        if self.state is not SwapState.WAITING:
            return
        if self._timeout_ends_ms is not None and self._context.clock.monotonic_ms >= self._timeout_ends_ms:
            if self._force and self._target is not None:
                log.info("FAILOVER to %s time out exceeded, failing over.", _name(self._target))
                self._hand_off(self._target)
            else:
                self.abort("Replica never caught up before timeout")
            return
        replication = self._replication
        if replication.barrier.is_holding:
            return
        links = replication.primary.links.values() if self._target is None else [self._find(self._target)]
        for link in filter(None, links):
            if link.in_sync and link.listening_port and not link.is_volatile and link.ack_offset == replication.offset:
                target = self._target or link.address
                log.info("Failover target %s is synced, failing over.", _name(target))
                self._hand_off(target)
                return

    def on_time_slice(self) -> None:
        self.check()

    def _hand_off(self, target: tuple[str, int]) -> None:
        self.state = _TRANSITIONS.move(self.state, SwapState.IN_PROGRESS)
        self._target = target
        self._replication.follow(*target)

    def on_psync_reply(self, *, accepted: bool) -> bool:
        """Handle the reply to PSYNC. Return False if that aborted a failover and closed the link."""
        if not self.is_in_progress:
            return True
        if accepted:
            self._end()
        else:
            self.abort("Failover target rejected psync request")
        return accepted

    def abort(self, reason: str) -> None:
        """End the failover with this node as the primary."""
        log.info("FAILOVER to %s aborted: %s", _name(self._target), reason)
        if self.is_in_progress:
            self._replication.promote()
        self._end()

    def _end(self) -> None:
        self.state = _TRANSITIONS.move(self.state, SwapState.NONE)
        self._target = None
        self._blocking.unpause(PausePurpose.FAILOVER)


def _name(target: tuple[str, int] | None) -> str:
    return "any replica" if target is None else f"{target[0]}:{target[1]}"

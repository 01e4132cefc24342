"""FAILOVER of a node without a cluster: its primary hands over to one of its replicas (Redis: replication.c, 6.2).

Laws: from the order on no write runs until the replica has taken over or the failover was given up, so none is lost
but with FORCE; this node is a replica before the other is asked to be the primary. As in Redis, it takes its place
again when the other refuses, or when the connection ends before the answer to PSYNC came.
"""

from __future__ import annotations

import enum
import logging
from typing import TYPE_CHECKING

from ..dispatch.pausing import PausePurpose
from ..errors import CommandError

if TYPE_CHECKING:
    from ..server import Server
    from .replica_link import ReplicaLink

log = logging.getLogger("pyredis")

PAUSE_ENDS_MS = 1 << 53
"""Writes wait for the end of the failover, however long that takes: an operator can end it with ABORT."""


class FailoverState(enum.Enum):
    """How far it is; the values are INFO's master_failover_state."""

    NONE = "no-failover"
    WAITING = "waiting-for-sync"
    """The replica has yet to acknowledge all that was written."""
    IN_PROGRESS = "failover-in-progress"
    """This node follows the replica, which is to become the primary with our PSYNC."""


class Failover:
    """begin(...); `check` after acknowledgements and from cron; `answered` when the replica has answered our PSYNC."""

    def __init__(self, server: Server) -> None:
        self.state = FailoverState.NONE
        self._server = server
        self._target: tuple[str, int] | None = None
        self._force = False
        self._timeout_ends_ms: int | None = None

    @property
    def is_in_progress(self) -> bool:
        """Whether the replica is asked to become the primary."""
        return self.state is FailoverState.IN_PROGRESS

    def begin(self, target: tuple[str, int] | None, timeout_ms: int, *, force: bool) -> None:
        """begin(target, timeout_ms, force): hold writes back until the target, or any replica, has them all.

        `timeout_ms` 0: wait for ever. After the time-out the target takes over as it is with `force`, and the
        failover is given up without. Raises CommandError where there is nobody to hand over to.
        """
        server = self._server
        if self.state is not FailoverState.NONE:
            raise CommandError("FAILOVER already in progress.")
        if server.is_replica:
            raise CommandError("FAILOVER is not valid when server is a replica.")
        if not server.replication.primary.links:
            raise CommandError("FAILOVER requires connected replicas.")
        if force and not (timeout_ms and target):
            raise CommandError("FAILOVER with force option requires both a timeout and target HOST and IP.")
        if target is not None:
            link = self._find(target)
            if link is None:
                raise CommandError("FAILOVER target HOST and PORT is not a replica.")
            if not link.in_sync:
                raise CommandError("FAILOVER target replica is not online.")
        log.info("FAILOVER requested to %s.", _name(target))
        self.state = FailoverState.WAITING
        self._target = target
        self._force = force
        self._timeout_ends_ms = server.clock.now_ms + timeout_ms if timeout_ms else None
        server.blocking.pause(PausePurpose.FAILOVER, PAUSE_ENDS_MS, writes_only=True)
        server.replication.primary.request_acks()

    def _find(self, target: tuple[str, int]) -> ReplicaLink | None:
        host, port = target
        for link in self._server.replication.primary.links.values():
            link_host, link_port = link.address
            if (link_host.lower(), link_port) == (host.lower(), port):
                return link
        return None

    def check(self) -> None:
        """check(): the replica may have all by now, or the time may be over. O(replicas) while one is waited for."""
        if self.state is not FailoverState.WAITING:
            return
        if self._timeout_ends_ms is not None and self._server.clock.now_ms >= self._timeout_ends_ms:
            if self._force and self._target is not None:
                log.info("FAILOVER to %s time out exceeded, failing over.", _name(self._target))
                self._hand_off(self._target)
            else:
                self.abort("Replica never caught up before timeout")
            return
        replication = self._server.replication
        links = replication.primary.links.values() if self._target is None else [self._find(self._target)]
        for link in links:
            if link is not None and link.in_sync and link.listening_port and link.ack_offset == replication.offset:
                target = self._target or link.address
                log.info("Failover target %s is synced, failing over.", _name(target))
                self._hand_off(target)
                return

    def _hand_off(self, target: tuple[str, int]) -> None:
        self.state = FailoverState.IN_PROGRESS
        self._target = target
        self._server.replication.follow(*target)

    def on_psync_reply(self, *, accepted: bool) -> bool:
        """answered(accepted) -> False if a failover was given up with that, and the link to the target too."""
        if not self.is_in_progress:
            return True
        if accepted:
            self._end()
        else:
            self.abort("Failover target rejected psync request")
        return accepted

    def abort(self, reason: str) -> None:
        """abort(reason): this node stays the primary, or is it again."""
        log.info("FAILOVER to %s aborted: %s", _name(self._target), reason)
        if self.is_in_progress:
            self._server.replication.promote()
        self._end()

    def _end(self) -> None:
        self.state = FailoverState.NONE
        self._target = None
        self._server.blocking.unpause(PausePurpose.FAILOVER)


def _name(target: tuple[str, int] | None) -> str:
    return "any replica" if target is None else f"{target[0]}:{target[1]}"

"""Under Sentinel, keep a primary that has lost data in a restart from overwriting its replicas.

A monitored replica says so when it reconnects. If it has more than the primary has loaded, the primary is *behind*: it
rejects syncs, data commands and PING. Any Sentinel, also Redis's, then sees it as down and promotes a replica.
"""

from __future__ import annotations

import logging
from typing import Final, NamedTuple

from ..execution.admission import Admission
from ..execution.client import Client
from ..execution.command import CHECK_ANY, Command
from ..execution.context import NodeContext
from ..execution.pubsub.channels import PubSub
from ..protocol.errors import CommandError

log = logging.getLogger("pyredis")

HELLO_CHANNEL: Final = "__sentinel__:hello"
"""Every Sentinel subscribes to this on the servers that it monitors."""
SYNCED: Final = b"sentinel-synced"
ASSIGNED: Final = b"sentinel-assigned"
"""A monitored replica's claim on its primary: it has synced from it, or a Sentinel has told it to. It sends the claim
as a capability in REPLCONF. Redis ignores those that it does not know."""
AHEAD: Final = "ahead"
"""The state in INFO of the replica that has more."""
BEHIND: Final = "BEHIND"
"""The error code for PING. Sentinels take MASTERDOWN, which other commands get, as a sign of life."""
WINDOW_MS: Final = 60_000
"""How long a replica counts as monitored after its last Sentinel has left, and how long a restarted primary yields to
its replicas. Later, it would give up too many new writes."""

_MESSAGE: Final = (
    "This master has restarted with less data than a replica, and waits for Sentinel to replace it. "
    "To keep its data instead, run REPLICAOF NO ONE."
)


class ReplicationProgress(NamedTuple):
    """How much a server has of the writes under a replication ID."""

    replid: str
    offset: int


def is_ahead(replica: ReplicationProgress, loaded: ReplicationProgress, claim: bytes) -> bool:
    """Return whether a replica has writes that its primary has lost.

    Offsets are comparable only if the replica's history includes the loaded one. A replica that has not synced yet may
    be a former primary, whose higher offset counts abandoned writes.
    """
    is_comparable = claim == SYNCED or not loaded.offset or replica.replid == loaded.replid
    return bool(claim) and is_comparable and replica.offset > loaded.offset


class RestartGuard:
    """Both sides of the check: `is_monitored` on a replica, and `admit` on a primary.

    Attributes:
        ahead: While this primary is behind, the host, port and offset of the replica that showed it. INFO lists that
            replica, so that every Sentinel knows it.
    """

    def __init__(self, context: NodeContext, pubsub: PubSub) -> None:
        self.ahead: tuple[str, int, int] | None = None
        self._clock = context.clock
        self._context = context
        self._pubsub = pubsub
        self._monitored_until_ms = self._armed_until_ms = 0
        self._loaded = ReplicationProgress("", 0)
        self._admitted: set[tuple[str, int]] = set()
        """The replicas that have synced since the restart, whose offsets therefore include new writes."""

    @property
    def is_monitored(self) -> bool:
        self.cron()
        return self._clock.monotonic_ms < self._monitored_until_ms

    def cron(self) -> None:
        if self._pubsub.channels.count(HELLO_CHANNEL.encode()):
            self._monitored_until_ms = self._clock.monotonic_ms + WINDOW_MS

    def arm(self, loaded: ReplicationProgress) -> None:
        """Start comparing replicas with the data that this primary has loaded."""
        self._loaded, self._armed_until_ms = loaded, self._clock.monotonic_ms + WINDOW_MS

    def disarm(self) -> None:
        """Serve again, because a Sentinel or an operator has assigned this node's role."""
        self._armed_until_ms, self.ahead = 0, None
        self._context.admission.remove(Admission.RESTART_GUARD)

    def admit(self, replica: tuple[str, int], history: ReplicationProgress, claim: bytes) -> None:
        """Check a replica that asks for a sync. If it shows that this primary is behind, raise CommandError."""
        if self._clock.monotonic_ms >= self._armed_until_ms or replica in self._admitted:
            return
        if is_ahead(history, self._loaded, claim):
            self.ahead = (*replica, history.offset)
            log.warning("%s Replica %s:%d has offset %d, not %d.", _MESSAGE, *self.ahead, self._loaded.offset)
            self._context.admission.add(Admission.RESTART_GUARD, CHECK_ANY, _reject)
            raise CommandError(_MESSAGE, "MASTERDOWN")
        self._admitted.add(replica)


def _reject(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
    if command.name == "ping":
        return CommandError(_MESSAGE, BEHIND)
    uses_data = command.is_data_command and command.group not in ("pubsub", "transactions")  # Sentinels need these.
    return CommandError(_MESSAGE, "MASTERDOWN") if uses_data or command.name in ("psync", "sync") else None

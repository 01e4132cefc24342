"""Keep a primary that may have been replaced from acknowledging writes."""

import logging
from collections.abc import Callable

from ..execution.admission import Admission
from ..execution.client import CLIENT_PRIMARY, Client
from ..execution.command import CHECK_ANY, Command
from ..execution.commit.barrier import CommitBarrier, RoleCondition
from ..execution.connection import Connection
from ..execution.context import NodeContext
from ..networking.reactor import Reactor
from ..protocol.errors import DOWN, CommandError
from ..scripting.running import ScriptRunner
from .bus import Bus
from .driver import CoreDriver

log = logging.getLogger("pyredis")

_IN_DOUBT = RoleCondition()
_FLUSH_WITHOUT_QUORUM = CommandError(
    "This master has no quorum, so another node may be serving its keys. To empty only this node, as for "
    "CLUSTER RESET, first run CONFIG SET cluster-allow-data-loss yes",
    "CLUSTERDOWN",
)


class Fence:
    """Holds back commands and replies while a primary cannot be sure of its role, as after a stall.

    1. Primary A runs a write, and stalls before it replies. 2. B replaces A. 3. A resumes. If A replied now, it would
    acknowledge a write that B lacks.

    Commands and replies continue once a majority has confirmed the role. Otherwise the fence closes the connections
    with pending replies, which tells the clients that the outcome is unknown. From then on, the router rejects commands
    with keys, and the fence rejects the other writes. After a restart it also rejects the other reads, such as KEYS.
    """

    def __init__(
        self,
        reactor: Reactor,
        context: NodeContext,
        clients: dict[int, Client],
        *,
        barrier: CommitBarrier,
        driver: CoreDriver,
        bus: Bus,
        running_script: Callable[[], ScriptRunner | None],
    ) -> None:
        self._reactor = reactor
        self._context = context
        self._is_rejecting = False
        self._clients = clients
        self._barrier = barrier
        self._driver = driver
        self._core = core = driver.core
        self._bus = bus
        self._running_script = running_script
        self._was_confirmed = core.health.confirmed
        self._unanswered: dict[Connection, None] = {}
        """The connections that had a command or a reply under way when the doubt arose."""
        self._deadline_ms = 0.0
        self._is_raised = False
        """Whether the doubt must be resolved before the next command."""
        driver.after_effects.append(self._update)

    def update_clock(self) -> None:
        """Update the reactor's clock. After a stall, let the core notice it before anything is run or answered."""
        now_ms = self._context.clock.update()
        if now_ms <= self._bus.late_at_ms and not self._is_raised:
            return
        if (script := self._running_script()) is None:
            self._driver.advance()
            if self._is_raised and not self._driver.is_applying:
                self._resolve()
            self._context.clock.update()
        elif not script.is_busy and self._was_confirmed and self._core.is_serving():
            # 1. A runs a write, and then a script, during which the core cannot run. 2. B replaces A.
            # 3. A starts to answer BUSY, and would send the reply to that write.
            self._raise()

    def on_time_slice(self) -> None:
        if self._running_script() is None:
            self.update_clock()
        else:
            self._reactor.continue_later(self)

    def _update(self) -> None:
        if self._is_rejecting != (self._core.health.may_be_replaced or self._core.leadership.is_recovering):
            self._is_rejecting = not self._is_rejecting
            self._context.admission.toggle(Admission.FENCE, CHECK_ANY, self._reject, on=self._is_rejecting)
        was_confirmed, self._was_confirmed = self._was_confirmed, self._core.health.confirmed
        if was_confirmed and not self._was_confirmed and self._core.is_serving():
            self._raise()

    def _raise(self) -> None:
        core = self._core
        self._is_raised = True
        self._deadline_ms = core.now_ms + core.config.node_timeout_ms + core.config.rejoin_delay_ms
        if core.durability.is_sync:
            return  # No reply is sent without the replicas' acknowledgement or lease.
        for client in self._clients.values():
            if client.connection is not None and (client.connection.has_pending_replies or client.running):
                self._unanswered[client.connection] = None
        self._reactor.continue_later(self)
        if self._barrier.role is None:
            self._barrier.role = _IN_DOUBT
            self._barrier.on_conditions_changed()

    def _resolve(self) -> None:
        """Block until it is known whether this node is still a primary, and then send or discard the held replies."""
        core, health = self._core, self._core.health
        # Serving other clients meanwhile would only give them CLUSTERDOWN, for what usually takes one round trip.
        while core.myself.is_primary and not (health.confirmed or health.is_isolated):
            if core.now_ms >= self._deadline_ms:
                break
            self._bus.serve_once()
        self._is_raised, unanswered, self._unanswered = False, self._unanswered, {}
        if unanswered and not (core.myself.is_primary and health.confirmed):
            log.warning(
                "This node may have been replaced. Closing %d connections instead of replying. Their last "
                "writes may be lost. `pyredis-cluster events` shows whether there was a failover.",
                len(unanswered),
            )
            for connection in unanswered:
                connection.close("this node may have been replaced")
        if self._barrier.role is _IN_DOUBT:
            self._barrier.role = None
            self._barrier.on_conditions_changed()

    def _reject(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        hides_data = self._core.leadership.is_recovering and not self._context.config.cluster_allow_reads_when_down
        if not (command.is_write or (hides_data and command.reveals_data)) or client.flags & CLIENT_PRIMARY:
            return None
        if self._core.health.is_isolated and command.name in ("flushall", "flushdb"):
            return None if self._core.config.allow_data_loss else _FLUSH_WITHOUT_QUORUM
        return DOWN

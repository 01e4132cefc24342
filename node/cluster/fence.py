"""Keep a primary that may have been replaced from acknowledging writes."""

import logging
from collections.abc import Callable

from ..execution.admission import Admission
from ..execution.client import CLIENT_PRIMARY, Client
from ..execution.command import CHECK_ANY, Command
from ..execution.connection import Connection
from ..execution.context import NodeContext
from ..networking.reactor import Reactor
from ..protocol.errors import DOWN, CommandError
from ..scripting.running import ScriptRunner
from .bus import Bus
from .driver import CoreDriver

log = logging.getLogger("pyredis")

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
        driver: CoreDriver,
        bus: Bus,
        running_script: Callable[[], ScriptRunner | None],
    ) -> None:
        self._reactor = reactor
        self._context = context
        self._is_rejecting = False
        self._clients = clients
        self._driver = driver
        self._core = core = driver.core
        self._bus = bus
        self._running_script = running_script
        self._was_confirmed = core.health.confirmed
        self._held: list[Connection] = []
        self._postponed: list[Connection] = []
        """The connections whose replies wait for the end of a script."""
        self._deadline_ms = 0.0
        self.is_raised = False
        """Whether `await_confirmation` must be called before the next command."""
        driver.after_effects.append(self.update)

    def update_clock(self) -> None:
        """Update the reactor's clock. After a stall, let the core notice it before anything is run or answered."""
        now_ms = self._context.clock.update()
        if now_ms <= self._bus.late_at_ms and not self.is_raised:
            return
        if (script := self._running_script()) is None:
            self._driver.advance()
            if self.is_raised:
                self.await_confirmation()
            self._context.clock.update()
        elif not script.is_busy:
            self._postpone_replies()

    def _postpone_replies(self) -> None:
        """Keep the replies from before a slow script until it has ended, because the core cannot run meanwhile."""
        # 1. A runs a write, and then a script. 2. B replaces A. 3. A starts to answer BUSY, and would send that reply.
        if not self._core.is_serving() or self._core.durability.is_sync:
            return
        self._postponed = [each for each in self._list_connections() if each.has_pending_replies]
        if self._skip_postponed not in self._reactor.commit_barrier:
            self._reactor.commit_barrier.append(self._skip_postponed)
            self._reactor.continue_later(self)

    def _skip_postponed(self) -> None:
        for connection in self._postponed:
            self._reactor.unschedule(connection)

    def on_time_slice(self) -> None:
        """Once the script has ended, let the postponed replies pass the fence as usual."""
        if self._running_script() is not None:
            self._reactor.continue_later(self)
            return
        self._reactor.commit_barrier.remove(self._skip_postponed)
        postponed, self._postponed = self._postponed, []
        for connection in postponed:
            self._reactor.schedule(connection)

    def _list_connections(self) -> list[Connection]:
        return [each.connection for each in self._clients.values() if each.connection is not None]

    def update(self) -> None:
        """Hold back the pending replies if the core has just lost its confirmation."""
        if self._is_rejecting != (self._core.health.may_be_replaced or self._core.leadership.is_recovering):
            self._is_rejecting = not self._is_rejecting
            self._context.admission.toggle(Admission.FENCE, CHECK_ANY, self._reject, on=self._is_rejecting)
        was_confirmed, self._was_confirmed = self._was_confirmed, self._core.health.confirmed
        if not was_confirmed or self._was_confirmed or self._held or not self._core.is_serving():
            return
        self.is_raised = True
        self._deadline_ms = self._core.now_ms + self._core.config.node_timeout_ms + self._core.config.rejoin_delay_ms
        if self._core.durability.is_sync:
            return  # No reply is sent without the replicas' acknowledgement and lease.
        self._held = [each for each in self._list_connections() if each.has_pending_replies or each.client.running]
        if self._held:
            self._reactor.commit_barrier.append(self._release_replies)

    def _reject(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        hides_data = self._core.leadership.is_recovering and not self._context.config.cluster_allow_reads_when_down
        if not (command.is_write or (hides_data and command.reveals_data)) or client.flags & CLIENT_PRIMARY:
            return None
        if self._core.health.is_isolated and command.name in ("flushall", "flushdb"):
            return None if self._core.config.allow_data_loss else _FLUSH_WITHOUT_QUORUM
        return DOWN

    def await_confirmation(self) -> bool:
        """Block until it is known whether this node is still a primary, and return whether it is."""
        core, health = self._core, self._core.health
        self.is_raised = False
        # Serving other clients meanwhile would only give them CLUSTERDOWN, for what usually takes one round trip.
        while core.myself.is_primary and not (health.confirmed or health.is_isolated):
            if core.now_ms >= self._deadline_ms or not self._bus.serve_once():
                break
        return core.myself.is_primary and health.confirmed

    def _release_replies(self) -> None:
        self._reactor.commit_barrier.remove(self._release_replies)
        held, self._held = self._held, []
        if not self.await_confirmation():
            log.warning(
                "This node may have been replaced. Closing %d connections instead of replying. Their last "
                "writes may be lost. `pyredis-cluster events` shows whether there was a failover.",
                len(held),
            )
            for connection in held:
                connection.close("this node may have been replaced")

"""SHUTDOWN and its signals: the failover, the wait for replicas and the final save (Redis: prepareForShutdown).

No write is acknowledged once a shutdown has begun, so the replicas and the final save miss none. A node that cannot
save its data keeps running, or exits with status 1 if it is forced to.
"""

import enum
import logging
from collections.abc import Callable
from dataclasses import dataclass

from pyredis_cluster.gossip.failover.manual import MANUAL_TIMEOUT_MS
from pyredis_cluster.gossip.model.effects import BecomeReplica
from pyredis_cluster.gossip.model.transitions import Transitions

from ..cluster.cluster import Cluster
from ..execution.blocking import Blocking
from ..execution.client import Client
from ..execution.context import NodeContext
from ..execution.pausing import FOREVER_MS, PausePurpose
from ..host import log_texts
from ..persistence.aof.manager import AppendOnlyFile
from ..persistence.snapshots import Persistence
from ..protocol.arguments.options import Options, flag
from ..protocol.errors import CommandError
from ..protocol.reply import NO_REPLY
from ..replication.replication import Replication
from ..scripting.scripting import Scripting

log = logging.getLogger("pyredis")

FAILED = CommandError("Errors trying to SHUTDOWN. Check logs.")

REDIRECT_GRACE_MS = 200
"""How long a demoted node keeps redirecting its clients before the final save makes it unresponsive."""


class _Phase(enum.Enum):
    IDLE = "no shutdown is waiting"
    FAILOVER = "writes are paused, and a replica has been asked to take over"
    REDIRECTING = "a replica has taken over"
    CATCH_UP = "writes are paused until the replicas have them all, or this replica is ready to leave"


_TRANSITIONS = Transitions(
    {
        _Phase.IDLE: {_Phase.FAILOVER, _Phase.CATCH_UP},
        _Phase.FAILOVER: {_Phase.REDIRECTING, _Phase.CATCH_UP, _Phase.IDLE},
        _Phase.REDIRECTING: {_Phase.CATCH_UP, _Phase.IDLE},
        _Phase.CATCH_UP: {_Phase.IDLE},
    }
)


class ShutdownOptions(Options):
    """The options of SHUTDOWN and shutdown-on-sigterm. Without SAVE or NOSAVE, the save points decide."""

    save: bool = flag("SAVE", group="save")
    no_save: bool = flag("NOSAVE", group="save")
    now: bool = flag("NOW")
    """Do not wait for replicas."""
    force: bool = flag("FORCE")
    failover: bool = flag("FAILOVER")
    """On a cluster primary, fail over to a replica first."""
    abort: bool = flag("ABORT")


@dataclass(eq=False)
class Shutdown:
    """The shutdown sequence. `request` starts it, and `abort` cancels it while it is waiting."""

    context: NodeContext
    blocking: Blocking
    scripting: Scripting
    replication: Replication
    persistence: Persistence
    append_only: AppendOnlyFile
    cluster: Cluster | None
    stop: Callable[[int], None]

    def __post_init__(self) -> None:
        self._options: ShutdownOptions | None = None
        self._phase = _Phase.IDLE
        self._entered_ms = self._timeout_ms = 0
        self.is_clean = False
        """Whether the node is stopping with everything saved that it was asked to save."""
        self._waiting: list[Client] = []
        if self.cluster is not None:
            self.cluster.driver.handle(BecomeReplica, lambda effect: self._on_demotion())

    @property
    def deadline_ms(self) -> int:
        """The deadline of the current phase, on `Clock.monotonic_ms`."""
        if self._phase is _Phase.FAILOVER and self.cluster is not None:
            return self._entered_ms + self.cluster.stretch_ms(self._timeout_ms)
        return self._entered_ms + self._timeout_ms

    def request(self, options: ShutdownOptions) -> bool:
        """Shut down, at once or after waiting for replicas. Return False if that has already failed."""
        if self._options is not None or self.context.state.is_stopping:
            return True
        log.info("User requested shutdown...")
        self._options, self.context.state.is_shutting_down = options, True
        if self.cluster is not None:
            self.cluster.set_shutting_down(is_shutting_down=True)
        if options.failover and self.scripting.running is None and self._ask_replica_to_take_over():
            log.info("Failing over to a replica before shutting down.")
            self.blocking.pause(PausePurpose.SHUTDOWN, FOREVER_MS, writes_only=True)
            self._enter(_Phase.FAILOVER, MANUAL_TIMEOUT_MS)
            return True
        return self._catch_up(options)

    def _enter(self, phase: _Phase, timeout_ms: int) -> None:
        self.context.clock.update_if_stale()  # The caller may be a signal handler, or have waited for the disk.
        self._phase = _TRANSITIONS.move(self._phase, phase)
        self._entered_ms, self._timeout_ms = self.context.clock.monotonic_ms, timeout_ms

    def _become_idle(self) -> None:
        self._phase = _TRANSITIONS.move(self._phase, _Phase.IDLE)
        self._options, self.context.state.is_shutting_down = None, False

    def _ask_replica_to_take_over(self) -> bool:
        # A replica without a link counts too: it may be reconnecting, or have won and not announced it yet.
        return self.cluster is not None and self.cluster.request_failover()

    def _on_demotion(self) -> None:
        """Redirect the paused clients, if this node was waiting for a replica to take over."""
        if self._phase is _Phase.FAILOVER:
            self._enter(_Phase.REDIRECTING, REDIRECT_GRACE_MS)
            self.blocking.unpause(PausePurpose.SHUTDOWN)

    def _catch_up(self, options: ShutdownOptions) -> bool:
        self.blocking.pause(PausePurpose.SHUTDOWN, FOREVER_MS, writes_only=True)
        timeout_ms = self.context.config.shutdown_timeout * 1000
        if self.cluster is not None and self.cluster.is_awaited_by_primary() and self._save_cluster_config():
            self._announce_stop(is_stopped=True)
        self._enter(_Phase.CATCH_UP, timeout_ms)
        if options.now or not timeout_ms or self._is_ready():
            return self._finish(options)
        self.replication.primary.request_acks()
        log.info("Waiting for replicas before shutting down.")
        return True

    def wait(self, client: Client) -> bytes:
        """Block the client that sent SHUTDOWN. It gets a reply only if the shutdown fails or is aborted."""
        if self._options is not None and client.may_block:
            self._waiting.append(client)
            return self.blocking.block(client, [], [], 0, lambda _: NO_REPLY, kind="shutdown")
        return NO_REPLY

    def abort(self) -> bool:
        """Cancel a pending shutdown (SHUTDOWN ABORT) and return whether there was one. Its callers get an error."""
        if self._options is None:
            return False
        self._cancel()
        log.info("Shutdown manually aborted.")
        return True

    def _cancel(self) -> None:
        self._become_idle()
        if self.cluster is not None:
            self.cluster.set_shutting_down(is_shutting_down=False)
        self._announce_stop(is_stopped=False)
        self.blocking.unpause(PausePurpose.SHUTDOWN)
        waiting, self._waiting = self._waiting, []
        for client in waiting:
            if client.blocked is not None:
                self.blocking.complete(client, FAILED.encode())

    def _is_ready(self) -> bool:
        is_idle_replica = self.context.state.is_replica and self.scripting.running is None
        if is_idle_replica and self.cluster is not None and self.cluster.is_awaited_by_primary():
            return False
        offset = self.context.journal.offset
        return all(link.ack_offset >= offset for link in self.replication.primary.links.values())

    def cron(self) -> None:
        options = self._options
        if options is None:
            return
        is_late = self.context.clock.monotonic_ms >= self.deadline_ms
        match self._phase:
            case _Phase.FAILOVER if is_late or not self._ask_replica_to_take_over():
                log.warning("No replica took over%s. Shutting down anyway.", " (timed out)" if is_late else "")
                self._catch_up(options)
            case _Phase.REDIRECTING if is_late:
                self._catch_up(options)
            case _Phase.CATCH_UP if is_late or self._is_ready():
                self._finish(options)

    def poll_during_script(self) -> None:
        """Continue SHUTDOWN NOSAVE while a busy script keeps `cron` from running."""
        if self._options is not None and self._options.no_save and self._phase is _Phase.CATCH_UP:
            self.cron()

    def _announce_stop(self, *, is_stopped: bool) -> None:
        if self.cluster is not None:
            self.cluster.set_stopped(is_stopped=is_stopped)

    def _log_replicas(self) -> None:
        links = [*self.replication.primary.links.values()]
        offset = self.context.journal.offset
        lagging = [link for link in links if link.ack_offset != offset]
        for link in lagging:
            host, port = link.address
            log.info(
                "Lagging replica %s:%d reported offset %d behind master.",
                host,
                port,
                offset - link.ack_offset,
            )
        if links:
            log.info("%d of %d replicas are in sync when shutting down.", len(links) - len(lagging), len(links))

    def _finish(self, options: ShutdownOptions) -> bool:
        self._log_replicas()
        self.is_clean = self._save(options)
        if not self.is_clean and not options.force:
            log.warning("%s. Check the logs for more information.", log_texts.SHUTDOWN_REFUSED)
            self._cancel()
            return False
        self._become_idle()
        self.stop(0 if self.is_clean else 1)
        return True

    def _save(self, options: ShutdownOptions) -> bool:
        is_aof_complete = True
        self.append_only.rebuild_if_deleted()
        self.append_only.finish_rebuild()
        if self.append_only.is_waiting:
            # Until the rewrite finishes, the AOF does not contain the dataset.
            log.warning("Writing initial AOF. Exit anyway." if options.force else "Writing initial AOF, can't exit.")
            is_aof_complete = False
        if not self.append_only.sync():
            log.warning("The AOF lacks the latest writes%s", ". Exit anyway." if options.force else ", can't exit.")
            is_aof_complete = False
        if not is_aof_complete and not options.force:
            return False
        save = False if options.no_save else options.save or None
        saves_rdb = self.persistence.saves_on_shutdown(save)
        # Announcing the stop rewrites nodes.conf, and a failure there would end the process before the final save.
        can_announce = self._save_cluster_config()
        is_persistent = saves_rdb or (self.append_only.is_on and not options.no_save)
        if is_persistent and not can_announce and not options.force:
            return False
        if self.replication.link is not None:
            # The primary may be shutting down too, and must not wait for this node.
            self.replication.link.disconnect("")
        elif can_announce and (saves_rdb or self._has_complete_copy()):
            self._announce_stop(is_stopped=True)
        return self.persistence.prepare_shutdown(save) and is_aof_complete

    def _save_cluster_config(self) -> bool:
        try:
            if self.cluster is not None:
                self.cluster.driver.save()
        except OSError as error:
            log.warning("Can't update cluster config file: %s", error)
            return False
        return True

    def _has_complete_copy(self) -> bool:
        """Return whether a replica or the disk already has every write."""
        is_replicated = self.replication.primary.count_acknowledged(self.context.journal.offset) > 0
        return is_replicated or self.append_only.is_on or self.persistence.has_saved_everything()

"""SHUTDOWN and its signals: the failover, the wait for replicas and the final save (Redis: prepareForShutdown).

No write is acknowledged once a shutdown has begun, so the replicas and the final save miss none.
"""

from __future__ import annotations

import enum
import logging
from typing import TYPE_CHECKING

from pyredis_cluster.gossip.failover.manual import MANUAL_TIMEOUT_MS

from ..arguments.options import Options, flag
from ..dispatch.client import Client
from ..dispatch.pausing import FOREVER_MS, PausePurpose
from ..errors import CommandError
from ..resp.reply import NO_REPLY

if TYPE_CHECKING:
    from ..server import Server

log = logging.getLogger("pyredis")

FAILED = CommandError("Errors trying to SHUTDOWN. Check logs.")

REDIRECT_GRACE_MS = 200
"""How long a demoted node keeps redirecting its clients before the final save makes it unresponsive."""


class _Phase(enum.Enum):
    FAILOVER = "writes are paused, and a replica has been asked to take over"
    REDIRECTING = "a replica has taken over"
    CATCH_UP = "writes are paused until the replicas have them all, or this replica is ready to leave"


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


class Shutdown:
    """The shutdown sequence. `request` starts it, and `abort` cancels it while it is waiting."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._options: ShutdownOptions | None = None
        self._phase = _Phase.CATCH_UP
        self.deadline_ms = 0
        """The deadline of the current phase, on `Clock.monotonic_ms`."""
        self.is_clean = False
        """Whether the node is stopping with everything saved that it was asked to save."""
        self._waiting: list[Client] = []

    @property
    def in_progress(self) -> bool:
        """Whether a shutdown is waiting for replicas."""
        return self._options is not None

    def request(self, options: ShutdownOptions) -> bool:
        """Shut down, at once or after waiting for replicas. Return False if that has already failed."""
        server = self._server
        if self.in_progress or server.state.is_stopping:
            return True
        log.info("User requested shutdown...")
        self._options = options
        if server.config.cluster_enabled:
            server.cluster.set_shutting_down(is_shutting_down=True)
        if options.failover and server.scripting.running is None and self._ask_replica_to_take_over():
            log.info("Failing over to a replica before shutting down.")
            server.blocking.pause(PausePurpose.SHUTDOWN, FOREVER_MS, writes_only=True)
            self._enter(_Phase.FAILOVER, MANUAL_TIMEOUT_MS)
            return True
        return self._catch_up(options)

    def _enter(self, phase: _Phase, timeout_ms: int) -> None:
        self._server.clock.update_if_stale()  # The caller may be a signal handler, or have waited for the disk.
        self._phase, self.deadline_ms = phase, self._server.clock.monotonic_ms + timeout_ms

    def _ask_replica_to_take_over(self) -> bool:
        # A replica without a link counts too: it may be reconnecting, or have won and not announced it yet.
        return self._server.config.cluster_enabled and self._server.cluster.request_failover()

    def on_demotion(self) -> None:
        """Redirect the paused clients, if this node was waiting for a replica to take over."""
        if self.in_progress and self._phase is _Phase.FAILOVER:
            self._enter(_Phase.REDIRECTING, REDIRECT_GRACE_MS)
            self._server.blocking.unpause(PausePurpose.SHUTDOWN)

    def _catch_up(self, options: ShutdownOptions) -> bool:
        server = self._server
        server.blocking.pause(PausePurpose.SHUTDOWN, FOREVER_MS, writes_only=True)
        timeout_ms = server.config.shutdown_timeout * 1000
        if server.config.cluster_enabled and server.cluster.is_awaited_by_primary() and self._save_cluster_config():
            self._announce_stop(is_stopped=True)
        if options.now or not timeout_ms or self._is_ready():
            return self._finish(options)
        self._enter(_Phase.CATCH_UP, timeout_ms)
        server.replication.primary.request_acks()
        log.info("Waiting for replicas before shutting down.")
        return True

    def wait(self, client: Client) -> bytes:
        """Block the client that sent SHUTDOWN. It gets a reply only if the shutdown fails or is aborted."""
        if self.in_progress and client.may_block:
            self._waiting.append(client)
            return self._server.blocking.block(client, [], [], 0, lambda _: NO_REPLY, kind="shutdown")
        return NO_REPLY

    def abort(self) -> bool:
        """Cancel a pending shutdown (SHUTDOWN ABORT) and return whether there was one. Its callers get an error."""
        if self._options is None:
            return False
        self._cancel()
        log.info("Shutdown manually aborted.")
        return True

    def _cancel(self) -> None:
        self._options = None
        if self._server.config.cluster_enabled:
            self._server.cluster.set_shutting_down(is_shutting_down=False)
        self._announce_stop(is_stopped=False)
        self._server.blocking.unpause(PausePurpose.SHUTDOWN)
        waiting, self._waiting = self._waiting, []
        for client in waiting:
            if client.blocked is not None:
                self._server.blocking.complete(client, FAILED.encode())

    def _is_ready(self) -> bool:
        server = self._server
        if server.config.cluster_enabled and server.state.is_replica and server.scripting.running is None:
            # A primary that has just been replaced may be rewriting its AOF after a full sync.
            is_rewriting = server.append_only.is_waiting and server.append_only.rewriting.active
            if is_rewriting or server.cluster.is_awaited_by_primary():
                return False
        offset = self._server.journal.offset
        return all(link.ack_offset >= offset for link in self._server.replication.primary.links.values())

    def cron(self) -> None:
        options = self._options
        if options is None:
            return
        is_late = self._server.clock.monotonic_ms >= self.deadline_ms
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
        if self._server.config.cluster_enabled:
            self._server.cluster.set_stopped(is_stopped=is_stopped)

    def _log_replicas(self) -> None:
        links = [*self._server.replication.primary.links.values()]
        offset = self._server.journal.offset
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
        self.is_clean = self._server.config.is_sentinel or self._save(options)
        if not self.is_clean and not options.force:
            log.warning("Errors trying to shut down the server. Check the logs for more information.")
            self._cancel()
            return False
        self._options = None
        self._server.stop(0)
        return True

    def _save(self, options: ShutdownOptions) -> bool:
        server, is_aof_complete = self._server, True
        if server.append_only.is_waiting and server.append_only.rewriting.active:
            # Until the rewrite finishes, the AOF does not contain the dataset.
            log.warning("Writing initial AOF. Exit anyway." if options.force else "Writing initial AOF, can't exit.")
            is_aof_complete = False
        if not server.state.is_replica and not server.append_only.sync():
            log.warning("The AOF lacks the latest writes%s", ". Exit anyway." if options.force else ", can't exit.")
            is_aof_complete = False
        if not is_aof_complete and not options.force:
            return False
        save = False if options.no_save else options.save or None
        saves_rdb = server.persistence.saves_on_shutdown(save)
        # Announcing the stop rewrites nodes.conf, and a failure there would end the process before the final save.
        can_announce = self._save_cluster_config()
        is_persistent = saves_rdb or (server.append_only.is_on and not options.no_save)
        if is_persistent and not can_announce and not options.force:
            return False
        if server.replication.link is not None:
            # The primary may be shutting down too, and must not wait for this node.
            server.replication.link.disconnect("")
        elif can_announce and (saves_rdb or self._has_complete_copy()):
            self._announce_stop(is_stopped=True)
        return server.persistence.prepare_shutdown(save) and is_aof_complete

    def _save_cluster_config(self) -> bool:
        try:
            if self._server.config.cluster_enabled:
                self._server.cluster.bus.save()
        except OSError as error:
            log.warning("Can't update cluster config file: %s", error)
            return False
        return True

    def _has_complete_copy(self) -> bool:
        """Return whether a replica or the disk already has every write."""
        server = self._server
        is_replicated = server.replication.primary.count_acknowledged(server.journal.offset) > 0
        return is_replicated or server.append_only.is_on or server.persistence.has_saved_everything()

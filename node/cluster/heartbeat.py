"""A thread that tells the cluster that this node is alive while a slow command blocks the event loop."""

from __future__ import annotations

from collections.abc import Callable
from threading import Event, Thread

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.effects import Send

from ..config.config import Config


class BusyHeartbeat:
    """Postpones a busy node's failover from `cluster-node-timeout` to `cluster-busy-timeout`.

    A frozen process sends no heartbeat. Neither does one that holds the GIL in a single call.
    """

    def __init__(
        self, core: ClusterCore, config: Config, now_ms: Callable[[], float], send: Callable[[Send], None]
    ) -> None:
        self._core = core
        self._config = config
        self._now_ms = now_ms
        self._send = send
        self._stopping = Event()
        self._thread = Thread(target=self._run, name="heartbeat", daemon=True)

    def start(self) -> None:
        """Start the thread, unless it is running."""
        if not self._thread.is_alive():
            self._thread.start()

    def stop(self) -> None:
        """Stop the thread and wait for it."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        core = self._core
        while not self._stopping.wait(core.config.probe_period_ms / 1000):
            overdue_ms = self._now_ms() - core.next_deadline_ms()
            # The others allow one more node timeout after the last heartbeat.
            limit_ms = self._config.cluster_busy_timeout - core.config.node_timeout_ms
            if core.config.probe_period_ms <= overdue_ms < limit_ms and not core.myself.is_stopped:
                for notice in core.busy_notices():
                    self._send(notice)

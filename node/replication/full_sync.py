"""Send a snapshot from a forked child to all replicas that are waiting for one.

They all get the same bytes. The snapshot is read only while no replica is congested, which bounds the memory use.
"""

import contextlib
import logging
import os
from collections.abc import Callable

from ..config.config import Config
from ..host.system import HOST
from ..networking.reactor import READABLE, Handler, Reactor
from ..persistence.snapshots import Persistence
from .replica_link import ReplicaLink, SyncState

log = logging.getLogger("pyredis")

PIPE_READ_BYTES = 256 * 1024


class FullSync(Handler):
    """One snapshot transfer.

    Args:
        marker: The 40-byte EOF marker for a diskless transfer from the child's pipe. If None, the child first writes
            the RDB file, which is then sent with its length.
        on_end: Called once, with whether the whole snapshot was passed on.
    """

    def __init__(
        self,
        reactor: Reactor,
        persistence: Persistence,
        config: Config,
        links: list[ReplicaLink],
        marker: bytes | None,
        offset: int,
        on_end: Callable[[bool], None],
    ) -> None:
        self._reactor = reactor
        self._persistence = persistence
        self._config = config
        self.links = links
        self.marker = marker
        self.offset = offset
        """The journal offset of the snapshot."""
        self._on_end = on_end
        self._fd = -1
        self._watched = False
        self._pumping = False
        self._child_ok: bool | None = None
        self._at_end = False

    def start(self) -> None:
        """Fork the child. If that fails, `on_end` is called with False."""
        persistence = self._persistence
        try:
            if self.marker is None:
                log.info("Starting BGSAVE for SYNC with target: disk")
                persistence.bgsave(on_end=self._file_written)
                return
            log.info("Starting BGSAVE for SYNC with target: replicas sockets")
            self._fd, write_fd = HOST.pipe()
            HOST.set_blocking(self._fd, False)
            try:
                persistence.fork_to_pipe(write_fd, on_end=self._child_ended)
            finally:
                HOST.close(write_fd)
        except OSError as error:
            log.warning("BGSAVE for replication failed: %s", error)
            self._finish(False)
            return
        for link in self.links:
            link.send_snapshot(b"$EOF:%b\r\n" % self.marker)
        self._watch(True)

    def _file_written(self, ok: bool) -> None:
        self._child_ok = ok
        if not ok:
            log.warning("SYNC failed. BGSAVE child returned an error")
        if not ok or not self.links:
            self._finish(False)
            return
        try:
            self._fd = HOST.open(self._persistence.rdb_path, os.O_RDONLY)
        except OSError as error:
            log.warning("SYNC failed. Can't open the RDB file after saving: %s", error)
            self._finish(False)
            return
        size = HOST.stat(self._fd).st_size
        for link in self.links:
            link.become(SyncState.SENDING)
            link.send_snapshot(b"$%d\r\n" % size)
        self.on_drained()

    # Reading the snapshot

    def on_readable(self) -> None:
        self._pump()

    def on_fault(self) -> None:
        self._finish(False)

    def on_drained(self) -> None:
        """Continue after a replica's output was sent, unless another one is congested."""
        if self._fd < 0 or self._at_end or self._pumping:
            return
        if self.marker is None:
            # Read once. Sending that data calls this method again in a later iteration.
            self._pumping = True
            if not self._is_congested():
                self._pump()
            self._pumping = False
        elif not self._watched and not self._is_congested():
            self._watch(True)

    def _is_congested(self) -> bool:
        return any(link.congested for link in self.links)

    def _pump(self) -> None:
        try:
            data = HOST.read(self._fd, PIPE_READ_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            log.warning("Reading the snapshot failed: %s", error)
            self._finish(False)
            return
        if not data:
            self._end_of_data()
            return
        for link in [*self.links]:
            link.send_snapshot(data)
        if self.marker is not None and self._is_congested():
            self._watch(False)

    def _end_of_data(self) -> None:
        self._at_end = True
        if self.marker is not None:
            log.info("Diskless rdb transfer, done reading from pipe, %d replicas still up.", len(self.links))
        self._close()
        if self._child_ok is not None:
            self._finish(self._child_ok)

    def _child_ended(self, ok: bool) -> None:
        self._child_ok = ok
        if not ok or not self.links:  # A child that has already exited succeeds even after `forget` has killed it.
            self._finish(False)
        elif self._at_end:
            self._finish(True)

    def _watch(self, on: bool) -> None:
        if on != self._watched:
            self._watched = on
            if on:
                self._reactor.add(self._fd, self, READABLE)
            else:
                self._reactor.remove(self._fd)

    def _close(self) -> None:
        if self._fd >= 0:
            self._watch(False)
            with contextlib.suppress(OSError):
                HOST.close(self._fd)
            self._fd = -1

    @property
    def is_joinable(self) -> bool:
        """Whether another replica can still join, because the RDB file is still being written."""
        return self.marker is None and self._fd < 0 and self._child_ok is None

    def forget(self, link: ReplicaLink) -> None:
        """Remove a replica. After the last one the child is killed, unless its file is needed for save points."""
        if link in self.links:
            self.links.remove(link)
        if self.links:
            self.on_drained()
        elif self._child_ok is not None:  # The child has ended. Any child that is running now is another one.
            self._finish(False)
        elif self.marker is not None:
            log.warning("Diskless rdb transfer, last replica dropped, killing fork child.")
            self._persistence.kill_child()
        elif not self._config.save:
            self._persistence.kill_child()

    def _finish(self, ok: bool) -> None:
        self._close()
        on_end, self._on_end = self._on_end, lambda ok: None
        if ok and self.marker is not None:
            for link in self.links:
                link.send_snapshot(self.marker)
        on_end(ok)

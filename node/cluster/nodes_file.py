"""Lock, load and atomically replace nodes.conf."""

import errno
import fcntl
import os
from contextlib import suppress

from pyredis_cluster.gossip.model.errors import CorruptedConfig, NewerConfig
from pyredis_cluster.gossip.model.nodes_conf import SavedState, load

from ..host.files import TrackedPath, is_open_at, write_atomically
from ..host.system import HOST
from ..networking.listeners import ListenError

DAMAGE_REMEDY = (
    "Without its record of votes, the node needs a new ID. Keep its directory, and remove it with `pyredis-cluster "
    "del-node`. Then start it in an empty one and run `add-node`. If it was a primary without replicas, first run "
    "`fix --with-unreachable-primaries --allow-data-loss`, and `import` its AOF directory or RDB file. "
    "If you have edited nodes.conf, just remove its checksum."
)
RESERVE_MIN_BYTES = 64 << 10
"""The least disk space that the lock file reserves for the next save."""


class NodesFileError(ListenError):
    """nodes.conf cannot be used. The message is Redis's."""


class NodesFile:
    """An exclusively locked nodes.conf. The constructor raises NodesFileError if another process holds the lock.

    The lock is on a separate file, because nodes.conf is replaced by renaming. That file also reserves the disk space
    for the next save: a node must exit if it cannot save, and on a full disk it would lose its unsaved writes.
    A descriptor is reserved for the same reason.
    """

    def __init__(self, path: str) -> None:
        self._path = TrackedPath(path)
        lock_path = f"{self._path.locate()}.lock"
        try:
            self._new_lock_path = None if HOST.exists(lock_path) else lock_path
            self._lock = HOST.open(lock_path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise NodesFileError(f"Can't open {lock_path} in order to acquire a lock: {error.strerror}") from None
        try:
            HOST.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if not is_open_at(self._lock, lock_path):  # Its owner has just deleted it. See `close`.
                raise BlockingIOError
        except OSError:
            HOST.close(self._lock)
            raise NodesFileError(
                f"Sorry, the cluster configuration file {path} is already used by a different Redis Cluster node. "
                "Please make sure that different nodes use different cluster configuration files."
            ) from None
        self._spare_fds = [HOST.dup(self._lock)]

    def load(self) -> SavedState | None:
        """Return the saved state, or None if the file has never been saved. Raises NodesFileError."""
        try:
            text = HOST.read_file(self._path.locate()).decode(errors="replace")
        except FileNotFoundError:
            return None
        except OSError as error:
            raise NodesFileError(f"Loading the cluster node config from {self._path.locate()}: {error}") from None
        if not text.strip() and not HOST.stat(self._lock).st_size:  # Otherwise this node has saved it before.
            return None
        try:
            return load(text)
        except NewerConfig as error:
            raise NodesFileError(f"{self._path.locate()}: {error}") from None
        except CorruptedConfig as error:
            raise NodesFileError(
                f'Unrecoverable error: corrupted cluster config file "{error}". {DAMAGE_REMEDY}'
            ) from None

    def save(self, text: str, *, durable: bool = True) -> None:
        """Replace the file atomically. A power cut may undo that unless it is `durable`. Raises OSError."""
        data = text.encode()
        try:
            write_atomically(self._path.locate(), [data], durable=durable)
        except OSError as error:
            if error.errno == errno.EMFILE and self._spare_fds:
                HOST.close(self._spare_fds.pop())
            elif error.errno in (errno.ENOSPC, errno.EDQUOT):
                HOST.truncate(self._lock, 0)
            else:
                raise
            write_atomically(self._path.locate(), [data], durable=durable)
        self._reserve(max(RESERVE_MIN_BYTES, 2 * len(data)))

    def _reserve(self, size_bytes: int) -> None:
        with suppress(OSError):
            self._spare_fds = self._spare_fds or [HOST.dup(self._lock)]
            reserved_bytes = HOST.stat(self._lock).st_size
            if reserved_bytes < size_bytes:
                # Zeros would take no space on a compressing file system.
                HOST.write(self._lock, HOST.random_bytes(size_bytes - reserved_bytes))

    def keep_lock(self) -> None:
        """Leave the lock file in place, now that the node has started."""
        self._new_lock_path = None

    def close(self) -> None:
        """Release the lock. If the start has failed, delete the lock file unless it existed before."""
        if self._new_lock_path is not None:
            with suppress(OSError):
                HOST.unlink(self._new_lock_path)
        for fd in (*self._spare_fds, self._lock):
            HOST.close(fd)

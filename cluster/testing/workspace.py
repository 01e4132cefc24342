"""The fork server and temporary directory that all clusters of a supervisor share. Neither outlives it."""

import os
import tempfile
import threading
from itertools import count
from pathlib import Path

from pyredis_cluster.node.host.platform import find_memory_directory

from ..local import processes
from ..local.fork_server import ForkServer


class _Workspace:
    """A fork server and a temporary directory."""

    def __init__(self) -> None:
        # Nodes fsync before they vote. With their files in memory, a busy disk cannot slow down a failover.
        parent = None if "TMPDIR" in os.environ else find_memory_directory()
        self.directory = Path(tempfile.mkdtemp(prefix="pyredis-", dir=parent))
        self.forks = ForkServer(self.directory)
        self._numbers = count(1)

    def new_path(self) -> Path:
        """Return an unused path, such as for one cluster."""
        return self.directory / str(next(self._numbers))


_lock = threading.Lock()
_current: _Workspace | None = None


def get_workspace() -> _Workspace:
    """Return this process's workspace, creating it on first use.

    This returns immediately, but the fork server needs about half a second before it can start nodes.
    """
    global _current
    with _lock:
        if _current is None or not processes.is_alive(_current.forks.process):
            _current = _Workspace()
        return _current

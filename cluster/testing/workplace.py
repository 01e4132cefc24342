"""What all clusters of one test process share: the process that forks their nodes, and the directory of their data.

Law: whatever becomes of this process, neither outlives it.
"""

from __future__ import annotations

import atexit
import os
import tempfile
import threading
from itertools import count
from pathlib import Path

from ..local import processes
from ..local.fork_server import ForkServer

_MEMORY = Path("/dev/shm")
"""Nodes wait for the disk before they vote: where it is memory, a failover takes no longer on a busy machine."""


class _Workplace:
    """`forks` forks the nodes; each cluster gets a `new_directory()`."""

    def __init__(self) -> None:
        in_memory = "TMPDIR" not in os.environ and os.access(_MEMORY, os.W_OK | os.X_OK)
        self.pid = os.getpid()
        self.directory = Path(tempfile.mkdtemp(prefix="pyredis-", dir=_MEMORY if in_memory else None))
        self.forks = ForkServer(self.directory)
        self._numbers = count(1)

    def new_directory(self) -> Path:
        """new_directory() -> a path of its own, where nothing is yet."""
        return self.directory / str(next(self._numbers))

    def close(self) -> None:
        """close(): end what there is of it now, and not a moment after this process."""
        if self.pid == os.getpid():
            self.forks.close()


_lock = threading.Lock()
_present: _Workplace | None = None


def workplace() -> _Workplace:
    """workplace() -> this process's own, made when it is first asked for.

    It is there at once, and ready to fork nodes half a second later: who knows that nodes will be needed asks early.
    """
    global _present
    with _lock:
        # A fork of the process that made it has none; nor has one whose fork server was killed.
        if _present is None or _present.pid != os.getpid() or not processes.is_alive(_present.forks.process):
            _present = _Workplace()
            atexit.register(_present.close)
        return _present

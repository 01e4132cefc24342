"""Start the server process, and explain why it has failed."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import psutil

from ..errors import LaunchError
from ..local import processes
from .files import LOG, PREVIOUS_LOG

_LOG_TAIL_LINES = 6
# The server must not be a child of the application, which may wait for all its children or kill them.
_DETACH = (sys.executable, "-I", "-S", "-c", "import os, sys; os.fork() or os.execv(sys.argv[1], sys.argv[1:])")
_PROGRAM = (sys.executable, "-P", "-m", "pyredis_cluster.embedded.main")


def start_server(directory: Path, link: Path, settings: Mapping[str, str], server_lock: int) -> None:
    """Start a server that inherits the lock, without waiting until it is ready."""
    with suppress(FileNotFoundError):
        (directory / LOG).replace(directory / PREVIOUS_LOG)
    (directory / LOG).touch(0o600)
    argv = [*_DETACH, *_PROGRAM, str(directory), str(link)]
    environment = {**os.environ, "PYREDIS_EMBEDDED_SETTINGS": json.dumps(settings)}
    with suppress(psutil.NoSuchProcess):  # The application has already reaped the child.
        child = processes.spawn(argv, directory / LOG, environment, stdin=server_lock)
        processes.wait_until_gone([child], processes.STOP_TIMEOUT_S)


def explain_failure(directory: Path) -> LaunchError:
    """Return the error for a server that has exited before it was ready."""
    tail = processes.log_tail(directory / LOG, _LOG_TAIL_LINES) or "(nothing, so the disk may be full)"
    tail = tail.rpartition("Server initialized\n")[2]
    return LaunchError(f"the server in {directory} could not start. {LOG} ends with:\n{tail}")

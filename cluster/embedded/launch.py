"""Start the server process, and explain why it has failed."""

import json
import os
import sys
import sysconfig
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import psutil

from .._util.invocation import add_import_path
from ..errors import LaunchError
from ..local import processes
from .files import LOG, PREVIOUS_LOG

_LOG_TAIL_LINES = 6
# The server must not be a child of the application, which may wait for all its children or kill them.
_DETACH = ("-I", "-S", "-c", "import os, sys; os.fork() or os.execv(sys.argv[1], sys.argv[1:])")
_PROGRAM = ("-P", "-m", "pyredis_cluster.embedded.main")


def start_server(directory: Path, link: Path, settings: Mapping[str, str], server_lock: int) -> None:
    """Start a server that inherits the lock, without waiting until it is ready."""
    with suppress(FileNotFoundError):
        (directory / LOG).replace(directory / PREVIOUS_LOG)
    python = _find_python()
    argv = [python, *_DETACH, python, *_PROGRAM, str(directory), str(link)]
    environment = add_import_path(os.environ) | {"PYREDIS_EMBEDDED_SETTINGS": json.dumps(settings)}
    with suppress(psutil.NoSuchProcess):  # The application has already reaped the child.
        child = processes.spawn(argv, directory / LOG, environment, stdin=server_lock)
        processes.wait_until_gone([child], processes.STOP_TIMEOUT_S)


def _find_python() -> str:
    """Return the interpreter, or raise LaunchError. If a program such as uWSGI embeds it, `sys.executable` is that."""
    if Path(sys.executable or "").name.lower().startswith("python"):
        return sys.executable
    name = f"python{sysconfig.get_python_version()}"
    for prefix in (sys.exec_prefix, sys.base_exec_prefix):
        if os.access(path := Path(prefix, "bin", name), os.X_OK):
            return str(path)
    raise LaunchError(f"cannot find {name} in {sys.exec_prefix}/bin to run the server. Set sys.executable to its path.")


def explain_failure(directory: Path) -> LaunchError:
    """Return the error for a server that has exited before it was ready."""
    tail = processes.log_tail(directory / LOG, _LOG_TAIL_LINES) or "(nothing, so the disk may be full)"
    tail = tail.rpartition("Server initialized\n")[2]
    return LaunchError(f"the server in {directory} could not start. {LOG} ends with:\n{tail}")

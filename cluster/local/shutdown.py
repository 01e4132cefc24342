"""Shut local nodes down, and find out whether each has saved its data."""

import re
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from pyredis_cluster.node.host import log_texts

from .._util.invocation import format_command
from ..errors import LaunchError
from . import processes
from .config_file import (
    find_log,
)
from .directory import (
    PID_NAME,
    directory_arguments,
)
from .logs import Logs
from .processes import ProcessHandle

SHUTDOWN_TIMEOUT_S = 300.0
SHUTDOWN_RETRY_S = 1.0
SHUTDOWN_ATTEMPTS = 10


class _StoppingNode:
    """The files that show how a node's shutdown ends. It is not our child, so its exit status is unavailable."""

    def __init__(self, process: ProcessHandle, directory: Path) -> None:
        if not directory.exists():  # It was renamed while this command was running.
            directory = processes.read_cwd(process) or directory
        self.process = process
        self.log_path = find_log(directory)
        self._pid_path = directory / PID_NAME
        self._had_pid_file = self._has_pid_file()

    def _has_pid_file(self) -> bool:
        with suppress(OSError, ValueError):
            return int(self._pid_path.read_text()) == self.process.pid
        return False

    def read_log_tail(self) -> str:
        return processes.log_tail(self.log_path)

    def has_exited_cleanly(self) -> bool:
        """Return whether it has removed its PID file or, if that was already missing, has logged its exit."""
        if self._had_pid_file:
            return not self._has_pid_file()
        return bool(
            re.search(rf"^{self.process.pid}:.*{log_texts.SHUTDOWN_COMPLETE}", self.read_log_tail(), re.MULTILINE)
        )


def shut_down(running: Mapping[int, ProcessHandle], directory: Path) -> None:
    """Stop the processes, given by port, of the cluster in `directory`. Raise LaunchError unless all exit cleanly."""
    stopping = {port: _StoppingNode(process, directory / str(port)) for port, process in running.items()}
    logs = Logs({port: node.log_path for port, node in stopping.items()})
    logs.skip_existing()
    waiting = [node.process for node in stopping.values() if processes.terminate(node.process)]
    refusals: Counter[int] = Counter()
    deadline = time.monotonic() + SHUTDOWN_TIMEOUT_S
    while (waiting := processes.wait_until_gone(waiting, SHUTDOWN_RETRY_S)) and time.monotonic() < deadline:
        # A refusal may be temporary, as while a replica writes its first AOF.
        for port in {entry.port for entry in logs.read_existing() if log_texts.SHUTDOWN_REFUSED in entry.text}:
            refusals[port] += 1
            if refusals[port] < SHUTDOWN_ATTEMPTS:
                processes.terminate(stopping[port].process)
            elif stopping[port].process in waiting:
                waiting.remove(stopping[port].process)
    _require_clean_exits(stopping, directory)


def _require_clean_exits(stopping: Mapping[int, _StoppingNode], directory: Path) -> None:
    running = [port for port, node in stopping.items() if processes.is_alive(node.process)]
    problems = []
    for port, node in stopping.items():
        if port in running:
            problems.append(f"node {port} is still running. Its log ends with:\n{node.read_log_tail()}")
        elif not node.has_exited_cleanly():
            problems.append(
                f"node {port} exited without confirming a clean shutdown, and may have lost unsaved data. "
                f"Its log ends with:\n{node.read_log_tail()}"
            )
    if running:
        kill = format_command("kill", *running, *directory_arguments(directory))
        problems.append(f"Fix the cause and try again, or discard the unsaved data with `{kill}`.")
    if problems:
        raise LaunchError("\n".join(problems))

"""Manage detached processes. They are identified by PID and start time, so a reused PID is never signalled."""

import os
import signal
import subprocess
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
from pyredis_cluster.node.host.platform import is_cwd_deleted, owns_connection, read_start_ticks

STOP_TIMEOUT_S = 10.0
KILL_TIMEOUT_S = 5.0
_POLL_S = 0.01
_LOG_TAIL_BYTES = 4096
_START_TIME_ERROR_S = 2.0


@dataclass(frozen=True, slots=True)
class ProcessHandle:
    """A process's PID, and its start time in clock ticks."""

    pid: int
    start_ticks: int


def _read_status(handle: ProcessHandle) -> str | None:
    """Return psutil's status of a process, or None if it has exited or its PID has been reused."""
    try:
        process = psutil.Process(handle.pid)
        with process.oneshot():
            if read_start_ticks(process) != handle.start_ticks:
                return None
            status = process.status()
            with suppress(psutil.ZombieProcess):  # macOS does not count a zombie's threads.
                if status not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD) or process.num_threads() > 1:
                    return status
    except psutil.Error:
        return None
    with suppress(ChildProcessError):
        os.waitpid(handle.pid, os.WNOHANG)  # reap it if it is our child
    return None


def is_alive(process: ProcessHandle) -> bool:
    """Return whether the process is running or frozen.

    A zombie counts as alive while it has other threads, because a thread that waits for the disk keeps its ports open.
    """
    return _read_status(process) is not None


def has_connection(pids: Sequence[int], source: tuple[str, int], target: tuple[str, int]) -> bool:
    """Return whether one of these processes has opened a TCP connection."""
    with suppress(OSError):  # On Linux, psutil would parse the whole machine's sockets, once for each process.
        return owns_connection(pids, source, target)
    for pid in pids:
        with suppress(psutil.Error):
            if any((each.laddr, each.raddr) == (source, target) for each in psutil.Process(pid).net_connections("tcp")):
                return True
    return False


def is_frozen(process: ProcessHandle) -> bool:
    """Return whether the process is stopped by SIGSTOP."""
    return _read_status(process) == psutil.STATUS_STOPPED


def read_cwd(process: ProcessHandle) -> Path | None:
    """Return the working directory of a process, or None if it has exited or cannot be inspected."""
    with suppress(psutil.Error):
        if is_alive(process) and (cwd := psutil.Process(process.pid).cwd()):
            return Path(cwd)
    return None


def has_lost_cwd(process: ProcessHandle) -> bool:
    """Return whether a process is running in a directory that has been deleted."""
    try:
        return is_alive(process) and is_cwd_deleted(psutil.Process(process.pid))
    except psutil.Error, OSError:
        return False


def send_signal(process: ProcessHandle, signal_number: int) -> bool:
    """Send a signal, and return whether the process still existed."""
    if not is_alive(process):
        return False
    try:
        os.kill(process.pid, signal_number)
    except ProcessLookupError:
        return False
    return True


def get_handle(pid: int) -> ProcessHandle:
    """Return the handle of a running process, or of a child that has not been reaped."""
    return ProcessHandle(pid, read_start_ticks(psutil.Process(pid)))


def find_by_pid_file(path: Path) -> ProcessHandle | None:
    """Return the process that has written a PID file into its working directory, if it is still running."""
    with suppress(OSError, ValueError, psutil.Error):
        process = psutil.Process(int(path.read_text()))
        is_pid_reused = process.create_time() > path.stat().st_mtime + _START_TIME_ERROR_S
        if not is_pid_reused and path.parent.samefile(process.cwd()):
            return get_handle(process.pid)
    return None


def spawn(
    argv: Sequence[str],
    log_path: Path,
    environment: Mapping[str, str] | None = None,
    *,
    stdin: int | None = None,
    cwd: Path | None = None,
) -> ProcessHandle:
    """Start a process in its own session, with its output appended to `log_path`.

    It inherits no descriptor except `stdin`, and outlives this process.

    Raises:
        OSError: If the program cannot be executed.
    """
    # posix_spawn cannot start a session in the Python builds of conda and uv.
    with open(log_path, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as log:
        process = subprocess.Popen(
            argv,
            cwd=cwd,
            env=environment,
            stdin=subprocess.DEVNULL if stdin is None else stdin,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    process.returncode = 0  # suppress Popen's ResourceWarning; `is_alive` reaps the process
    return get_handle(process.pid)


def set_frozen(process: ProcessHandle, *, frozen: bool) -> bool:
    """Freeze or resume a process and wait for that to take effect. Return whether it exists."""
    if not send_signal(process, signal.SIGSTOP if frozen else signal.SIGCONT):
        return False
    deadline = time.monotonic() + KILL_TIMEOUT_S
    while is_frozen(process) is not frozen and is_alive(process) and time.monotonic() < deadline:
        time.sleep(_POLL_S / 10)  # the signal is delivered when the process is next scheduled
    return True


def wait_until_gone(processes: Iterable[ProcessHandle], timeout_s: float) -> list[ProcessHandle]:
    """Wait for processes to exit, and return those that are still alive after the timeout."""
    left = list(processes)
    deadline = time.monotonic() + timeout_s
    while left := [process for process in left if is_alive(process)]:
        if time.monotonic() >= deadline:
            break
        time.sleep(_POLL_S)
    return left


def terminate(process: ProcessHandle) -> bool:
    """Send SIGTERM, and return whether the process still existed. A frozen process is resumed to handle it."""
    existed = send_signal(process, signal.SIGTERM)
    send_signal(process, signal.SIGCONT)
    return existed


def stop(processes: Iterable[ProcessHandle], timeout_s: float = STOP_TIMEOUT_S) -> list[ProcessHandle]:
    """Send SIGTERM and wait. Kill and return the processes that are still alive after the timeout."""
    survivors = wait_until_gone([process for process in processes if terminate(process)], timeout_s)
    kill(survivors)
    return survivors


def kill(processes: Iterable[ProcessHandle]) -> None:
    """Send SIGKILL and wait for the processes to exit."""
    killed = [process for process in processes if send_signal(process, signal.SIGKILL)]
    wait_until_gone(killed, KILL_TIMEOUT_S)


def log_tail(log_path: Path, lines: int = 12) -> str:
    """Return the last lines of a log, or "" if it cannot be read."""
    try:
        with log_path.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _LOG_TAIL_BYTES))
            text = log.read().decode(errors="replace")
    except OSError:
        return ""
    return "\n".join(text.splitlines()[-lines:])

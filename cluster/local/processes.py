"""Detached processes, known by pid and start time: a pid that was given away is never signalled."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

STOP_TIMEOUT_S = 10.0
KILL_TIMEOUT_S = 5.0
_POLL_S = 0.01
_LOG_TAIL_BYTES = 4096

# Fields of /proc/PID/stat, counted from behind the command name, which may itself hold spaces and brackets.
_STATE_FIELD = 0
_THREADS_FIELD = 17
_START_TIME_FIELD = 19


@dataclass(frozen=True, slots=True)
class ProcessHandle:
    """A process of this machine: its pid and, in clock ticks since boot, when it was started."""

    pid: int
    start_ticks: int


def _stat_fields(pid: int) -> list[str] | None:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    return stat[stat.rindex(")") + 2 :].split()


def is_alive(process: ProcessHandle) -> bool:
    """is_alive(process) -> bool. False for a zombie and for another process with the same pid.

    A killed process that is a zombie holds its ports as long as one of its threads waits for the disk.
    """
    fields = _stat_fields(process.pid)
    if fields is None or int(fields[_START_TIME_FIELD]) != process.start_ticks:
        return False
    if fields[_STATE_FIELD] not in ("Z", "X") or int(fields[_THREADS_FIELD]) > 1:
        return True
    with suppress(ChildProcessError):
        # Where it was started by this very process, nobody else takes note of its end.
        os.waitpid(process.pid, os.WNOHANG)
    return False


def is_frozen(process: ProcessHandle) -> bool:
    """is_frozen(process) -> whether it is there, stopped by SIGSTOP."""
    fields = _stat_fields(process.pid)
    return fields is not None and fields[_STATE_FIELD] == "T" and int(fields[_START_TIME_FIELD]) == process.start_ticks


def send_signal(process: ProcessHandle, signal_number: int) -> bool:
    """send_signal(process, number) -> whether there still was such a process."""
    if not is_alive(process):
        return False
    try:
        os.kill(process.pid, signal_number)
    except ProcessLookupError:
        return False
    return True


def handle_of(pid: int) -> ProcessHandle:
    """handle_of(pid) -> ProcessHandle of a child that nobody has waited for."""
    fields = _stat_fields(pid)
    assert fields is not None
    return ProcessHandle(pid, int(fields[_START_TIME_FIELD]))


def spawn(
    argv: Sequence[str], log_path: Path, environment: Mapping[str, str] | None = None, *, stdin: int | None = None
) -> ProcessHandle:
    """spawn(argv, log_path) -> ProcessHandle of a detached process that writes to the log.

    It has a session of its own, keeps no descriptor of ours but `stdin`, and outlives this process.
    OSError where the program can't be executed.
    """
    # Not posix_spawn: Pythons that were built for an old glibc, conda's and uv's among them, can't give it a session.
    with log_path.open("ab") as log:
        process = subprocess.Popen(
            argv,
            env=environment,
            stdin=subprocess.DEVNULL if stdin is None else stdin,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    process.returncode = 0  # or it would warn that nobody waits for it: `is_alive` does
    return handle_of(process.pid)


def set_frozen(process: ProcessHandle, *, frozen: bool) -> bool:
    """set_frozen(process, frozen=True) -> whether it is there: it is stopped now, or goes on again."""
    if not send_signal(process, signal.SIGSTOP if frozen else signal.SIGCONT):
        return False
    deadline = time.monotonic() + KILL_TIMEOUT_S
    while is_frozen(process) is not frozen and is_alive(process) and time.monotonic() < deadline:
        time.sleep(_POLL_S / 10)  # the signal is taken when a processor has time for the process
    return True


def wait_until_gone(processes: Iterable[ProcessHandle], timeout_s: float) -> list[ProcessHandle]:
    """wait_until_gone(processes, timeout_s) -> those that are still there when the time is up."""
    left = list(processes)
    deadline = time.monotonic() + timeout_s
    while left := [process for process in left if is_alive(process)]:
        if time.monotonic() >= deadline:
            break
        time.sleep(_POLL_S)
    return left


def stop(processes: Iterable[ProcessHandle], timeout_s: float = STOP_TIMEOUT_S) -> list[ProcessHandle]:
    """stop(processes) -> those that had to be killed, since SIGTERM did not end them in time."""
    running = [process for process in processes if send_signal(process, signal.SIGTERM)]
    for process in running:
        # A stopped process takes no SIGTERM before it is continued.
        send_signal(process, signal.SIGCONT)
    stubborn = wait_until_gone(running, timeout_s)
    kill(stubborn)
    return stubborn


def kill(processes: Iterable[ProcessHandle]) -> None:
    """kill(processes): SIGKILL, and wait until they are gone."""
    killed = [process for process in processes if send_signal(process, signal.SIGKILL)]
    wait_until_gone(killed, KILL_TIMEOUT_S)


def log_tail(log_path: Path, lines: int) -> str:
    """log_tail(path, lines) -> the last lines of a log, "" where there is none."""
    try:
        with log_path.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _LOG_TAIL_BYTES))
            text = log.read().decode(errors="replace")
    except OSError:
        return ""
    return "\n".join(text.splitlines()[-lines:])

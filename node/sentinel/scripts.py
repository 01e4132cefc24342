"""The queue of notification and reconfiguration scripts, with Redis's limits and retries."""

import errno
import os
import subprocess
from dataclasses import dataclass
from typing import Final

from .core.context import Context
from .core.effects import Event

QUEUE_MAX: Final = 256
RUNNING_MAX: Final = 16
ATTEMPTS_MAX: Final = 10
EXIT_RETRY, EXIT_FAILED = 1, 2

SCRIPT_OPTIONS: Final = {
    "notification-script": "Notification script",
    "client-reconfig-script": "Client reconfiguration script",
}


def find_script_problem(option: str, path: str) -> str | None:
    """Return an error message if an option names a script that cannot be run."""
    if option in SCRIPT_OPTIONS and path and not (os.path.isfile(path) and os.access(path, os.X_OK)):
        return f"{SCRIPT_OPTIONS[option]} seems non existing or non executable"
    return None


@dataclass(eq=False, slots=True)
class Job:
    """One call of a script. `start_ms` is when it has started or, without a process, when it may."""

    argv: tuple[str, ...]
    start_ms: int
    attempts: int = 0
    process: subprocess.Popen[bytes] | None = None


class Scripts:
    """Runs scripts in the background. One that exits with 1 or is killed is retried, after a delay that doubles."""

    def __init__(self, context: Context) -> None:
        self.jobs: list[Job] = []
        self._context = context

    @property
    def running(self) -> int:
        return sum(job.process is not None for job in self.jobs)

    def add(self, argv: tuple[str, ...]) -> None:
        """Queue a call. If the queue is full, the oldest one that is not running is dropped."""
        self.jobs.append(Job(argv, self._context.now_ms))
        if len(self.jobs) > QUEUE_MAX:
            self.jobs.remove(next(job for job in self.jobs if job.process is None))

    def tick(self) -> None:
        """Collect and time out scripts. Start at most one, because that blocks until its program is loaded."""
        context = self._context
        due = next((job for job in self.jobs if job.process is None and job.start_ms <= context.now_ms), None)
        if due is not None and self.running < RUNNING_MAX:
            self._start(due)
        for job in [*self.jobs]:
            if job.process is None:
                continue
            if (status := job.process.poll()) is not None:
                self._finish(job, status)
            elif context.age_ms(job.start_ms) > context.timing.script_runtime_max_ms:
                context.emit(Event("-script-timeout", f"{job.argv[0]} {job.process.pid}"))
                job.process.kill()

    def _start(self, job: Job) -> None:
        job.start_ms = self._context.now_ms
        job.attempts += 1
        try:
            job.process = subprocess.Popen(job.argv, executable=os.path.abspath(job.argv[0]), stdin=subprocess.DEVNULL)
        except (OSError, ValueError) as error:
            is_temporary = getattr(error, "errno", 0) in (errno.EMFILE, errno.ENFILE, errno.EAGAIN, errno.ENOMEM)
            self._finish(job, EXIT_RETRY if is_temporary else EXIT_FAILED)

    def _finish(self, job: Job, status: int) -> None:
        context, signal, code = self._context, max(0, -status), max(0, status)
        job.process = None
        if (signal or code == EXIT_RETRY) and job.attempts < ATTEMPTS_MAX:
            job.start_ms = context.now_ms + (context.timing.script_retry_delay_ms << job.attempts - 1)
            return
        self.jobs.remove(job)
        if status:
            context.emit(Event("-script-error", f"{job.argv[0]} {signal} {code}"))

"""Daemonizing, the PID file, and notifications to systemd and upstart.

A supervisor overrides `daemonize`, because it would mistake the parent's exit for the server's. Failures to write the
PID file or to notify are logged and otherwise ignored.
"""

import contextlib
import logging
import os
import signal
import socket

from ...config.config import Config
from ...host.files import TrackedPath

log = logging.getLogger("pyredis")

PID_FILE_DEFAULT = "/var/run/redis.pid"
"""The PID file of a daemonized node if `pidfile` is not set."""

SYSTEMD_SOCKET, UPSTART_JOB = "NOTIFY_SOCKET", "UPSTART_JOB"
"""The environment variables that indicate a supervisor."""


class Supervision:
    """Reports the process's lifecycle. Call `detach` first, then `started`, `ready` and `stopping`."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._pid_file: TrackedPath | None = None
        self._was_ready = False
        wanted: str = config.supervised
        self._by_upstart = wanted in ("upstart", "auto") and UPSTART_JOB in os.environ
        self._by_systemd = wanted in ("systemd", "auto") and SYSTEMD_SOCKET in os.environ and not self._by_upstart
        self._in_background = config.daemonize and not (self._by_upstart or self._by_systemd)

    def detach(self) -> None:
        """With `daemonize`, fork, exit the parent and continue in a child without a terminal."""
        if not self._in_background:
            return
        if os.fork():
            os._exit(0)
        os.setsid()
        devnull = os.open(os.devnull, os.O_RDWR)
        for fd in (0, 1, 2):
            os.dup2(devnull, fd)
        os.close(devnull)

    def started(self) -> None:
        """Write the PID file and report that loading has begun. Logging must already be configured."""
        if self._config.supervised in ("upstart", "systemd") and not (self._by_upstart or self._by_systemd):
            variable = UPSTART_JOB if self._config.supervised == "upstart" else SYSTEMD_SOCKET
            log.warning("%s supervision requested, but %s isn't set", self._config.supervised, variable)
        self._notify_systemd("STATUS=Loading the data set")
        path = self._config.pidfile or (PID_FILE_DEFAULT if self._in_background else "")
        if path:
            try:
                with open(path, "w") as file:
                    file.write(f"{os.getpid()}\n")
                self._pid_file = TrackedPath(path)
            except OSError as error:
                log.warning("Failed to write PID file: %s", error.strerror)

    def ready(self) -> None:
        """Report that the node accepts connections."""
        self._notify_systemd("READY=1\nSTATUS=Ready to accept connections")
        if self._by_upstart and not self._was_ready:
            self._was_ready = True
            os.kill(os.getpid(), signal.SIGSTOP)  # Upstart's "expect stop" protocol: it responds with SIGCONT.

    def stopping(self) -> None:
        """Report the shutdown."""
        self._notify_systemd("STOPPING=1")

    def remove_pid_file(self) -> None:
        """Record a clean shutdown. A PID file that outlives its process shows that data may have been lost."""
        if self._pid_file:
            with contextlib.suppress(OSError):
                os.unlink(self._pid_file.locate())

    @property
    def supervisor(self) -> str:
        """The value of `process_supervised` in INFO."""
        return "systemd" if self._by_systemd else "upstart" if self._by_upstart else "no"

    def _notify_systemd(self, state: str) -> None:
        """Send a state to systemd (sd_notify). A leading `@` denotes an abstract socket."""
        if not self._by_systemd:
            return
        address = os.environ[SYSTEMD_SOCKET]
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.connect("\0" + address[1:] if address.startswith("@") else address)
                sock.send(state.encode())
        except OSError as error:
            log.warning("systemd supervision error: %s", error.strerror)

"""Log each thread's Python stack when the process crashes or stalls (Redis: debug.c).

`faulthandler` writes the stacks without running Python code or allocating. The Redis-style "crashed by signal" line
before them requires the C extension.
"""

import faulthandler

from ...config.config import Config
from ...native.binding import native
from .log_handlers import open_log

WATCHDOG_MIN_MS = 200
"""Twice the interval between calls to `reset_watchdog`, to avoid false alarms."""


class CrashLog:
    """The crash handler and the `watchdog-period` timer."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._file = open_log(config)
        self._watching = False

    def enable(self) -> None:
        """Apply crash-log-enabled, now and whenever it changes, and start the watchdog."""
        self._enable()
        self._config.on_change("crash-log-enabled", self._enable)
        self.reset_watchdog()

    def _enable(self) -> None:
        if self._config.crash_log_enabled:
            faulthandler.enable(self._file)
            if native is not None:
                native.install_crash_handler(self._file.fileno(), b"\n# pyredis-node crashed by signal: ")
        else:
            faulthandler.disable()

    def reset_watchdog(self) -> None:
        """Restart the watchdog. Stacks are logged unless this is called again within watchdog-period."""
        period_ms: int = self._config.watchdog_period
        if period_ms:
            faulthandler.dump_traceback_later(max(period_ms, WATCHDOG_MIN_MS) / 1000, file=self._file)
        elif self._watching:
            faulthandler.cancel_dump_traceback_later()
        self._watching = period_ms > 0

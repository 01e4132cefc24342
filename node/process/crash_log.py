"""What a node that dies of a signal, or stands still, leaves in its log: each thread's Python stack (Redis: debug.c).

Law: the stacks are written by the faulthandler, which needs neither the interpreter nor memory. The line
before them, in Redis's words, takes the C extension.
"""

from __future__ import annotations

import faulthandler
from typing import TYPE_CHECKING

from ..native.binding import native
from .logging import open_log

if TYPE_CHECKING:
    from ..config.config import Config

WATCHDOG_MIN_MS = 200
"""Twice the time between two calls of `alive`, so that none is missed by chance."""


class CrashLog:
    """`switch_on()` once at the start; `alive()` from cron, for `watchdog-period`."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._file = open_log(config)
        self._watching = False

    def switch_on(self) -> None:
        """switch_on(): from now on, as crash-log-enabled says, also when it changes."""
        self._enable()
        self._config.on_change("crash-log-enabled", self._enable)
        self.alive()

    def _enable(self) -> None:
        if self._config.crash_log_enabled:
            faulthandler.enable(self._file)
            if native is not None:
                native.note_crashes(self._file.fileno(), b"\n# pyredis-node crashed by signal: ")
        else:
            faulthandler.disable()

    def alive(self) -> None:
        """alive(): the node works. If it isn't called again within watchdog-period, the log shows why."""
        period_ms: int = self._config.watchdog_period
        if period_ms:
            faulthandler.dump_traceback_later(max(period_ms, WATCHDOG_MIN_MS) / 1000, file=self._file)
        elif self._watching:
            faulthandler.cancel_dump_traceback_later()
        self._watching = period_ms > 0

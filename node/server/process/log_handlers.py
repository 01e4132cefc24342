"""Send the log to standard output, `logfile` or syslog."""

import logging
import os
import sys
from logging.handlers import SysLogHandler, WatchedFileHandler
from typing import TextIO

from ...config.config import Config
from ...host.files import TrackedPath
from ...host.logging import SENTINEL, VERBOSE, TextFormatter, formatter, set_role
from ...host.platform import SYSLOG_SOCKET

NOTHING = logging.CRITICAL + 10
LEVELS = {
    "debug": logging.DEBUG,
    "verbose": VERBOSE,
    "notice": logging.INFO,
    "warning": logging.WARNING,
    "nothing": NOTHING,
}


class _LogFileHandler(WatchedFileHandler):
    """Follows log rotation, and a rename of the working directory."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self._path = TrackedPath(path)

    def emit(self, record: logging.LogRecord) -> None:
        self.baseFilename = str(self._path.locate())
        super().emit(record)


def open_log(config: Config) -> TextIO:
    """Open the log destination for direct writes. The returned file does not follow log rotation."""
    return open(config.logfile, "a") if config.logfile else sys.stdout


def configure_logging(config: Config) -> None:
    """Set up the configured log handlers, and follow changes to `loglevel` and `hide-user-data-from-log`."""
    if config.is_sentinel:
        set_role(SENTINEL)
    logger = logging.getLogger("pyredis")
    for handler in logger.handlers[:]:
        logger.removeHandler(handler)
        handler.close()
    target = _LogFileHandler(config.logfile) if config.logfile else logging.StreamHandler(sys.stdout)
    target.setFormatter(formatter)
    logger.addHandler(target)
    if config.syslog_enabled:
        logger.addHandler(_syslog(config.syslog_ident, config.syslog_facility))
    logger.propagate = False

    def apply() -> None:
        logger.setLevel(LEVELS[config.loglevel])
        formatter.hides_user_data = config.hide_user_data_from_log

    apply()
    config.on_change("loglevel", apply)
    config.on_change("hide-user-data-from-log", apply)


class _SysLog(SysLogHandler):
    """A syslog handler that maps our levels to syslog priorities."""

    priority_map = SysLogHandler.priority_map | {"VERBOSE": "info", "INFO": "notice"}


def _syslog(ident: str, facility: str) -> SysLogHandler:
    handler = _SysLog(SYSLOG_SOCKET, SysLogHandler.facility_names[facility])
    handler.ident = f"{ident}[{os.getpid()}]: "
    handler.setFormatter(TextFormatter())
    return handler

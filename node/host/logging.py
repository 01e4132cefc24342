"""Logging in Redis's line format to standard output, `logfile` or syslog.

All modules use `logging.getLogger("pyredis")` with the levels debug, VERBOSE, info (Redis's notice) and warning.
Anything that may contain keys, values, client names or user names is passed through `user_data`.
"""

from __future__ import annotations

import logging
import os
import sys
import time
import traceback
from logging.handlers import SysLogHandler, WatchedFileHandler
from typing import TextIO

from ..config.config import Config
from .files import TrackedPath
from .platform import SYSLOG_SOCKET

VERBOSE = 15
NOTHING = logging.CRITICAL + 10
LEVELS = {
    "debug": logging.DEBUG,
    "verbose": VERBOSE,
    "notice": logging.INFO,
    "warning": logging.WARNING,
    "nothing": NOTHING,
}

PRIMARY, REPLICA, CHILD, SENTINEL = "M", "S", "C", "X"
"""The role letters in log lines."""

REDACTED = "*redacted*"


logging.addLevelName(VERBOSE, "VERBOSE")


class LineFormatter(logging.Formatter):
    """`pid:role date time level text`, e.g. `71:M 20 Nov 2026 20:38:49.012 * Ready` (Redis: serverLogRaw)."""

    role = PRIMARY
    hides_user_data = False

    def format(self, record: logging.LogRecord) -> str:
        when = time.strftime("%d %b %Y %H:%M:%S", time.localtime(record.created))
        mark = "#" if record.levelno >= logging.WARNING else "*" if record.levelno >= logging.INFO else "-"
        if record.levelno < VERBOSE:
            mark = "."
        text = record.getMessage()
        if record.exc_info and record.exc_info[1] and self.hides_user_data:
            text += "\n" + _format_without_messages(record.exc_info[1])
        elif record.exc_info:
            text += "\n" + self.formatException(record.exc_info)
        return f"{os.getpid()}:{self.role} {when}.{int(record.msecs):03d} {mark} {text}"


def _format_without_messages(error: BaseException) -> str:
    """Format a traceback without the exception's message, which may quote a key or a value."""
    frames = "".join(traceback.format_tb(error.__traceback__))
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    text = f"Traceback (most recent call last):\n{frames}{type(error).__name__}: {REDACTED}"
    return "\n".join([text, *map(_format_without_messages, members)])


_formatter = LineFormatter()


def user_data(text: str) -> str:
    """Return `text` for a log line, or a placeholder under `hide-user-data-from-log yes`."""
    return REDACTED if _formatter.hides_user_data else text


def set_role(letter: str) -> None:
    """Set the role letter for this process's log lines."""
    _formatter.role = letter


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


def log_descriptors() -> set[int]:
    """Return the log's file descriptors, which a forked child must keep open."""
    streams = (getattr(handler, "stream", None) for handler in logging.getLogger("pyredis").handlers)
    return {stream.fileno() for stream in streams if stream is not None}


def configure_logging(config: Config) -> None:
    """Set up the configured log handlers, and follow changes to `loglevel` and `hide-user-data-from-log`."""
    if config.is_sentinel:
        set_role(SENTINEL)
    logger = logging.getLogger("pyredis")
    for handler in logger.handlers[:]:
        logger.removeHandler(handler)
        handler.close()
    target = _LogFileHandler(config.logfile) if config.logfile else logging.StreamHandler(sys.stdout)
    target.setFormatter(_formatter)
    logger.addHandler(target)
    if config.syslog_enabled:
        logger.addHandler(_syslog(config.syslog_ident, config.syslog_facility))
    logger.propagate = False

    def apply() -> None:
        logger.setLevel(LEVELS[config.loglevel])
        _formatter.hides_user_data = config.hide_user_data_from_log

    apply()
    config.on_change("loglevel", apply)
    config.on_change("hide-user-data-from-log", apply)


class _SysLog(SysLogHandler):
    """A syslog handler that maps our levels to syslog priorities."""

    priority_map = SysLogHandler.priority_map | {"VERBOSE": "info", "INFO": "notice"}


def _syslog(ident: str, facility: str) -> SysLogHandler:
    handler = _SysLog(SYSLOG_SOCKET, SysLogHandler.facility_names[facility])
    handler.ident = f"{ident}[{os.getpid()}]: "
    return handler

"""Logging in Redis's line format.

All modules use `logging.getLogger("pyredis")` with the levels debug, VERBOSE, info (Redis's notice) and warning.
Anything that may contain keys, values, client names or user names is passed through `user_data`.
"""

from __future__ import annotations

import logging
import os
import time
import traceback

VERBOSE = 15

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


formatter = LineFormatter()


def user_data(text: str) -> str:
    """Return `text` for a log line, or a placeholder under `hide-user-data-from-log yes`."""
    return REDACTED if formatter.hides_user_data else text


def set_role(letter: str) -> None:
    """Set the role letter for this process's log lines."""
    formatter.role = letter


def log_descriptors() -> set[int]:
    """Return the log's file descriptors, which a forked child must keep open."""
    streams = (getattr(handler, "stream", None) for handler in logging.getLogger("pyredis").handlers)
    return {stream.fileno() for stream in streams if stream is not None}

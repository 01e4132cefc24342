"""Logging in Redis's line format.

All modules use `logging.getLogger("pyredis")` with the levels debug, VERBOSE, info (Redis's notice) and warning.
Anything that may contain keys, values, client names or user names is passed through `user_data`. The formatters escape
every message, so no client can forge a line or send control codes to a terminal.
"""

import logging
import os
import re
import time
import traceback

VERBOSE = 15

PRIMARY, REPLICA, CHILD, SENTINEL = "M", "S", "C", "X"
"""The role letters in log lines."""

REDACTED = "*redacted*"

_ECHOED_ARGUMENTS = re.compile(", with args beginning with: .*", re.DOTALL)
"""The end of the error for an unknown command. It has the password if AUTH was misspelt or has been renamed."""

logging.addLevelName(VERBOSE, "VERBOSE")


def escape(text: str) -> str:
    r"""Replace unprintable characters, and the surrogates that stand for invalid UTF-8, as in `\n` and `\xff`."""
    return text if text.isprintable() else "".join(map(_escape_character, text))


def _escape_character(character: str) -> str:
    if "\udc80" <= character <= "\udcff":
        return f"\\x{ord(character) & 0xFF:02x}"
    return character if character.isprintable() else repr(character)[1:-1]


class TextFormatter(logging.Formatter):
    """The message on one line, followed by its traceback, if any, on indented lines."""

    def format(self, record: logging.LogRecord) -> str:
        lines = [_ECHOED_ARGUMENTS.sub("", record.getMessage())]
        if record.exc_info and (error := record.exc_info[1]):
            hides = formatter.hides_user_data
            lines += (_format_without_messages(error) if hides else self.formatException(record.exc_info)).split("\n")
        return "\n    ".join(map(escape, lines))


class LineFormatter(TextFormatter):
    """`pid:role date time level text`, e.g. `71:M 20 Nov 2026 20:38:49.012 * Ready` (Redis: serverLogRaw)."""

    role = PRIMARY
    hides_user_data = False

    def format(self, record: logging.LogRecord) -> str:
        when = time.strftime("%d %b %Y %H:%M:%S", time.localtime(record.created))
        mark = "#" if record.levelno >= logging.WARNING else "*" if record.levelno >= logging.INFO else "-"
        if record.levelno < VERBOSE:
            mark = "."
        return f"{os.getpid()}:{self.role} {when}.{int(record.msecs):03d} {mark} {super().format(record)}"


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

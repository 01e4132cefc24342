"""The terminal that the command line writes to: its width, and signs for one that knows no Unicode."""

from __future__ import annotations

import codecs
import sys

from rich.console import Console

PIPE_WIDTH = 120
_PLAIN_ERRORS = "pyredis-plain"
# Each of our signs has a plain one of the same width, so that tables stay tables.
_PLAIN_SIGNS = {"█": "#", "▒": "%", "◆": "*", "·": ".", "└": "`", "…": "~", "━": "-", "╸": "-", "╺": "-", "•": "*"}
_SPINNER = range(0x2800, 0x2900)


def _plain(error: UnicodeError) -> tuple[str, int]:
    """What stands for characters that the terminal's encoding lacks: a plain sign, or an escape."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    missing = error.object[error.start : error.end]
    signs = ("." if ord(sign) in _SPINNER else _PLAIN_SIGNS.get(sign) or _escaped(sign) for sign in missing)
    return "".join(signs), error.end


def _escaped(sign: str) -> str:
    return sign.encode("ascii", "backslashreplace").decode()


def prepare_streams() -> None:
    """prepare_streams(): from now on, stdout and stderr take any text, whatever their encoding."""
    codecs.register_error(_PLAIN_ERRORS, _plain)
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            stream.reconfigure(errors=_PLAIN_ERRORS)


def make_console() -> Console:
    """make_console() -> a console as wide as the terminal, or wide enough for every table where there is none."""
    console = Console(highlight=False)
    return console if console.is_terminal else Console(highlight=False, width=PIPE_WIDTH)


def counted(number: int, noun: str) -> str:
    """counted(1, "node") -> "1 node"; counted(6, "node") -> "6 nodes"."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"

"""Terminal output: console width, and ASCII fallbacks for terminals without Unicode."""

import codecs
import sys

from rich.console import Console

PIPE_WIDTH = 120
_ERROR_HANDLER = "pyredis-plain"
# Each fallback has the same width as its symbol, which keeps tables aligned.
_ASCII_FALLBACKS = {"█": "#", "▒": "%", "◆": "*", "·": ".", "└": "`", "…": "~", "━": "-", "╸": "-", "╺": "-", "•": "*"}
_SPINNER = range(0x2800, 0x2900)


def _replace_unencodable(error: UnicodeError) -> tuple[str, int]:
    """Replace characters that the terminal cannot encode with an ASCII fallback or an escape sequence."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    missing = error.object[error.start : error.end]
    chars = ("." if ord(char) in _SPINNER else _ASCII_FALLBACKS.get(char) or _escape(char) for char in missing)
    return "".join(chars), error.end


def _escape(char: str) -> str:
    return char.encode("ascii", "backslashreplace").decode()


def prepare_streams() -> None:
    """Make stdout and stderr accept any text, whatever their encoding."""
    codecs.register_error(_ERROR_HANDLER, _replace_unencodable)
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            stream.reconfigure(errors=_ERROR_HANDLER)


def make_console() -> Console:
    """Return a console as wide as the terminal, or PIPE_WIDTH columns if output is redirected."""
    console = Console(highlight=False)
    return console if console.is_terminal else Console(highlight=False, width=PIPE_WIDTH)


def counted(number: int, noun: str) -> str:
    """Format a count with its noun: "1 node", "6 nodes"."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"

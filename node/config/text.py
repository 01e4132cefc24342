"""Conversion of files and of redis-server's command-line options to config lines."""

import re
from collections.abc import Sequence

from ..protocol.quoting import quote, split_args
from .kinds import ConfigError

_WITH_VALUE = re.compile(r"--[\w.-]+=")
_SHORT_OPTION = re.compile(r"-[A-Za-z](=.*|\d*)")
_CLIENT_OPTIONS = {
    **dict.fromkeys(("-h", "--host", "--hostname"), "--bind ADDRESS"),
    **dict.fromkeys(("-a", "--pass", "--password"), "--requirepass PASSWORD"),
    **dict.fromkeys(("-s", "--socket"), "--unixsocket PATH"),
    "-p": "--port PORT",
}


def argv_to_lines(args: Sequence[str]) -> tuple[list[bytes], bool]:
    """Return the options as config lines, and whether to read more from standard input.

    An argument that starts with `--` begins a new directive, unless the previous directive still lacks a value.
    A bare `--save` means `save ""`, and `--name=value` means `--name value`.

    Raises:
        ConfigError: If an option is not a directive, but is short or one of redis-cli's.
    """
    lines: list[bytearray] = []
    from_stdin = False
    complete = True
    for at, arg in enumerate(args):
        raw = arg.encode("utf-8", "surrogateescape")
        is_last = at == len(args) - 1
        is_short = _SHORT_OPTION.fullmatch(arg)
        option = arg[:2] if is_short else arg.partition("=")[0]
        if complete and (is_short or option in _CLIENT_OPTIONS):
            remedy = _CLIENT_OPTIONS.get(option, "--NAME VALUE for a redis.conf directive")
            raise ConfigError(f"Unknown option '{option}'. Use {remedy}, or see --help.")
        if arg == "-" and (at == 0 or is_last):
            from_stdin = True
        elif complete and _WITH_VALUE.match(arg):
            name, _, value = raw[2:].partition(b"=")
            lines.append(bytearray(name + b" " + quote(value) + b" "))
        elif complete and arg.startswith("--"):
            lines.append(bytearray(raw[2:] + b" "))
            complete = len(split_args(raw) or ()) != 1
            next_is_option = not is_last and args[at + 1].startswith("--")
            if not complete and arg.lower() == "--save" and (is_last or next_is_option):
                lines[-1] += b'""'
                complete = True
        else:
            if not lines:
                lines.append(bytearray())
            lines[-1] += quote(raw) + b" "
            complete = True
    return [bytes(line) for line in lines], from_stdin


def split_lines(content: bytes) -> list[bytes]:
    """Split a file that a person has saved, and that may therefore start with a byte order mark."""
    return re.split(rb"\r*\n|\r", content.decode("utf-8-sig", "surrogateescape").encode("utf-8", "surrogateescape"))


def strip_line(raw: bytes) -> bytes:
    return raw.strip(b" \t\r\n")

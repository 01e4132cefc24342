"""Conversion of redis-server's command-line options to config file lines."""

from __future__ import annotations

from collections.abc import Sequence

from ..protocol.quoting import quote, split_args


def argv_to_lines(args: Sequence[str]) -> tuple[list[bytes], bool]:
    """Return the options as config lines, and whether to read more from standard input.

    An argument that starts with `--` begins a new directive, unless the previous directive still lacks a value.
    A bare `--save` means `save ""`.
    """
    lines: list[bytearray] = []
    from_stdin = False
    complete = True
    for at, arg in enumerate(args):
        raw = arg.encode("utf-8", "surrogateescape")
        is_last = at == len(args) - 1
        if arg == "-" and (at == 0 or is_last):
            from_stdin = True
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

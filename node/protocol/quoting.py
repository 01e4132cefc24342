"""Argument splitting and quoting for redis.conf, inline commands and INFO.

For any bytes, `split_args(quote(value)) == [value]`.
"""

import re

from ..host.logging import escape

_ESCAPES = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}
_SHORT_ESCAPES = {10: b"\\n", 13: b"\\r", 9: b"\\t", 8: b"\\b", 7: b"\\a", 34: b'\\"', 92: b"\\\\"}
_UNESCAPED = bytes(byte for byte in range(32, 127) if byte not in _SHORT_ESCAPES)
_QUOTED = [
    _SHORT_ESCAPES.get(byte) or (b"%c" % byte if byte in _UNESCAPED else b"\\x%02x" % byte) for byte in range(256)
]
_SPECIAL = re.compile(b"[\"'\0\v\f]")
_ARGUMENT = re.compile(
    rb"""
    ([^ \n\r\t\0"']*+)
    (?: "((?: [^"\\\0]++ | \\. )*)" | '((?: [^'\\\0]++ | \\'?+ )*)' )?
    (?: \s+ | (?=\0) | \Z )
    """,
    re.VERBOSE | re.DOTALL,
)
"""An unquoted part, an optional part in double or single quotes, and the separator."""
_SEPARATOR = re.compile(b"[#:,= ]")
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)


def split_args(line: bytes) -> list[bytes] | None:
    r"""Split a line into arguments, or return None if its quotes are unbalanced (Redis: sdssplitargs).

    Double quotes support \n, \r, \t, \b, \a and \xHH. Single quotes support only \'.
    """
    if not _SPECIAL.search(line):
        return line.split()
    args: list[bytes] = []
    at = len(line) - len(line.lstrip())
    while at < len(line) and line[at]:
        if (found := _ARGUMENT.match(line, at)) is None:
            return None
        unquoted, in_double, in_single = found.groups(b"")
        args.append(unquoted + _ESCAPE.sub(_unescape, in_double) + in_single.replace(b"\\'", b"'"))
        at = found.end()
    return args


def _unescape(escape: re.Match[bytes]) -> bytes:
    return b"%c" % int(escape[1], 16) if escape[1] else _ESCAPES.get(escape[2], escape[2])


def quote(value: bytes) -> bytes:
    """Return a printable, double-quoted form of the value (Redis: sdscatrepr)."""
    if not value.translate(None, _UNESCAPED):
        return b'"%b"' % value
    return b'"%b"' % b"".join(map(_QUOTED.__getitem__, value))


def field_name(text: str) -> str:
    """Return text for the name of an INFO field: printable ASCII, with `_` for each separator as in Redis."""
    return _SEPARATOR.sub(b"_", escape(text).encode("ascii", "backslashreplace")).decode()


def quote_if_needed(value: bytes) -> bytes:
    """Return the value itself if `split_args` would read it unchanged, or else its quoted form."""
    return value if split_args(value) == [value] else quote(value)

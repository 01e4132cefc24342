"""Argument splitting and quoting for redis.conf and inline commands.

For any bytes, `split_args(quote(value)) == [value]`.
"""

from __future__ import annotations

import re

_ESCAPES = {ord("n"): 10, ord("r"): 13, ord("t"): 9, ord("b"): 8, ord("a"): 7}
_SHORT_ESCAPES = {10: b"\\n", 13: b"\\r", 9: b"\\t", 8: b"\\b", 7: b"\\a", 34: b'\\"', 92: b"\\\\"}
_UNESCAPED = bytes(byte for byte in range(32, 127) if byte not in _SHORT_ESCAPES)
_QUOTED = [
    _SHORT_ESCAPES.get(byte) or (b"%c" % byte if byte in _UNESCAPED else b"\\x%02x" % byte) for byte in range(256)
]
_BLANKS = b" \t\n\v\f\r"
_UNQUOTED_ENDS = b" \n\r\t\0"
_SPECIAL = re.compile(b"[\"'\0\v\f]")
_HEX = b"0123456789abcdefABCDEF"
_DOUBLE, _SINGLE, _BACKSLASH = b"\"'\\"


def split_args(line: bytes) -> list[bytes] | None:
    r"""Split a line into arguments, or return None if its quotes are unbalanced (Redis: sdssplitargs).

    Double quotes support \n, \r, \t, \b, \a and \xHH. Single quotes support only \'.
    """
    if not _SPECIAL.search(line):
        return line.split()
    args: list[bytes] = []
    at, end = 0, len(line)
    while True:
        while at < end and line[at] in _BLANKS:
            at += 1
        if at >= end or line[at] == 0:
            return args
        current = bytearray()
        while at < end and line[at] not in _UNQUOTED_ENDS:
            if line[at] in b"\"'":
                closing = _read_quoted(line, at, current)
                if closing is None:
                    return None
                at = closing
                break
            current.append(line[at])
            at += 1
        args.append(bytes(current))


def _read_quoted(line: bytes, start: int, into: bytearray) -> int | None:
    """Unescape the quoted string at `start` and return the position after it, or None if it is malformed."""
    quote_mark, end = line[start], len(line)
    at = start + 1
    while at < end and line[at]:
        byte = line[at]
        if byte == quote_mark:
            return at + 1 if at + 1 >= end or line[at + 1] in _BLANKS or not line[at + 1] else None
        if byte == _BACKSLASH and at + 1 < end and quote_mark == _DOUBLE:
            digits = line[at + 2 : at + 4]
            if line[at + 1] == ord("x") and len(digits) == 2 and digits[0] in _HEX and digits[1] in _HEX:
                into.append(int(digits, 16))
                at += 4
                continue
            into.append(_ESCAPES.get(line[at + 1], line[at + 1]))
            at += 2
            continue
        if byte == _BACKSLASH and line[at + 1 : at + 2] == b"'":
            into.append(_SINGLE)
            at += 2
            continue
        into.append(byte)
        at += 1
    return None


def quote(value: bytes) -> bytes:
    """Return a printable, double-quoted form of the value (Redis: sdscatrepr)."""
    if not value.translate(None, _UNESCAPED):
        return b'"%b"' % value
    return b'"%b"' % b"".join(map(_QUOTED.__getitem__, value))

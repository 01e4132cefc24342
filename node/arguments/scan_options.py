"""The options and reply shared by SCAN, SSCAN, HSCAN and ZSCAN (Redis: scanGenericCommand)."""

from __future__ import annotations

from itertools import compress
from typing import TypeVar

from ..errors import CommandError, SyntaxError_
from ..resp.reply import bulk_array
from .glob import matcher
from .numbers import parse_integer
from .options import Options, option

SCAN_COUNT_DEFAULT = 10

V = TypeVar("V")


def _parse_count(arg: bytes) -> int:
    count = parse_integer(arg)
    if count < 1:
        raise SyntaxError_
    return count


class ScanOptions(Options):
    """MATCH and COUNT."""

    pattern: bytes = option("MATCH", bytes, b"*")
    count: int = option("COUNT", _parse_count, SCAN_COUNT_DEFAULT)

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        is_for_hashes = word.upper() == b"NOVALUES"
        return CommandError("NOVALUES option can only be used in HSCAN") if is_for_hashes else SyntaxError_()

    def select_names(self, names: list[bytes]) -> list[bytes]:
        """Return the names that match."""
        return names if self.pattern == b"*" else [*filter(matcher(self.pattern), names)]

    def select_entries(self, names: list[bytes], values: list[V]) -> tuple[list[bytes], list[V]]:
        """Return the names that match, and their values."""
        if self.pattern == b"*":
            return names, values
        matches = [*map(matcher(self.pattern), names)]
        return [*compress(names, matches)], [*compress(values, matches)]


def scan_reply(cursor: int, elements: list[bytes]) -> bytes:
    """Encode the next cursor and the elements."""
    position = b"%d" % cursor
    return b"*2\r\n$%d\r\n%b\r\n%b" % (len(position), position, bulk_array(elements))


def scan_pairs_reply(cursor: int, names: list[bytes], values: list[bytes]) -> bytes:
    """Encode the next cursor and alternating names and values."""
    elements = names * 2
    elements[::2], elements[1::2] = names, values
    return scan_reply(cursor, elements)

"""The options and reply shared by SCAN, SSCAN, HSCAN and ZSCAN (Redis: scanGenericCommand)."""

from __future__ import annotations

from ..errors import SyntaxError_
from ..resp.reply import bulk_array
from .glob import Matcher, matcher
from .numbers import parse_integer
from .options import Options, option

SCAN_COUNT_DEFAULT = 10


def _parse_count(text: bytes) -> int:
    count = parse_integer(text)
    if count < 1:
        raise SyntaxError_
    return count


def _parse_match(pattern: bytes) -> Matcher | None:
    return None if pattern == b"*" else matcher(pattern)


class ScanOptions(Options):
    """MATCH and COUNT. `match` is None if everything matches."""

    match: Matcher | None = option("MATCH", _parse_match, None)
    count: int = option("COUNT", _parse_count, SCAN_COUNT_DEFAULT)


def scan_reply(cursor: int, elements: list[bytes]) -> bytes:
    """Encode the next cursor and the elements."""
    position = b"%d" % cursor
    return b"*2\r\n$%d\r\n%b\r\n%b" % (len(position), position, bulk_array(elements))

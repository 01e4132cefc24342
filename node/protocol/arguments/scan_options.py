"""The options and reply shared by SCAN, SSCAN, HSCAN and ZSCAN (Redis: scanGenericCommand)."""

from itertools import compress

from ..errors import CommandError, SyntaxError_
from ..reply import array, bulk, bulk_array
from .glob import matcher
from .numbers import parse_integer
from .options import Options, option

SCAN_COUNT_DEFAULT = 10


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

    def select_pairs(self, pairs: list[bytes], names_only: bool) -> list[bytes]:
        """Filter alternating names and values by name."""
        if names_only:
            return self.select_names(pairs[::2])
        if self.pattern == b"*":
            return pairs
        starts = compress(range(0, len(pairs), 2), map(matcher(self.pattern), pairs[::2]))
        return [string for at in starts for string in pairs[at : at + 2]]


def scan_reply(cursor: int, elements: list[bytes]) -> bytes:
    """Encode the next cursor and the elements."""
    return array((bulk(b"%d" % cursor), bulk_array(elements)))

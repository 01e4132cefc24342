"""Map keys to hash slots as the Redis Cluster specification defines it."""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import count

SLOT_COUNT = 16384

_POLYNOMIAL = 0x1021


def _table() -> tuple[int, ...]:
    table = []
    for byte in range(256):
        crc = byte << 8
        for _ in range(8):
            crc = (crc << 1) ^ _POLYNOMIAL if crc & 0x8000 else crc << 1
        table.append(crc & 0xFFFF)
    return tuple(table)


# With the CRC in two bytes, every intermediate value is one of Python's cached integers. That halves the time.
_HIGH_BYTES = tuple(crc >> 8 for crc in _table())
_LOW_BYTES = tuple(crc & 0xFF for crc in _table())
_OPENING_BRACE = ord("{")


def crc16(data: bytes) -> int:
    """Return the CRC-16/XMODEM of `data`."""
    high = low = 0
    for byte in data:
        index = high ^ byte
        high = low ^ _HIGH_BYTES[index]
        low = _LOW_BYTES[index]
    return high << 8 | low


def hash_tag(key: bytes) -> bytes:
    """Return the part of `key` that is hashed.

    That is the part between the first `{` and the next `}` if it is not empty, and otherwise the whole key.
    """
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    return tag if closed and tag else key


def key_slot(key: bytes) -> int:
    """Return the hash slot of `key`, from 0 to 16383."""
    return crc16(hash_tag(key) if _OPENING_BRACE in key else key) % SLOT_COUNT


@lru_cache(maxsize=1024)
def pinned_slot_of(database: int) -> int:
    """Return the slot that holds all keys of `database` if it is unsharded."""
    return key_slot(b"database:%d" % database)


class SlotTags:
    """Maps each slot to a short hash tag that hashes to it. Tags are computed on demand, in O(SLOT_COUNT)."""

    def __init__(self, prefix: bytes = b"") -> None:
        self._prefix = prefix
        self._found: dict[int, bytes] = {}
        self._numbers = count()

    def __getitem__(self, slot: int) -> bytes:
        while slot not in self._found:
            tag = b"%b%d" % (self._prefix, next(self._numbers))
            self._found.setdefault(key_slot(tag), tag)
        return self._found[slot]


def slot_ranges(slots: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Yield the fewest inclusive (first, last) ranges that cover `slots`, in ascending order."""
    first = last = -2
    for slot in sorted(slots):
        if slot == last + 1:
            last = slot
            continue
        if first >= 0:
            yield first, last
        first = last = slot
    if first >= 0:
        yield first, last

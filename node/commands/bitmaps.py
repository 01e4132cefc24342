"""Strings as arrays of bits: GETBIT, SETBIT, BITCOUNT, BITPOS, BITOP (Redis: bitops.c). BITFIELD: `bitfields`.

Law: bit 0 is the highest bit of the first byte. A string that grows or changes here becomes a `bytearray` once, and is
changed in place from then on.
"""

from __future__ import annotations

from ..arguments.numbers import integer_or_none, parse_integer
from ..dispatch.command import command, key, keys
from ..errors import CommandError, SyntaxError_, WrongTypeError
from ..networking.client import GUARD_TRUSTED, Client
from ..resp.reply import MINUS_ONE, ONE, ZERO, integer
from ..values.bits import OPERATIONS, combined_bits, count_ones, find_bit

BAD_OFFSET = "bit offset is not an integer or out of range"
BAD_BIT = "bit is not an integer or out of range"

ALWAYS_FITS = 1 << 23
"""A string may be at least so many bits long: that is the least proto-max-bulk-len."""


def read_string(client: Client, name: bytes) -> bytes | bytearray | None:
    """read_string(client, key) -> the string, for a reading command, or None; WrongTypeError."""
    value = client.db.read(name)
    if value is None or type(value) is bytes or type(value) is bytearray:
        return value
    raise WrongTypeError


def parse_offset(client: Client, text: bytes, width: int = 1) -> int:
    """parse_offset(client, b"7") -> 7, the place of a bit; `width` multiplies it. Redis: getBitOffsetFromArgument.

    CommandError where a string can't be so long; a primary's stream is believed.
    """
    offset = integer_or_none(text)
    if offset is not None:
        offset *= width
        if 0 <= offset >> 3 < client.server.config.proto_max_bulk_len or (client.guard & GUARD_TRUSTED and offset >= 0):
            return offset
    raise CommandError(BAD_OFFSET)


def writable(client: Client, value: bytes | bytearray | None, size: int) -> bytearray:
    """writable(client, value, 3) -> the string of a key (None: there is none) as a bytearray of at least 3 bytes.

    The value itself if it is one already: then it has grown in place. CommandError (OOM). Amortized O(bytes added).
    """
    if (more := size - len(value or b"")) > 0:
        client.server.eviction.admit(client, size, more)
    if type(value) is not bytearray:
        value = bytearray(value) if value else bytearray(size)
    if len(value) < size:
        value += bytes(size - len(value))
    return value


@command("getbit", arity=3, flags="readonly fast", keys=key("RO access"), since="2.2.0", group="bitmap")
def getbit(client: Client, args: list[bytes]) -> bytes:
    """GETBIT key offset -> 1 | 0

    Returns a bit value by offset.
    Complexity: O(1)
    """
    offset = parse_offset(client, args[2])
    value = read_string(client, args[1])
    at = offset >> 3
    return ONE if value is not None and at < len(value) and value[at] & 128 >> (offset & 7) else ZERO


@command("setbit", arity=4, flags="write denyoom", keys=key("RW access update"), since="2.2.0", group="bitmap")
def setbit(client: Client, args: list[bytes]) -> bytes:
    """SETBIT key offset value -> the bit that was there: 1 | 0

    Sets or clears the bit at offset of the string value. Creates the key if it doesn't exist.
    Complexity: O(1)
    """
    name = args[1]
    offset = integer_or_none(args[2])
    if offset is None or not 0 <= offset < ALWAYS_FITS:
        offset = parse_offset(client, args[2])
    on = args[3] == b"1"
    if not on and args[3] != b"0":
        raise CommandError(BAD_BIT)
    db = client.db
    found = db.find(name)
    if found is not None and type(found) is not bytearray and type(found) is not bytes:
        raise WrongTypeError
    at = offset >> 3
    mask = 128 >> (offset & 7)
    before = ZERO
    if found is not None and at < len(found):
        before = ONE if found[at] & mask else ZERO
        if on is (before is ONE):
            return before
    value = found if type(found) is bytearray and at < len(found) else writable(client, found, at + 1)
    if on:
        value[at] |= mask
    else:
        value[at] &= ~mask
    if value is found:
        db.modified(name)
    else:
        db.put(name, value)
    return before


# -- BITCOUNT and BITPOS


def _unit_is_bit(text: bytes) -> bool:
    unit = text.lower()
    if unit not in (b"bit", b"byte"):
        raise SyntaxError_
    return unit == b"bit"


def _bits(start: int, end: int, size: int, *, in_bits: bool) -> tuple[int, int]:
    """The range as bits from the first to before the second; `start` and `end` count from the end if negative."""
    total = size * 8 if in_bits else size
    start = max(0, start + total) if start < 0 else start
    end = max(0, end + total) if end < 0 else end
    end = min(end, total - 1)
    return (start, end + 1) if in_bits else (start * 8, (end + 1) * 8)


@command("bitcount", arity=-2, flags="readonly", keys=key("RO access"), since="2.6.0", group="bitmap")
def bitcount(client: Client, args: list[bytes]) -> bytes:
    """BITCOUNT key [start end [BYTE | BIT]] -> how many bits are set

    Counts the number of set bits (population counting) in a string.
    Complexity: O(N)
    """
    if len(args) == 2:
        value = read_string(client, args[1])
        return ZERO if value is None else integer(count_ones(value))
    if len(args) not in (4, 5):
        raise SyntaxError_
    start, end = parse_integer(args[2]), parse_integer(args[3])
    in_bits = len(args) == 5 and _unit_is_bit(args[4])
    value = read_string(client, args[1])
    if value is None:
        return ZERO
    if start < 0 and end < 0 and start > end:
        return ZERO
    start, stop = _bits(start, end, len(value), in_bits=in_bits)
    if start >= stop:
        return ZERO
    count = count_ones(memoryview(value)[start >> 3 : (stop + 7) >> 3])
    if start & 7:
        count -= (value[start >> 3] >> 8 - (start & 7)).bit_count()
    if stop & 7:
        count -= (value[stop >> 3] & 255 >> (stop & 7)).bit_count()
    return integer(count)


@command("bitpos", arity=-3, flags="readonly", keys=key("RO access"), since="2.8.7", group="bitmap")
def bitpos(client: Client, args: list[bytes]) -> bytes:
    """BITPOS key bit [start [end [BYTE | BIT]]] -> the place of the first such bit, or -1

    Finds the first set (1) or clear (0) bit in a string.
    Complexity: O(N)
    """
    bit = parse_integer(args[2])
    if bit not in (0, 1):
        raise CommandError("The bit argument must be 1 or 0.")
    if len(args) > 6:
        raise SyntaxError_
    start = parse_integer(args[3]) if len(args) > 3 else 0
    in_bits = len(args) == 6 and _unit_is_bit(args[5])
    end = parse_integer(args[4]) if len(args) > 4 else None
    value = read_string(client, args[1])
    if value is None:
        return MINUS_ONE if bit else ZERO
    start, stop = _bits(start, len(value) if end is None else end, len(value), in_bits=in_bits)
    if start >= stop:
        return MINUS_ONE
    found = find_bit(value, bit, start, stop)
    if found < 0 and not bit and end is None:
        return integer(stop)  # without an end, zeros follow the string
    return integer(found)


# -- BITOP


_OF_TWO = (b"diff", b"diff1", b"andor")


@command(
    "bitop",
    arity=-4,
    flags="write denyoom",
    keys=key("OW update", 2) + keys("RO access", 3),
    since="2.6.0",
    group="bitmap",
    event="set",
)
def bitop(client: Client, args: list[bytes]) -> bytes:
    """BITOP <AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...] -> the length of the result

    Performs bitwise operations on multiple strings, and stores the result.

    DIFF: bits of the first key that no other has. DIFF1: bits of others that the first hasn't. ANDOR: bits of the first
    that another has, too. ONE: bits that exactly one key has.
    Complexity: O(N)
    """
    operation = args[1].lower()
    if operation not in OPERATIONS:
        raise SyntaxError_
    if operation == b"not" and len(args) != 4:
        raise CommandError("BITOP NOT must be called with a single source key.")
    if operation in _OF_TWO and len(args) < 5:
        raise CommandError(f"BITOP {operation.decode().upper()} must be called with at least two source keys.")
    values = [read_string(client, name) or b"" for name in args[3:]]
    size = max(map(len, values))
    db = client.db
    if not size:
        if db.peek(args[2]) is not None:
            db.drop(args[2])
        return ZERO
    db.set(args[2], combined_bits(OPERATIONS.index(operation), values, size))
    return integer(size)

"""Bitmap commands: GETBIT, SETBIT, BITCOUNT, BITPOS, BITOP and BITFIELD (Redis: bitops.c).

Bit 0 is the most significant bit of the first byte. A string becomes a `bytearray` on its first change and is then
modified in place. BITFIELD parses all its operations before it runs any, and only grows the string when it writes.
"""

from collections.abc import Sequence
from functools import lru_cache
from math import inf

from ..execution.client import CLIENT_TRUSTED, Client
from ..execution.command import KeySpec, command, key, keys
from ..protocol.arguments.numbers import UINT64_MAX, integer_or_none, parse_integer
from ..protocol.errors import CommandError, SyntaxError_
from ..protocol.reply import MINUS_ONE, ONE, ZERO, array, integer
from ..storage.types.string import operations as strings
from ..storage.types.string.bits import OPERATIONS, combine_bits, count_ones, find_bit, read_field, write_field
from .string.basic import make_writable

BAD_OFFSET = "bit offset is not an integer or out of range"
BAD_BIT = "bit is not an integer or out of range"

BAD_TYPE = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."

_CACHED_CALLS = 256
_SINGLE_ARGUMENTS = 6
_CACHED_MAX_ARGUMENTS = 24

_OVERFLOWS = (b"wrap", b"sat", b"fail")
_WORD_COUNTS = {b"overflow": 2, b"get": 3, b"set": 4, b"incrby": 4}
_MULTI_SOURCE_OPERATIONS = (b"diff", b"diff1", b"andor")


def parse_offset(client: Client, arg: bytes) -> int:
    """Parse a bit offset (Redis: getBitOffsetFromArgument).

    The offset must fit in proto-max-bulk-len, unless the command is replicated or replayed.
    """
    offset = integer_or_none(arg)
    if (
        offset is None
        or offset < 0
        or (offset >> 3 >= client.config.proto_max_bulk_len and not client.flags & CLIENT_TRUSTED)
    ):
        raise CommandError(BAD_OFFSET)
    return offset


@command("getbit", arity=3, flags="readonly fast", keys=key("RO access"), since="2.2.0", group="bitmap")
def getbit(client: Client, args: list[bytes]) -> bytes:
    """GETBIT key offset -> 1 | 0

    Returns a bit value by offset.
    Complexity: O(1)
    """
    offset = parse_offset(client, args[2])
    value = strings.lookup_read(client.db, args[1])
    at = offset >> 3
    return ONE if value is not None and at < len(value) and value[at] & 128 >> (offset & 7) else ZERO


@command("setbit", arity=4, flags="write denyoom", keys=key("RW access update"), since="2.2.0", group="bitmap")
def setbit(client: Client, args: list[bytes]) -> bytes:
    """SETBIT key offset value -> the previous bit

    Sets or clears the bit at offset of the string value. Creates the key if it doesn't exist.
    Complexity: O(1)
    """
    offset = parse_offset(client, args[2])
    is_set = args[3] == b"1"
    if not is_set and args[3] != b"0":
        raise CommandError(BAD_BIT)
    value = strings.lookup_write(client.db, args[1])
    at, mask = offset >> 3, 128 >> (offset & 7)
    if value is None or at >= len(value):
        value = make_writable(client, value, at + 1)
        value[at] = mask if is_set else 0
        client.db.put(args[1], value)
        return ZERO
    was_set = value[at] & mask != 0
    if was_set is not is_set:
        strings.set_byte(client.db, args[1], value, at, value[at] ^ mask)
    return ONE if was_set else ZERO


# BITCOUNT and BITPOS


def _unit_is_bit(arg: bytes) -> bool:
    unit = arg.lower()
    if unit not in (b"bit", b"byte"):
        raise SyntaxError_
    return unit == b"bit"


def _bit_range(start: int, end: int, size: int, *, in_bits: bool) -> tuple[int, int]:
    """Convert an inclusive range, in which negative indexes count from the end, to a half-open range of bits."""
    total = size * 8 if in_bits else size
    start = max(0, start + total) if start < 0 else start
    end = max(0, end + total) if end < 0 else end
    end = end if end < total else total - 1
    return (start, end + 1) if in_bits else (start * 8, (end + 1) * 8)


@command("bitcount", arity=-2, flags="readonly", keys=key("RO access"), since="2.6.0", group="bitmap")
def bitcount(client: Client, args: list[bytes]) -> bytes:
    """BITCOUNT key [start end [BYTE | BIT]] -> number of set bits

    Counts the number of set bits (population counting) in a string.
    Complexity: O(N)
    """
    if len(args) == 2:
        value = strings.lookup_read(client.db, args[1])
        return ZERO if value is None else integer(count_ones(value))
    if len(args) not in (4, 5):
        raise SyntaxError_
    start, end = parse_integer(args[2]), parse_integer(args[3])
    in_bits = len(args) == 5 and _unit_is_bit(args[4])
    value = strings.lookup_read(client.db, args[1])
    if value is None:
        return ZERO
    if start < 0 and end < 0 and start > end:
        return ZERO
    start, stop = _bit_range(start, end, len(value), in_bits=in_bits)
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
    """BITPOS key bit [start [end [BYTE | BIT]]] -> position of the first matching bit, or -1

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
    value = strings.lookup_read(client.db, args[1])
    if value is None:
        return MINUS_ONE if bit else ZERO
    start, stop = _bit_range(start, len(value) if end is None else end, len(value), in_bits=in_bits)
    if start >= stop:
        return MINUS_ONE
    found = find_bit(value, bit, start, stop)
    if found < 0 and not bit and end is None:
        return integer(stop)  # without an explicit end, the string is treated as padded with zeros
    return integer(found)


# BITOP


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

    Performs bitwise operations on multiple strings, and stores the result. A bit is set by DIFF if it is only in the
    first key, by DIFF1 if it is in another key but not the first, by ANDOR if it is in the first key and another, and
    by ONE if it is in exactly one key.
    Complexity: O(N)
    """
    operation = args[1].lower()
    if operation not in OPERATIONS:
        raise SyntaxError_
    if operation == b"not" and len(args) != 4:
        raise CommandError("BITOP NOT must be called with a single source key.")
    if operation in _MULTI_SOURCE_OPERATIONS and len(args) < 5:
        raise CommandError(f"BITOP {operation.decode().upper()} must be called with at least two source keys.")
    values = [strings.lookup_read(client.db, name) or b"" for name in args[3:]]
    size = max(map(len, values))
    db = client.db
    if not size:
        if db.get_raw(args[2]) is not None:
            db.drop(args[2])
        return ZERO
    db.set(args[2], combine_bits(OPERATIONS.index(operation), values, size))
    return integer(size)


# BITFIELD


_FieldType = tuple[int, int, int]
"""(bits, lowest value, highest value)."""

_Operation = tuple[bytes, _FieldType, int, int, bytes]
"""(GET, SET or INCRBY in lower case, type, offset, the value to set or add, overflow mode). A tuple, for speed."""

_FIELD_TYPES: dict[bytes, _FieldType] = {
    **{b"i%d" % bits: (bits, -(1 << bits - 1), (1 << bits - 1) - 1) for bits in range(1, 65)},
    **{b"u%d" % bits: (bits, 0, (1 << bits) - 1) for bits in range(1, 64)},
}


def _parse_words(args: Sequence[bytes], string_max_bytes: float) -> tuple[list[_Operation], int]:
    found = []
    overflow = b"wrap"
    size = 0
    at, end = 0, len(args)
    while at < end:
        name = args[at].lower()
        stop = at + _WORD_COUNTS.get(name, 0)
        if not at < stop <= end:
            raise SyntaxError_
        if name == b"overflow":
            overflow = args[at + 1].lower()
            if overflow not in _OVERFLOWS:
                raise CommandError("Invalid OVERFLOW type specified")
        else:
            field_type = _FIELD_TYPES.get(args[at + 1])
            if field_type is None:
                raise CommandError(BAD_TYPE)
            bits, arg = field_type[0], args[at + 2]
            digits, width = (arg[1:], bits) if arg[:1] == b"#" else (arg, 1)
            index = integer_or_none(digits)
            if index is None or not 0 <= (offset := index * width) < string_max_bytes * 8:
                raise CommandError(BAD_OFFSET)
            number = 0
            if name != b"get":
                number = parse_integer(args[at + 3])
                if offset + bits > size * 8:
                    size = (offset + bits + 7) >> 3
            found.append((name, field_type, offset, number, overflow))
        at = stop
    return found, size


_parse_words_cached = lru_cache(_CACHED_CALLS)(_parse_words)


def _parse_operations(client: Client, args: list[bytes]) -> tuple[list[_Operation], int]:
    """Return the operations, and the string length that their writes need, which is 0 if there are none.

    Applications tend to apply the same few operations to many keys, so short lists are cached. A single operation is
    not, because it tends to address one of many counters and would miss the cache.
    """
    parse = _parse_words_cached if _SINGLE_ARGUMENTS < len(args) <= _CACHED_MAX_ARGUMENTS else _parse_words
    return parse(tuple(args[2:]), inf if client.flags & CLIENT_TRUSTED else client.config.proto_max_bulk_len)


def _handle_overflow(number: int, least: int, most: int, overflow: bytes) -> int | None:
    """Return what to store for a number outside [least, most], or None in FAIL mode."""
    if overflow == b"sat":
        return most if number > most else least
    return (number - least) % (most - least + 1) + least if overflow == b"wrap" else None


def _key_flags(args: Sequence[bytes]) -> str:
    """Return the key's access flags for this call (Redis: bitfieldGetKeys)."""
    at = 2
    while at < len(args):
        name = args[at].lower()
        if name != b"get" and name != b"overflow":
            return "RW access update"
        at += 3 if name == b"get" else 2
    return "RO access"


@command(
    "bitfield",
    arity=-2,
    flags="write denyoom",
    keys=(KeySpec("RW access update variable_flags", flags_of=_key_flags),),
    since="3.2.0",
    group="bitmap",
    event="setbit",
)
def bitfield(client: Client, args: list[bytes]) -> bytes:
    """BITFIELD key [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | INCRBY encoding offset increment> [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | INCRBY encoding offset increment> ...]] -> array of integer | null

    Performs arbitrary bitfield integer operations on strings.
    Complexity: O(1) for each subcommand specified
    """  # noqa: E501
    operations, size = _parse_operations(client, args)
    if not size:
        return _read_fields(client, args[1], operations)
    db = client.db
    found = strings.lookup_write(db, args[1])
    grows = found is None or len(found) < size
    value = found if found is not None else b""
    replies = []
    changes = 0
    for name, (bits, least, most), offset, operand, overflow in operations:
        before = read_field(value, offset, bits, least < 0)
        if name == b"get":
            replies.append(integer(before))
            continue
        # Redis casts a negative value to unsigned before it sets an unsigned field.
        wanted = before + operand if name == b"incrby" else operand if least else operand & UINT64_MAX
        number = wanted if least <= wanted <= most else _handle_overflow(wanted, least, most, overflow)
        if number is None:
            replies.append(client.resp.null)
            continue
        replies.append(integer(before if name == b"set" else number))
        if grows or number != before:
            value = make_writable(client, value, size) if grows else strings.mutable(value)
            write_field(value, offset, bits, number)
            changes += 1
    event = None
    if grows and not changes:  # As in Redis, even writes that fail extend the string.
        value, changes, event = make_writable(client, value, size), 1, b""
    if changes:
        db.put(args[1], value, event)
        db.keyspace.dirty += changes - 1
    return array(replies)


def _read_fields(client: Client, name: bytes, operations: list[_Operation]) -> bytes:
    value = strings.lookup_read(client.db, name) or b""
    return array(
        [integer(read_field(value, offset, bits, least < 0)) for _, (bits, least, _), offset, _, _ in operations]
    )


@command("bitfield_ro", arity=-2, flags="readonly fast", keys=key("RO access"), since="6.0.0", group="bitmap")
def bitfield_ro(client: Client, args: list[bytes]) -> bytes:
    """BITFIELD_RO key [GET encoding offset [GET encoding offset ...]] -> array of integer

    Performs arbitrary read-only bitfield integer operations on strings.
    Complexity: O(1) for each subcommand specified
    """
    operations, size = _parse_operations(client, args)
    if size:
        raise CommandError("BITFIELD_RO only supports the GET subcommand")
    return _read_fields(client, args[1], operations)

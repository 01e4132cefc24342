"""BITFIELD and BITFIELD_RO: integers of 1 to 64 bits anywhere in a string (Redis: bitops.c).

Law: all operations are parsed before the first is carried out, and a string grows only when something is written.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

from ..arguments.numbers import UINT64_MAX, integer_or_none, parse_integer
from ..dispatch.command import KeySpec, command, key
from ..errors import CommandError, SyntaxError_, WrongTypeError
from ..networking.client import Client
from ..resp.reply import array, integer
from .bitmaps import parse_offset, read_string, writable

BAD_TYPE = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
_WINDOW_BYTES = 9
"""64 bits that don't begin with a byte reach into so many."""

TYPES = 127
"""So many there are: i1 to i64, u1 to u63."""

_OVERFLOWS = (b"wrap", b"sat", b"fail")
_ARGUMENTS = {b"get": 2, b"set": 3, b"incrby": 3}


@dataclass(slots=True)
class _Operation:
    """GET, SET or INCRBY of one integer; `number` is what to set or to add."""

    name: bytes
    signed: bool
    bits: int
    offset: int
    number: int
    overflow: bytes

    def read(self, data: bytes | bytearray) -> int:
        """read(data) -> the integer there; behind the string are zeros."""
        at = self.offset >> 3
        window = int.from_bytes(data[at : at + _WINDOW_BYTES].ljust(_WINDOW_BYTES, b"\0"), "big")
        found = window >> _WINDOW_BYTES * 8 - (self.offset & 7) - self.bits & (1 << self.bits) - 1
        return found - (1 << self.bits) if self.signed and found >> self.bits - 1 else found

    def write(self, data: bytearray, number: int) -> None:
        """write(data, number) stores its lowest `bits`; the string is long enough for them."""
        at = self.offset >> 3
        size = ((self.offset & 7) + self.bits + 7) >> 3
        shift = size * 8 - (self.offset & 7) - self.bits
        mask = (1 << self.bits) - 1
        window = int.from_bytes(data[at : at + size], "big") & ~(mask << shift)
        data[at : at + size] = (window | (number & mask) << shift).to_bytes(size, "big")

    def result(self, before: int) -> int | None:
        """result(before) -> what is to be stored in its place; None if it overflows and that fails."""
        number = before + self.number if self.name == b"incrby" else self.number
        if self.name == b"set" and not self.signed:
            number &= UINT64_MAX  # a negative one is a huge one
        least = -(1 << self.bits - 1) if self.signed else 0
        most = least + (1 << self.bits) - 1
        if least <= number <= most:
            return number
        if self.overflow == b"sat":
            return most if number > most else least
        return (number - least) % (1 << self.bits) + least if self.overflow == b"wrap" else None


@lru_cache(TYPES)
def _type(text: bytes) -> tuple[bool, int]:
    """_type(b"i16") -> (signed, bits)."""
    signed = text.startswith(b"i")
    bits = integer_or_none(text[1:]) if text[:1] in (b"i", b"u") else None
    if bits is None or not 1 <= bits <= (64 if signed else 63):
        raise CommandError(BAD_TYPE)
    return signed, bits


def _operations(client: Client, args: list[bytes]) -> list[_Operation]:
    found = []
    overflow = b"wrap"
    at = 2
    while at < len(args):
        name = args[at].lower()
        left = len(args) - at - 1
        if name == b"overflow" and left:
            overflow = args[at + 1].lower()
            if overflow not in _OVERFLOWS:
                raise CommandError("Invalid OVERFLOW type specified")
            at += 2
            continue
        taken = _ARGUMENTS.get(name)
        if taken is None or left < taken:
            raise SyntaxError_
        signed, bits = _type(args[at + 1])
        place = args[at + 2]
        offset = parse_offset(client, place[1:], bits) if place.startswith(b"#") else parse_offset(client, place)
        number = parse_integer(args[at + 3]) if taken == 3 else 0
        found.append(_Operation(name, signed, bits, offset, number, overflow))
        at += taken + 1
    return found


def _flags(args: Sequence[bytes]) -> str:
    """What BITFIELD does to its key in this call (Redis: bitfieldGetKeys)."""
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
    keys=(KeySpec("RW access update variable_flags", flags_of=_flags),),
    since="3.2.0",
    group="bitmap",
    event="setbit",
)
def bitfield(client: Client, args: list[bytes]) -> bytes:
    """BITFIELD key [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | INCRBY encoding offset increment> [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | INCRBY encoding offset increment> ...]] -> array of integer | null

    Performs arbitrary bitfield integer operations on strings.
    Complexity: O(1) for each subcommand specified
    """  # noqa: E501 - the first line is the syntax that COMMAND DOCS shows
    operations = _operations(client, args)
    writes = [operation for operation in operations if operation.name != b"get"]
    if not writes:
        return _read(client, args[1], operations)
    db = client.db
    found = db.find(args[1])
    size = max((operation.offset + operation.bits + 7) >> 3 for operation in writes)
    if found is not None and type(found) is not bytes and type(found) is not bytearray:
        raise WrongTypeError
    longer = found is None or len(found) < size
    value = found if found is not None else b""
    replies = []
    changes = 0
    for operation in operations:
        before = operation.read(value)
        if operation.name == b"get":
            replies.append(integer(before))
            continue
        number = operation.result(before)
        if number is None:
            replies.append(client.resp.null)
            continue
        replies.append(integer(before if operation.name == b"set" else number))
        if longer or number != before:
            value = writable(client, value, size)
            operation.write(value, number)
            changes += 1
    if changes:
        if value is found:
            db.modified(args[1])
        else:
            db.put(args[1], value)
        db.keyspace.dirty += changes - 1
    return array(replies)


def _read(client: Client, name: bytes, operations: list[_Operation]) -> bytes:
    value = read_string(client, name) or b""
    return array([integer(operation.read(value)) for operation in operations])


@command("bitfield_ro", arity=-2, flags="readonly fast", keys=key("RO access"), since="6.0.0", group="bitmap")
def bitfield_ro(client: Client, args: list[bytes]) -> bytes:
    """BITFIELD_RO key [GET encoding offset [GET encoding offset ...]] -> array of integer

    Performs arbitrary read-only bitfield integer operations on strings.
    Complexity: O(1) for each subcommand specified
    """
    operations = _operations(client, args)
    if any(operation.name != b"get" for operation in operations):
        raise CommandError("BITFIELD_RO only supports the GET subcommand")
    return _read(client, args[1], operations)

"""Operations on strings. One that was modified in place is a `bytearray`, which must never be shared between keys."""

from pyredis_cluster.node.protocol.arguments.numbers import INT64_MAX, INT64_MIN, format_integer, integer_or_none
from pyredis_cluster.node.protocol.errors import CommandError, NotIntegerError, WrongTypeError

from ...keyspace.database import Database

CLASSES = (bytes, bytearray)


def lookup_read(db: Database, key: bytes) -> bytes | bytearray | None:
    """Look up a string for a read command. Return None if the key is missing."""
    value = db.lookup_read(key)
    if value is None or type(value) in CLASSES:
        return value
    raise WrongTypeError


def lookup_write(db: Database, key: bytes) -> bytes | bytearray | None:
    """Look up a string for a write command. Return None if the key is missing."""
    value = db.lookup_write(key)
    if value is None or type(value) in CLASSES:
        return value
    raise WrongTypeError


def mutable(value: bytes | bytearray | None, size: int = 0) -> bytearray:
    """Return a string that can be modified in place, padded to at least `size` bytes. `put` it afterwards."""
    if type(value) is not bytearray:
        value = bytearray(value) if value else bytearray(size)
    if len(value) < size:
        value += bytes(size - len(value))
    return value


def set_byte(db: Database, key: bytes, value: bytes | bytearray, at: int, byte: int) -> None:
    """Overwrite one byte of a looked-up string."""
    if type(value) is bytearray:
        value[at] = byte
        db.mark_modified(key)
    else:
        value = bytearray(value)
        value[at] = byte
        db.put(key, value)


def increment(db: Database, key: bytes, delta: int) -> int:
    """Add to a counter, which starts at 0, and return its new value."""
    value = db.lookup_write(key)
    if value is not None and type(value) not in CLASSES:
        raise WrongTypeError
    number = 0 if value is None else integer_or_none(value)
    if number is None:
        raise NotIntegerError
    number += delta
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError("increment or decrement would overflow")
    db.put(key, format_integer(number))
    return number

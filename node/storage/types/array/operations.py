"""Array lookups and changes. Reads are methods of `Array`."""

from collections.abc import Iterable

from pyredis_cluster.node.protocol.errors import WrongTypeError

from ...keyspace.database import Database
from .value import Array


def lookup_read(db: Database, key: bytes) -> Array:
    """Return a key's array, or raise WrongTypeError. A missing key gives a new, empty one."""
    value = db.lookup_read(key)
    return value if type(value) is Array else _empty(value)


def lookup_write(db: Database, key: bytes) -> Array:
    """Like `lookup_read`, without counting a keyspace hit or miss."""
    value = db.lookup_write(key)
    return value if type(value) is Array else _empty(value)


def _empty(found: object) -> Array:
    if found is not None:
        raise WrongTypeError
    return Array()


def write(db: Database, key: bytes, value: Array, runs: Iterable[tuple[int, list[bytes]]]) -> int:
    """Set runs of elements in a looked-up array, each from its first index. Return how many indexes were empty."""
    before, written = value.count, 0
    for start, elements in runs:
        value.set(start, elements)
        written += len(elements)
    if before:
        db.mark_modified(key)
    else:
        db.put(key, value)
    db.keyspace.dirty += written - 1
    return value.count - before


def delete(db: Database, key: bytes, starts: list[int], ends: list[int]) -> int:
    """Delete the elements in inclusive ranges, and the key if none remain. Return how many there were."""
    value = lookup_write(db, key)
    deleted = sum(map(value.delete, starts, ends))
    if deleted:
        db.mark_shrunk(key, value)
        db.keyspace.dirty += deleted - 1
    return deleted

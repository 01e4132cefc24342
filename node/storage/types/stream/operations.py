"""Stream lookups, and the changes that leave blocks unpacked. All other operations are methods of `Stream`."""

from collections.abc import Iterable

from pyredis_cluster.node.protocol.errors import WrongTypeError

from ...keyspace.database import Database
from .block import Entry
from .value import Stream


def lookup_read(db: Database, key: bytes) -> Stream | None:
    """Return a key's stream or None, or raise WrongTypeError."""
    value = db.lookup_read(key)
    if value is None or type(value) is Stream:
        return value
    raise WrongTypeError


def lookup_write(db: Database, key: bytes) -> Stream | None:
    """Like `lookup_read`, without counting a keyspace hit or miss."""
    value = db.lookup_write(key)
    if value is None or type(value) is Stream:
        return value
    raise WrongTypeError


def append(db: Database, key: bytes, found: Stream | None, entry_id: int, entry: Entry) -> Stream:
    """Append an entry to the key's stream, which is created if `found` is None, and return the stream."""
    stream = Stream() if found is None else found
    config = db.config
    if stream.append(entry_id, entry, config.stream_node_max_entries, config.stream_node_max_bytes):
        db.unpacked.recent[key] = None
    if found is None:
        db.put(key, stream)
    else:
        db.mark_modified(key)
    return stream


def delete(db: Database, key: bytes, stream: Stream, ids: Iterable[int]) -> list[int]:
    """Delete entries and return the IDs of those that existed, in order."""
    deleted = stream.delete(ids)
    mark_deleted(db, key, len(deleted))
    return deleted


def mark_deleted(db: Database, key: bytes, count: int) -> None:
    """Record that a deletion or trim has removed `count` entries."""
    db.unpacked.recent[key] = None
    if count:
        db.mark_modified(key)
        db.keyspace.dirty += count - 1

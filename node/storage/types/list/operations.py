"""Operations on lists. Removing the last element deletes the key.

Each change first tries `spliced`, which edits a short packed list, and otherwise unpacks the value.
"""

from collections.abc import Iterable
from sys import maxsize

from pyredis_cluster.node.protocol.errors import OutOfRangeError

from ...keyspace.database import Database, Value
from ...keyspace.observer import Event
from ..packed import EMPTY_LIST, LIST_FORMATS, Packed, indexes_in, is_readable, length_of, spliced, strings_of
from .value import List

Found = List | Packed
"""The result of a lookup. It is valid until the list is changed."""

# Lookups


def lookup_read(db: Database, key: bytes) -> Found | None:
    """Look up a list for a read command."""
    return _readable(db, key, db.lookup_read(key))


def lookup_write(db: Database, key: bytes) -> Found | None:
    """Look up a list for a write command."""
    return _readable(db, key, db.lookup_write(key))


def _readable(db: Database, key: bytes, value: Value | None) -> Found | None:
    if is_readable(value, LIST_FORMATS):
        return value
    return value if value is None or type(value) is List else db.unpack_for_write(key, value, List)


def _unpacked(db: Database, key: bytes, value: Value) -> List:
    return value if type(value) is List else db.unpack_for_write(key, value, List)


# Reading


def length(value: Found | None) -> int:
    """Return the number of elements."""
    return 0 if value is None else value.length if type(value) is List else length_of(value)


def get(value: Found, index: int) -> bytes | None:
    """Return the element at an index, or None. A negative one counts from the end."""
    size = value.length if type(value) is List else length_of(value)
    if not -size <= index < size:
        return None
    index %= size
    return value.get(index) if type(value) is List else strings_of(value, index, index + 1)[0]


def between(value: Found, first: int, last: int) -> list[bytes]:
    """Return the elements in an inclusive range. Negative indexes count from the end."""
    start, stop = _bounds(value, first, last)
    return value.slice(start, stop) if type(value) is List else strings_of(value, start, stop)


def _bounds(value: Found, first: int, last: int) -> tuple[int, int]:
    size = value.length if type(value) is List else length_of(value)
    start = first if first >= 0 else first + size if first > -size else 0
    stop = last + size + 1 if last < 0 else last + 1 if last < size else size
    return (start, stop) if start < stop else (0, 0)


def find(value: Found, element: bytes, backward: bool, limit: int) -> Iterable[int]:
    """Return the indexes of an element in search order, comparing at most `limit` elements unless that is 0."""
    if type(value) is List:
        return value.find(element, backward, limit or value.length)
    found = indexes_in(value, element)
    if limit:
        found = [index for index in found if (length_of(value) - 1 - index if backward else index) < limit]
    return found[::-1] if backward else found


# Pushing and popping


def store(db: Database, key: bytes, elements: list[bytes]) -> None:
    """Overwrite a key with a list of one or more elements."""
    db.store(key, List.of(elements, db.config.list_max_listpack_size))
    db.keyspace.dirty += len(elements) - 1


def push(
    db: Database, key: bytes, elements: list[bytes], left: bool, event: Event = None, found: Found | None = None
) -> int:
    """Push elements onto one end, creating the list if necessary, and return its length."""
    value = db.lookup_write(key) if found is None else found
    fill = db.config.list_max_listpack_size
    if type(value) is not List:
        at, ordered = (0, elements[::-1]) if left else (maxsize, elements)
        if fill < 0 and (edit := spliced(EMPTY_LIST if value is None else value, at, at, ordered)):
            db.put(key, edit[0], event)
            if len(elements) > 1:
                db.keyspace.dirty += len(elements) - 1
            return length_of(edit[0])
        value = List([]) if value is None else db.unpack_for_write(key, value, List)
    size, count = value.push(elements, left, fill), len(elements)
    if size == count:
        db.put(key, value, event)
    else:
        db.mark_modified(key, event)
    if count > 1:
        db.keyspace.dirty += count - 1
    return size


def pop(db: Database, key: bytes, left: bool) -> bytes | None:
    """Remove and return the element at one end, or None if the key is missing."""
    value = db.lookup_write(key)
    if type(value) is List:
        element = value.pop(left, db.config.list_max_listpack_size)
    elif value is None:
        return None
    else:
        value, element = _detach(db, key, value, left)
    db.mark_shrunk(key, value)
    return element


def _detach(db: Database, key: bytes, value: Value, left: bool) -> tuple[Found, bytes]:
    """Return the list without the element at one end, for `mark_shrunk`, and that element."""
    if type(value) is not List:
        if edit := spliced(value, 0, 1, []) if left else spliced(value, -1, maxsize, []):
            return edit[0], edit[1][0]
        value = db.unpack_for_write(key, value, List)
    return value, value.pop(left, db.config.list_max_listpack_size)


def take(db: Database, key: bytes, value: Found, count: int, left: bool) -> list[bytes]:
    """Pop up to `count` elements, which must be positive."""
    if edit := spliced(value, 0, count, []) if left else spliced(value, -count, maxsize, []):
        value, taken = edit
    else:
        value = _unpacked(db, key, value)
        taken = between(value, 0, count - 1) if left else between(value, -count, -1)
        value.drop(len(taken), left, db.config.list_max_listpack_size)
    db.mark_shrunk(key, value, b"lpop" if left else b"rpop")
    db.keyspace.dirty += len(taken) - 1
    return taken if left else taken[::-1]


def move(db: Database, source: bytes, destination: bytes, from_left: bool, to_left: bool) -> bytes | None:
    """Move one element between lists and return it, or None if the source is missing."""
    origin = _readable(db, source, db.lookup_write(source))
    if origin is None:
        return None
    target = _readable(db, destination, db.lookup_write(destination))
    if source == destination:
        origin = target = _unpacked(db, source, origin)
    origin, element = _detach(db, source, origin, from_left)
    push(db, destination, [element], to_left, b"lpush" if to_left else b"rpush", target)
    db.mark_shrunk(source, origin, b"lpop" if from_left else b"rpop")
    db.keyspace.dirty -= 1  # a move counts as one change
    return element


# Changing the interior


def replace(db: Database, key: bytes, value: Found, index: int, element: bytes) -> None:
    """Replace the element at an index, or raise OutOfRangeError."""
    size, fill = length(value), db.config.list_max_listpack_size
    if index < 0:
        index += size
    if fill < 0 <= index < size and (edit := spliced(value, index, index + 1, [element])):
        db.put(key, edit[0])
        return
    try:
        _unpacked(db, key, value).replace(index, element, fill)
    except IndexError:
        raise OutOfRangeError from None
    db.mark_modified(key)


def insert(db: Database, key: bytes, value: Found, pivot: bytes, element: bytes, after: bool) -> int:
    """Insert an element next to the first `pivot`. Return the new length, or -1 if there is no pivot."""
    fill = db.config.list_max_listpack_size
    found = indexes_in(value, pivot) if fill < 0 and isinstance(value, Packed) else None
    if found and (edit := spliced(value, found[0] + after, found[0] + after, [element])):
        db.put(key, edit[0])
        return length_of(edit[0])
    value = _unpacked(db, key, value)
    if not value.insert(pivot, element, after, fill):
        return -1
    db.mark_modified(key)
    return value.length


def remove(db: Database, key: bytes, element: bytes, count: int) -> int:
    """Remove `count` occurrences (from the tail if negative, all if 0) and return how many there were."""
    value = _readable(db, key, db.lookup_write(key))
    found = indexes_in(value, element) if isinstance(value, Packed) else None
    if value is None or found == []:
        return 0
    if found and len(found) == 1 and (edit := spliced(value, found[0], found[0] + 1, [])):
        db.mark_shrunk(key, edit[0])
        return 1
    value = _unpacked(db, key, value)
    if removed := value.remove(element, count, db.config.list_max_listpack_size):
        db.mark_shrunk(key, value)
        db.keyspace.dirty += removed - 1
    return removed


def trim(db: Database, key: bytes, first: int, last: int) -> None:
    """Keep only the elements in an inclusive range. WATCH fails even if that is all of them."""
    value = _readable(db, key, db.lookup_write(key))
    if value is None:
        return
    size, (start, stop) = length(value), _bounds(value, first, last)
    edit = spliced(value, stop, size, [])
    if edit and start:
        edit = spliced(edit[0], 0, start, [])
    if edit:
        value = edit[0]
    else:
        value = _unpacked(db, key, value)
        value.drop(size - stop, False, db.config.list_max_listpack_size)
        if start:
            value.drop(start, True, db.config.list_max_listpack_size)
    db.mark_shrunk(key, value)
    db.keyspace.dirty += size - (stop - start) - 1

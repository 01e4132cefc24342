"""Operations on sorted sets. A missing key is an empty sorted set, and removing the last member deletes the key."""

from array import array
from collections.abc import Callable
from math import hypot

from pyredis_cluster.node.protocol.doubles import format_double
from pyredis_cluster.node.protocol.errors import WrongTypeError

from ...keyspace.database import Database, Value
from ...keyspace.observer import Event
from ...table import Mapping, random_keys, random_positions, scan_entries
from ..packed import (
    EMPTY_SORTED_SET,
    SORTED_SET_FORMAT,
    Packed,
    count_before,
    find_in,
    is_readable,
    length_of,
    ranked_in,
    unpacked,
    with_scores,
    without_entries,
    without_ranks,
)
from ..set.value import Set
from . import geohash
from .score_index import Bound
from .value import LISTPACK, Pairs, SortedSet

Found = SortedSet | Packed
"""The result of a lookup. It is valid until the sorted set is changed."""

Range = slice | tuple[Bound, Bound]
"""A range of ranks, or the bounds of a range of scores or members."""

Scored = tuple[list[bytes], list[float]]
"""Members and their scores."""

Condition = Callable[[float, float | None], bool]
"""Decides whether to set a score, given the current one or None."""

# Lookups


def lookup_read(db: Database, key: bytes) -> Found:
    """Look up a sorted set for a read command."""
    value = db.lookup_read(key)
    return value if type(value) is SortedSet else _readable(db, key, value)


def lookup_write(db: Database, key: bytes) -> Found:
    """Look up a sorted set for a write command."""
    value = db.lookup_write(key)
    return value if type(value) is SortedSet else _readable(db, key, value)


def _readable(db: Database, key: bytes, value: Value | None) -> Found:
    if is_readable(value, SORTED_SET_FORMAT):
        return value
    return EMPTY_SORTED_SET if value is None else db.unpack_for_write(key, value, SortedSet)


def lookup_operand(db: Database, key: bytes) -> tuple[Mapping[Value], bool]:
    """Return the read-only mapping of a sorted set or a set, and whether its values are scores."""
    value = unpacked(db.lookup_read(key))
    if type(value) is SortedSet:
        return value.scores, True
    if value is not None and type(value) is not Set:
        raise WrongTypeError
    return {} if value is None else value.entries, False


# Reading


def length(value: Found) -> int:
    """Return the number of members."""
    return len(value.scores) if type(value) is SortedSet else length_of(value)


def score_of(value: Found, member: bytes) -> float | None:
    """Return a member's score, or None."""
    return value.scores.get(member) if type(value) is SortedSet else find_in(value, member)


def rank_of(value: Found, member: bytes, score: float, reverse: bool) -> int:
    """Return the rank of an existing member, from the highest if `reverse` is set."""
    rank = count_before(value, (score, member, False))
    return length(value) - 1 - rank if reverse else rank


def ranks(
    value: Found, selection: Range, reverse: bool = False, limit: tuple[int, int] | None = None
) -> tuple[int, int]:
    """Convert a range to ranks [start, stop), which are both 0 if it is empty. O(log n).

    Args:
        reverse: Count indexes and `limit` from the highest member.
        limit: The offset and the count. A negative offset selects nothing, and a negative count everything.
    """
    if value is EMPTY_SORTED_SET:
        return 0, 0
    if type(selection) is slice:
        size = len(value.scores) if type(value) is SortedSet else length_of(value)
        start, stop, _ = selection.indices(size)
        if reverse:
            start, stop = size - stop, size - start
    else:
        start, stop = count_before(value, selection[0]), count_before(value, selection[1])
        if limit is not None:
            offset, count = limit
            count = 0 if offset < 0 else count if 0 <= count < stop - start - offset else stop - start - offset
            start = stop - offset - count if reverse else start + offset
            stop = start + count
    return (start, stop) if start < stop else (0, 0)


def members_at(value: Found, start: int, stop: int) -> list[bytes]:
    """Return the members with ranks in [start, stop)."""
    return value.members(start, stop) if type(value) is SortedSet else ranked_in(value, start, stop)[0]


def scored_at(value: Found, start: int, stop: int, reverse: bool = False) -> Scored:
    """Like `members_at`, with the scores, and highest first if `reverse` is set."""
    found = value.ranked(start, stop) if type(value) is SortedSet else ranked_in(value, start, stop)
    if reverse:
        found[0].reverse()
        found[1].reverse()
    return found


def sample(db: Database, value: Found, count: int) -> list[bytes]:
    """Return random members. See `table.random_positions` for `count`."""
    size = length(value)
    if count >= size or not size:
        return members_at(value, 0, size)
    if type(value) is SortedSet:
        return random_keys(value.scores, count, db.keyspace.rng)
    return [ranked_in(value, at, at + 1)[0][0] for at in random_positions(size, count, db.keyspace.rng)]


def scan(value: Found, cursor: int, count: int) -> tuple[int, list[bytes]]:
    """Return the next cursor (0 at the end) and some alternating members and scores. See `table.scan_entries`."""
    if isinstance(value, Packed) or value.encoding is LISTPACK:
        members, scores = scored_at(value, 0, length(value))
        pairs: list[Value] = members * 2
        pairs[::2], pairs[1::2] = members, map(format_double, scores)
        return 0, pairs
    cursor, pairs = scan_entries(value.scores, cursor, count, 2)
    scores = pairs[1::2]
    # Redis prints a skiplist's scores with 17 digits (ld2string). For integers below 1e17, `format_double` gives the
    # same and is faster. `hypot` is an upper bound of all magnitudes.
    are_integers = all(map(float.is_integer, scores)) and hypot(*scores) < 1e17
    pairs[1::2] = map(format_double if are_integers else b"%.17g".__mod__, scores)
    return cursor, pairs


def inside(value: Found, area: geohash.Area, limit: int) -> list[geohash.Match]:
    """Return the members whose scores are geohashes in an area, at most `limit` unless that is 0."""
    if type(value) is SortedSet:
        return geohash.inside(value.index.blocks, area, limit)
    members, scores = ranked_in(value, 0, length_of(value))
    return geohash.inside((scores[-1:], [array("d", scores)], [members]), area, limit) if members else []


# Writing


def add(
    db: Database, key: bytes, pairs: Pairs, event: Event = None, found: Found | None = None, size_hint: int = 0
) -> tuple[int, int]:
    """Set the scores of members, in order. Return how many were added, and how many were added or changed.

    As in Redis, a `size_hint` or a number of pairs above the listpack limit always converts the encoding.
    """
    value = db.lookup_write(key) if found is None else found
    if value is None:
        value = EMPTY_SORTED_SET
    entries_max, value_max = db.config.zset_max_listpack_entries, db.config.zset_max_listpack_value
    if size_hint > entries_max:
        entries_max = -1
    if type(value) is SortedSet:
        counts = value.update(pairs, entries_max, value_max)
        if counts[1]:
            db.mark_modified(key, event)
    else:
        if edit := with_scores(value, pairs, entries_max, value_max):
            value, counts = edit
        else:
            value = SortedSet() if value is EMPTY_SORTED_SET else db.unpack_for_write(key, value, SortedSet)
            counts = value.update(pairs, entries_max, value_max)
        if counts[1]:
            db.put(key, value, event)
    if counts[1] > 1:
        db.keyspace.dirty += counts[1] - 1
    return counts


def add_if(db: Database, key: bytes, pairs: Pairs, condition: Condition) -> tuple[int, int]:
    """Like `add`, for the pairs that meet a condition when their turn comes."""
    value = lookup_write(db, key)
    admitted: Pairs = []
    latest: dict[bytes, float] = {}
    for score, member in pairs:
        if condition(score, latest[member] if member in latest else score_of(value, member)):
            latest[member] = score
            admitted.append((score, member))
    has_effect = admitted or len(pairs) > db.config.zset_max_listpack_entries
    return add(db, key, admitted, None, value, len(pairs)) if has_effect else (0, 0)


def remove(db: Database, key: bytes, members: list[bytes]) -> int:
    """Remove members and return how many existed."""
    value = db.lookup_write(key)
    if value is None:
        return 0
    if type(value) is Packed and value[0] == SORTED_SET_FORMAT and (edit := without_entries(value, members)):
        value, removed = edit
    else:
        value = value if type(value) is SortedSet else db.unpack_for_write(key, value, SortedSet)
        removed = sum(map(value.remove, members))
    if removed:
        db.mark_shrunk(key, value)
        db.keyspace.dirty += removed - 1
    return removed


def remove_ranks(db: Database, key: bytes, value: Found, start: int, stop: int, event: Event = None) -> None:
    """Remove the members in a non-empty range of ranks."""
    if type(value) is Packed and (rest := without_ranks(value, start, stop)) is not None:
        value = rest
    else:
        value = value if type(value) is SortedSet else db.unpack_for_write(key, value, SortedSet)
        value.remove_ranks(start, stop)
    db.mark_shrunk(key, value, event)
    db.keyspace.dirty += stop - start - 1


def pop(db: Database, key: bytes, count: int, lowest: bool, event: Event = None) -> Scored:
    """Remove and return up to `count` members from the low or the high end."""
    value = db.lookup_write(key)
    if type(value) is not SortedSet:
        value = _readable(db, key, value)
    elif count == 1:
        member, score = value.pop_lowest() if lowest else value.pop_highest()
        db.mark_shrunk(key, value, event)
        return [member], [score]
    size = length(value)
    start, stop = (0, size) if count >= size else (0, count) if lowest else (size - count, size)
    found = scored_at(value, start, stop, not lowest)
    if start < stop:
        remove_ranks(db, key, value, start, stop, event)
    return found


def store(db: Database, key: bytes, scores: dict[bytes, float]) -> int:
    """Overwrite a key with the members, or delete it if there are none. Return their number."""
    if scores:
        db.store(key, SortedSet.of(scores, db.config.zset_max_listpack_entries, db.config.zset_max_listpack_value))
    elif db.get_raw(key) is not None:
        db.drop(key)
    return len(scores)

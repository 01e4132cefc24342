"""SORT and SORT_RO (Redis: sort.c). As in Redis, elements of equal numeric weight are ordered by their bytes."""

import locale
from collections.abc import Sequence
from struct import Struct
from typing import Any

from pyredis_cluster.gossip.model.slots import hash_tag

from ...execution.client import CLIENT_SCRIPT, CLIENT_TRUSTED, Client
from ...execution.command import KeySpec, command, key
from ...protocol.arguments.numbers import float_or_none, parse_integer, parse_short_float
from ...protocol.arguments.options import Options, choice, flag, option, repeated
from ...protocol.errors import CommandError
from ...protocol.reply import integer
from ...storage.keyspace.database import Database
from ...storage.keyspace.slots import key_slot
from ...storage.types.elements import elements_of, is_unordered
from ...storage.types.hash import operations as hashes
from ...storage.types.list import operations as lists
from ...storage.types.rewrite import rewrite_key

_DOUBLE = Struct("d")
_ELEMENT_PATTERN = b"#"
"""The GET pattern for the element itself."""

_WILDCARDS = b"*?[\\"
_BYTE_ORDERS = ("C", "POSIX")
"""Prefixes of the locale names that collate by byte value."""


def _parse_limit(offset: bytes, count: bytes) -> tuple[int, int]:
    return parse_integer(offset), parse_integer(count)


class _Options(Options):
    descending: bool = choice({"ASC": False, "DESC": True}, default=False)
    alpha: bool = flag("ALPHA")
    limit: tuple[int, int] = option("LIMIT", _parse_limit, (0, -1), takes=2)
    by_patterns: Sequence[bytes] = repeated("BY", bytes)
    get: Sequence[bytes] = repeated("GET", bytes)

    @property
    def by(self) -> bytes | None:
        """The last BY pattern, unless an earlier one disables sorting."""
        pattern = None
        for pattern in self.by_patterns:
            if b"*" not in pattern:
                break
        return pattern

    @property
    def reads_by(self) -> bool:
        """Whether BY reads other keys. A pattern without `*` disables sorting instead."""
        return self.by is not None and b"*" in self.by

    @property
    def key_patterns(self) -> list[bytes]:
        """The BY and GET patterns through which other keys are read."""
        return [pattern for pattern in (self.by or b"", *self.get) if b"*" in pattern]

    @property
    def has_unordered_ties(self) -> bool:
        """Whether ties keep the order of iteration, which can differ between copies of a set."""
        return self.alpha and self.reads_by


class SortOptions(_Options):
    """The options of SORT, which unlike SORT_RO can store its result."""

    store: bytes | None = option("STORE", bytes, None)


def _store_position(args: Sequence[bytes]) -> Sequence[int]:
    """Return the position of the last STORE key. Redis's sortGetKeys can mistake that key for an option."""
    return SortOptions.locate(args, 2, "store")[-1:]


_SOURCE_KEY = key("RO access")
_BY_PATTERN = KeySpec("RO access", unknown=lambda args: ())
"""The keys that BY and GET read depend on the elements, so they are unknown in advance."""


@command(
    "sort",
    arity=-2,
    flags="write denyoom movablekeys",
    keys=(*_SOURCE_KEY, _BY_PATTERN, KeySpec("OW update", unknown=_store_position)),
    categories="set sortedset list dangerous",
    since="1.0.0",
    group="generic",
    event="sortstore",
)
def sort(client: Client, args: list[bytes]) -> bytes:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE destination] -> array of bulk | null, or number of elements stored

    Sorts the elements in a list, a set, or a sorted set, optionally storing the result.
    Complexity: O(N*log(N)) where N is the number of elements, or O(N) if BY disables sorting.
    """  # noqa: E501
    options = SortOptions.parse(args, 2)
    found = _run_sort(client, args, options, storing=options.store is not None)
    size_bytes = sum(map(len, filter(None, found))) if options.get else 0
    if options.store is None:
        client.admit_reply(size_bytes)
        return client.resp.bulks(found)
    db = client.db
    if found:
        client.dispatcher.admit_growth(client, size_bytes, size_bytes)
        elements = [b"" if element is None else bytes(element) for element in found]
        lists.store(db, options.store, elements)
        if options.has_unordered_ties:
            client.propagate_as([b"DEL", options.store], *rewrite_key(options.store, db.get_raw(options.store), None))
    elif db.get_raw(options.store) is not None:
        db.drop(options.store)
    return integer(len(found))


@command(
    "sort_ro",
    arity=-2,
    flags="readonly movablekeys",
    keys=(*_SOURCE_KEY, _BY_PATTERN),
    categories="set sortedset list dangerous",
    since="7.0.0",
    group="generic",
)
def sort_ro(client: Client, args: list[bytes]) -> bytes:
    """SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] -> array of bulk | null

    Returns the sorted elements of a list, a set, or a sorted set.
    Complexity: O(N*log(N)) where N is the number of elements, or O(N) if BY disables sorting.
    """  # noqa: E501
    options = _Options.parse(args, 2)
    return client.resp.bulks(_run_sort(client, args, options, storing=False))


def _run_sort(
    client: Client, args: list[bytes], options: _Options, *, storing: bool
) -> Sequence[bytes | bytearray | None]:
    """Return the selected elements in order, or the values of the GET patterns for them."""
    name = args[1]
    if options.by_patterns or options.get:
        if client.config.cluster_enabled and client.db.pinned_slot is None and not client.flags & CLIENT_TRUSTED:
            _check_slots(name, options)  # A replayed command may come from a database that was not sharded.
        _check_permission(client, args, options)
    value = client.db.lookup_read(name)
    if value is None:
        return []
    start, count = max(options.limit[0], 0), options.limit[1]
    part = slice(start, None if count < 0 else start + count)
    if not options.by_patterns or options.reads_by:
        elements = _sort_elements(client.db, elements_of(value), options, storing=storing)[part]
    elif is_unordered(value) and (storing or client.flags & CLIENT_SCRIPT):
        # Replicas and scripts must not depend on a set's internal order.
        elements = sorted(elements_of(value), reverse=options.descending)[part]
    else:
        elements = elements_of(value, part, options.descending)
    if not options.get:
        return elements
    size_bytes = len(elements) * len(options.get) * len(client.resp.null)
    if storing:
        client.dispatcher.admit_growth(client, size_bytes, size_bytes)
    else:
        client.admit_reply(size_bytes)
    columns = {pattern: _lookup_pattern(client.db, pattern, elements) for pattern in dict.fromkeys(options.get)}
    return [found for row in zip(*map(columns.__getitem__, options.get), strict=True) for found in row]


def _check_permission(client: Client, args: list[bytes], options: _Options) -> None:
    """Require read access to all keys if BY or GET is used, because a pattern can name any key."""
    reads = {"BY": options.reads_by, "GET": {*options.get} - {_ELEMENT_PATTERN}}
    words = [word for word, found in reads.items() if found]
    if not words or client.user.is_unrestricted:
        return
    command = client.command
    assert command is not None
    if not client.user.reads_every_key(command, args, client.db.index):
        raise CommandError(f"{words[0]} option of SORT denied due to insufficient ACL permissions.")


# BY and GET patterns


def _check_slots(name: bytes, options: _Options) -> None:
    """Require each pattern to have a hash tag for the sorted key's slot, as Redis 7.4 does in a cluster."""
    slot = key_slot(name)
    patterns = [("BY", options.by)] if options.by is not None and options.reads_by else []
    patterns += [("GET", pattern) for pattern in options.get if pattern != _ELEMENT_PATTERN]
    for word, pattern in patterns:
        if pattern_slot(pattern) != slot:
            raise CommandError(
                f"{word} option of SORT denied in Cluster mode when "
                "keys formed by the pattern may be in different slots."
            )


def pattern_slot(pattern: bytes) -> int | None:
    """Return the slot of all keys that match a pattern, or None if it varies (Redis: patternHashSlot)."""
    tag = hash_tag(pattern)
    stable = pattern if tag is pattern else pattern[: pattern.index(b"{") + len(tag) + 1]
    return None if any(char in _WILDCARDS for char in stable) else key_slot(pattern)


def _lookup_pattern(db: Database, pattern: bytes, elements: list[bytes]) -> Sequence[bytes | bytearray | None]:
    """Look up the pattern with each element substituted for its `*` (Redis: lookupKeyByPattern)."""
    if pattern == _ELEMENT_PATTERN:
        return elements
    before, star, after = pattern.partition(b"*")
    if not star:
        return [None] * len(elements)
    after, arrow, field = after.partition(b"->")
    if not field:
        after += arrow
    names = (before + element + after for element in elements)
    if field:
        return [hashes.get_if_hash(db, name, field) for name in names]
    return [value if isinstance(value, (bytes, bytearray)) else None for value in map(db.lookup_read, names)]


# Ordering


def _sort_elements(db: Database, elements: list[bytes], options: _Options, *, storing: bool) -> list[bytes]:
    """Sort the elements according to BY, ALPHA and DESC. O(n log n)."""
    by = options.by
    keys = elements if by is None else _lookup_pattern(db, by, elements)
    if not options.alpha:
        return _sort_numerically(elements, keys, options.descending)
    collated = not storing and not (locale.setlocale(locale.LC_COLLATE) or "C").startswith(_BYTE_ORDERS)
    if by is None and not collated:
        return sorted(elements, reverse=options.descending)
    # Missing values sort first, and the sort is stable.
    ranks = [(key is not None, _collation_key(key or b"") if collated else bytes(key or b"")) for key in keys]
    order = sorted(range(len(elements)), key=ranks.__getitem__, reverse=options.descending)
    return [elements[index] for index in order]


def _collation_key(string: bytes | bytearray) -> str:
    """Return the locale's sort key. As with strcoll, the string ends at a zero byte."""
    return locale.strxfrm(string.partition(b"\0")[0].decode("utf-8", "surrogateescape"))


def _sort_numerically(elements: list[bytes], keys: Sequence[bytes | bytearray | None], descending: bool) -> list[bytes]:
    weights: list[Any] = [0.0 if key is None else parse_short_float(key) or float_or_none(key) for key in keys]
    if None in weights:
        raise CommandError("One or more scores can't be converted into double")
    weight_of = dict(zip(elements, weights, strict=True))
    distinct = {_DOUBLE.pack(weight + 0.0) for weight in weights}  # A client could make the hashes of floats collide.
    if len(distinct) < len(weight_of):  # Break the ties first. Two stable sorts are faster than one of pairs.
        elements = sorted(elements, reverse=descending)
    return sorted(elements, key=weight_of.__getitem__, reverse=descending)

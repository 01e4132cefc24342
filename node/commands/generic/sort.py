"""SORT and SORT_RO: the elements of a list, set or sorted set, ordered by themselves or by other keys (Redis: sort.c).

Law: the order is total wherever Redis's is: elements of equal weight follow by their bytes.
"""

from __future__ import annotations

import locale
from collections.abc import Sequence

from pyredis_cluster.gossip.model.slots import hash_tag, key_slot

from ...arguments.numbers import float_or_none, parse_integer
from ...arguments.options import Options, choice, flag, option, repeated
from ...dispatch.command import KeySpec, command, key
from ...errors import CommandError, WrongTypeError
from ...keyspace.database import Database, Value
from ...native.binding import native
from ...networking.client import CLIENT_SCRIPT, Client
from ...resp.reply import bulk_array, integer
from ...values.hash import Hash
from ...values.list.list import List
from ...values.packed import has_field_ttls, unpacked
from ...values.set import Set
from ...values.sorted_set import SortedSet

_ITSELF = b"#"
"""GET # is the element."""

_WILDCARDS = b"*?[\\"
_C_SPACES = b" \t\n\v\f\r"
_BYTE_ORDERS = ("C", "POSIX")
"""Locales, and the beginnings of their names, in which text is ordered by its bytes."""


def _limit(offset: bytes, count: bytes) -> tuple[int, int]:
    return parse_integer(offset), parse_integer(count)


class _Options(Options):
    descending: bool = choice({"ASC": False, "DESC": True}, default=False)
    alpha: bool = flag("ALPHA")
    limit: tuple[int, int] = option("LIMIT", _limit, (0, -1), takes=2)
    by: bytes | None = option("BY", bytes, None)
    get: Sequence[bytes] = repeated("GET", bytes)


class _StoreOptions(_Options):
    """SORT's, which may write."""

    store: bytes | None = option("STORE", bytes, None)


_OPTION_ARGUMENTS = {b"limit": 2, b"get": 1, b"by": 1}


def _store_position(args: Sequence[bytes]) -> Sequence[int]:
    """Where the last STORE has its key, as Redis's sortGetKeys finds it: it knows no syntax errors."""
    found: tuple[int, ...] = ()
    at = 2
    while at < len(args):
        word = args[at].lower()
        if word == b"store" and at + 1 < len(args):
            found = (at + 1,)
        at += 1 + _OPTION_ARGUMENTS.get(word, 0)
    return found


_SORTED = key("RO access")
_BY_PATTERN = KeySpec("RO access", unknown=lambda args: ())
"""What BY and GET name depends on the elements."""


@command(
    "sort",
    arity=-2,
    flags="write denyoom movablekeys",
    keys=(*_SORTED, _BY_PATTERN, KeySpec("OW update", unknown=_store_position)),
    categories="set sortedset list dangerous",
    since="1.0.0",
    group="generic",
    event="sortstore",
)
def sort(client: Client, args: list[bytes]) -> bytes:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE destination] -> array of bulk | null, or how many elements were stored

    Sorts the elements in a list, a set, or a sorted set, optionally storing the result.
    Complexity: O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).
    """  # noqa: E501 - lines that COMMAND DOCS shows
    options = _StoreOptions.parse(args, 2) if len(args) > 2 else _StoreOptions()
    found = _sorted(client, args, options, storing=options.store is not None)
    if options.store is None:
        return client.resp.bulks(found) if options.get else bulk_array(found)  # type: ignore[arg-type]
    db = client.db
    if found:
        elements = [b"" if element is None else bytes(element) for element in found]
        db.store(options.store, List.of(elements, client.server.config.list_max_listpack_size))
        db.keyspace.dirty += len(elements) - 1
    elif db.get_raw(options.store) is not None:
        db.drop(options.store)
    return integer(len(found))


@command(
    "sort_ro",
    arity=-2,
    flags="readonly movablekeys",
    keys=(*_SORTED, _BY_PATTERN),
    categories="set sortedset list dangerous",
    since="7.0.0",
    group="generic",
)
def sort_ro(client: Client, args: list[bytes]) -> bytes:
    """SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] -> array of bulk | null

    Returns the sorted elements of a list, a set, or a sorted set.
    Complexity: O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).
    """  # noqa: E501 - lines that COMMAND DOCS shows
    options = _Options.parse(args, 2) if len(args) > 2 else _Options()
    return client.resp.bulks(_sorted(client, args, options, storing=False))


def _sorted(
    client: Client, args: list[bytes], options: _Options, *, storing: bool
) -> Sequence[bytes | bytearray | None]:
    """What SORT answers or stores: the elements of the range in order, or what each GET finds for them."""
    name = args[1]
    if client.server.config.cluster_enabled and client.db.pinned_slot is None:
        _check_slots(name, options)
    _check_permission(client, args, options)
    value = unpacked(client.db.lookup_read(name))
    if value is None:
        return []
    if type(value) not in (List, Set, SortedSet):
        raise WrongTypeError
    start, stop = _range(options.limit, len(value))
    unordered = options.by is not None and b"*" not in options.by
    if unordered and type(value) is Set and (storing or client.flags & CLIENT_SCRIPT):
        # What replicas and scripts see must not depend on how a set is laid out.
        elements = sorted(value, reverse=options.descending)[start:stop]
    elif unordered:
        elements = _as_they_are(value, start, stop, options.descending)
    else:
        elements = _elements(value)
        if storing and options.alpha and options.by is not None and type(value) is not List:
            elements.sort()  # Ties keep their input order, which must be the same wherever the command is replayed.
        elements = _ordered(client.db, elements, options, storing=storing)[start:stop]
    if not options.get:
        return elements
    columns = [_looked_up(client.db, pattern, elements) for pattern in options.get]
    return [found for row in zip(*columns, strict=True) for found in row]


def _check_permission(client: Client, args: list[bytes], options: _Options) -> None:
    """What BY and GET name may be any key: the user has to have the right to read all of them."""
    reads = {"BY": _reads_by(options), "GET": {*options.get} - {_ITSELF}}
    words = [word for word, found in reads.items() if found]
    if not words or client.user.commands is client.server.dispatcher.by_name:
        return
    command = client.command
    assert command is not None
    if not client.user.reads_every_key(command, args, client.db.index):
        raise CommandError(f"{words[0]} option of SORT denied due to insufficient ACL permissions.")


def _reads_by(options: _Options) -> bool:
    """Whether BY names keys; without a star it says that nothing is to be ordered."""
    return options.by is not None and b"*" in options.by


def _range(limit: tuple[int, int], size: int) -> tuple[int, int]:
    offset, count = limit
    start = min(max(offset, 0), size)
    return start, size if count < 0 else min(start + count, size)


def _elements(value: List | Set | SortedSet) -> list[bytes]:
    return [*value.scores] if isinstance(value, SortedSet) else [*value]


def _as_they_are(value: List | Set | SortedSet, start: int, stop: int, descending: bool) -> list[bytes]:
    """The range in the value's own order; a list and a sorted set can be read from their end."""
    if isinstance(value, Set):
        return [*value][start:stop]
    if descending:
        start, stop = len(value) - stop, len(value) - start
    found = value.slice(start, stop) if isinstance(value, List) else value.members(start, stop)
    return found[::-1] if descending else found


# -- other keys


def _check_slots(name: bytes, options: _Options) -> None:
    """In a cluster a pattern needs a hash tag that keeps its keys with the sorted one (Redis 7.4)."""
    slot = key_slot(name)
    patterns = [("BY", options.by)] if options.by is not None and _reads_by(options) else []
    patterns += [("GET", pattern) for pattern in options.get if pattern != _ITSELF]
    for word, pattern in patterns:
        if _pattern_slot(pattern) != slot:
            raise CommandError(
                f"{word} option of SORT denied in Cluster mode when "
                "keys formed by the pattern may be in different slots."
            )


def _pattern_slot(pattern: bytes) -> int | None:
    """The one slot of all keys that the pattern can name, or None (Redis: patternHashSlot)."""
    tag = hash_tag(pattern)
    stable = pattern if tag is pattern else pattern[: pattern.index(b"{") + len(tag) + 1]
    return None if any(char in _WILDCARDS for char in stable) else key_slot(pattern)


def _looked_up(db: Database, pattern: bytes, elements: list[bytes]) -> Sequence[bytes | bytearray | None]:
    """What the pattern names with each element in the place of its `*` (Redis: lookupKeyByPattern)."""
    if pattern == _ITSELF:
        return elements
    before, star, after = pattern.partition(b"*")
    if not star:
        return [None] * len(elements)
    after, arrow, field = after.partition(b"->")
    if not field:
        after += arrow
    found = [db.lookup_read(before + element + after) for element in elements]
    if not field:
        return [_text(value) for value in found]
    return [_field(db, before + element + after, value, field) for element, value in zip(elements, found, strict=True)]


def _text(value: Value | None) -> bytes | bytearray | None:
    return value if isinstance(value, (bytes, bytearray)) else None


def _field(db: Database, key: bytes, value: Value | None, field: bytes) -> bytes | None:
    value = db.unpack_for_write(key, value, Hash) if has_field_ttls(value) else unpacked(value)
    return value.fields.get(field) if isinstance(value, Hash) else None


# -- order


def _ordered(db: Database, elements: list[bytes], options: _Options, *, storing: bool) -> list[bytes]:
    """All elements in the order that BY, ALPHA and DESC ask for. O(n log n)."""
    keys = elements if options.by is None else _looked_up(db, options.by, elements)
    if not options.alpha:
        return _by_number(elements, keys, options.descending)
    collated = not storing and not (locale.setlocale(locale.LC_COLLATE) or "C").startswith(_BYTE_ORDERS)
    if options.by is None and not collated:
        return sorted(elements, reverse=options.descending)
    # What has no text comes first; equal ones stay as they are.
    ranks = [(key is not None, _collation(key or b"") if collated else bytes(key or b"")) for key in keys]
    places = sorted(range(len(elements)), key=ranks.__getitem__, reverse=options.descending)
    return [elements[place] for place in places]


def _collation(text: bytes | bytearray) -> str:
    """What is compared by characters where `text` is by the locale (C's strcoll, which ends at a zero byte)."""
    return locale.strxfrm(text.partition(b"\0")[0].decode("utf-8", "surrogateescape"))


def _by_number(elements: list[bytes], keys: Sequence[bytes | bytearray | None], descending: bool) -> list[bytes]:
    if native is not None:
        plain: list[bytes] | None = native.sorted_by_number(elements, keys, descending)
        if plain is not None:
            return plain
    weights = [0.0 if key is None else _weight(bytes(key)) for key in keys]
    return [element for _, element in sorted(zip(weights, elements, strict=True), reverse=descending)]


def _weight(text: bytes) -> float:
    """As C's strtod: spaces may lead, a zero byte ends it, nothing is 0."""
    text = text.partition(b"\0")[0]
    number = float_or_none(text.lstrip(_C_SPACES)) if text else 0.0
    if number is None:
        raise CommandError("One or more scores can't be converted into double")
    return number

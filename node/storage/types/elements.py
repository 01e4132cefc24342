"""The elements of a collection of any type, for SORT and DEBUG."""

from itertools import chain

from ...protocol.errors import WrongTypeError
from ..keyspace.database import Value
from .hash.value import Hash
from .list import operations as lists
from .list.value import List
from .packed import kind_of, unpacked
from .set import operations as sets
from .set.value import Set
from .sorted_set import operations as sorted_sets
from .sorted_set.value import SortedSet


def is_unordered(value: Value) -> bool:
    """Return whether two copies of the value may have their elements in different orders."""
    return kind_of(value) is Set


def elements_of(value: Value, part: slice = slice(None), reverse: bool = False) -> list[bytes]:
    """Return part of a list, a set or a sorted set in its own order, which `reverse` reverses except for a set."""
    kind = kind_of(value)
    if kind is Set:
        return sets.members_of(value)[part]
    if kind is SortedSet:
        found = sorted_sets.members_at(value, *sorted_sets.ranks(value, part, reverse))
    elif kind is List:
        start, stop, _ = part.indices(lists.length(value))
        first, last = (-stop, -start - 1) if reverse else (start, stop - 1)
        found = lists.between(value, first, last) if start < stop else []
    else:
        raise WrongTypeError
    return found[::-1] if reverse else found


def listpack_entries(value: Value) -> list[object]:
    """Return what a collection's listpack would hold: the elements, each followed by its value or score."""
    value = unpacked(value)
    if isinstance(value, Hash):
        return [*chain.from_iterable(value.fields.items())]
    return [*(chain.from_iterable(value.items()) if isinstance(value, SortedSet) else value)]

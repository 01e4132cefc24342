"""The stored form of a JSON document, and the changes that keep its size up to date."""

import math
from typing import Any, Self

from pyredis_cluster.node.modules.api import CommandError, Context, Value

from .limits import DEPTH_MAX, DOCUMENT_BYTES_MAX, Budget, depth_error
from .values import CONTAINERS, clone, count_levels, dump, measure, measure_elements, measure_name, parse, walk_levels

ABSENT: Any = object()
"""The value of a member that does not exist."""


class Match:
    """A place in a document: `parent[key]`, which held `value` when it was found, inside `depth` containers."""

    __slots__ = ("depth", "key", "parent", "value")

    def __init__(self, parent: Any, key: Any, value: Any, depth: int) -> None:
        self.parent = parent
        self.key = key
        self.value = value
        self.depth = depth


class Document(Value):
    """A JSON document.

    Attributes:
        holder: A list of only the root value, so that the root has a parent like any other value.
        size: Always equal to `measure` of the root value.
    """

    __slots__ = ("holder", "size")

    def __init__(self, root: Any) -> None:
        self.holder = [root]
        self.size = measure(root)

    def to_bytes(self) -> bytes:
        return dump(self.holder[0]).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        return cls(parse(data, math.inf))  # A document may have grown beyond the limit of one argument.

    def copy(self) -> Self:
        return type(self)(clone(self.holder[0]))

    def size_bytes(self) -> int:
        return self.size

    def _check_growth(self, context: Context, size_bytes: int) -> None:
        if self.size + size_bytes > DOCUMENT_BYTES_MAX:
            raise CommandError(f"the document would take more than {DOCUMENT_BYTES_MAX} bytes of memory")
        context.check_memory(size_bytes, existing_bytes=self.size)

    def check_addition(self, context: Context, matches: list[Match], value: Any, budget: Budget) -> None:
        """Raise CommandError unless a copy of the value fits at each match."""
        if matches:
            size = measure(value)
            _check_copies(matches, value, size, budget)
            self._check_growth(context, size * len(matches))

    def assign(self, context: Context, matches: list[Match], value: Any, budget: Budget) -> None:
        """Store a value at each match, or raise CommandError and change nothing. No match may contain another."""
        size = measure(value)
        if len(matches) > 1 or type(value) in CONTAINERS:
            _check_copies(matches, value, size, budget)
        growth = 0
        for match in matches:
            growth += size + (measure_name(match.key) if match.value is ABSENT else -measure(match.value))
        if growth > 0:
            self._check_growth(context, growth)
        self.size += growth
        for match in matches:
            match.parent[match.key] = value if match is matches[0] else clone(value)

    def put(self, parent: Any, key: Any, value: Any) -> None:
        """Replace a value or add a member, without checking limits. `ABSENT` removes the member, if it exists."""
        if type(parent) is dict:
            if key in parent:
                self.size -= measure_name(key) + measure(parent[key])
            if value is ABSENT:
                parent.pop(key, None)
                return
            self.size += measure_name(key)
        else:
            self.size -= measure(parent[key])
        self.size += measure(value)
        parent[key] = value

    def replace_range(self, array: list[Any], start: int, stop: int, elements: list[Any]) -> None:
        """Replace a range of an array, without checking limits."""
        self.size += measure_elements(elements) - measure_elements(array[start:stop])
        array[start:stop] = elements

    def remove(self, matches: list[Match]) -> None:
        """Remove values other than the root. No match may contain another."""
        arrays: dict[int, tuple[list[Any], set[int]]] = {}
        for match in matches:
            if type(match.parent) is dict:
                self.put(match.parent, match.key, ABSENT)
            else:
                arrays.setdefault(id(match.parent), (match.parent, set()))[1].add(match.key)
        for array, indexes in arrays.values():
            self.size -= measure_elements([array[index] for index in indexes])
            start, stop = min(indexes), max(indexes) + 1
            array[start:stop] = [array[index] for index in range(start, stop) if index not in indexes]

    def merge(self, parent: Any, key: Any, patch: Any) -> None:
        """Apply a copy of an RFC 7396 patch to `parent[key]`, without checking limits."""
        is_member = type(parent) is dict
        if type(patch) is not dict:
            self.put(parent, key, ABSENT if patch is None and is_member else clone(patch))
            return
        if type(parent.get(key) if is_member else parent[key]) is not dict:
            self.put(parent, key, {})
        for name, value in patch.items():
            self.merge(parent[key], name, value)


def _check_copies(matches: list[Match], value: Any, size_bytes: int, budget: Budget) -> None:
    budget.spend_bytes(size_bytes * (len(matches) - 1))
    if max(match.depth for match in matches) + count_levels(value) > DEPTH_MAX:
        raise depth_error()


def distinct(matches: list[Match]) -> list[Match]:
    """Drop repeated matches, which a path such as `$[0,0]` has."""
    return matches if len(matches) < 2 else [*{(id(match.parent), match.key): match for match in matches}.values()]


def outermost(matches: list[Match]) -> list[Match]:
    """Drop repeated matches, and those inside another match."""
    if len(matches) < 2:
        return matches
    kept = []
    covered: set[int] = set()
    for match in sorted(distinct(matches), key=lambda match: match.depth):
        if id(match.parent) not in covered:
            kept.append(match)
            covered.update(id(each) for level in walk_levels(match.value) for each in level)
    return kept


def innermost_first(matches: list[Match]) -> list[Match]:
    """Order matches so that changing one cannot move or detach a later one."""
    return sorted(matches, key=lambda match: -match.depth)

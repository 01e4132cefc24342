"""The stored form of a JSON document, and the changes that keep its size up to date."""

import math
from typing import Any, Final, Self

from pyredis_cluster.node.modules.api import CommandError, Context, Value

from .limits import DEPTH_MAX, DOCUMENT_BYTES_MAX, Budget, depth_error
from .values import (
    CONTAINERS,
    clone,
    count_levels,
    dump,
    measure,
    measure_elements,
    measure_name,
    parse,
    parse_dumped,
    walk_levels,
)

ABSENT: Any = object()
"""The value of a member that does not exist."""

PACKED_MAX_BYTES: Final = 1 << 16
"""A document of a larger `size` stays parsed, so that no access to one of its values has to parse much text."""
_OBJECT_BYTES: Final = 128
"""The memory of a `Document` without its contents."""


class Match:
    """A place in a document: `parent[key]`, which held `value` when it was found, inside `depth` containers."""

    __slots__ = ("depth", "key", "parent", "value")

    def __init__(self, parent: Any, key: Any, value: Any, depth: int) -> None:
        self.parent = parent
        self.key = key
        self.value = value
        self.depth = depth


class Document(Value):
    """A JSON document, held as compact text, as parsed values, or both.

    Following a path parses the text, a change drops the text, and `pack` drops the values.

    Attributes:
        size: Always equal to `measure` of the root value, so limits do not depend on how the document is held.
    """

    __slots__ = ("_holder", "_text", "size")

    def __init__(self, root: Any) -> None:
        self._holder: list[Any] | None = [root]
        self._text = b""
        self.size = measure(root)

    @property
    def holder(self) -> list[Any]:
        """A list of only the root value, so that the root has a parent like any other value."""
        if self._holder is None:
            self._holder = [parse_dumped(self._text)]
        return self._holder

    def pack(self) -> None:
        """Keep only the text of a small document. This invalidates its matches."""
        if self.size <= PACKED_MAX_BYTES:
            self._text, self._holder = self.to_bytes(), None

    def view(self) -> Self:
        """Return a document to read until this one changes. Reading it leaves this one packed."""
        result = object.__new__(type(self))
        result._holder, result._text, result.size = self._holder, self._text, self.size
        return result

    def to_bytes(self) -> bytes:
        return self._text or dump(self.holder[0]).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        result = cls(parse(data, math.inf))  # A document may have grown beyond the limit of one argument.
        result.pack()
        return result

    def copy(self) -> Self:
        result = self.view()
        result._holder = None if self._text else clone(self._holder)
        return result

    def size_bytes(self) -> int:
        return _OBJECT_BYTES + len(self._text) + (self.size if self._holder else 0)

    def _record_change(self, growth_bytes: int) -> None:
        self.size += growth_bytes
        self._text = b""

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
        self._record_change(growth)
        for match in matches:
            match.parent[match.key] = value if match is matches[0] else clone(value)

    def put(self, parent: Any, key: Any, value: Any) -> None:
        """Replace a value or add a member, without checking limits. `ABSENT` removes the member, if it exists."""
        if type(parent) is dict:
            if key in parent:
                self._record_change(-measure_name(key) - measure(parent[key]))
            if value is ABSENT:
                parent.pop(key, None)
                return
            self._record_change(measure_name(key))
        else:
            self._record_change(-measure(parent[key]))
        self._record_change(measure(value))
        parent[key] = value

    def replace_range(self, array: list[Any], start: int, stop: int, elements: list[Any]) -> None:
        """Replace a range of an array, without checking limits."""
        self._record_change(measure_elements(elements) - measure_elements(array[start:stop]))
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
            self._record_change(-measure_elements([array[index] for index in indexes]))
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

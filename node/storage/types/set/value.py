"""The set type.

The encoding is the name that Redis 7.2 would report (t_set.c). It changes from intset to listpack to hashtable, and
never back. An intset is iterated in numerical order.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol, final

from pyredis_cluster.node.native.binding import overridden_in_c
from pyredis_cluster.node.protocol.arguments.numbers import integer_or_none

from ...table import DICT_MAX_ENTRIES, Mapping, Table, copy_mapping, fit_mapping, scan_entries

INTSET = b"intset"
LISTPACK = b"listpack"
HASHTABLE = b"hashtable"
_ENCODINGS = {name: name for name in (INTSET, LISTPACK, HASHTABLE)}


def is_integer(member: bytes) -> bool:
    """Return whether `member` is the canonical form of a signed 64-bit integer (Redis: string2ll)."""
    return integer_or_none(member) is not None


numerical_order: Callable[[bytes], Any] = integer_or_none
"""The sort key of an intset. With the C extension, it is faster than `int`."""


class SetLimits(Protocol):
    """The directives that determine a set's encoding. `Config` provides them."""

    set_max_intset_entries: int
    set_max_listpack_entries: int
    set_max_listpack_value: int


@final
class Set:
    """A set of byte strings."""

    __slots__ = ("encoding", "entries")

    def __init__(self, members: Iterable[bytes] = (), encoding: bytes = INTSET) -> None:
        self.entries: Mapping[None] = fit_mapping(dict.fromkeys(members), encoding != HASHTABLE)
        self.encoding = _ENCODINGS[encoding]

    @classmethod
    def of(cls, members: Iterable[bytes], limits: SetLimits) -> Set:
        """Build a set in the encoding that loading it would give. O(n)."""
        result = cls(members)
        count = len(result)
        if all(map(is_integer, result.entries)):
            fits = count <= limits.set_max_intset_entries
        else:
            fits = count <= limits.set_max_listpack_entries
            fits = fits and max(map(len, result.entries)) <= limits.set_max_listpack_value
            result.encoding = LISTPACK
        if not fits:
            result.encoding = HASHTABLE
            result.entries = fit_mapping(result.entries, False)
        return result

    @classmethod
    def for_adding(cls, first: bytes, count: int, limits: SetLimits) -> Set:
        """Return an empty set in the right encoding for `count` members like `first`."""
        if count <= limits.set_max_intset_entries and is_integer(first):
            return cls((), INTSET)
        return cls((), LISTPACK if count <= limits.set_max_listpack_entries else HASHTABLE)

    def __len__(self) -> int:
        return len(self.entries)

    def __contains__(self, member: object) -> bool:
        return member in self.entries

    def __iter__(self) -> Iterator[bytes]:
        if self.encoding is INTSET:
            return iter(sorted(self.entries, key=numerical_order))
        return iter(self.entries)

    @overridden_in_c("set_update")
    def update(self, members: list[bytes], limits: SetLimits) -> int:
        """Add members and return how many were new."""
        entries = self.entries
        if self.encoding is not HASHTABLE and len(members) > 1:
            entries_max = limits.set_max_intset_entries if self.encoding is INTSET else limits.set_max_listpack_entries
            if len(members) > entries_max:
                self._convert(HASHTABLE)
        if len(members) > DICT_MAX_ENTRIES and self.encoding is HASHTABLE and not isinstance(entries, Table):
            self.entries = Table(entries)  # inserting into a `CompactDict` is O(n)
            return self.update(members, limits)
        added = 0
        for member in members:
            if member not in entries:
                if self.encoding is not HASHTABLE:
                    self._convert_for(member, limits)
                entries[member] = None
                added += 1
        self.entries = fit_mapping(entries, self.encoding is not HASHTABLE)
        return added

    def _convert_for(self, member: bytes, limits: SetLimits) -> None:
        """Convert the encoding as needed for a new member (Redis: setTypeAddAux)."""
        count = len(self.entries)
        longest = len(member)
        if self.encoding is INTSET:
            if is_integer(member):
                if count >= limits.set_max_intset_entries:
                    self._convert(HASHTABLE)
                return
            longest = max(longest, *map(len, self.entries)) if count else longest
        fits = count < limits.set_max_listpack_entries and longest <= limits.set_max_listpack_value
        self._convert(LISTPACK if fits else HASHTABLE)

    def _convert(self, encoding: bytes) -> None:
        """Change the encoding. The members of an intset stay in numerical order, whether or not it was ever packed."""
        if self.encoding is INTSET and type(self.entries) is dict:
            for member in self:
                self.entries[member] = self.entries.pop(member)
        self.encoding = encoding

    def remove(self, members: list[bytes]) -> int:
        """Remove members and return how many were present."""
        entries: Mapping[Any] = self.entries
        removed = 0
        for member in members:
            if entries.pop(member, False) is None:
                removed += 1
        return removed

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and some members. See `table.scan_entries`."""
        if self.encoding is not HASHTABLE:
            return 0, [*self]
        return scan_entries(self.entries, cursor, count, 1)

    def copy(self) -> Set:
        result = Set((), self.encoding)
        result.entries = copy_mapping(self.entries, self.encoding is not HASHTABLE)
        return result

    def _check(self) -> None:
        if isinstance(self.entries, Table):
            self.entries._check()
        else:
            assert len(self.entries) <= DICT_MAX_ENTRIES
        assert self.encoding in (INTSET, LISTPACK, HASHTABLE)
        if self.encoding is INTSET:
            assert all(map(is_integer, self.entries))

"""The set type.

The encoding is the name that Redis 7.2 would report (t_set.c). It changes from intset to listpack to hashtable, and
never back. An intset is iterated in numerical order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from random import Random
from typing import Protocol

from ..native.binding import overridden_in_c
from .table import DICT_MAX_ENTRIES, Mapping, Table, random_key, scan_keys, table_if_large

INTSET = b"intset"
LISTPACK = b"listpack"
HASHTABLE = b"hashtable"
_ENCODINGS = {name: name for name in (INTSET, LISTPACK, HASHTABLE)}

SAMPLE_ALL_FACTOR = 3
"""A sample of more than a third of the members is drawn from a copy of the whole set."""

_INT64_MAX = (1 << 63) - 1
_INT64_MIN = -(1 << 63)


def is_integer(member: bytes) -> bool:
    """Return whether `member` is the canonical form of a signed 64-bit integer (Redis: string2ll)."""
    # 48 is `0` and 45 is `-`.
    if member.isdigit():
        return (member[0] != 48 or len(member) == 1) and (len(member) < 19 or int(member[:20]) <= _INT64_MAX)
    return (
        1 < len(member) < 21
        and member[0] == 45
        and member[1:].isdigit()
        and member[1] != 48
        and int(member) >= _INT64_MIN
    )


class SetLimits(Protocol):
    """The directives that determine a set's encoding. `Config` provides them."""

    set_max_intset_entries: int
    set_max_listpack_entries: int
    set_max_listpack_value: int


class Set:
    """A set of byte strings."""

    __slots__ = ("encoding", "entries")

    def __init__(self, members: Iterable[bytes] = (), encoding: bytes = INTSET) -> None:
        self.entries: Mapping[None] = table_if_large(dict.fromkeys(members))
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
        return result

    @classmethod
    def for_adding(cls, first: bytes, count: int, limits: SetLimits) -> Set:
        """Return an empty set in the right encoding for `count` members like `first`."""
        if count <= limits.set_max_intset_entries and is_integer(first):
            return cls((), INTSET)
        return cls((), LISTPACK if count <= limits.set_max_listpack_entries else HASHTABLE)

    def reserve(self, count: int, limits: SetLimits) -> None:
        """Convert to a hashtable now if adding `count` members is certain to require it."""
        if (self.encoding is LISTPACK and count > limits.set_max_listpack_entries) or (
            self.encoding is INTSET and count > limits.set_max_intset_entries
        ):
            self.encoding = HASHTABLE

    def __len__(self) -> int:
        return len(self.entries)

    def __contains__(self, member: object) -> bool:
        return member in self.entries

    def __iter__(self) -> Iterator[bytes]:
        if self.encoding is INTSET:
            return iter(sorted(self.entries, key=int))
        return iter(self.entries)

    @overridden_in_c("set_add")
    def add(self, member: bytes, limits: SetLimits) -> bool:
        """Add a member and return whether it is new. O(1)."""
        entries = self.entries
        if member in entries:
            return False
        if self.encoding is not HASHTABLE:
            self._convert_for(member, limits)
        entries[member] = None
        if type(entries) is dict and len(entries) > DICT_MAX_ENTRIES:
            self.entries = Table(entries)
        return True

    def _convert_for(self, member: bytes, limits: SetLimits) -> None:
        """Convert the encoding as needed for a new member (Redis: setTypeAddAux)."""
        count = len(self.entries)
        longest = len(member)
        if self.encoding is INTSET:
            if is_integer(member):
                if count >= limits.set_max_intset_entries:
                    self.encoding = HASHTABLE
                return
            longest = max(longest, *map(len, self.entries)) if count else longest
        fits = count < limits.set_max_listpack_entries and longest <= limits.set_max_listpack_value
        self.encoding = LISTPACK if fits else HASHTABLE

    def remove(self, member: bytes) -> bool:
        """Remove a member and return whether it was present. O(1)."""
        entries = self.entries
        if member not in entries:
            return False
        del entries[member]
        return True

    def random(self, rng: Random) -> bytes:
        """Return a uniformly random member. Raise `KeyError` if the set is empty."""
        return random_key(self.entries, rng)

    @overridden_in_c("set_pop")
    def pop(self, rng: Random) -> bytes:
        """Remove and return a uniformly random member. Raise `KeyError` if the set is empty."""
        entries = self.entries
        member = random_key(entries, rng)
        del entries[member]
        return member

    def sample(self, count: int, rng: Random) -> list[bytes]:
        """Return `count` distinct random members. `count` must not exceed the set's size. O(count)."""
        entries = self.entries
        if type(entries) is dict or count * SAMPLE_ALL_FACTOR > len(entries):
            return rng.sample([*entries], count)
        chosen: dict[bytes, None] = {}
        while len(chosen) < count:
            chosen[random_key(entries, rng)] = None
        return [*chosen]

    def choices(self, count: int, rng: Random) -> list[bytes]:
        """Return `count` random members, with repetitions. O(count)."""
        entries = self.entries
        if type(entries) is dict or count * SAMPLE_ALL_FACTOR > len(entries):
            return rng.choices([*entries], k=count)
        return [random_key(entries, rng) for _ in range(count)]

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and some members. See `table.scan_keys`."""
        if self.encoding is INTSET and type(self.entries) is dict:
            return 0, [*self]
        return scan_keys(self.entries, cursor, count)

    def copy(self) -> Set:
        return Set(self.entries, self.encoding)

    def _check(self) -> None:
        if isinstance(self.entries, Table):
            self.entries._check()
        else:
            assert len(self.entries) <= DICT_MAX_ENTRIES
        assert self.encoding in (INTSET, LISTPACK, HASHTABLE)
        if self.encoding is INTSET:
            assert all(map(is_integer, self.entries))

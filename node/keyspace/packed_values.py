"""Small collections that are written as they are packed: what commands do to them most often.

Law: the compiled data plane does it (native/packed.c), for collections that are small and stay so. Plain Python never
does: each method answers None, nothing has changed, and the caller unpacks the value.
"""

from __future__ import annotations

from ..native.binding import overridden_in_c


class PackedValues:
    """What a `Database` can do to values that aren't there, or are packed."""

    __slots__ = ()

    @overridden_in_c("packed_values_put_fields")
    def put_fields(self, key: bytes, pairs: list[bytes], entries_max: int, value_max_bytes: int) -> int | None:
        """put_fields(key, [b"field", b"value"], 128, 64) -> how many fields of the hash are new; or None. O(fields)."""
        return None

    @overridden_in_c("packed_values_add_members")
    def add_members(
        self, key: bytes, members: list[bytes], intset_max: int, entries_max: int, value_max_bytes: int
    ) -> int | None:
        """add_members(key, [b"a"], 512, 128, 64) -> how many members of the set are new; or None. O(members)."""
        return None

    @overridden_in_c("packed_values_put_scores")
    def put_scores(
        self, key: bytes, members: list[bytes], scores: list[float], entries_max: int, value_max_bytes: int
    ) -> int | None:
        """put_scores(key, [b"a"], [1.5], 128, 64) -> how many members are new; or None. O(members)."""
        return None

    @overridden_in_c("packed_values_push")
    def push(self, key: bytes, elements: list[bytes], at_head: bool, fill: int) -> int | None:
        """push(key, [b"a"], False, -2) -> the list's length with these elements; or None. O(elements)."""
        return None

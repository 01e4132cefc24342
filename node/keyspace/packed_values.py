"""Optional shortcuts that modify a small collection without unpacking it.

Only the C extension implements them, for collections that stay small. A result of None means that nothing was changed
and that the caller must unpack the value and take the general path.
"""

from __future__ import annotations

from ..native.binding import overridden_in_c


class PackedValues:
    """The operations of `Database` on keys that are missing or hold a packed value."""

    __slots__ = ()

    @overridden_in_c("packed_values_put_scores")
    def put_scores(
        self, key: bytes, members: list[bytes], scores: list[float], entries_max: int, value_max_bytes: int
    ) -> int | None:
        """Set sorted set scores and return how many members were new."""
        return None

    @overridden_in_c("packed_values_push")
    def push(self, key: bytes, elements: list[bytes], at_head: bool, fill: int) -> int | None:
        """Push list elements and return the new length."""
        return None

    @overridden_in_c("packed_values_remove_ranks")
    def remove_ranks(self, key: bytes, start: int, stop: int) -> int | None:
        """Remove the sorted set members with ranks in [start, stop), unless none would remain, and return how many."""
        return None

    @overridden_in_c("packed_values_trim")
    def trim(self, key: bytes, start: int, stop: int) -> int | None:
        """Keep only the list elements in [start, stop), unless that is empty, and return how many were removed."""
        return None

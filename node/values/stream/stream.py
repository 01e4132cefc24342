"""The stream type: entries ordered by ID and stored in blocks (Redis: t_stream.c).

A block is found by bisection of the block IDs. Only the last block, and the first while it is being trimmed, can be
unpacked. Unlike other collections, a stream may be empty.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from sys import getsizeof
from typing import Final

from ...encodings.listpack import HEADER_BYTES
from ...native.binding import overridden_in_c
from .block import ID_MAX, SEQUENCE_BITS, Entries, Entry, OpenBlock, entry_count, open_block, unpack, unpack_slice
from .groups import READ_UNKNOWN, Group
from .idempotency import Producers

_PENDING_BYTES: Final = 250
"""The estimated size of a pending entry or an idempotent ID, including its index entries."""

_ID_BYTES: Final = 44

Choice = Callable[[list[int], int], list[int]]
"""A function that selects, in order, at most `count` of the given IDs that may be deleted."""


def _block_bytes(block: bytes | OpenBlock) -> int:
    if isinstance(block, OpenBlock):
        return sum(_ID_BYTES + getsizeof(entry) + sum(map(getsizeof, entry)) for entry in block.entries)
    return _ID_BYTES + getsizeof(block)


class Stream:
    """A stream. Callers may read the public attributes, but modify entries only through methods."""

    __slots__ = (
        "_blocks",
        "_starts",
        "entries_added",
        "first_id",
        "groups",
        "last_id",
        "length",
        "max_deleted_id",
        "producers",
    )

    def __init__(self) -> None:
        self._starts: list[int] = []
        """The ID of each block."""
        self._blocks: list[bytes | OpenBlock] = []
        self.length = 0
        self.first_id = 0
        """The ID of the first entry, or 0 if there is none."""
        self.last_id = 0
        """The highest ID that the stream has ever had."""
        self.max_deleted_id = 0
        """The highest ID that XDEL has deleted."""
        self.entries_added = 0
        self.groups: dict[bytes, Group] = {}
        self.producers: Producers | None = None
        """The state of idempotent XADD, or None if it has never been used."""

    @classmethod
    def of(cls, starts: list[int], blocks: list[bytes], length: int, first_id: int) -> Stream:
        """Build a stream from packed blocks."""
        result = cls()
        result._starts = starts
        result._blocks = [*blocks]
        result.length = result.entries_added = length
        result.first_id = first_id
        return result

    def __len__(self) -> int:
        return self.length

    # Appending

    @overridden_in_c("stream_value_add")
    def add(self, args: list[bytes], first: int, now_ms: int, entries_max: int, bytes_max: int) -> int:
        """Append `args[first:]` with an automatic ID, and return the ID. This is the fast path of XADD.

        Return 0 without any change unless the last block is open and certain to have capacity. Then use `append`.
        """
        last = self._blocks[-1] if self._blocks else None
        entry = (*args[first:],)
        data_bytes = sum(map(len, entry))
        entry_id = max(now_ms << SEQUENCE_BITS, self.last_id + 1)
        if not isinstance(last, OpenBlock) or not last.has_capacity(data_bytes, entries_max, bytes_max):
            return 0
        if entry_id > ID_MAX:
            return 0
        last.append(entry_id, entry, data_bytes)
        self.length += 1
        self.entries_added += 1
        self.last_id = entry_id
        return entry_id

    def append(self, entry_id: int, entry: Entry, data_bytes: int, entries_max: int, bytes_max: int) -> bool:
        """Append an entry whose ID is above `last_id`. Return whether that left a newly unpacked block.

        `data_bytes` is the total length of the fields and values. `entries_max` and `bytes_max` limit the size of a
        block, unless they are 0.
        """
        blocks = self._blocks
        is_new = False
        if blocks:
            last = blocks[-1]
            if type(last) is bytes:
                last = blocks[-1] = open_block(self._starts[-1], last)
                is_new = True
            assert isinstance(last, OpenBlock)
            if last.can_append(data_bytes, entries_max, bytes_max):
                last.append(entry_id, entry, data_bytes)
            else:
                blocks[-1] = last.packed()
                self._start_block(entry_id, entry, data_bytes)
        else:
            is_new = True
            self._start_block(entry_id, entry, data_bytes)
        if not self.length:
            self.first_id = entry_id
        self.length += 1
        self.entries_added += 1
        self.last_id = entry_id
        return is_new

    def _start_block(self, entry_id: int, entry: Entry, data_bytes: int) -> None:
        self._starts.append(entry_id)
        self._blocks.append(OpenBlock.with_entry(entry_id, entry, data_bytes))

    # Reading

    def _entries(self, index: int) -> Entries:
        block = self._blocks[index]
        return (block.ids, block.entries) if isinstance(block, OpenBlock) else unpack(self._starts[index], block)

    def _head(self, index: int, count: int) -> Entries:
        """Return at least the first `count` entries of a block, or all if `count` is 0 or it has fewer."""
        block = self._blocks[index]
        if isinstance(block, bytes) and 0 < count < entry_count(block):
            return unpack_slice(self._starts[index], block, 0, count)
        return self._entries(index)

    def _tail(self, index: int, count: int) -> Entries:
        """Like `_head`, for the last entries."""
        block = self._blocks[index]
        if isinstance(block, bytes) and 0 < count < (size := entry_count(block)):
            return unpack_slice(self._starts[index], block, size - count, size)
        return self._entries(index)

    def range(self, first: int, last: int, count: int = 0) -> Entries:
        """Return the entries with IDs in [first, last], at most `count` unless that is 0. O(log blocks + m)."""
        starts = self._starts
        begin = bisect_right(starts, first) - 1
        if count and begin >= 0:
            # Fast path: the whole result is in one block.
            ids, entries = self._entries(begin)
            start = bisect_left(ids, first)
            stop = start + count
            if stop <= len(ids) and ids[stop - 1] <= last:
                return ids[start:stop], entries[start:stop]
        ids, entries = [], []
        for index in range(max(0, begin), len(starts)):
            if starts[index] > last:
                break
            block_ids, block_entries = self._head(index, count if first <= starts[index] else 0)
            start = 0 if ids else bisect_left(block_ids, first)
            stop = len(block_ids) if block_ids[-1] <= last else bisect_right(block_ids, last)
            if count:
                stop = min(stop, start + count - len(ids))
            ids += block_ids[start:stop]
            entries += block_entries[start:stop]
            if count and len(ids) == count:
                break
        return ids, entries

    def reversed_range(self, first: int, last: int, count: int = 0) -> Entries:
        """Like `range`, but in descending order from `last`."""
        ids: list[int] = []
        entries: list[Entry] = []
        starts = self._starts
        for index in range(bisect_right(starts, last) - 1, -1, -1):
            block_ids, block_entries = self._tail(index, count if ids or last >= self.last_id else 0)
            start = bisect_left(block_ids, first)
            stop = len(block_ids) if ids else bisect_right(block_ids, last)
            if count:
                start = max(start, stop - count + len(ids))
            ids += block_ids[start:stop][::-1]
            entries += block_entries[start:stop][::-1]
            if starts[index] <= first or (count and len(ids) == count):
                break
        return ids, entries

    def get(self, entry_id: int) -> Entry | None:
        """Return an entry, or None. This decodes one block."""
        index = bisect_right(self._starts, entry_id) - 1
        if index < 0:
            return None
        ids, entries = self._entries(index)
        at = bisect_left(ids, entry_id)
        return entries[at] if at < len(ids) and ids[at] == entry_id else None

    def last_entry_id(self) -> int:
        """Return the ID of the last existing entry, or 0 if there is none."""
        return self._tail(-1, 1)[0][-1] if self._blocks else 0

    # Deleting

    def delete(self, ids: Iterable[int]) -> set[int]:
        """Delete entries and return the IDs of those that existed. Each affected block is repacked once."""
        by_block: dict[int, set[int]] = {}
        for entry_id in ids:
            index = bisect_right(self._starts, entry_id) - 1
            if index >= 0:
                by_block.setdefault(index, set()).add(entry_id)
        deleted: set[int] = set()
        for index in sorted(by_block, reverse=True):
            removed = by_block[index].intersection(self._entries(index)[0])
            if removed:
                deleted |= removed
                left = self._block_without(index, removed)
                if left is None:
                    del self._starts[index], self._blocks[index]
                else:
                    self._blocks[index] = left
        if deleted:
            self.max_deleted_id = max(self.max_deleted_id, *deleted)
            self.length -= len(deleted)
            if self.first_id in deleted:
                self._update_first_id()
        return deleted

    def _block_without(self, index: int, removed: set[int]) -> bytes | OpenBlock | None:
        """Return a block without some of its entries, or None if no others remain."""
        ids, entries = self._entries(index)
        if len(removed) == len(ids):
            return None
        block = self._blocks[index]
        if isinstance(block, OpenBlock):
            for entry_id in removed:
                at = bisect_left(ids, entry_id)
                block.remove(slice(at, at + 1))
            return block
        kept = [(entry_id, entry) for entry_id, entry in zip(ids, entries, strict=True) if entry_id not in removed]
        return OpenBlock(self._starts[index], *map(list, zip(*kept, strict=True))).packed()

    def _update_first_id(self) -> None:
        self.first_id = self._head(0, 1)[0][0] if self._blocks else 0

    def trim(self, length: int | None, first_id: int, *, whole_blocks: bool = False, limit: int = 0) -> int:
        """Trim to `length` entries, or to the entries from `first_id` on if that is None. Return how many were deleted.

        With `whole_blocks`, only entire blocks are deleted, and both bounds may be given. A `limit` stops before a
        block that would exceed it. O(deleted blocks).
        """
        blocks = self._blocks
        if length is not None and whole_blocks and blocks and self.length - entry_count(blocks[0]) < length:
            return 0  # the usual outcome of XADD with MAXLEN ~
        candidates = len(blocks) if length is not None and not first_id else self._blocks_before(first_id)
        excess = self.length - (length or 0)
        deleted = whole = 0
        most = min(excess, limit or excess)
        for block in islice(blocks, candidates):
            # `entry_count`, inlined for speed.
            count = block[HEADER_BYTES] if type(block) is bytes else 0x80
            if count >= 0x80:
                count = entry_count(block)
            if deleted + count > most:
                break
            deleted += count
            whole += 1
        if whole:
            del self._starts[:whole], blocks[:whole]
        if blocks and not whole_blocks:
            deleted += self._trim_first(None if length is None else max(0, excess - deleted), first_id)
        if deleted:
            self.length -= deleted
            self._update_first_id()
        return deleted

    def trim_selected(self, length: int | None, first_id: int, limit: int, choose: Choice) -> tuple[int, list[int]]:
        """Like `trim`, but delete only the entries that `choose` selects in each block.

        Returns:
            The number of deleted entries, and the IDs of those that were not a prefix of the stream.
        """
        blocks = self._blocks
        deleted = 0
        scattered: list[int] = []
        kept: list[tuple[int, bytes | OpenBlock]] = []
        index = 0
        has_more = True
        while has_more and index < len(blocks) and (length is None or self.length - deleted > length):
            ids = self._entries(index)[0]
            if limit and deleted + len(ids) > limit:
                break
            if length is None:
                has_more = ids[-1] < first_id
                chosen = choose(ids[: bisect_left(ids, first_id)], len(ids))
            else:
                excess = self.length - deleted - length
                has_more = len(ids) <= excess
                chosen = choose(ids, excess)
            if kept or chosen != ids[: len(chosen)]:
                scattered += chosen
            left = self._block_without(index, {*chosen}) if chosen else blocks[index]
            if left is not None:
                kept.append((self._starts[index], left))
            deleted += len(chosen)
            index += 1
        if deleted:
            self._starts[:index] = [start for start, _ in kept]
            blocks[:index] = [block for _, block in kept]
            self.length -= deleted
            self._update_first_id()
        return deleted, scattered

    def first_referenced(self, *, unread: bool) -> int:
        """Return the lowest ID that is pending in any group or, with `unread`, not yet delivered to one."""
        groups = self.groups.values()
        firsts = [next(group.pending_from(self.first_id), ID_MAX) for group in groups]
        return min(firsts + [group.last_id + 1 for group in groups if unread], default=ID_MAX)

    def unreferenced(self, ids: list[int]) -> list[int]:
        """Return the IDs that every group has read and acknowledged. O(n * groups)."""
        groups = self.groups.values()
        last_id = min((group.last_id for group in groups), default=ID_MAX)
        found = [entry_id for entry_id in ids if entry_id <= last_id]
        for group in groups:
            if not group.pending.keys().isdisjoint(found):
                found = [entry_id for entry_id in found if entry_id not in group.pending]
        return found

    def _blocks_before(self, entry_id: int) -> int:
        """Return the number of blocks whose entries are all below `entry_id`."""
        index = bisect_right(self._starts, entry_id) - 1
        return 0 if index < 0 else index + (self._entries(index)[0][-1] < entry_id)

    def _trim_first(self, count: int | None, first_id: int) -> int:
        """Delete a prefix of the first block, and leave the block unpacked for the next trim."""
        block = self._blocks[0]
        if count is None:
            count = bisect_left(self._entries(0)[0], first_id)
        if not count:
            return 0
        if not isinstance(block, OpenBlock):
            block = self._blocks[0] = open_block(self._starts[0], block)
        block.remove(slice(count))
        return count

    # Consumer group positions (Redis: streamEstimateDistanceFromFirstEverEntry)

    def has_deleted_from(self, entry_id: int) -> bool:
        """Return whether XDEL may have deleted entries at or above `entry_id`."""
        return bool(self.length and self.max_deleted_id) and entry_id <= self.max_deleted_id

    def entries_up_to(self, entry_id: int) -> int:
        """Return how many entries were ever added up to `entry_id`, or `READ_UNKNOWN`."""
        if not self.entries_added or (not self.length and entry_id <= self.last_id):
            return self.entries_added
        if entry_id > self.last_id or 0 < entry_id < self.max_deleted_id:
            return READ_UNKNOWN
        if entry_id == self.last_id:
            return self.entries_added
        if entry_id > self.first_id or self.max_deleted_id >= self.first_id:
            return READ_UNKNOWN
        return self.entries_added - self.length + (entry_id == self.first_id)

    def lag_of(self, group: Group) -> int | None:
        """Return how many entries the group has yet to read, or None if that is unknown."""
        if not self.length:
            return 0
        if group.last_id < self.first_id > self.max_deleted_id:
            return self.length
        read = group.entries_read
        if read == READ_UNKNOWN or self.has_deleted_from(group.last_id):
            read = self.entries_up_to(group.last_id)
        return None if read == READ_UNKNOWN else self.entries_added - read

    def advance(self, group: Group, ids: list[int]) -> None:
        """Move a group's position past `ids`, the next entries after its last delivered one."""
        if group.entries_read != READ_UNKNOWN and self.first_id <= group.last_id > self.max_deleted_id:
            group.entries_read += len(ids)
        else:
            for entry_id in ids:
                is_next = group.last_id >= self.first_id and not self.has_deleted_from(group.last_id)
                if group.entries_read != READ_UNKNOWN and is_next:
                    group.entries_read += 1
                else:
                    group.entries_read = self.entries_up_to(entry_id)
                group.last_id = entry_id
        group.last_id = ids[-1]

    def idle_pending_ids(self, group: Group, when_ms: int, count: int = 0) -> list[int]:
        """Return the group's pending IDs last delivered at or before `when_ms`, oldest first.

        Deleted entries are skipped. At most `count` IDs are returned, unless that is 0.
        """
        found: list[int] = []
        removed: list[int] = []
        for entry_id in group.idle_since(when_ms):
            (removed if self.get(entry_id) is None else found).append(entry_id)
            if count and len(found) == count:
                break
        if removed:
            group.exclude_from_idle(removed)
        return found

    # Iteration and memory

    def items(self) -> Iterator[tuple[int, Entry]]:
        """Yield each ID and entry in order. The stream must not be modified meanwhile."""
        for index in range(len(self._blocks)):
            yield from zip(*self._entries(index), strict=True)

    def size_bytes(self, samples: int) -> int:
        """Estimate the memory used, from the first `samples` blocks (all if 0)."""
        chosen = self._blocks[:samples] if samples else self._blocks
        taken = sum(map(_block_bytes, chosen))
        blocks = taken * len(self._blocks) // len(chosen) if chosen else 0
        pending = sum(map(len, self.groups.values())) + (0 if self.producers is None else self.producers.count())
        return blocks + getsizeof(self._blocks) + getsizeof(self._starts) + pending * _PENDING_BYTES

    def block_ids(self) -> list[int]:
        """Return the ID of each block. The caller must not modify the list."""
        return self._starts

    @property
    def blocks(self) -> list[bytes | OpenBlock]:
        """The blocks, in the order of `block_ids`. Read-only."""
        return self._blocks

    def packed_blocks(self, first: int = 0) -> Iterable[tuple[int, bytes]]:
        """Yield the ID and listpack of each block from index `first`. The stream must not be modified meanwhile."""
        for start, block in zip(self._starts[first:], self._blocks[first:], strict=True):
            yield start, block.packed() if isinstance(block, OpenBlock) else block

    def pack_open_blocks(self) -> None:
        """Pack the open blocks, except one that holds a single large entry."""
        for index in {0, len(self._blocks) - 1} if self._blocks else ():
            block = self._blocks[index]
            if isinstance(block, OpenBlock) and not block.is_large:
                self._blocks[index] = block.packed()

    def copy(self) -> Stream:
        """Return an independent copy, including groups. O(blocks + pending entries)."""
        result = Stream.of([*self._starts], [], self.length, self.first_id)
        result._blocks = [block.copy() if isinstance(block, OpenBlock) else block for block in self._blocks]
        result.last_id, result.max_deleted_id = self.last_id, self.max_deleted_id
        result.entries_added = self.entries_added
        result.groups = {name: group.copy() for name, group in self.groups.items()}
        result.producers = None if self.producers is None else self.producers.copy()
        return result

    def _check(self) -> None:
        assert self._starts == sorted(set(self._starts))
        assert len(self._starts) == len(self._blocks)
        ids, entries = self.range(0, ID_MAX)
        assert ids == sorted(set(ids))
        assert len(ids) == len(entries) == self.length == sum(map(entry_count, self._blocks))
        assert self.first_id == (ids[0] if ids else 0)
        assert not ids or ids[-1] <= self.last_id
        for index, block in enumerate(self._blocks):
            if isinstance(block, OpenBlock):
                assert index in (0, len(self._blocks) - 1)
                block._check()
        for group in self.groups.values():
            group._check()

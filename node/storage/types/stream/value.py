"""The stream type: entries ordered by ID and stored in blocks (Redis: t_stream.c).

A block is found by bisection of the block IDs. Only the first and the last block stay unpacked after a change.
Unlike other collections, a stream may be empty.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from itertools import islice, pairwise
from sys import getsizeof
from typing import Final

from pyredis_cluster.node.native.binding import overridden_in_c
from pyredis_cluster.node.protocol.errors import CommandError

from .block import (
    DATA_MAX_BYTES,
    ID_MAX,
    Entries,
    Entry,
    OpenBlock,
    entry_count,
    open_block,
    unpack,
    unpack_slice,
)
from .groups import READ_UNKNOWN, Group
from .idempotency import Producers

_PENDING_BYTES: Final = 250
"""The estimated size of a pending entry or an idempotent ID, including its index entries."""

_ID_BYTES: Final = 44

_RADIX_KEY_BYTES: Final = 16
_RADIX_KEYS_COUNTED_MAX: Final = 256

Choice = Callable[[list[int], int], list[int]]
"""A function that selects, in order, at most `count` of the given IDs that may be deleted."""


def _block_bytes(block: bytes | OpenBlock) -> int:
    if isinstance(block, OpenBlock):
        return sum(_ID_BYTES + getsizeof(entry) + sum(map(getsizeof, entry)) for entry in block.entries)
    return _ID_BYTES + getsizeof(block)


@lru_cache(maxsize=32)
def _count_radix_nodes(ids: tuple[int, ...]) -> int:
    """Count the nodes in a radix tree of ascending IDs. A stream's first blocks rarely change."""
    prefixes = [_RADIX_KEY_BYTES - ((one ^ other).bit_length() + 7) // 8 for one, other in pairwise(ids)]
    nodes, depths = 0, [-1]  # the depths of the nodes on the path to the current key
    for shared in (*prefixes, -1):
        depths.append(_RADIX_KEY_BYTES)
        while depths[-1] > shared:
            nodes += 1 + (depths.pop() > max(depths[-1], shared) + 1)  # plus one for any unshared bytes
        if depths[-1] < shared:
            depths.append(shared)
    return nodes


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

    @overridden_in_c("stream_value_append")
    def append(self, entry_id: int, entry: Entry, entries_max: int, bytes_max: int) -> bool:
        """Append an entry whose ID is above `last_id`. Return whether that left a newly unpacked block.

        `entries_max` and `bytes_max` limit the size of a block, unless they are 0.
        """
        data_bytes = sum(map(len, entry))
        if data_bytes > DATA_MAX_BYTES:
            raise CommandError("Elements are too large to be stored")
        blocks = self._blocks
        was_packed = not blocks or type(blocks[-1]) is bytes
        if blocks and (last := self._open(-1)).has_capacity(data_bytes, entries_max, bytes_max):
            last.append(entry_id, entry, data_bytes)
        else:
            if blocks:
                blocks[-1] = last.packed()
            else:
                self.first_id = entry_id
            self._starts.append(entry_id)
            blocks.append(OpenBlock(entry_id, [entry_id], [entry]))
        self.length += 1
        self.entries_added += 1
        self.last_id = entry_id
        return was_packed

    def _open(self, index: int) -> OpenBlock:
        block = self._blocks[index]
        if not isinstance(block, OpenBlock):
            block = self._blocks[index] = open_block(self._starts[index], block)
        return block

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
        index = bisect_right(starts, first, 1) - 1
        count = count or self.length
        ids: list[int] = []
        entries: list[Entry] = []
        while index < len(starts) and starts[index] <= last and (wanted := count - len(ids)):
            block_ids, block_entries = self._entries(index) if starts[index] < first else self._head(index, wanted)
            start = bisect_left(block_ids, first)
            stop = start + wanted if block_ids[-1] <= last else min(start + wanted, bisect_right(block_ids, last))
            ids += block_ids[start:stop]
            entries += block_entries[start:stop]
            index += 1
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

    def first_entry(self) -> tuple[int, Entry]:
        """Return the first ID and entry of a stream that is not empty."""
        ids, entries = self._head(0, 1)
        return ids[0], entries[0]

    def last_entry(self) -> tuple[int, Entry]:
        ids, entries = self._tail(-1, 1)
        return ids[-1], entries[-1]

    # Deleting

    def delete(self, ids: Iterable[int]) -> list[int]:
        """Delete entries and return the IDs of those that existed, in order."""
        deleted = self._remove(ids)
        if deleted and deleted[-1] > self.max_deleted_id:
            self.max_deleted_id = deleted[-1]
        return deleted

    def _remove(self, ids: Iterable[int]) -> list[int]:
        """Like `delete`, but leave `max_deleted_id` unchanged. Each affected block is unpacked once."""
        left, removed = sorted(ids), []
        while left and (index := bisect_right(self._starts, left[-1]) - 1) >= 0:
            block = self._open(index)
            while left and left[-1] >= block.id:
                entry_id = left.pop()
                stop = bisect_right(block.ids, entry_id)
                if stop and block.ids[stop - 1] == entry_id:
                    block.remove(stop - 1, stop)
                    removed.append(entry_id)
            if not block.ids:
                del self._starts[index], self._blocks[index]
            elif index == 0:
                self.first_id = block.ids[0]
            elif index < len(self._blocks) - 1:
                self._blocks[index] = block.packed()
        self.length -= len(removed)
        if self.first_id in removed:
            self._update_first_id()
        removed.reverse()
        return removed

    def _update_first_id(self) -> None:
        self.first_id = self._head(0, 1)[0][0] if self._blocks else 0

    def trim(self, length: int | None, first_id: int, whole_blocks: bool = False, limit: int = 0) -> int:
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
        for count in map(entry_count, islice(blocks, candidates)):
            if deleted + count > most:
                break
            deleted += count
            whole += 1
        if whole:
            del self._starts[:whole], blocks[:whole]
        if blocks and not whole_blocks:
            count = bisect_left(self._entries(0)[0], first_id) if length is None else excess - deleted
            if count > 0:
                self._open(0).remove(0, count)
                deleted += count
        if deleted:
            self.length -= deleted
            self._update_first_id()
        return deleted

    def trim_selected(self, length: int | None, first_id: int, limit: int, choose: Choice) -> tuple[int, list[int]]:
        """Like `trim`, but delete only the entries that `choose` selects in each block.

        Returns:
            The number of deleted entries, and the IDs of those that were not a prefix of the stream.
        """
        deleted = index = 0
        scattered: list[int] = []
        has_more = True
        while has_more and index < len(self._blocks) and (length is None or self.length > length):
            ids = self._entries(index)[0]
            if limit and deleted + len(ids) > limit:
                break
            if length is None:
                has_more = ids[-1] < first_id
                chosen = choose(ids[: bisect_left(ids, first_id)], len(ids))
            else:
                has_more = len(ids) <= self.length - length
                chosen = choose(ids, self.length - length)
            if index or chosen != ids[: len(chosen)]:
                scattered += chosen
            index += len(chosen) < len(ids)  # an emptied block is removed
            deleted += len(self._remove(chosen))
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
            if group:
                found = [entry_id for entry_id in found if entry_id not in group.pending]
        return found

    def _blocks_before(self, entry_id: int) -> int:
        """Return the number of blocks whose entries are all below `entry_id`."""
        index = bisect_right(self._starts, entry_id) - 1
        return 0 if index < 0 else index + (self._entries(index)[0][-1] < entry_id)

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
        self.limit_reads(group)

    def limit_reads(self, group: Group) -> None:
        """Keep a group from counting more reads than there have been entries, which XGROUP SETID cannot replicate."""
        if group.entries_read > self.entries_added:
            group.entries_read = self.entries_added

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

    def radix_tree_size(self) -> tuple[int, int]:
        """Return the number of keys and nodes in Redis's radix tree of blocks. For many blocks it is an estimate."""
        counted = self._starts[:_RADIX_KEYS_COUNTED_MAX]
        nodes = _count_radix_nodes(tuple(counted))
        return len(self._starts), nodes * len(self._starts) // len(counted) if counted else 1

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

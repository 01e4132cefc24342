"""The stream value: entries in the order of their IDs, in blocks as Redis's stream nodes (Redis: t_stream.c, stream.h).

Laws: IDs only grow; a block is found by bisection of the blocks' IDs, and only what is written to stands unpacked: the
last block, and the first while it is trimmed. A stream may be empty.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from sys import getsizeof
from typing import Final

from ...encodings.listpack import HEADER_BYTES
from ...native.binding import overridden_in_c
from .block import ID_MAX, SEQUENCE_BITS, UINT64_MAX, Entries, Entry, OpenBlock, opened, size, unpack
from .groups import READ_UNKNOWN, Group
from .idempotency import Producers

_PENDING_BYTES: Final = 250
"""What a pending entry takes: its ID, the delivery, and their places in a dict and two lists. Or an idempotent ID."""

_ID_BYTES: Final = 44

Choice = Callable[[list[int], int], list[int]]
"""choose(ids, count) -> which of these entries may be deleted: a new list, in order, of `count` at most."""


def _block_bytes(block: bytes | OpenBlock) -> int:
    if isinstance(block, OpenBlock):
        return sum(_ID_BYTES + getsizeof(entry) + sum(map(getsizeof, entry)) for entry in block.entries)
    return _ID_BYTES + getsizeof(block)


class Stream:
    """Stream() -> an empty stream. Change it through its methods; `length`, the IDs and `groups` are free to read."""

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

    type_name = b"stream"
    encoding = b"stream"

    def __init__(self) -> None:
        self._starts: list[int] = []
        """The IDs of the blocks."""
        self._blocks: list[bytes | OpenBlock] = []
        self.length = 0
        self.first_id = 0
        """Of the first entry, 0 if there is none."""
        self.last_id = 0
        """The highest that the stream ever had; the next one is higher."""
        self.max_deleted_id = 0
        """The highest that XDEL deleted."""
        self.entries_added = 0
        self.groups: dict[bytes, Group] = {}
        self.producers: Producers | None = None
        """What must not be added again; None where nobody wants that."""

    @classmethod
    def of(cls, starts: list[int], blocks: list[bytes], length: int, first_id: int) -> Stream:
        """of(starts, blocks, length, first_id) -> a stream of packed blocks, as a loader builds it. O(1)."""
        made = cls()
        made._starts = starts
        made._blocks = [*blocks]
        made.length = made.entries_added = length
        made.first_id = first_id
        return made

    def __len__(self) -> int:
        return self.length

    # -- appending

    @overridden_in_c("stream_value_add")
    def add(self, args: list[bytes], first: int, now_ms: int, entries_max: int, bytes_max: int) -> int:
        """add(args, 3, now_ms, 100, 4096) -> the ID of the next entry, which is args[3:].

        0, and nothing was done, unless the last block stands open and surely has room: then see `append`. O(1).
        """
        last = self._blocks[-1] if self._blocks else None
        entry = (*args[first:],)
        text_bytes = sum(map(len, entry))
        entry_id = max(now_ms << SEQUENCE_BITS, self.last_id + 1)
        if not isinstance(last, OpenBlock) or not last.has_room(text_bytes, entries_max, bytes_max):
            return 0
        if entry_id > ID_MAX:
            return 0
        last.append(entry_id, entry, text_bytes)
        self.length += 1
        self.entries_added += 1
        self.last_id = entry_id
        return entry_id

    def append(self, entry_id: int, entry: Entry, text_bytes: int, entries_max: int, bytes_max: int) -> bool:
        """append(id, (field, value), 9, 100, 4096) -> whether a packed block was opened for it. O(1), amortized.

        The ID is higher than `last_id`; `text_bytes` is the length of all fields and values; `entries_max` and
        `bytes_max` bound a block (0: not).
        """
        blocks = self._blocks
        is_new = False
        if blocks:
            last = blocks[-1]
            if type(last) is bytes:
                last = blocks[-1] = opened(self._starts[-1], last)
                is_new = True
            assert isinstance(last, OpenBlock)
            if last.takes(text_bytes, entries_max, bytes_max):
                last.append(entry_id, entry, text_bytes)
            else:
                blocks[-1] = last.packed()
                self._begin(entry_id, entry, text_bytes)
        else:
            is_new = True
            self._begin(entry_id, entry, text_bytes)
        if not self.length:
            self.first_id = entry_id
        self.length += 1
        self.entries_added += 1
        self.last_id = entry_id
        return is_new

    def _begin(self, entry_id: int, entry: Entry, text_bytes: int) -> None:
        self._starts.append(entry_id)
        self._blocks.append(OpenBlock.begun(entry_id, entry, text_bytes))

    # -- reading

    def _entries(self, place: int) -> Entries:
        block = self._blocks[place]
        return (block.ids, block.entries) if isinstance(block, OpenBlock) else unpack(self._starts[place], block)

    def range(self, first: int, last: int, count: int = 0) -> Entries:
        """range(first, last, 10) -> the entries with IDs between these two, both included; at most `count`, 0: all.

        O(log blocks + n).
        """
        starts = self._starts
        begin = bisect_right(starts, first) - 1
        if count and begin >= 0:
            # The commonest case of what follows: all that is wanted is in one block.
            ids, entries = self._entries(begin)
            start = bisect_left(ids, first)
            stop = start + count
            if stop <= len(ids) and ids[stop - 1] <= last:
                return ids[start:stop], entries[start:stop]
        ids, entries = [], []
        for place in range(max(0, begin), len(starts)):
            if starts[place] > last:
                break
            block_ids, block_entries = self._entries(place)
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
        """reversed_range(first, last, 10): as `range`, but from the last one on backwards."""
        ids: list[int] = []
        entries: list[Entry] = []
        starts = self._starts
        for place in range(bisect_right(starts, last) - 1, -1, -1):
            block_ids, block_entries = self._entries(place)
            start = bisect_left(block_ids, first)
            stop = len(block_ids) if ids else bisect_right(block_ids, last)
            if count:
                start = max(start, stop - count + len(ids))
            ids += block_ids[start:stop][::-1]
            entries += block_entries[start:stop][::-1]
            if starts[place] <= first or (count and len(ids) == count):
                break
        return ids, entries

    def get(self, entry_id: int) -> Entry | None:
        """get(id) -> the entry, None if it isn't there. O(log blocks), and a block is unpacked."""
        place = bisect_right(self._starts, entry_id) - 1
        if place < 0:
            return None
        ids, entries = self._entries(place)
        at = bisect_left(ids, entry_id)
        return entries[at] if at < len(ids) and ids[at] == entry_id else None

    def last_entry_id(self) -> int:
        """last_entry_id() -> of the last entry that is there, 0 if none is. O(1)."""
        return self._entries(-1)[0][-1] if self._blocks else 0

    # -- deleting

    def delete(self, ids: Iterable[int]) -> set[int]:
        """delete([id, ...]) -> those that were there. O(log blocks) for each, and each block is packed once."""
        by_place: dict[int, set[int]] = {}
        for entry_id in ids:
            place = bisect_right(self._starts, entry_id) - 1
            if place >= 0:
                by_place.setdefault(place, set()).add(entry_id)
        deleted: set[int] = set()
        for place in sorted(by_place, reverse=True):
            gone = by_place[place].intersection(self._entries(place)[0])
            if gone:
                deleted |= gone
                left = self._without(place, gone)
                if left is None:
                    del self._starts[place], self._blocks[place]
                else:
                    self._blocks[place] = left
        if deleted:
            self.max_deleted_id = max(self.max_deleted_id, *deleted)
            self.length -= len(deleted)
            if self.first_id in deleted:
                self._find_first()
        return deleted

    def _without(self, place: int, gone: set[int]) -> bytes | OpenBlock | None:
        """The block without these entries, which are in it; None if it has no other."""
        ids, entries = self._entries(place)
        if len(gone) == len(ids):
            return None
        block = self._blocks[place]
        if isinstance(block, OpenBlock):
            for entry_id in gone:
                at = bisect_left(ids, entry_id)
                block.remove(slice(at, at + 1))
            return block
        kept = [(entry_id, entry) for entry_id, entry in zip(ids, entries, strict=True) if entry_id not in gone]
        return OpenBlock(self._starts[place], *map(list, zip(*kept, strict=True))).packed()

    def _find_first(self) -> None:
        self.first_id = self._entries(0)[0][0] if self._blocks else 0

    def trim(self, length: int | None, first_id: int, *, whole_blocks: bool = False, limit: int = 0) -> int:
        """trim(1000, 0) -> how many entries it deleted so that 1000 are left; trim(None, id): those before that ID.

        trim(1000, id, whole_blocks=True): so that 1000 are left, or those from that ID on.
        With `whole_blocks` only blocks of which nothing is to be left; with a `limit` no block that would pass it.
        O(blocks that go).
        """
        blocks = self._blocks
        if length is not None and whole_blocks and blocks and self.length - size(blocks[0]) < length:
            return 0  # so ends nearly every XADD with MAXLEN ~
        candidates = len(blocks) if length is not None and not first_id else self._blocks_before(first_id)
        excess = self.length - (length or 0)
        deleted = whole = 0
        most = min(excess, limit or excess)
        for block in islice(blocks, candidates):
            # What `size` does, without a call for each of many blocks.
            count = block[HEADER_BYTES] if type(block) is bytes else 0x80
            if count >= 0x80:
                count = size(block)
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
            self._find_first()
        return deleted

    def trim_chosen(self, length: int | None, first_id: int, limit: int, choose: Choice) -> tuple[int, list[int]]:
        """trim_chosen(1000, 0, 0, choose) -> (how many entries it deleted, those of them that weren't the first ones).

        As `trim`, but of each block it deletes what `choose` gives of the entries in question; with a `limit` it stops
        before a block that might pass it. O(blocks that it looks at).
        """
        blocks = self._blocks
        deleted = 0
        apart: list[int] = []
        kept: list[tuple[int, bytes | OpenBlock]] = []
        place = 0
        goes_on = True
        while goes_on and place < len(blocks) and (length is None or self.length - deleted > length):
            ids = self._entries(place)[0]
            if limit and deleted + len(ids) > limit:
                break
            if length is None:
                goes_on = ids[-1] < first_id
                chosen = choose(ids[: bisect_left(ids, first_id)], len(ids))
            else:
                excess = self.length - deleted - length
                goes_on = len(ids) <= excess
                chosen = choose(ids, excess)
            if kept or chosen != ids[: len(chosen)]:
                apart += chosen
            left = self._without(place, {*chosen}) if chosen else blocks[place]
            if left is not None:
                kept.append((self._starts[place], left))
            deleted += len(chosen)
            place += 1
        if deleted:
            self._starts[:place] = [start for start, _ in kept]
            blocks[:place] = [block for _, block in kept]
            self.length -= deleted
            self._find_first()
        return deleted, apart

    def first_referenced(self, *, unread: bool) -> int:
        """first_referenced(unread=True) -> an ID before which no group needs any entry, pending or not read yet."""
        groups = self.groups.values()
        firsts = [next(group.since(self.first_id), ID_MAX) for group in groups]
        return min(firsts + [group.last_id + 1 for group in groups if unread], default=ID_MAX)

    def unreferenced(self, ids: list[int]) -> list[int]:
        """unreferenced([id, ...]) -> those that each group has read and has acknowledged. O(n groups)."""
        groups = self.groups.values()
        last_id = min((group.last_id for group in groups), default=ID_MAX)
        found = [entry_id for entry_id in ids if entry_id <= last_id]
        for group in groups:
            if not group.pending.keys().isdisjoint(found):
                found = [entry_id for entry_id in found if entry_id not in group.pending]
        return found

    def _blocks_before(self, entry_id: int) -> int:
        """How many blocks have no entry from that ID on."""
        place = bisect_right(self._starts, entry_id) - 1
        return 0 if place < 0 else place + (self._entries(place)[0][-1] < entry_id)

    def _trim_first(self, count: int | None, first_id: int) -> int:
        """Delete the first entries of the first block; it stands open then, for it will be trimmed again."""
        block = self._blocks[0]
        if count is None:
            count = bisect_left(self._entries(0)[0], first_id)
        if not count:
            return 0
        if not isinstance(block, OpenBlock):
            block = self._blocks[0] = opened(self._starts[0], block)
        block.remove(slice(count))
        return count

    # -- how far a reader is (Redis: streamEstimateDistanceFromFirstEverEntry and its like)

    def has_deleted_from(self, entry_id: int) -> bool:
        """has_deleted_from(id) -> whether XDEL may have deleted entries from that ID on."""
        return bool(self.length and self.max_deleted_id) and entry_id <= self.max_deleted_id

    def entries_up_to(self, entry_id: int) -> int:
        """entries_up_to(id) -> how many entries were ever added up to that ID; READ_UNKNOWN where nobody knows."""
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
        """lag_of(group) -> how many entries it hasn't read yet, None where that can't be told."""
        if not self.length:
            return 0
        if group.last_id < self.first_id > self.max_deleted_id:
            return self.length
        read = group.entries_read
        if read == READ_UNKNOWN or self.has_deleted_from(group.last_id):
            read = self.entries_up_to(group.last_id)
        return None if read == READ_UNKNOWN else self.entries_added - read

    def advance(self, group: Group, ids: list[int]) -> None:
        """advance(group, [id, ...]): the group has read these entries, the next after its last one."""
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

    def idle(self, group: Group, when_ms: int, count: int = 0) -> list[int]:
        """idle(group, when_ms, 10) -> pending entries of the group that were last delivered up to then, oldest first.

        Only those that are there still, and at most `count` of them; 0: all. See `Group.idle_since`.
        """
        found: list[int] = []
        gone: list[int] = []
        for entry_id in group.idle_since(when_ms):
            (gone if self.get(entry_id) is None else found).append(entry_id)
            if count and len(found) == count:
                break
        if gone:
            group.overlook(gone)
        return found

    # -- the whole

    def items(self) -> Iterator[tuple[int, Entry]]:
        """items() -> (ID, entry) of each, in order. O(n); the stream must not change meanwhile."""
        for place in range(len(self._blocks)):
            yield from zip(*self._entries(place), strict=True)

    def texts(self) -> Iterator[bytes]:
        """texts() -> b"5.1", field, value, ... of each entry, in order. O(n)."""
        for entry_id, entry in self.items():
            yield b"%d.%d" % (entry_id >> SEQUENCE_BITS, entry_id & UINT64_MAX)
            yield from entry

    def size_bytes(self, samples: int) -> int:
        """size_bytes(5) -> what blocks and groups occupy, from the mean of so many blocks; 0: from all."""
        chosen = self._blocks[:samples] if samples else self._blocks
        taken = sum(map(_block_bytes, chosen))
        blocks = taken * len(self._blocks) // len(chosen) if chosen else 0
        pending = sum(map(len, self.groups.values())) + (0 if self.producers is None else self.producers.count())
        return blocks + getsizeof(self._blocks) + getsizeof(self._starts) + pending * _PENDING_BYTES

    def block_ids(self) -> list[int]:
        """block_ids() -> the ID of each block; read-only."""
        return self._starts

    @property
    def blocks(self) -> list[bytes | OpenBlock]:
        """The block of each of `block_ids`: a listpack, or one that is written to; read-only."""
        return self._blocks

    def packed_blocks(self, first: int = 0) -> Iterable[tuple[int, bytes]]:
        """packed_blocks(2) -> (ID, listpack) of each block from the third on; the stream must not change meanwhile."""
        for start, block in zip(self._starts[first:], self._blocks[first:], strict=True):
            yield start, block.packed() if isinstance(block, OpenBlock) else block

    def rest(self) -> None:
        """rest(): all blocks but that of one large entry stand packed, until the next change. O(what is open)."""
        for place in {0, len(self._blocks) - 1} if self._blocks else ():
            block = self._blocks[place]
            if isinstance(block, OpenBlock) and not block.is_large:
                self._blocks[place] = block.packed()

    def copy(self) -> Stream:
        """copy() -> an independent stream with the same entries and groups. O(blocks + pending entries)."""
        made = Stream.of([*self._starts], [], self.length, self.first_id)
        made._blocks = [block.copy() if isinstance(block, OpenBlock) else block for block in self._blocks]
        made.last_id, made.max_deleted_id = self.last_id, self.max_deleted_id
        made.entries_added = self.entries_added
        made.groups = {name: group.copy() for name, group in self.groups.items()}
        made.producers = None if self.producers is None else self.producers.copy()
        return made

    def _check(self) -> None:
        """Assert the laws; tests call this after each operation."""
        assert self._starts == sorted(set(self._starts))
        assert len(self._starts) == len(self._blocks)
        ids, entries = self.range(0, ID_MAX)
        assert ids == sorted(set(ids))
        assert len(ids) == len(entries) == self.length == sum(map(size, self._blocks))
        assert self.first_id == (ids[0] if ids else 0)
        assert not ids or ids[-1] <= self.last_id
        for place, block in enumerate(self._blocks):
            if isinstance(block, OpenBlock):
                assert place in (0, len(self._blocks) - 1)
                block._check()
        for group in self.groups.values():
            group._check()

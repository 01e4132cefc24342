"""The order of a sorted set: members sorted by (score, member), in blocks that are searched by bisection.

Scores and members are kept in parallel, non-empty blocks of at most `BLOCK_MAX_ENTRIES`, and the last entry of each
block is repeated in the lists of maxima. Unlike a `SortedList` of tuples, this needs no objects per member and keeps
the scores in arrays of doubles, which the C extension searches directly.
"""

from array import array
from bisect import bisect_left, bisect_right
from itertools import chain, islice
from operator import lt

from pyredis_cluster.node.native.binding import overridden_in_c

from ...table import Mapping

BLOCK_MAX_ENTRIES = 384
"""A longer block is split in two."""

BLOCK_MIN_ENTRIES = 48
"""A shorter block is merged with a neighbor, if together they have at most `JOINED_MAX_ENTRIES`."""

JOINED_MAX_ENTRIES = 256
BUILT_BLOCK_ENTRIES = 256
"""The length of the blocks of a newly built index."""

Position = tuple[int, int]
"""A position between two entries: the block, and the offset in it."""

Blocks = tuple[list[float], list["array[float]"], list[list[bytes]]]
"""The maximum score, the scores and the members of each block."""

Bound = tuple[float | None, bytes | None, bool]
"""A place in the order: a score, a member (BYLEX) or both, and whether entries that equal it come before it.

With both, the flag must be False.
"""


def _is_sorted(scores: list[float], members: list[bytes]) -> bool:
    if all(map(lt, scores, islice(scores, 1, None))):
        return True
    return all(map(lt, zip(scores, members, strict=True), islice(zip(scores, members, strict=True), 1, None)))


def sort_by_score(by_member: Mapping[float]) -> tuple[list[float], list[bytes]]:
    """Return the scores and the members in order. Sorting by score alone is much faster, and usually enough."""
    scores, members = [*by_member.values()], [*by_member]
    if scores and (scores[0], members[0]) > (scores[-1], members[-1]):
        scores.reverse()  # snapshots list the highest score first, so this usually sorts them
        members.reverse()
    if _is_sorted(scores, members):
        return scores, members
    order = sorted(range(len(scores)), key=scores.__getitem__)
    scores, members = [scores[at] for at in order], [members[at] for at in order]
    if _is_sorted(scores, members):
        return scores, members
    order = sorted(range(len(scores)), key=members.__getitem__)
    order.sort(key=scores.__getitem__)
    return [scores[at] for at in order], [members[at] for at in order]  # 0 and -0 are equal


class ScoreIndex:
    """An ordered index of (member, score) pairs with O(log n) search, insertion and removal.

    A rank is a zero-based position in ascending order. Ranks come from a Fenwick tree over the block lengths, which
    is built on demand and discarded when a block is added or removed.
    """

    __slots__ = ("_max_members", "_max_scores", "_members", "_scores", "_size", "_tree")

    def __init__(self, by_member: Mapping[float]) -> None:
        scores, members = sort_by_score(by_member)
        steps = range(0, len(members), BUILT_BLOCK_ENTRIES)
        self._scores = [array("d", scores[at : at + BUILT_BLOCK_ENTRIES]) for at in steps]
        self._members = [members[at : at + BUILT_BLOCK_ENTRIES] for at in steps]
        self._max_scores = [block[-1] for block in self._scores]
        self._max_members = [block[-1] for block in self._members]
        self._size = len(members)
        self._tree: list[int] | None = None

    def __len__(self) -> int:
        return self._size

    def copy(self) -> ScoreIndex:
        result = ScoreIndex({})
        result._scores, result._members = [block[:] for block in self._scores], [block[:] for block in self._members]
        result._max_scores, result._max_members, result._size = self._max_scores[:], self._max_members[:], self._size
        return result

    # Insertion and removal

    @overridden_in_c("score_index_insert")
    def insert(self, member: bytes, score: float) -> None:
        """Add a member that is not in the index. O(log n)."""
        if not self._size:
            self._scores, self._members, self._tree = [array("d")], [[]], None
            self._max_scores, self._max_members = [score], [member]
        at, offset = self.before(score, member) if self._size else (0, 0)
        if at == len(self._members):
            at, offset = at - 1, len(self._members[-1])
            self._max_scores[at], self._max_members[at] = score, member
        self._scores[at].insert(offset, score)
        self._members[at].insert(offset, member)
        self._size += 1
        if len(self._members[at]) > BLOCK_MAX_ENTRIES:
            self._split(at)
        elif self._tree is not None:
            self._adjust(at, 1)

    @overridden_in_c("score_index_remove")
    def remove(self, member: bytes, score: float) -> None:
        """Remove a member that is in the index with exactly this score. O(log n)."""
        at, offset = self.before(score, member)
        removed = self._cut(at, offset, offset + 1)
        assert removed == [member]
        self._size -= 1
        self._repair_block(at, 1)

    def remove_ranks(self, start: int, stop: int) -> list[bytes]:
        """Remove and return the members with ranks in [start, stop). O(log n + m + blocks)."""
        if start >= stop:
            return []
        first, offset = self._locate(start)
        left = stop - start
        self._size -= left
        if offset + left <= len(self._members[first]):
            removed = self._cut(first, offset, offset + left)
            self._repair_block(first, left)
            return removed
        removed = self._cut(first, offset, len(self._members[first])) if offset else []
        left -= len(removed)
        begin = end = first + 1 if offset else first
        while left and len(self._members[end]) <= left:
            removed += self._members[end]
            left -= len(self._members[end])
            end += 1
        del self._members[begin:end], self._scores[begin:end]
        del self._max_members[begin:end], self._max_scores[begin:end]
        self._tree = None
        if left:
            removed += self._cut(begin, 0, left)
            self._repair_block(begin, left)
        if offset:
            self._repair_block(first, 0)
        return removed

    def _cut(self, at: int, start: int, stop: int) -> list[bytes]:
        members = self._members[at]
        removed = members[start:stop]
        del members[start:stop]
        del self._scores[at][start:stop]
        return removed

    def pop(self, end: int) -> tuple[bytes, float]:
        """Remove and return the lowest (`end` 0) or highest (-1) entry of a non-empty index. O(1)."""
        member = self._members[end].pop(end)
        score = self._scores[end].pop(end)
        self._size -= 1
        self._repair_block(end % len(self._members), 1)
        return member, score

    def _split(self, at: int) -> None:
        scores, members = self._scores[at], self._members[at]
        # Leave the last block nearly full, because scores such as timestamps only ever grow.
        last = at == len(self._scores) - 1
        half = len(scores) * 3 // 4 if last else len(scores) // 2
        # Copy both parts, because a shortened list or array keeps its capacity.
        self._scores[at : at + 1] = scores[:half], scores[half:]
        self._members[at : at + 1] = members[:half], members[half:]
        self._max_scores.insert(at, scores[half - 1])
        self._max_members.insert(at, members[half - 1])
        self._tree = None

    def _repair_block(self, at: int, count: int) -> None:
        """Update a block's maximum and the ranks after `count` removals, or merge it if it has become short."""
        scores, members = self._scores[at], self._members[at]
        if len(scores) < BLOCK_MIN_ENTRIES and self._join(at):
            return
        self._max_scores[at] = scores[-1]
        self._max_members[at] = members[-1]
        if self._tree is not None:
            self._adjust(at, -count)

    def _join(self, at: int) -> bool:
        scores, members = self._scores[at], self._members[at]
        if scores:
            if at + 1 < len(self._scores) and len(scores) + len(self._scores[at + 1]) <= JOINED_MAX_ENTRIES:
                self._scores[at + 1][:0] = scores
                self._members[at + 1][:0] = members
            elif at > 0 and len(scores) + len(self._scores[at - 1]) <= JOINED_MAX_ENTRIES:
                self._scores[at - 1] += scores
                self._members[at - 1] += members
                self._max_scores[at - 1] = scores[-1]
                self._max_members[at - 1] = members[-1]
            else:
                return False
        del self._scores[at], self._members[at], self._max_scores[at], self._max_members[at]
        self._tree = None
        return True

    # Ranks

    def _adjust(self, at: int, change: int) -> None:
        tree = self._tree
        assert tree is not None
        position = at + 1
        while position < len(tree):
            tree[position] += change
            position += position & -position

    def _fenwick_tree(self) -> list[int]:
        tree = self._tree
        if tree is None:
            self._tree = tree = [0, *map(len, self._members)]
            for position in range(1, len(tree)):
                parent = position + (position & -position)
                if parent < len(tree):
                    tree[parent] += tree[position]
        return tree

    def rank(self, position: Position) -> int:
        """Return the number of entries before a position. O(log n)."""
        at, offset = position
        if at == 0:
            return offset
        if at >= len(self._members) - 1:
            return self._size if at == len(self._members) else self._size - len(self._members[at]) + offset
        tree = self._fenwick_tree()
        while at:
            offset += tree[at]
            at &= at - 1
        return offset

    def _locate(self, rank: int) -> Position:
        members = self._members
        if not members or rank < len(members[0]):
            return 0, rank
        from_last = rank - self._size + len(members[-1])
        if from_last >= 0:
            return len(members) - 1, from_last
        tree = self._fenwick_tree()
        at = 0
        step = 1 << (len(tree) - 1).bit_length() - 1
        while step:
            if at + step < len(tree) and tree[at + step] <= rank:
                at += step
                rank -= tree[at]
            step >>= 1
        return at, rank

    # Searching

    def before(self, score: float, member: bytes) -> Position:
        """Return the position of an entry, or where it would be inserted."""
        maxima = self._max_scores
        at = bisect_left(maxima, score)
        if at < len(maxima) and maxima[at] == score:
            at = bisect_left(self._max_members, member, at, bisect_right(maxima, score, at))
        if at == len(maxima):
            return at, 0
        scores = self._scores[at]
        offset = bisect_left(scores, score)
        if scores[offset] == score:
            offset = bisect_left(self._members[at], member, offset, bisect_right(scores, score, offset))
        return at, offset

    def position(self, bound: Bound) -> Position:
        """Return the position of a bound. One without a score assumes that all scores are equal."""
        score, member, inclusive = bound
        bisect = bisect_right if inclusive else bisect_left
        if member is None:
            assert score is not None
            at = bisect(self._max_scores, score)
            return at, bisect(self._scores[at], score) if at < len(self._scores) else 0
        if score is None:
            at = bisect(self._max_members, member)
            return at, bisect(self._members[at], member) if at < len(self._members) else 0
        return self.before(score, member)

    # Reading

    @property
    def has_one_score(self) -> bool:
        return bool(self._scores) and self._scores[0][0] == self._max_scores[-1]

    @property
    def blocks(self) -> Blocks:
        """A read-only view."""
        return self._max_scores, self._scores, self._members

    def ranked(self, start: int, stop: int) -> tuple[list[bytes], list[float]]:
        """Return the members with ranks in [start, stop), and their scores. O(log n + m)."""
        if start >= stop:
            return [], []
        at, offset = self._locate(start)
        count = stop - start
        members, scores = self._members[at][offset : offset + count], self._scores[at][offset : offset + count]
        while len(members) < count:
            at += 1
            scores += self._scores[at][: count - len(members)]
            members += self._members[at][: count - len(members)]
        return members, scores.tolist()

    def _check(self) -> None:
        scores = list(chain.from_iterable(self._scores))
        members = list(chain.from_iterable(self._members))
        pairs = list(zip(scores, members, strict=True))
        assert pairs == sorted(pairs)
        assert len(pairs) == self._size
        assert all(0 < len(block) <= BLOCK_MAX_ENTRIES for block in self._scores)
        assert self._max_scores == [block[-1] for block in self._scores]
        assert self._max_members == [block[-1] for block in self._members]
        for rank in range(0, self._size, max(1, self._size // 50)):
            assert self.rank(self._locate(rank)) == rank
            assert self.rank(self.before(*pairs[rank])) == rank

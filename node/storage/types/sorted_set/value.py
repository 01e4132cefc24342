"""The sorted set type: a mapping from member to score, with an ordered index that is built on demand.

The index is built by the first ordered query, or when the set exceeds `UNORDERED_MAX_ENTRIES`, and is maintained from
then on. Small sets that are never queried by order do not pay for it, and no query has to sort a large set.
"""

from bisect import bisect_left, bisect_right
from itertools import takewhile
from math import isnan
from typing import final

from pyredis_cluster.node.native.binding import overridden_in_c

from ...table import Mapping, copy_mapping, fit_mapping, table_if_large
from .score_index import Bound, ScoreIndex

UNORDERED_MAX_ENTRIES = 1024
"""Larger sets always have an index."""

LINEAR_SEARCH_MAX = 4096
"""Sets up to this size, which includes all packed ones, are searched linearly if their members are out of order."""

LISTPACK = b"listpack"
SKIPLIST = b"skiplist"

Pairs = list[tuple[float, bytes]]
"""Scores with their members."""


@final
class SortedSet:
    """A sorted set. Scores are never NaN.

    Callers may read `scores` directly, but modify it only through methods. The encoding changes from listpack to
    skiplist in `update`, and never back. As in Redis (zzlInsertAt), a listpack stores -0 as 0.
    """

    __slots__ = ("_index", "encoding", "scores")

    def __init__(self, scores: dict[bytes, float] | None = None, encoding: bytes = LISTPACK) -> None:
        self.encoding = LISTPACK if encoding == LISTPACK else SKIPLIST
        if self.encoding is LISTPACK and scores and 0.0 in scores.values():
            scores = {member: score + 0.0 for member, score in scores.items()}
        scores = scores or {}
        self.scores: Mapping[float] = fit_mapping(scores, self.encoding is LISTPACK)
        self._index: ScoreIndex | None = None
        if len(scores) > UNORDERED_MAX_ENTRIES:
            self._index = ScoreIndex(scores)

    @classmethod
    def of(cls, scores: dict[bytes, float], entries_max: int, value_max: int) -> SortedSet:
        """Build a sorted set in the encoding that the listpack limits call for. It takes ownership of `scores`."""
        return cls(scores, LISTPACK if len(scores) <= entries_max and max(map(len, scores)) <= value_max else SKIPLIST)

    @classmethod
    def unordered(cls, scores: dict[bytes, float]) -> SortedSet:
        """Rebuild a packed sorted set, taking ownership of `scores`. O(1)."""
        result = cls.__new__(cls)
        result.encoding = LISTPACK
        result.scores = table_if_large(scores)
        result._index = None
        return result

    def __len__(self) -> int:
        return len(self.scores)

    def __contains__(self, member: object) -> bool:
        return member in self.scores

    def copy(self) -> SortedSet:
        result = SortedSet(None, self.encoding)
        result.scores = copy_mapping(self.scores, self.encoding is LISTPACK)
        result._index = None if self._index is None else self._index.copy()
        return result

    @property
    def index(self) -> ScoreIndex:
        """The ordered index, which is built on first use."""
        index = self._index
        if index is None:
            self._index = index = ScoreIndex(self.scores)
        return index

    @property
    def is_indexed(self) -> bool:
        return self._index is not None

    # Insertion and removal

    @overridden_in_c("sorted_set_put")
    def put(self, member: bytes, score: float) -> float | None:
        """Set a member's score and return the previous one, without converting the encoding. O(log n)."""
        scores = self.scores
        if self.encoding is LISTPACK:
            score += 0.0
        before = scores.get(member)
        scores[member] = score
        if before is None:
            self.scores = table_if_large(scores)
        index = self._index
        if index is None:
            if len(scores) > UNORDERED_MAX_ENTRIES:
                self._index = ScoreIndex(self.scores)
        elif before is None:
            index.insert(member, score)
        elif before != score:
            index.remove(member, before)
            index.insert(member, score)
        if before == score == 0:
            self.scores[member] = before  # 0 equals -0, so keep the old sign
        return before

    @overridden_in_c("sorted_set_remove")
    def remove(self, member: bytes) -> bool:
        """Remove a member and return whether it was present. O(log n)."""
        score = self.scores.pop(member, None)
        if score is None:
            return False
        if self._index is not None:
            self._index.remove(member, score)
        return True

    def remove_ranks(self, start: int, stop: int) -> list[bytes]:
        """Remove and return the members with ranks in [start, stop). O(log n + m)."""
        removed = self.index.remove_ranks(start, stop)
        scores = self.scores
        for member in removed:
            del scores[member]
        return removed

    @overridden_in_c("sorted_set_pop_lowest")
    def pop_lowest(self) -> tuple[bytes, float]:
        """Remove and return the lowest member and its score. The set must not be empty."""
        pair = self.index.pop(0)
        del self.scores[pair[0]]
        return pair

    def pop_highest(self) -> tuple[bytes, float]:
        """Remove and return the highest member and its score. The set must not be empty."""
        pair = self.index.pop(-1)
        del self.scores[pair[0]]
        return pair

    @overridden_in_c("sorted_set_update")
    def update(self, pairs: Pairs, entries_max: int, value_max: int) -> tuple[int, int]:
        """Set scores, given the listpack limits. Return how many members were added, and added or changed."""
        if len(pairs) > entries_max:
            self.encoding = SKIPLIST
        added = changed = 0
        for score, member in pairs:
            may_convert = self.encoding is LISTPACK and member not in self.scores
            if may_convert and (len(self.scores) >= entries_max or len(member) > value_max):
                self.encoding = SKIPLIST
            before = self.put(member, score)
            added += before is None
            changed += before != score
        self.scores = fit_mapping(self.scores, self.encoding is LISTPACK)
        return added, changed

    # Reading

    @overridden_in_c("sorted_set_members")
    def members(self, start: int, stop: int) -> list[bytes]:
        """Return the members with ranks in [start, stop). O(log n + m)."""
        return self.ranked(start, stop)[0]

    @overridden_in_c("sorted_set_ranked")
    def ranked(self, start: int, stop: int) -> tuple[list[bytes], list[float]]:
        """Return the members with ranks in [start, stop), and their scores. O(log n + m)."""
        return self.index.ranked(start, stop)

    @overridden_in_c("sorted_set_count_before")
    def count_before(self, bound: Bound) -> int:
        """Return the number of members before a bound, which is the rank of the next one. O(log n)."""
        score, member, inclusive = bound
        index = self.index
        if score is None and member is not None and not index.has_one_score:
            return self._count_before_unordered(member, inclusive)
        return index.rank(index.position(bound))

    def _count_before_unordered(self, member: bytes, inclusive: bool) -> int:
        """Search members that may be out of order because their scores differ.

        Redis leaves the result unspecified. Here it depends only on the contents, so that replicas get the same.
        """
        if len(self) <= LINEAR_SEARCH_MAX:
            return len([*takewhile(member.__ge__ if inclusive else member.__gt__, self.members(0, len(self)))])
        bisect = bisect_right if inclusive else bisect_left
        return bisect(range(len(self)), member, key=lambda rank: self.members(rank, rank + 1)[0])

    def items(self, start: int = 0, stop: int | None = None) -> list[tuple[bytes, float]]:
        """Return the (member, score) pairs with ranks in [start, stop). O(log n + m)."""
        return list(zip(*self.index.ranked(start, len(self.scores) if stop is None else stop), strict=True))

    def _check(self) -> None:
        assert not any(isnan(score) for score in self.scores.values())
        assert self._index is not None or len(self.scores) <= UNORDERED_MAX_ENTRIES
        if self._index is not None:
            self._index._check()
            assert dict(self.items()) == dict(self.scores.items())
            assert len(self._index) == len(self.scores)

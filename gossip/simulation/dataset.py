"""A model of a node's dataset as a replication history and an offset.

Offsets are functions of time, so write load costs no events. A primary's write rate is piecewise constant, and
a linked replica has the offset that its primary had a moment ago.
"""

from __future__ import annotations

RATE_CHANGES_MAX = 16
"""How many rate changes are remembered. More than this cannot happen within a replica's lag."""


class Branch:
    """A replication history that diverged from `parent` at the offset `fork`.

    Attributes:
        owner: The index of the host that writes it.
        kind: The kind of failover that started it.
        imports: The source history and the slots of each migration into it.
    """

    __slots__ = ("fork", "imports", "kind", "owner", "parent")

    def __init__(self, owner: int, parent: Branch | None = None, fork: int = 0) -> None:
        self.owner = owner
        self.parent = parent
        self.fork = fork
        self.kind = ""
        self.imports: list[tuple[Branch, int]] = []

    def lineage(self) -> list[Branch]:
        """Return this history and its ancestors, newest first."""
        found = [self]
        while (parent := found[-1].parent) is not None:
            found.append(parent)
        return found

    def descends_from(self, other: Branch) -> bool:
        return other in self.lineage()

    def lineage_not_in(self, other: Branch) -> list[Branch]:
        """Return the part of the lineage that `other` does not share, newest first."""
        theirs = set(other.lineage())
        return [own for own in self.lineage() if own not in theirs]

    def divergence_offset(self, other: Branch) -> int | None:
        """Return the offset at which the two histories diverge, or None if they are the same."""
        if self is other:
            return None
        mine: dict[Branch, int | None] = {self: None}
        branch, limit = self, None
        while branch.parent is not None:
            limit = branch.fork if limit is None else min(limit, branch.fork)
            branch = branch.parent
            mine[branch] = limit
        theirs: int | None = None
        at: Branch | None = other
        while at is not None:
            if at in mine:
                limits = [limit for limit in (mine[at], theirs) if limit is not None]
                return min(limits, default=None)
            theirs = at.fork if theirs is None else min(theirs, at.fork)
            at = at.parent
        return 0


class DataSet:
    """A dataset, initially empty, that is at some offset of `branch`."""

    def __init__(self, owner: int) -> None:
        self._owner = owner
        self.branch = Branch(owner)
        self._rate_changes: list[tuple[float, int, float]] = [(0.0, 0, 0.0)]
        self._upstream: DataSet | None = None
        self._lag_ms = 0.0

    def offset_at(self, now_ms: float) -> int:
        upstream = self._upstream
        if upstream is not None:
            return max(self._rate_changes[-1][1], upstream.offset_at(now_ms - self._lag_ms))
        for at_ms, offset, rate in reversed(self._rate_changes):
            if now_ms >= at_ms:
                return offset + int((now_ms - at_ms) * rate)
        return self._rate_changes[0][1]

    def _set_rate(self, now_ms: float, offset: int, rate: float) -> None:
        self._upstream = None
        self._rate_changes.append((now_ms, offset, rate))
        del self._rate_changes[:-RATE_CHANGES_MAX]

    def write(self, now_ms: float, bytes_per_ms: float) -> None:
        """Write at this rate from now on, and stop following a primary."""
        self._set_rate(now_ms, self.offset_at(now_ms), bytes_per_ms)

    def fork(self, now_ms: float) -> None:
        """Start a new history, because this host has been promoted."""
        self._set_rate(now_ms, self.offset_at(now_ms), 0.0)
        self.branch = Branch(self._owner, self.branch, self._rate_changes[-1][1])

    def continues(self, other: DataSet, now_ms: float) -> bool:
        """Return whether this dataset contains all of `other`, so that a partial sync is possible."""
        shared = self.branch.divergence_offset(other.branch)
        mine = self.offset_at(now_ms)
        theirs = other.offset_at(now_ms)
        return theirs <= (mine if shared is None else min(shared, mine))

    def follow(self, upstream: DataSet, lag_ms: float, now_ms: float) -> None:
        """Replicate `upstream` with a lag of `lag_ms` from now on."""
        self._set_rate(now_ms, upstream.offset_at(now_ms - lag_ms), 0.0)
        self.branch = upstream.branch
        self._upstream, self._lag_ms = upstream, lag_ms

    def load(self, branch: Branch, offset: int, now_ms: float) -> None:
        self._set_rate(now_ms, offset, 0.0)
        self.branch = branch

    def clear(self, now_ms: float) -> None:
        self.load(Branch(self._owner), 0, now_ms)

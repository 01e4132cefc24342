"""Every content that any primary has had, as a tree of versions. A shard's history is one path from its root."""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from .contents import Changes, Content, Entry, compare, describe_changes, may_expire_to


@dataclass(eq=False)
class Version:
    """The content of a primary after one change.

    Attributes:
        depth: Its distance from the root, which is empty.
        offset: Its writer's replication offset just after it.
        is_write: Whether a client's write has made the change, unlike expiry or a read that caches its result.
        is_move: Whether a migration has made the change, so that the keys are older than the version.
        is_acknowledged: Whether a client has been sent a reply that reveals it or a descendant.
        was_dropped: Whether a shard's history has ever lost it. It can return with an old file or copy.
    """

    content: Content
    parent: Version | None = None
    changes: Changes = field(default_factory=dict)
    depth: int = 0
    time_s: float = 0
    writer: str = ""
    offset: int = 0
    is_write: bool = False
    is_move: bool = False
    is_acknowledged: bool = False
    was_dropped: bool = False
    children: list[Version] = field(default_factory=list)

    def __post_init__(self) -> None:
        # A read may reveal a very old version. These skew-binary jump pointers find any ancestor in O(log n) steps.
        self._jump: Version = self.parent or self
        if (parent := self.parent) and parent.depth + parent._jump._jump.depth == 2 * parent._jump.depth:
            self._jump = parent._jump._jump

    def __repr__(self) -> str:
        return f"v{self.depth} ({self.writer}, {self.time_s:.4f})" if self.parent else "nothing"

    def ancestors(self) -> Iterator[Version]:
        """Yield this version and all earlier ones, the latest first."""
        version: Version | None = self
        while version is not None:
            yield version
            version = version.parent

    def meet(self, other: Version) -> Version:
        """Return the latest version that both include."""
        first, second = self, other
        while first is not second:
            first, second = (first, second) if first.depth >= second.depth else (second, first)
            assert first.parent is not None
            first = first.parent
        return first

    def includes(self, other: Version) -> bool:
        version = self
        while version.depth > other.depth:
            assert version.parent is not None
            version = version._jump if version._jump.depth >= other.depth else version.parent
        return version is other

    def since(self, ancestor: Version) -> list[Version]:
        """Return the versions after an ancestor, up to this one, the earliest first."""
        return [each for each, _ in zip(self.ancestors(), range(self.depth - ancestor.depth), strict=False)][::-1]

    def is_moving_to(self, content: Content) -> bool:
        """Return whether a content differs from this version only in the keys that one of its children has moved."""
        moves = (child.changes for child in self.children if child.is_move)
        return any(all(entry.key in moved for entry in self.content ^ content) for moved in moves)

    def acknowledge(self) -> None:
        for version in self.ancestors():
            if version.is_acknowledged:
                return
            version.is_acknowledged = True


ROOT = Version(Content(), is_acknowledged=True)

Candidates = Sequence[Version]
"""The versions that a copy may be at, the earliest first. There are several if a content has recurred."""


def _may_expire_to(before: Content, after: Content, now_ms: int) -> bool:
    return all(may_expire_to(*change, now_ms) for change in compare(before, after).values())


class Versions:
    """All versions, by their content.

    Attributes:
        now_ms: The latest Unix time that any node's clock has shown. Whatever was due by then may have expired.
    """

    def __init__(self) -> None:
        self.now_ms = 0
        self._all = [ROOT]
        self._by_content = {ROOT.content: [ROOT]}

    def on_clock(self, unix_ms: int) -> None:
        self.now_ms = max(self.now_ms, unix_ms)

    def add(self, parent: Version, content: Content, *, time_s: float, writer: str) -> Version:
        changes = compare(parent.content, content)
        self._all.append(version := Version(content, parent, changes, parent.depth + 1, time_s, writer))
        self._by_content.setdefault(content, []).append(version)
        parent.children.append(version)
        return version

    def find(self, content: Content, previous: Candidates = ()) -> Candidates:
        """Return the versions with this content, in a list that grows if the content recurs.

        Failing that, return those that it has just left. A replica can stop in the middle of two kinds of change: a
        primary journals an expiry ahead of the command that has noticed it, and imported keys piece by piece.

        Args:
            previous: Where the copy was before its last change. That saves a search for each piece of an import.
        """
        if equal := self._by_content.get(content):
            # The expiry of a key that has just been created leads back to an earlier content.
            later = (version for version in previous if version.depth > equal[-1].depth)
            expiring = [version for version in later if _may_expire_to(version.content, content, self.now_ms)]
            return [*equal, *expiring] if expiring else equal
        return (
            [version for version in previous if version.is_moving_to(content)]
            or self.find_before_expiry(content)
            or [*self._find_before_moves(content)]
        )

    def _find_before_moves(self, content: Content) -> Iterator[Version]:
        """Yield each version that differs from this content only in the keys that one of its children has moved."""
        obstacles: list[Entry] = []  # What rules out one version usually rules out the next, without a comparison.
        for version in self._all:
            if not version.is_move or (parent := version.parent) is None:
                continue
            if any((it in parent.content) != (it in content) and it.key not in version.changes for it in obstacles):
                continue
            if not (obstacles := [it for it in parent.content ^ content if it.key not in version.changes]):
                yield parent

    def find_before_expiry(self, content: Content, *, or_eviction: bool = False) -> Candidates:
        """Return the versions that have this content, or get it as keys expire, or as any with a TTL are evicted."""
        now_ms = sys.maxsize if or_eviction else self.now_ms
        found: list[Version] = []
        obstacles = Content()  # No version with one of these entries can qualify.
        for version in self._all:
            if len(version.content) >= len(content) and obstacles.isdisjoint(version.content):
                obstacles = Content(entry for entry in version.content - content if entry.due_ms > now_ms)
                if not obstacles and _may_expire_to(version.content, content, now_ms):
                    found.append(version)
        return found

    def explain(self, content: Content) -> str:
        """Say how a content differs from the most similar version."""
        nearest = min(reversed(self._all), key=lambda version: len(version.content ^ content))
        return f"compared with {nearest}, {describe_changes(compare(nearest.content, content))}"


class History:
    """The versions that a shard has not lost."""

    def __init__(self) -> None:
        self._path = [ROOT]

    @property
    def head(self) -> Version:
        return self._path[-1]

    @property
    def acknowledged(self) -> Version:
        return next(version for version in reversed(self._path) if version.is_acknowledged)

    def __contains__(self, version: Version) -> bool:
        return version.depth < len(self._path) and self._path[version.depth] is version

    def share_of(self, version: Version) -> Version:
        """Return the latest version of this history that another version includes."""
        return next(each for each in version.ancestors() if each in self)

    def at_least(self, candidates: Candidates) -> Version:
        """Return how much of this history a copy certainly has."""
        return min(map(self.share_of, candidates), key=lambda version: version.depth, default=ROOT)

    def choose_best(self, candidates: Candidates) -> Version:
        """Return the candidate that has most of this history, or else the latest. No key tells them apart."""
        if len(candidates) == 1:
            return candidates[0]
        return max(candidates, key=lambda version: (self.share_of(version).depth, version in self, version.depth))

    def move_to(self, version: Version) -> None:
        shared = self.share_of(version)
        for each in self._path[shared.depth + 1 :]:
            each.was_dropped = True
        self._path[shared.depth + 1 :] = version.since(shared)

"""A parsed query, whose fields and parameters have been resolved. Nodes are compared by identity."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple


class Pattern(NamedTuple):
    """An `fnmatch` pattern, or with a `distance`, a word and the number of edits that are allowed."""

    text: str
    distance: int = 0


class Clause:
    """A clause. Its `weight` multiplies its score."""

    weight = 1.0


class Everything(Clause):
    """Matches all documents."""


@dataclass(eq=False)
class Lookup(Clause):
    """Matches any of some terms and patterns in any of some fields."""

    fields: Sequence[bytes]
    terms: Sequence[str] = ()
    patterns: Sequence[Pattern] = ()


class Words(Lookup):
    """A lookup in TEXT fields: one pattern, or a word followed by its stem and synonyms."""


class Tags(Lookup):
    """A lookup in a TAG field."""


@dataclass(eq=False)
class Group(Clause):
    children: Sequence[Clause]


@dataclass(eq=False)
class Intersection(Group):
    """Matches all children. Unless `slop` is -1, it limits the number of other words between their words."""

    slop: int = -1
    is_ordered: bool = False


class Union(Group):
    """Matches any child, so nothing if it has none."""


class Compound(Union):
    """A term such as `3.11` or `well-kn*`. One child matches it as a single word, and the other matches its parts."""


class Not(Group):
    """Matches what its only child does not."""


class Optional(Group):
    """Matches everything, and adds the score of its only child."""


@dataclass(eq=False)
class NumericRange(Clause):
    field: bytes
    low: float
    high: float
    excludes_low: bool = False
    excludes_high: bool = False


@dataclass(eq=False)
class GeoRadius(Clause):
    field: bytes
    longitude: float
    latitude: float
    radius_m: float


@dataclass(eq=False)
class Missing(Clause):
    field: bytes


@dataclass(eq=False)
class Keys(Clause):
    keys: Sequence[bytes]


@dataclass(eq=False)
class VectorRange(Clause):
    field: bytes
    vector: bytes
    radius: float
    epsilon: float
    distance_name: bytes | None = None


@dataclass
class Knn:
    """Keeps the `count` matches that are nearest to a vector."""

    field: bytes
    vector: bytes
    count: int
    distance_name: bytes
    ef: int
    is_exact: bool = False


class Plan:
    """A whole query.

    Attributes:
        knn: If set, each shard finds its own nearest matches. The coordinator must keep only the `knn.count` with the
            smallest distance and key.
        words: The text clauses that count toward scores.
        expanding: The clauses that have patterns.
        ranges: The vector ranges that yield their distances.
        distance_names: The names of all distances that the query yields.
    """

    def __init__(self, root: Clause, knn: Knn | None) -> None:
        nodes = [*walk(root)]
        self.root = root
        self.knn = knn
        self.words = find_words(root)
        self.expanding = [node for node in nodes if isinstance(node, Lookup) and node.patterns]
        self.ranges = [node for node in nodes if isinstance(node, VectorRange) and node.distance_name]
        self.distance_names = [node.distance_name for node in (knn, *self.ranges) if node and node.distance_name]

    def find_fields(self) -> Iterator[bytes]:
        """Yield the names of the fields that decide what matches."""
        for node in (self.knn, *walk(self.root)):
            if isinstance(node, Lookup):
                yield from node.fields
            elif isinstance(node, NumericRange | GeoRadius | Missing | VectorRange | Knn):
                yield node.field


def walk(node: Clause) -> Iterator[Clause]:
    """Yield a node and its descendants."""
    yield node
    if isinstance(node, Group):
        for child in node.children:
            yield from walk(child)


def find_words(node: Clause) -> list[Words]:
    """Return the text clauses in a node that are not negated."""
    if isinstance(node, Group) and not isinstance(node, Not):
        return [words for child in node.children for words in find_words(child)]
    return [node] if isinstance(node, Words) else []

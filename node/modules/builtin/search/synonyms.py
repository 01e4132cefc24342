"""Synonym groups. They expand queries, so changing them needs no indexing."""

from collections.abc import Iterable

import msgpack

from .analysis import fold_word


class Synonyms:
    """The synonyms of an index. They do not change.

    Attributes:
        groups: The IDs of the groups of each term.
    """

    def __init__(self, groups: dict[str, list[bytes]]) -> None:
        self.groups = groups
        self._members: dict[bytes, list[str]] = {}
        for term, ids in groups.items():
            for group in ids:
                self._members.setdefault(group, []).append(term)

    @classmethod
    def from_bytes(cls, data: bytes, language: str) -> Synonyms:
        """Decode the groups, and fold their terms again, because 0.2.0 stored them only in lower case."""
        groups: dict[str, list[bytes]] = {}
        for term, ids in msgpack.unpackb(data).items():
            folded = fold_word(term, language)
            groups[folded] = [*dict.fromkeys([*groups.get(folded, ()), *ids])]
        return cls(groups)

    def to_bytes(self) -> bytes:
        return bytes(msgpack.packb(self.groups))

    def with_terms(self, group: bytes, terms: Iterable[str]) -> Synonyms:
        """Return a copy in which a group also has these terms."""
        return Synonyms(self.groups | {term: [*dict.fromkeys([*self.groups.get(term, ()), group])] for term in terms})

    def find(self, term: str) -> list[str]:
        """Return the members of a term's groups."""
        return [member for group in self.groups.get(term, ()) for member in self._members[group]]

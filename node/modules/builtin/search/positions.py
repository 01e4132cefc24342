"""The positions of words in a document, for phrases, SLOP and INORDER."""

from bisect import bisect_left
from collections.abc import Mapping, Sequence, Set
from typing import Final

from .analysis import STEM_MARK, stem_term
from .deadline import Deadline
from .index.fields import VALUE_BREAK, TextIndex

_WORDS_PER_CHECK: Final = 256
_VALUE_GAP: Final = 100
"""The distance between two strings of a JSON array."""


class Locator:
    """Finds the words of several clauses. As in Redis, the TEXT fields form one sequence, without the stop words.

    Args:
        clauses: For each clause, its terms in each field.
    """

    def __init__(
        self, texts: Sequence[TextIndex], clauses: Sequence[Mapping[bytes, Set[str]]], deadline: Deadline
    ) -> None:
        self._deadline = deadline
        self.clause_count = len(clauses)
        self._fields: list[tuple[TextIndex, dict[str, list[int]], bool]] = []
        for text in texts:
            owners: dict[str, list[int]] = {}
            for number, clause in deadline.watch(enumerate(clauses)):
                for term in clause.get(text.field.name, ()):
                    owners.setdefault(term, []).append(number)
            self._fields.append((text, owners, any(term.startswith(STEM_MARK) for term in owners)))

    def locate(self, doc_id: int) -> list[list[int]]:
        """Return the ascending positions of each clause that has any."""
        found: list[list[int]] = [[] for _ in range(self.clause_count)]
        position = 0
        for text, owners, has_stems in self._fields:
            language, words = text.read_words(doc_id)
            for count, word in enumerate(words):
                position += _VALUE_GAP - 1 if word == VALUE_BREAK else 1
                if not count % _WORDS_PER_CHECK:
                    self._deadline.check()
                for number in owners.get(word, ()):
                    found[number].append(position)
                if has_stems and language and (term := stem_term(word, language)):
                    for number in owners.get(term, ()):
                        found[number].append(position)
        return [positions for positions in found if positions]


def measure_slop(clauses: Sequence[list[int]], deadline: Deadline, *, is_ordered: bool) -> int | None:
    """Return the fewest other words in a span that has a position of each clause, or None if there is no such span."""
    if len(clauses) < 2:
        return 0
    spans = []
    for start in clauses[0] if is_ordered else set().union(*clauses):
        deadline.check()
        end = start - 1
        for positions in clauses:
            found = bisect_left(positions, end + 1 if is_ordered else start)
            if found == len(positions):
                break
            end = max(end, positions[found])
        else:
            spans.append(end - start + 1)
    return max(min(spans) - len(clauses), 0) if spans else None

"""The positions of words in a document, for phrases, SLOP and INORDER."""

from bisect import bisect_left
from collections.abc import Mapping, Sequence, Set
from typing import Final

from .deadline import Deadline
from .index.fields import VALUE_BREAK, WORD_BREAK, TextIndex

_WORDS_PER_CHECK: Final = 256
_SEARCHED_CHARACTERS_MAX: Final = 1 << 18
"""A longer text is read word by word, which can stop at the deadline."""
_SEARCHED_WORDS_MAX: Final = 16
"""Searching a text for more words than this is slower than reading all of its words."""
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
        self._texts = texts
        self._clauses = clauses
        self._owners: dict[tuple[TextIndex, str], dict[str, list[int]]] = {}
        """For a field and a language, the numbers of the clauses that each word matches."""

    def locate(self, doc_id: int) -> list[list[int]]:
        """Return the ascending positions of each clause that has any."""
        found: list[list[int]] = [[] for _ in self._clauses]
        start, previous = 0, ""
        for text in self._texts:
            if sequence := text.sequences.get(doc_id):
                self._deadline.check()
                if previous:
                    start += previous.count(WORD_BREAK) - 1 + previous.count(VALUE_BREAK) * (_VALUE_GAP - 2)
                key = text, sequence[: sequence.index(WORD_BREAK)]
                if (owners := self._owners.get(key)) is None:
                    owners = self._owners[key] = self._find_owners(*key)
                if max(len(owners), len(found)) <= _SEARCHED_WORDS_MAX and len(sequence) <= _SEARCHED_CHARACTERS_MAX:
                    _search_words(sequence, start, owners, found)
                else:
                    self._read_words(sequence, start, owners, found)
                previous = sequence
        return [*filter(None, found)]

    def _find_owners(self, text: TextIndex, language: str) -> dict[str, list[int]]:
        owners: dict[str, list[int]] = {}
        for number, clause in self._deadline.watch(enumerate(self._clauses)):
            for word in text.list_words(clause.get(text.field.name, ()), language):
                owners.setdefault(word, []).append(number)
        return owners

    def _read_words(self, sequence: str, position: int, owners: dict[str, list[int]], found: list[list[int]]) -> None:
        for count, word in enumerate(sequence.split(WORD_BREAK)[1:-1]):
            position += _VALUE_GAP - 1 if word == VALUE_BREAK else 1
            if not count % _WORDS_PER_CHECK:
                self._deadline.check()
            if word in owners:
                for number in owners[word]:
                    found[number].append(position)


def _search_words(sequence: str, position: int, owners: dict[str, list[int]], found: list[list[int]]) -> None:
    hits = {}
    for word, numbers in owners.items():
        needle, offset = f"{WORD_BREAK}{word}{WORD_BREAK}", 0
        while offset := sequence.find(needle, offset) + 1:
            hits[offset] = numbers
    previous, has_values = 0, VALUE_BREAK in sequence
    for offset in sorted(hits):
        position += sequence.count(WORD_BREAK, previous, offset)
        if has_values:
            position += sequence.count(VALUE_BREAK, previous, offset) * (_VALUE_GAP - 2)
        previous = offset
        for number in hits[offset]:
            found[number].append(position)


def measure_slop(clauses: Sequence[list[int]], deadline: Deadline, *, is_ordered: bool) -> int | None:
    """Return the fewest other words in a span that has a position of each clause, or None if there is no such span."""
    if len(clauses) < 2:
        return 0
    if len(clauses) == 2:
        deadline.check()
        return _measure_gap(clauses[0], clauses[1], is_ordered=is_ordered)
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


def _measure_gap(first: list[int], second: list[int], *, is_ordered: bool) -> int | None:
    distances = []
    for position in first:
        after = bisect_left(second, position + 1)
        if after < len(second):
            distances.append(second[after] - position)
        if after and not is_ordered:
            distances.append(position - second[after - 1] or 1)
    return min(distances) - 1 if distances else None

"""Finding the terms that match a pattern."""

import fnmatch
import re
import sys
from collections.abc import Iterator
from typing import Final

from sortedcontainers import SortedList

from ..deadline import Deadline
from ..query.plan import Pattern

_BATCH_SIZE: Final = 1024


def expand_pattern(terms: SortedList[str], pattern: Pattern, deadline: Deadline) -> Iterator[str]:
    """Yield the matching terms in ascending order."""
    if pattern.distance:
        yield from _find_similar(terms, pattern.text, pattern.distance, deadline)
        return
    prefix = re.split(r"[*?[]", pattern.text, maxsplit=1)[0]
    start, end = terms.bisect_left(prefix), _skip_prefix(terms, prefix)
    is_match = None if pattern.text == prefix + "*" else re.compile(fnmatch.translate(pattern.text)).match
    for position in deadline.watch(range(start, end, _BATCH_SIZE)):
        batch = terms[position : min(position + _BATCH_SIZE, end)]
        yield from filter(is_match, batch) if is_match else batch


def _skip_prefix(terms: SortedList[str], prefix: str) -> int:
    """Return the position after the terms that have a prefix."""
    prefix = prefix.rstrip(chr(sys.maxunicode))
    return terms.bisect_left(prefix[:-1] + chr(ord(prefix[-1]) + 1)) if prefix else len(terms)


def _find_similar(terms: SortedList[str], word: str, distance: int, deadline: Deadline) -> Iterator[str]:
    """Run a Levenshtein automaton over the terms, as if they were a trie.

    A state has a bit set for each number of edits. Its bit N says that the input can become `word[:N]` with that many.
    """
    masks: dict[str, int] = {}
    for length, character in enumerate(word, 1):
        masks[character] = masks.get(character, 0) | 1 << length
    valid = (2 << len(word)) - 1
    states = [[(2 << edits) - 1 & valid for edits in range(distance + 1)]]
    position, previous = 0, ""
    while position < len(terms):
        deadline.check()
        term = terms[position]
        while not term.startswith(previous[: len(states) - 1]):
            states.pop()
        previous = term
        for character in term[len(states) - 1 :]:
            state = _advance(states[-1], masks.get(character, 0), valid)
            if not state[-1]:
                position = _skip_prefix(terms, term[: len(states)])
                break
            states.append(state)
        else:
            position += 1
            if states[-1][-1] >> len(word):
                yield term


def _advance(state: list[int], mask: int, valid: int) -> list[int]:
    result, edited = [], 0
    for before in state:
        after = (before << 1 & mask | edited) & valid
        edited = before | before << 1 | after << 1  # An insertion, a substitution or a deletion
        result.append(after)
    return result

"""The text statistics that shards exchange. They are integers, so that their sums are exact."""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from pyredis_cluster.node.modules.api import CommandError


class Statistics(NamedTuple):
    """What scores depend on, apart from the document itself.

    Attributes:
        documents: The number of documents.
        words: The number of words in each TEXT field.
        frequencies: The number of documents that have each of a query's terms.
    """

    documents: int
    words: Sequence[int]
    frequencies: dict[str, int]

    @staticmethod
    def merge(parts: Sequence[Statistics]) -> Statistics:
        frequencies: Counter[str] = Counter()
        for part in parts:
            frequencies.update(part.frequencies)
        words = [sum(counts) for counts in zip(*(part.words for part in parts), strict=True)]
        return Statistics(sum(part.documents for part in parts), words, dict(frequencies))


def check_expansions(count: int, limit: int) -> None:
    """Raise CommandError if the patterns of a clause match too many terms."""
    if count > limit:
        raise CommandError(f"A pattern matches more than {limit} terms: make it longer, or raise search.max-expansions")

"""A shard's part of a query: its matches, with their scores, distances and fields."""

import heapq
from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import chain
from typing import Any

import numpy as np
from pyredis_cluster.node.modules.api import Context, encode_text
from pyredis_cluster.node.modules.builtin.vectors import Array
from pyroaring import BitMap

from . import catalog
from .base import INDEXES
from .deadline import Deadline
from .documents import Document
from .index.storage import to_array
from .matching import Matcher
from .query.parser import parse_query
from .query.plan import Plan
from .query.request import Query
from .scoring import measure_statistics, score_documents


class Matches:
    """The documents in the caller's slots that match a query. It is valid until the shard function returns.

    The sequences are parallel, in no particular order. A row is a position in them.

    Attributes:
        deadline: The query's time limit, which any long loop over the matches must check.
        distances: The vector distances by their names. A match has None for a range that it is not in.
    """

    def __init__(self, matcher: Matcher) -> None:
        self.matcher = matcher
        self.index = matcher.index
        self.schema = matcher.index.schema
        self.query = matcher.query
        self.plan = matcher.plan
        self.deadline = matcher.deadline
        self._found: BitMap = matcher.run()
        self.distances = {name: [*map(values.get, self._found)] for name, values in matcher.distances.items()}

    def __len__(self) -> int:
        return len(self._found)

    @cached_property
    def ids(self) -> Array:
        return to_array(self._found)

    @cached_property
    def keys(self) -> list[bytes]:
        return self.index.find_keys(self._found)

    @cached_property
    def scores(self) -> Array:
        """A numpy array. The query must have been prepared with `is_scored`."""
        return score_documents(self.matcher, self._found, self.ids)

    def read(self, key: bytes) -> Document:
        """Return the document of a match, and check the deadline."""
        self.deadline.check()
        return self.index.read(key)

    def select_lowest(self, values: Array, count: int) -> list[int]:
        """Return the `count` rows with the lowest value and key, in no particular order. NaN is the highest value."""
        if not 0 < count < len(values):
            return [*range(min(count, len(values)))]
        limit = np.partition(values, count - 1)[count - 1]
        is_tied = np.isnan(values) if np.isnan(limit) else values == limit
        rows: list[int] = np.flatnonzero(~is_tied if np.isnan(limit) else values < limit).tolist()
        keys = heapq.nsmallest(count - len(rows), self.index.find_keys(self.ids[is_tied].tolist()))
        return rows + [self._found.rank(self.index.ids[key]) - 1 for key in keys]


def _create_matcher(context: Context, packed: Sequence[Any], fields: Iterable[bytes | None] = ()) -> Matcher:
    query = Query(*packed)
    schema = catalog.resolve(context, query.index)
    plan = getattr(packed, "plan", None) or parse_query(schema, query, catalog.read_synonyms(context, schema))
    index = INDEXES.get(context)[schema.name].open(chain(plan.find_fields(), fields), can_wait=context.can_wait)
    return Matcher(index, index.select_slots(context.slots), query, plan, Deadline(query.timeout_ms))


def find_matches(context: Context, packed: Sequence[Any], fields: Iterable[bytes | None]) -> Matches:
    """Check the caller's permissions, and run a prepared `Query.pack()` in a shard function.

    Args:
        fields: The attributes that the caller will read from the index, such as one to sort by.

    Raises:
        NotReadyError: If the index is incomplete.
    """
    return Matches(_create_matcher(context, packed, fields))


def measure_terms(context: Context, packed: Sequence[Any]) -> tuple[Any, list[list[bytes]]]:
    """Return this shard's statistics for a query, and the terms that each clause's patterns match."""
    matcher = _create_matcher(context, packed)
    expansions = [[*map(encode_text, matcher.expand(node))] for node in matcher.plan.expanding]
    return tuple(measure_statistics(matcher)), expansions


def find_top_score(context: Context, packed: Sequence[Any]) -> float:
    """Return the highest score without the KNN clause, whose matches on a shard depend on the number of shards."""
    matcher = _create_matcher(context, packed)
    matcher.plan = Plan(matcher.plan.root, None)
    return float(Matches(matcher).scores.max(initial=0))

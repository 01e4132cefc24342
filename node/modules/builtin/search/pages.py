"""A shard's part of FT.SEARCH: choosing its best matches, and loading their fields."""

import heapq
import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import repeat
from operator import itemgetter
from typing import Any, Final

import numpy as np
from pyredis_cluster.node.modules.api import CommandError, Context, check_reply_size
from pyredis_cluster.node.modules.builtin.vectors import Array

from .documents import Document
from .highlighting import Highlight, MarkedText, Summary
from .index.fields import NumericIndex
from .index.index import to_sort_key
from .schema import TEXT
from .shard import Matches, find_matches

CONTENT_BYTES_MAX: Final = 256 << 20
_SORTED_EXCESS_MAX: Final = 40
"""Sorting this many surplus matches is faster than discarding them first."""

Hit = list[Any]
"""A match as shards send it. It has these elements, and lacks the last two unless they were asked for."""
KEY, SCORE, DISTANCE, SORT_VALUE, ROW, FIELDS, PAYLOAD = range(7)


@dataclass
class Page:
    """Which matches FT.SEARCH returns, and how. `Page(*page.pack())` is an equal page.

    Attributes:
        returned: The fields of RETURN by their names in the reply, or None for all.
        is_final: Whether the shard has all matches, and so can apply the offset itself.
    """

    offset: int = 0
    count: int = 10
    sort_by: bytes | None = None
    is_descending: bool = False
    has_content: bool = True
    has_scores: bool = False
    has_payloads: bool = False
    has_sort_keys: bool = False
    returned: dict[bytes, bytes] | None = None
    highlight: Sequence[Any] | None = None
    summary: Sequence[Any] | None = None
    is_final: bool = False

    def pack(self) -> list[Any]:
        return [*vars(self).values()]

    @property
    def is_scored(self) -> bool:
        return self.count > 0 and (self.has_scores or self.sort_by is None)

    def select(self, hits: list[Hit]) -> list[Hit]:
        """Return the hits of the page in order. Those without a value to sort by are last, and ties go by key."""
        if self.sort_by is None:
            hits = sorted(hits, key=lambda hit: (-hit[SCORE], hit[DISTANCE], hit[KEY]))
        else:
            hits = sorted(hits, key=itemgetter(KEY))
            present = [hit for hit in hits if hit[SORT_VALUE] is not None]
            present.sort(key=itemgetter(SORT_VALUE), reverse=self.is_descending)
            hits = present + [hit for hit in hits if hit[SORT_VALUE] is None]
        return hits[self.offset : self.offset + self.count]


def find_page(context: Context, query: Sequence[Any], page: Page) -> tuple[int, list[Hit]]:
    """Return the number of matches, and those that can be on the page."""
    matches = find_matches(context, query, [page.sort_by])
    if not page.count or not matches:
        return len(matches), []
    hits = _find_hits(matches, page)
    if page.is_final:
        hits = page.select(hits)
    if page.has_content or page.has_payloads:
        loader = _Loader(matches, page)
        for hit in hits:
            hit += loader.load(hit[KEY], hit[ROW])
    return len(matches), hits


def _find_hits(matches: Matches, page: Page) -> list[Hit]:
    knn, limit = matches.plan.knn, page.offset + page.count
    values = None if page.sort_by is None else _read_sort_values(matches, page.sort_by)
    rows: Sequence[int]
    if knn or len(matches) <= limit + _SORTED_EXCESS_MAX * page.is_final:
        rows, keys = range(len(matches)), matches.keys  # Only the coordinator knows which neighbors remain.
    else:
        ranks = -matches.scores if values is None else _rank(values, limit, page.is_descending)
        rows = matches.select_lowest(ranks, limit)
        keys = matches.index.find_keys(matches.ids[rows].tolist())
    scores = map(matches.scores.item, rows) if page.is_scored else repeat(0.0)
    distances = matches.distances[knn.distance_name] if knn else repeat(0.0)
    sort_values = repeat(None) if values is None else [_get_sort_value(values, row) for row in rows]
    return [*map(list, zip(keys, scores, distances, sort_values, rows, strict=False))]


def _read_sort_values(matches: Matches, name: bytes) -> Array | list[Any]:
    """Return an array of numbers in which NaN is a missing value, or a list in which None is."""
    if name in matches.distances:
        return matches.distances[name]
    values = matches.index.fields[name]
    if isinstance(values, NumericIndex):
        return values.read_first(matches.ids)
    if "SORTABLE" in values.field.flags:
        return [*map(values.sort_keys.get, matches.ids.tolist())]
    return [to_sort_key(values.field, matches.read(key).find(values.field.path)) for key in matches.keys]


def _get_sort_value(values: Array | list[Any], row: int) -> Any:
    if isinstance(values, list):
        return values[row]
    return None if math.isnan(number := values.item(row)) else number


def _rank(values: Array | list[Any], limit: int, is_descending: bool) -> Array:
    """Return numbers that are lowest for the first `limit` values in the order."""
    if not isinstance(values, list):
        return -values if is_descending else values
    best = (heapq.nlargest if is_descending else heapq.nsmallest)(limit, set(values) - {None})
    ranks = {value: rank for rank, value in enumerate(best)}
    return np.array([ranks.get(value, limit) for value in values])


class _Loader:
    def __init__(self, matches: Matches, page: Page) -> None:
        self._matches = matches
        self._page = page
        self._size_bytes = self._earlier_bytes = 0
        self._named = page.returned or {name: name for name in (*matches.distances, page.sort_by) if name is not None}
        self._terms = matches.matcher.collect_terms(matches.plan.root) if page.highlight or page.summary else None
        self._needs_document = (
            page.has_payloads or page.returned is None or not matches.distances.keys() >= {*page.returned.values()}
        )

    def load(self, key: bytes, row: int) -> tuple[dict[bytes, bytes], bytes | None]:
        """Return the fields and the payload of a match."""
        matches, page = self._matches, self._page
        if not page.is_final:  # The earlier matches may not be in the reply.
            self._earlier_bytes = self._size_bytes
        document = matches.read(key) if self._needs_document else None
        fields = {}
        if page.has_content:
            for name, source in self._named.items():
                if (value := self._load_field(document, row, source)) is not None:
                    fields[name] = value
                    self._count_bytes(len(name) + len(value))
            if document and page.returned is None:
                stored = self._load_all(document)
                fields = fields | stored | fields if fields else stored  # The named ones come first, and win.
        if document is None or not page.has_payloads:
            return fields, None
        payload = document.read(matches.schema.payload_field)
        self._count_bytes(len(payload or b""))
        return fields, payload

    def _load_field(self, document: Document | None, row: int, source: bytes) -> bytes | None:
        matches = self._matches
        if document is None or source in matches.distances:
            distance = matches.distances[source][row]
            return None if distance is None else b"%.12g" % distance
        matches.deadline.check()
        value = document.load(source, matches.query.dialect)
        return self._mark(document, source, value) if value and self._terms is not None else value

    def _load_all(self, document: Document) -> dict[bytes, bytes]:
        fields = document.load_all(self._matches.query.dialect)
        if self._terms is not None:
            names = {
                field.path: field.name for field in reversed(self._matches.schema.fields.values()) if field.type == TEXT
            }
            fields = {path: self._mark(document, names.get(path, path), value) for path, value in fields.items()}
        self._count_bytes(sum(map(len, [*fields, *fields.values()])))
        return fields

    def _mark(self, document: Document, name: bytes, value: bytes) -> bytes:
        schema, page = self._matches.schema, self._page
        if self._terms is None or name not in schema.text_fields:
            return value
        highlight = Highlight(*page.highlight) if page.highlight else None
        summary = Summary(*page.summary) if page.summary else None
        terms, is_stemmed = self._terms.get(name, set()), "NOSTEM" not in schema.fields[name].flags
        return MarkedText(value, terms, document.language, self._matches.deadline, is_stemmed=is_stemmed).render(
            highlight if highlight and name in (highlight.fields or schema.text_fields) else None,
            summary if summary and name in (summary.fields or schema.text_fields) else None,
        )

    def _count_bytes(self, size_bytes: int) -> None:
        self._size_bytes += size_bytes
        check_reply_size(self._size_bytes - self._earlier_bytes)
        if self._size_bytes > CONTENT_BYTES_MAX:
            raise CommandError(f"The results are larger than {CONTENT_BYTES_MAX} bytes: use LIMIT or RETURN")

"""The index of each type of field."""

import string
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, Final

import numpy as np
from pyredis_cluster.node.modules.api import CommandError, decode_text, encode_text, parse_float
from pyredis_cluster.node.modules.builtin.vectors import (
    Array,
    HnswOptions,
    InvalidVectorError,
    VectorIndex,
    VectorSpace,
)
from pyredis_cluster.node.modules.builtin.vectors.column import Column
from pyroaring import BitMap
from sortedcontainers import SortedList

from .. import geo
from ..analysis import STEM_MARK, fold_words, stem_term
from ..documents import VALUE_OVERHEAD_BYTES
from ..query.plan import GeoRadius, Knn, NumericRange, VectorRange
from ..schema import GEO, NUMERIC, TAG, TEXT, VECTOR, Field, Schema
from .storage import Postings, Rows, store, to_array, to_bitmap

VALUE_BREAK: Final = "\x01"
"""Stands between the words of two strings in a JSON array."""
WORD_BREAK: Final = "\x00"
_LINK_BYTES: Final = 4

_TagValues = bytes | tuple[str, ...]
"""The single string of a TAG field, or else the strings that its JSON values stand for."""


class FieldIndex(ABC):
    """The values of one field in all documents.

    Attributes:
        missing: The documents that lack the field, if it has INDEXMISSING.
        sort_keys: The first value of each document, if the field is SORTABLE and not NUMERIC.
    """

    def __init__(self, schema: Schema, field: Field) -> None:
        self.field = field
        self.missing = BitMap()
        self.sort_keys: dict[int, bytes] = {}

    @property
    @abstractmethod
    def native_bytes(self) -> int:
        """The memory that neither Python nor a `VectorIndex` accounts for."""

    @abstractmethod
    def parse(self, values: list[Any], language: str) -> Sequence[Any]:
        """Convert the result of `Document.find` for `set`, or raise CommandError."""

    @abstractmethod
    def set(self, doc_id: int, parsed: Any) -> None:
        """Replace a document's values. An empty sequence removes them."""

    def weigh(self, values: list[Any]) -> int:
        """Return what the result of `Document.find` counts in an `IndexingBudget`."""
        size_bytes = 0
        for value in values:
            for each in value if type(value) is list else (value,):
                size_bytes += VALUE_OVERHEAD_BYTES + (len(each) if type(each) in (bytes, str) else 0)
        return size_bytes

    def _type_error(self) -> CommandError:
        return CommandError(f"Invalid JSON type for the {self.field.type} field `{decode_text(self.field.name)}`")

    def _to_string(self, value: Any) -> str:
        if isinstance(value, bytes):
            return decode_text(value)
        if not isinstance(value, str):
            raise self._type_error()
        return value


def flatten(values: list[Any]) -> list[Any]:
    """Replace JSON arrays with their elements, and drop nulls."""
    return [each for value in values for each in (value if type(value) is list else (value,)) if each is not None]


class TermIndex(FieldIndex):
    """An inverted index.

    Attributes:
        vocabulary: The terms that patterns can match.
    """

    def __init__(self, schema: Schema, field: Field) -> None:
        super().__init__(schema, field)
        self.postings = Postings()
        self.vocabulary: SortedList[str] = SortedList()
        self._indexes_empty = "INDEXEMPTY" in field.flags

    @property
    def native_bytes(self) -> int:
        return self.postings.native_bytes


class TagIndex(TermIndex):
    def __init__(self, schema: Schema, field: Field) -> None:
        super().__init__(schema, field)
        self._values: dict[int, _TagValues] = {}

    def parse(self, values: list[Any], language: str) -> _TagValues:
        texts = tuple(str(each).lower() if type(each) is bool else self._to_string(each) for each in flatten(values))
        if "NOINDEX" in self.field.flags:
            return ()
        return encode_text(texts[0]) if len(values) == 1 and isinstance(values[0], bytes | str) else texts

    def set(self, doc_id: int, parsed: _TagValues) -> None:
        if parsed == self._values.get(doc_id, ()):
            return
        for tag in self.postings.remove(doc_id, self._split(self._values.pop(doc_id, ()))):
            self.vocabulary.remove(tag)
        for tag in self.postings.add(doc_id, self._split(parsed)):
            self.vocabulary.add(tag)
        if parsed != ():
            self._values[doc_id] = parsed

    def _split(self, values: _TagValues) -> Collection[str]:
        tags: Sequence[str] = [decode_text(values)] if isinstance(values, bytes) else values
        if separator := self.field.separator:
            tags = [tag.strip(string.whitespace) for text in tags for tag in text.split(separator)]
        return {self.field.fold_case(tag) for tag in tags if tag or self._indexes_empty}

    def read_strings(self, ids: list[int]) -> list[bytes | None]:
        """Return each document's value as it is stored, or None unless that is one indexed string."""
        return [value if isinstance(value, bytes) else None for value in map(self._values.get, ids)]


class TextIndex(TermIndex):
    """Indexes each word, and also its stem if that differs.

    Attributes:
        lengths: The number of words in each document.
        word_count: Their sum.
        sequences: The language in which each document is stemmed, or "", and its words, each before a `WORD_BREAK`.
            They give the positions of terms, and what to remove.
        position_bytes: Their approximate size.
    """

    def __init__(self, schema: Schema, field: Field) -> None:
        super().__init__(schema, field)
        self.lengths = Column(np.uint32)
        self.word_count = self.position_bytes = 0
        self._stop_words = schema.stop_words
        self._counts_repeats = "NOFREQS" not in schema.flags
        self.sequences: dict[int, str] = {}
        self._inflections: dict[str, dict[str, tuple[str, ...]]] = {}
        """For each language, the words of each stem's term."""
        self._repeats: list[Postings] = []
        """Element N has the documents in which the number of a term's repetitions has bit N set."""

    @property
    def native_bytes(self) -> int:
        return sum(each.native_bytes for each in (self.postings, *self._repeats)) + self.lengths.array.nbytes

    def parse(self, values: list[Any], language: str) -> str:
        words: list[str] = []
        for text in map(self._to_string, flatten(values)):
            if words:
                words.append(VALUE_BREAK)
            folded = [word for word in fold_words(text, language) if word not in self._stop_words]
            words += [""] if self._indexes_empty and not text else folded
        if not words or "NOINDEX" in self.field.flags:
            return ""
        return WORD_BREAK.join(["" if "NOSTEM" in self.field.flags else language, *words, ""])

    def set(self, doc_id: int, parsed: str) -> None:
        self.lengths.reserve(doc_id + 1)
        if parsed == self.sequences.get(doc_id):
            return
        if doc_id in self.sequences:
            self._remove(doc_id)
        if parsed:
            self.sequences[doc_id] = parsed
            self._add(doc_id)

    def _add(self, doc_id: int) -> None:
        language, counts = self.count_words(doc_id)
        length = counts.total()
        inflections = self._inflections.setdefault(language, {})
        for word, term in _add_stems(counts, language):
            if word not in (known := inflections.get(term, ())):
                inflections[term] = (*known, word)
        for term in filter(_is_word, self.postings.add(doc_id, counts)):
            self.vocabulary.add(term)
        for postings, terms in self._split_repeats(counts):
            postings.add(doc_id, terms)
        self.lengths.array[doc_id] = length
        self.word_count += length
        self.position_bytes += len(self.sequences[doc_id])

    def _remove(self, doc_id: int) -> None:
        language, counts = self.count_words(doc_id)
        length = counts.total()
        _add_stems(counts, language)
        for term in filter(_is_word, self.postings.remove(doc_id, counts)):
            self.vocabulary.remove(term)
            self._remove_inflection(term)
        for postings, terms in self._split_repeats(counts):
            postings.remove(doc_id, terms)
        self.lengths.array[doc_id] = 0
        self.word_count -= length
        self.position_bytes -= len(self.sequences.pop(doc_id))

    def _remove_inflection(self, word: str) -> None:
        for language, inflections in self._inflections.items():
            term = language and stem_term(word, language)
            if term and (others := tuple(each for each in inflections.pop(term, ()) if each != word)):
                inflections[term] = others

    def _split_repeats(self, counts: Counter[str]) -> Iterator[tuple[Postings, list[str]]]:
        repeats = {term: count - 1 for term, count in counts.items() if count > 1} if self._counts_repeats else {}
        for bit in range(max(repeats.values(), default=0).bit_length()):
            if bit == len(self._repeats):
                self._repeats.append(Postings())
            yield self._repeats[bit], [term for term, count in repeats.items() if count >> bit & 1]

    def count_words(self, doc_id: int) -> tuple[str, Counter[str]]:
        """Return the language in which a document is stemmed, or "", and the frequencies of its words."""
        language, *words, _ = self.sequences.get(doc_id, WORD_BREAK).split(WORD_BREAK)
        counts = Counter(words)
        counts.pop(VALUE_BREAK, 0)
        return language, counts

    def list_words(self, terms: Iterable[str], language: str) -> Collection[str]:
        """Return the words that are indexed under some terms in the documents of a language."""
        inflections = self._inflections[language]
        return {word for term in terms if term in self.postings for word in inflections.get(term, (term,))}

    def find_frequencies(self, term: str) -> list[tuple[BitMap, int]]:
        """Return sets of documents with numbers. A term's frequency is the sum for the sets that a document is in."""
        if term not in self.postings:
            return []
        repeats = [(each.get(term), 1 << bit) for bit, each in enumerate(self._repeats) if term in each]
        return [(self.postings.get(term), 1), *repeats]


def _add_stems(counts: Counter[str], language: str) -> list[tuple[str, str]]:
    """Add the frequencies of stems to those of words. Return the words that have a stem, each with its term."""
    stems = [(word, term) for word in counts if (term := stem_term(word, language))] if language else []
    for word, term in stems:
        counts[term] = counts.get(term, 0) + counts[word]
    return stems


def find_top_frequency(texts: Sequence[TextIndex], doc_id: int) -> float:
    """Return the weighted frequency of a document's most frequent word."""
    frequencies: dict[str, float] = {}
    for text in texts:
        for word, count in text.count_words(doc_id)[1].items():
            frequencies[word] = frequencies.get(word, 0) + count * text.field.weight
    return max(frequencies.values(), default=0)


def _is_word(term: str) -> bool:
    return term[:1] > STEM_MARK


class _ColumnIndex(FieldIndex):
    """Values in an array, which queries scan. A free row is NaN."""

    _ROW_SHAPE: tuple[int, ...] = ()

    def __init__(self, schema: Schema, field: Field) -> None:
        super().__init__(schema, field)
        self._rows = Rows()
        self._values = Column(np.float64, *self._ROW_SHAPE)

    @property
    def native_bytes(self) -> int:
        return self._rows.native_bytes + self._values.array.nbytes

    def set(self, doc_id: int, parsed: Sequence[Any]) -> None:
        rows, released = self._rows.resize(doc_id, len(parsed))
        for row in released:
            self._values.array[row] = np.nan
        for row, value in zip(rows, parsed, strict=True):
            store(self._values, row, value)

    def _read(self, candidates: BitMap) -> tuple[Array, Array]:
        """Return searchable values and their documents, including at least those of the candidates."""
        rows: Array | slice = slice(0 if "NOINDEX" in self.field.flags else self._rows.length)
        if isinstance(rows, slice) and self._rows.is_single_valued and len(candidates) < rows.stop // 16:
            rows = self._rows.find_all(to_array(candidates))
        return self._values.array[rows], self._rows.owners.array[rows]


class NumericIndex(_ColumnIndex):
    def parse(self, values: list[Any], language: str) -> list[float]:
        return [*map(self._to_number, flatten(values))]

    def _to_number(self, value: Any) -> float:
        if isinstance(value, bytes):
            return parse_float(value, f"Invalid numeric value: '{decode_text(value[:64])}'")
        if type(value) is bool or not isinstance(value, int | float):
            raise self._type_error()
        return float(value)

    def find(self, node: NumericRange, candidates: BitMap) -> BitMap:
        values, owners = self._read(candidates)
        is_above = values > node.low if node.excludes_low else values >= node.low
        is_below = values < node.high if node.excludes_high else values <= node.high
        return to_bitmap(owners[is_above & is_below]) & candidates

    def read_first(self, ids: Array) -> Array:
        """Return the first value of each document, or NaN."""
        rows = self._rows.find_first(ids)
        values = np.full(len(ids), np.nan)
        values[rows >= 0] = self._values.array[rows[rows >= 0]]
        return values


class GeoIndex(_ColumnIndex):
    _ROW_SHAPE = (2,)

    def parse(self, values: list[Any], language: str) -> list[tuple[float, float]]:
        return [geo.parse_point(encode_text(self._to_string(value))) for value in flatten(values)]

    def find(self, node: GeoRadius, candidates: BitMap) -> BitMap:
        points, owners = self._read(candidates)
        return to_bitmap(owners[geo.select_within(points, node.longitude, node.latitude, node.radius_m)]) & candidates


class VectorFieldIndex(FieldIndex):
    """A document's distance is that of its nearest vector. `candidates` of None stands for all documents."""

    def __init__(self, schema: Schema, field: Field) -> None:
        super().__init__(schema, field)
        options = field.vector
        hnsw = HnswOptions(options.m, options.ef_construction) if options.algorithm == "HNSW" else None
        self._space = VectorSpace(options.dimensions, options.type, options.metric)
        self._rows = Rows()
        self.vectors = VectorIndex(self._space, hnsw)

    @property
    def native_bytes(self) -> int:
        return self._rows.native_bytes

    def parse(self, values: list[Any], language: str) -> list[Array]:
        return [self._to_vector(value) for value in values if value is not None]

    def weigh(self, values: list[Any]) -> int:
        options = self.field.vector
        links_bytes = _LINK_BYTES * 2 * options.m if options.algorithm == "HNSW" else 0
        return len(values) * (VALUE_OVERHEAD_BYTES + self._space.vector_bytes + links_bytes)

    def _to_vector(self, value: Any) -> Array:
        if isinstance(value, bytes):
            return self._space.from_bytes(value)
        if not isinstance(value, list):
            raise self._type_error()
        return self._space.from_numbers(value)

    def set(self, doc_id: int, parsed: Sequence[Array]) -> None:
        rows, released = self._rows.resize(doc_id, len(parsed))
        for row in released:
            self.vectors.remove(row)
        for row, vector in zip(rows, parsed, strict=True):
            self.vectors.add(row, vector)

    def find_within(self, node: VectorRange, candidates: BitMap | None) -> dict[int, float]:
        query, rows = self._parse_query(node.vector), self._find_rows(candidates)
        return self._to_documents(*self.vectors.within(query, node.radius, candidates=rows, epsilon=node.epsilon))

    def find_nearest(self, knn: Knn, candidates: BitMap | None) -> dict[int, float]:
        """Return the distances of at least the nearest documents and those that tie with them."""
        query, rows = self._parse_query(knn.vector), self._find_rows(candidates)
        count = min(knn.count, len(self.vectors) + 1)
        while True:
            found = self.vectors.nearest(query, count, candidates=rows, ef=knn.ef, exact=knn.is_exact)
            distances = self._to_documents(*found)
            if len(distances) >= knn.count or len(found.ids) < count:
                return distances
            count *= 4

    def _parse_query(self, blob: bytes) -> Array:
        if len(blob) != self._space.vector_bytes:
            raise InvalidVectorError(
                f"Error parsing vector similarity query: query vector blob size ({len(blob)}) "
                f"does not match index's expected size ({self._space.vector_bytes})."
            )
        return self._space.from_bytes(blob)

    def _find_rows(self, candidates: BitMap | None) -> Array | None:
        return None if candidates is None else self._rows.find_all(to_array(candidates))

    def _to_documents(self, rows: Array, distances: Array) -> dict[int, float]:
        owners = self._rows.owners.array.take(rows).tolist()
        return dict(zip(reversed(owners), reversed(distances.tolist()), strict=True))  # The nearest is stored last.


FIELD_INDEXES: Final[dict[str, type[FieldIndex]]] = {
    TEXT: TextIndex,
    TAG: TagIndex,
    NUMERIC: NumericIndex,
    GEO: GeoIndex,
    VECTOR: VectorFieldIndex,
}

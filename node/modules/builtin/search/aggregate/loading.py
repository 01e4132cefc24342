"""A shard's part of an aggregation: it loads rows, and runs the steps up to the first that needs all rows."""

import math
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from pyredis_cluster.node.modules.api import Context, check_reply_size, encode_text
from pyredis_cluster.node.modules.builtin.vectors import Array
from pyroaring import BitMap

from ..analysis import STEM_MARK
from ..documents import Document
from ..index.fields import NumericIndex, TagIndex, TextIndex
from ..shard import Matches, find_matches
from .expressions import MATCHED_TERMS
from .pipeline import KEY, SCORE
from .rows import Execution, Select
from .steps import Group, Result, run_steps, unpack_step
from .values import MAP_OVERHEAD_BYTES, VALUE_OVERHEAD_BYTES, Value, to_number


class Request(NamedTuple):
    """A packed query, the fields of a `Pipeline`, and packed row steps that are followed by one merging step."""

    query: Sequence[Any]
    loads: Mapping[bytes, bytes]
    loads_all: bool
    inputs: Sequence[bytes]
    steps: Sequence[Sequence[Any]]


def summarize_matches(context: Context, request: Request) -> tuple[int, list[Any]]:
    """Return the number of rows that reach the merging step, and its summary of them."""
    matches = find_matches(context, request.query, request.loads.values())
    execution = Execution(matches.query.params, matches.deadline)
    loader = _Loader(matches, request, execution)
    *row_steps, last = map(unpack_step, request.steps)
    numbers: Sequence[int] = range(len(matches))
    if not row_steps and isinstance(last, Select):
        numbers = _find_candidates(matches, last, request.loads)
    keys = [*map(matches.keys.__getitem__, numbers)]
    loaded = loader.load(numbers, [name for name in request.loads if name in request.inputs])
    rows, count = run_steps(row_steps, Result([*zip(keys, loaded, strict=True)], len(matches)), execution)
    if isinstance(last, Group):
        return count, last.summarize(rows, execution)
    assert isinstance(last, Select)
    rows, numbers_by_key = last.summarize(rows, execution), dict(zip(keys, numbers, strict=True))
    loaded = loader.load([numbers_by_key[key] for key, _ in rows], [*request.loads], loads_all=request.loads_all)
    return count, [(key, fields | known) for (key, known), fields in zip(rows, loaded, strict=True)]


def _find_candidates(matches: Matches, select: Select, loads: Mapping[bytes, bytes]) -> Sequence[int]:
    """Rule out the matches that a step would drop, if that needs none of their documents."""
    numbers = range(len(matches))
    if not select.keys:
        return sorted(numbers, key=matches.keys.__getitem__)[: select.stop]
    (name, is_descending), *others = select.keys
    if others or select.stop is None or (values := _read_indexed_numbers(matches, loads.get(name))) is None:
        return numbers
    return matches.select_lowest(-values if is_descending else values, select.stop)


def _read_indexed_numbers(matches: Matches, source: bytes | None) -> Array | None:
    """Return the scores or a NUMERIC attribute of all matches, with NaN for a missing value, or else None."""
    if source is None or source == KEY or source in matches.distances:
        return None
    if source == SCORE:
        return matches.scores
    field = matches.index.fields.get(source)
    return field.read_first(matches.ids) if isinstance(field, NumericIndex) else None


class _Loader:
    """Reads the properties of matches, given their numbers in `Matches`."""

    def __init__(self, matches: Matches, request: Request, execution: Execution) -> None:
        self._matches = matches
        self._loads = request.loads
        self._inputs = frozenset(request.inputs)
        self._execution = execution

    def load(
        self, numbers: Sequence[int], names: Sequence[bytes], *, loads_all: bool = False
    ) -> list[dict[bytes, Value]]:
        matches, execution = self._matches, self._execution
        row_bytes = MAP_OVERHEAD_BYTES + sum(VALUE_OVERHEAD_BYTES + len(name) for name in names)
        execution.charge_bytes(len(numbers) * row_bytes)
        rows: list[dict[bytes, Value]] = [{} for _ in numbers]
        columns = [(name, self._read_column(name, numbers)) for name in execution.deadline.watch(names)]
        if not loads_all and all(column is not None for _, column in columns):
            for name, column in execution.deadline.watch(columns):
                for row, value in zip(rows, column or (), strict=True):
                    if value is not None:
                        row[name] = value
            return rows
        for position, row in enumerate(rows):
            document, reply_bytes = matches.read(matches.keys[numbers[position]]), 0
            for name, column in columns:
                if (value := self._read_field(document, name) if column is None else column[position]) is not None:
                    row[name] = value
                    if name not in self._inputs and isinstance(value, bytes):  # Only the reply needs it.
                        check_reply_size(reply_bytes := reply_bytes + len(value))
            if loads_all:
                execution.charge(fields := document.load_all(matches.query.dialect))
                row.update({**fields, **row})
        return rows

    def _read_column(self, name: bytes, numbers: Sequence[int]) -> Sequence[Value] | None:
        """Return a property's values from the index, or None if only the documents have them."""
        matches, source = self._matches, self._loads[name]
        if source in matches.distances:
            return [*map(matches.distances[source].__getitem__, numbers)]
        if source == KEY:
            keys = [*map(matches.keys.__getitem__, numbers)]
            self._execution.charge_bytes(sum(map(len, keys)))
            return keys
        if source == MATCHED_TERMS:
            return [*map(self._list_matched_terms, numbers)]
        if (name in self._inputs or source == SCORE) and (values := _read_indexed_numbers(matches, source)) is not None:
            return [None if math.isnan(value) else value for value in values[[*numbers]].tolist()]
        if name in self._inputs and isinstance(field := matches.index.fields.get(source), TagIndex):
            strings = field.read_strings(matches.ids[[*numbers]].tolist())
            self._execution.charge_bytes(sum(map(len, filter(None, strings))))
            return [
                self._read_field(matches.read(matches.keys[number]), name) if string is None else string
                for number, string in zip(numbers, strings, strict=True)
            ]
        return None

    def _read_field(self, document: Document, name: bytes) -> Value:
        """Return a field as it is stored or, for a step, its first value, which may be a JSON number."""
        source, is_input = self._loads[name], name in self._inputs
        value = document.load(source) if is_input else document.load(source, self._matches.query.dialect)
        self._execution.charge_bytes(len(value or b""))
        if value is None or not is_input or source in self._matches.schema.fields:
            return value
        return to_number(value) if isinstance(document.find(source)[0], int | float) else value

    def _list_matched_terms(self, number: int) -> Value:
        doc_id = int(self._matches.ids[number])
        terms: Value = [*dict.fromkeys(term for term, documents in self._postings if doc_id in documents)]
        self._execution.charge(terms)
        return terms

    @cached_property
    def _postings(self) -> list[tuple[bytes, BitMap]]:
        """The query's words and stems, each with the documents that have it in a field."""
        matches = self._matches
        return [
            (encode_text(term.removeprefix(STEM_MARK)), matches.index.get_field(name, TextIndex).postings.get(term))
            for words in matches.plan.words
            for term in matches.deadline.watch(matches.matcher.list_terms(words))
            for name in words.fields
        ]

"""A shard's part of an aggregation: it loads rows, and runs the steps up to the first that needs all rows."""

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from pyredis_cluster.modules import Context
from pyroaring import BitMap

from ..analysis import STEM_MARK
from ..arguments import encode
from ..documents import Document
from ..index.fields import TextIndex
from ..schema import NUMERIC
from ..shard import Matches, find_matches
from .expressions import MATCHED_TERMS
from .pipeline import KEY, SCORE
from .rows import Execution, Select
from .steps import Group, Result, run_steps, unpack_step
from .values import Value, to_number


class Request(NamedTuple):
    """A packed query, the fields of a `Pipeline`, and packed row steps that are followed by one merging step."""

    query: Sequence[Any]
    loads: Mapping[bytes, bytes]
    loads_all: bool
    inputs: Sequence[bytes]
    steps: Sequence[Sequence[Any]]


def summarize_matches(context: Context, request: Request) -> tuple[int, list[Any]]:
    """Return the number of rows that reach the merging step, and its summary of them."""
    matches = find_matches(context, request.query)
    execution = Execution(matches.query.params, matches.deadline)
    loader = _Loader(matches, request, execution)
    *row_steps, last = map(unpack_step, request.steps)
    candidates: Sequence[int] = range(len(matches))
    if not row_steps and isinstance(last, Select):
        candidates = _find_candidates(matches, last, request.loads)
    numbers = {matches.keys[number]: number for number in candidates}
    loaded = [(key, loader.load_inputs(number)) for key, number in numbers.items()]
    rows, count = run_steps(row_steps, Result(loaded, len(matches)), execution)
    if isinstance(last, Group):
        return count, last.summarize(rows, execution)
    assert isinstance(last, Select)
    return count, [(key, loader.complete(numbers[key], known)) for key, known in last.summarize(rows, execution)]


def _find_candidates(matches: Matches, select: Select, loads: Mapping[bytes, bytes]) -> Sequence[int]:
    """Rule out the matches that a step would drop, if that needs none of their fields."""
    order = [(loads.get(name), is_descending) for name, is_descending in select.keys]
    if select.stop is not None and order == [(SCORE, True)] and SCORE not in matches.distances:
        return matches.select_lowest(-matches.scores, select.stop)
    numbers = range(len(matches))
    return numbers if order else sorted(numbers, key=matches.keys.__getitem__)[: select.stop]


class _Loader:
    """Reads the properties of a match, given its number in `Matches`."""

    def __init__(self, matches: Matches, request: Request, execution: Execution) -> None:
        self._matches = matches
        self._request = request
        self._execution = execution
        self._inputs = {name: source for name, source in request.loads.items() if name in request.inputs}
        self._outputs = {name: source for name, source in request.loads.items() if name not in self._inputs}
        self._computed = {KEY, SCORE, MATCHED_TERMS, *matches.plan.distance_names}

    def load_inputs(self, number: int) -> dict[bytes, Value]:
        return self._load(number, self._inputs)

    def complete(self, number: int, known: dict[bytes, Value]) -> dict[bytes, Value]:
        """Add the properties that no step reads, in the order of LOAD."""
        found = self._load(number, self._outputs) | known
        properties = {name: found[name] for name in self._request.loads if name in found}
        if self._request.loads_all:
            fields = self._matches.read(self._matches.keys[number]).load_all(self._matches.query.dialect)
            self._execution.charge(fields)
            properties.update(fields)
        return properties | found

    def _load(self, number: int, loads: Mapping[bytes, bytes]) -> dict[bytes, Value]:
        matches, document, properties = self._matches, None, dict[bytes, Value]()
        self._execution.charge(properties)
        for name, source in loads.items():
            if source in self._computed:
                value = self._compute(number, source)
            else:
                document = document or matches.read(matches.keys[number])
                is_input = name in self._inputs
                value = self._read_input(document, source) if is_input else document.load(source, matches.query.dialect)
            self._execution.charge(value, name)
            if value is not None:
                properties[name] = value
        return properties

    def _compute(self, number: int, source: bytes) -> Value:
        matches = self._matches
        if source in matches.distances:
            return matches.distances[source][number]
        if source == KEY:
            return matches.keys[number]
        if source == SCORE:
            return float(matches.scores[number])
        doc_id = int(matches.ids[number])
        return [*dict.fromkeys(term for term, documents in self._postings if doc_id in documents)]

    def _read_input(self, document: Document, source: bytes) -> Value:
        """Return the first value of a field, as a number if it is one in the schema or in JSON."""
        if (value := document.load(source)) is None:
            return None
        field = self._matches.schema.fields.get(source)
        is_number = field.type == NUMERIC if field else isinstance(document.find(source)[0], int | float)
        return number if is_number and (number := to_number(value)) is not None else value

    @cached_property
    def _postings(self) -> list[tuple[bytes, BitMap]]:
        """The query's words and stems, each with the documents that have it in a field."""
        matches = self._matches
        return [
            (encode(term.removeprefix(STEM_MARK)), matches.index.get_field(name, TextIndex).postings.get(term))
            for words in matches.plan.words
            for term in matches.deadline.watch(matches.matcher.list_terms(words))
            for name in words.fields
        ]

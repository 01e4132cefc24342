"""FT.HYBRID, which ranks documents by a text query and by a vector query, and combines the two rankings."""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, cast

from pyredis_cluster.node.modules.api import CommandError, Context, decode_text, monotonic

from .. import catalog
from ..arguments import Arguments, format_number, unsupported
from ..base import RESULTS_MAX
from ..coordinator import prepare
from ..deadline import Deadline
from ..query.parser import parse_query
from ..query.request import Query
from ..schema import VECTOR, Field, Schema
from .aggregation import format_rows, open_cursor, run_pipeline
from .pipeline import DEFAULT_LIMIT, KEY, SCORE, Pipeline
from .rows import Execution, Row, Select, parse_property
from .steps import Result, run_steps
from .values import Value

_COMBINED_SCORE: Final = b"__combined_score"
# The names that the two queries use internally.
_RANKED_BY: Final = b"__hybrid_rank"
_RANKED_KEY: Final = b"__hybrid_key"
_VECTOR_PARAMETER: Final = b"__hybrid_vector"


@dataclass
class _VectorSearch:
    """The VSIM clause. `attributes` are its tuning options, as the query language writes them."""

    target: Field
    vector: bytes
    count: int = 10
    radius: float | None = None
    filter: bytes = b"*"
    attributes: list[bytes] = field(default_factory=list)
    score_name: bytes | None = None

    def to_query(self, text: Query, window: int) -> Query:
        """Return the equivalent query, with the parameters and the time limit of the text query."""
        vector = text.params.get(self.vector[1:]) if self.vector.startswith(b"$") else self.vector
        if vector is None:
            raise CommandError(f"No such parameter `{decode_text(self.vector[1:])}`")
        name = re.sub(rb"[^\w\x80-\xff]", rb"\\\g<0>", self.target.name)
        if self.radius is None:
            clause = b"=>[KNN %d @%b $%b]" % (min(self.count, window), name, _VECTOR_PARAMETER)
        else:
            clause = b" @%b:[VECTOR_RANGE %b $%b]" % (name, format_number(self.radius), _VECTOR_PARAMETER)
        source = b"(%b)%b=>{%b}" % (
            self.filter,
            clause,
            b";".join([b"$YIELD_DISTANCE_AS:" + _RANKED_BY, *self.attributes]),
        )
        return Query(text.index, source, text.dialect, text.params | {_VECTOR_PARAMETER: vector}, text.timeout_ms)

    def to_score(self, distance: float) -> float:
        return 1 / (1 + distance) if self.target.vector.metric == "L2" else 1 - distance / 2


@dataclass
class _Fusion:
    """The COMBINE clause. `weights` are those of the text and the vector score."""

    method: str = "RRF"
    window: int = 20
    constant: float = 60.0
    weights: list[float] = field(default_factory=lambda: [0.3, 0.7])
    score_name: bytes | None = None


class _Hit(NamedTuple):
    key: bytes
    score: float
    properties: dict[bytes, Value]


class _Request:
    """The arguments of FT.HYBRID."""

    def __init__(self, schema: Schema, args: Arguments) -> None:
        args.take_choice("FT.HYBRID", ("SEARCH",))
        self.query = Query(schema.name, args.take("SEARCH"), dialect=2)
        self.text_score_name: bytes | None = None
        while (option := args.take_choice("SEARCH", ("SCORER", "YIELD_SCORE_AS", "VSIM"))) != "VSIM":
            if not self.query.parse_option(option, args):
                self.text_score_name = args.take(option)
        self.vector = _parse_vector_search(schema, args)
        self.fusion = _Fusion()
        self.pipeline = Pipeline()
        self.is_sorted = True
        while args:
            self._parse_option(args.take_keyword(), args)
        self._resolve(schema)

    def _parse_option(self, option: str, args: Arguments) -> None:
        match option:
            case "COMBINE":
                self.fusion = _parse_fusion(args)
            case "NOSORT":
                self.is_sorted = False
            case "PARAMS" | "TIMEOUT" | "EXPLAINSCORE" | "FORMAT":
                self.query.parse_option(option, args)
            case "DIALECT":
                raise unsupported("DIALECT in FT.HYBRID")
            case _ if not self.pipeline.parse_option(option, args):
                raise args.unknown_error()

    def _resolve(self, schema: Schema) -> None:
        pipeline = self.pipeline
        if pipeline.cursor is not None and pipeline.steps:
            raise unsupported("WITHCURSOR with APPLY, FILTER, GROUPBY, SORTBY or LIMIT in FT.HYBRID")
        names = [*filter(None, (self.text_score_name, self.vector.score_name, self.fusion.score_name))]
        if taken := [name for name in names if names.count(name) > 1 or name in schema.fields]:
            raise CommandError(f"Property `{decode_text(taken[0])}` specified more than once")
        self.score_names = {SCORE, _COMBINED_SCORE, *names}
        if not (pipeline.loads or pipeline.loads_all):
            names = [KEY, self.fusion.score_name or SCORE, *names]
        pipeline.loads |= {name: name for name in names}
        if all(each.stop is None for each in pipeline.list_final_selections()):
            pipeline.add_limit(Select(stop=DEFAULT_LIMIT))
        pipeline.resolve({*schema.fields, *self.score_names}, self.query.params)


def _parse_vector_search(schema: Schema, args: Arguments) -> _VectorSearch:
    name = parse_property(args.take("VSIM"))
    if (target := schema.fields.get(name)) is None or target.type != VECTOR:
        raise CommandError(f"Expected a VECTOR field `{decode_text(name)}`")
    search = _VectorSearch(target, args.take("VSIM"))
    if (method := args.peek()) in ("KNN", "RANGE"):
        _parse_vector_options(search, method, Arguments(args.take_counted(args.take_keyword())))
        if method == "RANGE" and search.radius is None:
            raise CommandError("Missing required argument RADIUS")
    search.score_name = _take_score_name(args) or search.score_name
    if args.accept("FILTER"):
        words = args.take_counted("FILTER") if args.peek().isdecimal() else [args.take("FILTER")]
        while args.peek() in ("POLICY", "BATCH_SIZE"):
            words += args.take("FILTER"), args.take("FILTER")
        options = Arguments(words)
        search.filter = options.take("FILTER")
        _parse_vector_options(search, "FILTER", options)
    search.score_name = _take_score_name(args) or search.score_name
    return search


def _parse_vector_options(search: _VectorSearch, clause: str, args: Arguments) -> None:
    while args:
        match clause, (option := args.take_keyword()):
            case "KNN", "K":
                search.count = args.take_integer(option, 1)
            case "RANGE", "RADIUS":
                search.radius = args.take_float(option, 0, math.inf)
            case ("KNN", "EF_RUNTIME" | "SHARD_K_RATIO") | ("RANGE", "EPSILON") | ("FILTER", "BATCH_SIZE"):
                search.attributes.append(b"$%b:%b" % (option.encode(), format_number(args.take_float(option))))
            case "FILTER", "POLICY":
                is_batched = args.take_choice(option, ("ADHOC", "ADHOC_BF", "BATCHES")) == "BATCHES"
                search.attributes.append(b"$HYBRID_POLICY:" + (b"BATCHES" if is_batched else b"ADHOC_BF"))
            case _, "YIELD_SCORE_AS":
                search.score_name = args.take(option)
            case _:
                raise args.unknown_error()


def _parse_fusion(outer: Arguments) -> _Fusion:
    fusion = _Fusion(outer.take_choice("COMBINE", ("RRF", "LINEAR")))
    args = Arguments(outer.take_counted("COMBINE") if outer.peek().isdecimal() else ())
    while args:
        match fusion.method, (option := args.take_keyword()):
            case "RRF", "CONSTANT":
                fusion.constant = args.take_float(option)
            case "LINEAR", "ALPHA" | "BETA":
                fusion.weights[option == "BETA"] = args.take_float(option, -1e38)
            case _, "WINDOW":
                fusion.window = args.take_integer(option, 1, RESULTS_MAX.value)
            case _, "YIELD_SCORE_AS":
                fusion.score_name = args.take(option)
            case _:
                raise args.unknown_error()
    fusion.score_name = _take_score_name(outer) or fusion.score_name
    return fusion


def _take_score_name(args: Arguments) -> bytes | None:
    return args.take("YIELD_SCORE_AS") if args.accept("YIELD_SCORE_AS") else None


async def search(context: Context, name: bytes, options: Sequence[bytes]) -> dict[str, Any]:
    started = monotonic()
    schema = catalog.resolve(context, name)
    request = _Request(schema, Arguments(options))
    query, pipeline = request.query, request.pipeline
    for text in query.text, request.vector.filter:  # This also keeps the filter inside its parentheses.
        alone = Query(schema.name, text, query.dialect, query.params)
        if parse_query(schema, alone, catalog.read_synonyms(context, schema)).distance_names:
            raise CommandError("Vector expressions are not allowed in FT.HYBRID's SEARCH or FILTER")
    by_text, by_vector = [await _rank(context, schema, request, is_text=is_text) for is_text in (True, False)]
    if pipeline.cursor is not None:
        reply: dict[str, Any] = {}
        for label, rows in ("SEARCH", _fuse(request, by_text, [])), ("VSIM", _fuse(request, [], by_vector)):
            formatted = format_rows(rows)
            reply[label] = await open_cursor(context, schema.name, formatted, len(rows), pipeline.cursor) if rows else 0
        return reply | {"warnings": []}
    rows = _fuse(request, by_text, by_vector)
    rows, total = run_steps(
        pipeline.steps, Result(rows, len(rows)), Execution(query.params, Deadline(query.timeout_ms))
    )
    elapsed_ms = (monotonic() - started) * 1000
    return {"total_results": total, "results": format_rows(rows), "warnings": [], "execution_time": elapsed_ms}


async def _rank(context: Context, schema: Schema, request: _Request, *, is_text: bool) -> list[_Hit]:
    """Return the best matches of the text or the vector query, with their fields."""
    window, outer = request.fusion.window, request.pipeline
    query = request.query if is_text else request.vector.to_query(request.query, window)
    loads = {name: source for name, source in outer.loads.items() if source not in request.score_names}
    loads |= {_RANKED_KEY: KEY, _RANKED_BY: SCORE if is_text else _RANKED_BY}
    pipeline = Pipeline(
        loads, outer.loads_all, {*outer.inputs, _RANKED_BY}, [Select([(_RANKED_BY, is_text)], 0, window)]
    )
    plan = await prepare(context, schema, query, is_scored=is_text)
    result = await run_pipeline(context, query, plan, pipeline)
    hits = [_Hit(cast(bytes, row.pop(_RANKED_KEY)), cast(float, row.pop(_RANKED_BY)), row) for _, row in result.rows]
    if not is_text:
        return [hit._replace(score=request.vector.to_score(hit.score)) for hit in hits]
    # A mere filter, such as a tag, must not outweigh the vector score for an arbitrary few of its matches.
    has_scores = plan.words or query.scorer in ("DOCSCORE", "HAMMING")
    return hits if has_scores else [hit._replace(score=0.0) for hit in hits]


def _fuse(request: _Request, by_text: list[_Hit], by_vector: list[_Hit]) -> list[Row]:
    """Return a row for each document in either ranking, with the scores that the pipeline loads."""
    fusion, names = request.fusion, (request.text_score_name, request.vector.score_name)
    execution = Execution({}, Deadline(request.query.timeout_ms))
    scores: dict[bytes, dict[bytes | None, float]] = {}
    totals: dict[bytes, float] = {}
    for hits, weight, score_name in zip((by_text, by_vector), fusion.weights, names, strict=True):
        for rank, hit in enumerate(hits, 1):
            share = 1 / (fusion.constant + rank) if fusion.method == "RRF" else weight * hit.score
            totals[hit.key] = totals.get(hit.key, 0.0) + share
            scores.setdefault(hit.key, {})[score_name] = hit.score
    rows = {hit.key: hit.properties for hit in by_vector + by_text}
    for key, properties in rows.items():
        known = scores[key] | dict.fromkeys((SCORE, _COMBINED_SCORE, fusion.score_name), totals[key])
        properties.update({name: known[source] for name, source in request.pipeline.loads.items() if source in known})
        execution.charge(properties)
    return [(key, rows[key]) for key in sorted(rows, key=lambda key: (-totals[key] if request.is_sorted else 0, key))]

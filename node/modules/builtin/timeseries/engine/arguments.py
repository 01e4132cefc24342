"""The syntax of the TS.* commands."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import numpy as np
from pyredis_cluster.node.modules.api import CommandError, parse_float, parse_integer

from ..base import TIME_MAX_MS
from .aggregation import AGGREGATORS, REDUCERS
from .chunks import TIME
from .query import Query
from .series import CHUNK_SIZES, ENCODINGS, POLICIES, Labels, Rule, Settings

Options = dict[bytes, Sequence[bytes]]
Syntax = dict[bytes, int | Callable[[Sequence[bytes], int], int]]
"""For each keyword, the number of its arguments, or a function that finds their end from their start."""

AGGREGATORS_MAX: Final = 16
_BAD_FILTER: Final = "TSDB: failed parsing labels"
_LABEL_HALVES: Final = {b"-": 0, b"start": 0, b"low": 0, b"~": 1, b"mid": 1, b"+": 2, b"end": 2, b"high": 2}


def _until(is_end: Callable[[bytes], bool], step: int = 1) -> Callable[[Sequence[bytes], int], int]:
    return lambda args, start: next((at for at in range(start, len(args), step) if is_end(args[at])), len(args))


# redis-py sends some options after the labels. In lower case, their keywords remain available as label names.
ALTER: Final[Syntax] = {
    **dict.fromkeys((b"RETENTION", b"CHUNK_SIZE", b"DUPLICATE_POLICY"), 1),
    b"IGNORE": 2,
    b"LABELS": _until(lambda word: word in ADD or word in INCREMENT, 2),
}
CREATE: Final[Syntax] = {**ALTER, b"ENCODING": 1, b"COMPRESSED": 0, b"UNCOMPRESSED": 0}
ADD: Final[Syntax] = {**CREATE, b"ON_DUPLICATE": 1}
INCREMENT: Final[Syntax] = {**CREATE, b"TIMESTAMP": 1}

_RANGE: Final[Syntax] = {
    **dict.fromkeys((b"LATEST", b"EMPTY"), 0),
    **dict.fromkeys((b"COUNT", b"ALIGN", b"BUCKETTIMESTAMP"), 1),
    **dict.fromkeys((b"FILTER_BY_VALUE", b"AGGREGATION"), 2),
    b"FILTER_BY_TS": _until(lambda word: not word.isdigit()),
}
_MGET: Final[Syntax] = {
    **dict.fromkeys((b"LATEST", b"WITHLABELS"), 0),
    **dict.fromkeys((b"SELECTED_LABELS", b"FILTER"), _until(lambda word: word.upper() in _MGET)),
}
_MRANGE: Final[Syntax] = {
    **_RANGE,
    **dict.fromkeys((b"SELECTED_LABELS", b"FILTER"), _until(lambda word: word.upper() in _MRANGE)),
    b"WITHLABELS": 0,
    b"GROUPBY": 3,
}


def split_options(args: Sequence[bytes], syntax: Syntax) -> Options:
    """Return the arguments of each keyword."""
    options: Options = {}
    at = 0
    while at < len(args):
        keyword = args[at].upper()
        if (size := syntax.get(keyword)) is None or keyword in options:
            raise CommandError(f"TSDB: unknown or repeated argument '{args[at][:64].decode(errors='replace')}'")
        start, at = at + 1, at + 1 + size if isinstance(size, int) else size(args, at + 1)
        if at > len(args):
            raise CommandError(f"TSDB: Couldn't parse {keyword.decode()}")
        options[keyword] = args[start:at]
    return options


def parse_natural(text: bytes, message: str, minimum: int = 0) -> int:
    if (number := parse_integer(text, message)) < minimum:
        raise CommandError(message)
    return number


def _parse_word(text: bytes, words: Collection[str], message: str) -> str:
    if (word := text.lower().decode("latin-1")) not in words:
        raise CommandError(message)
    return word


# Writes


def parse_policy(text: bytes) -> str:
    return _parse_word(text, POLICIES, "TSDB: Unknown DUPLICATE_POLICY")


def parse_settings(options: Options, defaults: Settings) -> Settings:
    changes: dict[str, Any] = {}
    for keyword, args in options.items():
        match keyword:
            case b"RETENTION":
                changes["retention_ms"] = parse_natural(args[0], "TSDB: Couldn't parse RETENTION")
            case b"ENCODING" | b"COMPRESSED" | b"UNCOMPRESSED":
                name = args[0] if args else keyword
                changes["encoding"] = _parse_word(name, ENCODINGS, "TSDB: unknown ENCODING parameter")
            case b"CHUNK_SIZE":
                changes["chunk_bytes"] = parse_integer(args[0], "TSDB: Couldn't parse CHUNK_SIZE")
                if changes["chunk_bytes"] not in CHUNK_SIZES:
                    raise CommandError("TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]")
            case b"DUPLICATE_POLICY":
                changes["policy"] = parse_policy(args[0])
            case b"IGNORE":
                changes["ignore_ms"] = parse_integer(args[0], "TSDB: Couldn't parse IGNORE")
                changes["ignore_difference"] = parse_float(args[1], "TSDB: Couldn't parse IGNORE")
                if changes["ignore_ms"] < 0 or changes["ignore_difference"] < 0:
                    raise CommandError("TSDB: IGNORE arguments cannot be negative")
            case b"LABELS":
                if len(args) % 2 or not all(args):
                    raise CommandError("TSDB: Couldn't parse LABELS")
                changes["labels"] = dict(zip(args[::2], args[1::2], strict=True))
    return defaults._replace(**changes) if changes else defaults


def parse_rule(aggregator: bytes, duration: bytes, alignment: bytes) -> Rule:
    align_ms = parse_natural(alignment, "TSDB: Couldn't parse alignTimestamp")
    return Rule(_parse_aggregator(aggregator), _parse_duration(duration), align_ms)


def _parse_aggregator(text: bytes) -> str:
    return _parse_word(text, AGGREGATORS, "TSDB: Unknown aggregation type")


def _parse_duration(text: bytes) -> int:
    return parse_natural(text, "TSDB: bucketDuration must be greater than zero", 1)


# Ranges


def parse_span(start: bytes, end: bytes) -> tuple[int, int]:
    return (
        0 if start == b"-" else parse_natural(start, "TSDB: wrong fromTimestamp"),
        TIME_MAX_MS if end == b"+" else parse_natural(end, "TSDB: wrong toTimestamp"),
    )


def parse_range(args: Sequence[bytes], *, reverse: bool) -> Query:
    return _parse_query(args[0], args[1], split_options(args[2:], _RANGE), reverse)


def _parse_query(start: bytes, end: bytes, options: Options, reverse: bool) -> Query:
    query = Query(*parse_span(start, end), reverse=reverse, latest=b"LATEST" in options, empty=b"EMPTY" in options)
    if aggregation := options.get(b"AGGREGATION"):
        if aggregation[0].count(b",") >= AGGREGATORS_MAX:
            raise CommandError(f"TSDB: at most {AGGREGATORS_MAX} aggregators are allowed")
        query.aggregators = tuple(map(_parse_aggregator, aggregation[0].split(b",")))
        query.bucket_ms = _parse_duration(aggregation[1])
    for keyword, args in options.items():
        message = f"TSDB: Couldn't parse {keyword.decode()}"
        match keyword:
            case b"ALIGN" | b"BUCKETTIMESTAMP" | b"EMPTY" if not aggregation:
                raise CommandError(f"TSDB: {keyword.decode()} parameter can only be used with AGGREGATION")
            case b"ALIGN":
                query.align_ms = _parse_alignment(args[0].lower(), start, end)
            case b"BUCKETTIMESTAMP" if args[0].lower() in _LABEL_HALVES:
                query.label_ms = query.bucket_ms * _LABEL_HALVES[args[0].lower()] // 2
            case b"COUNT":
                query.count = parse_natural(args[0], message, 1)
            case b"FILTER_BY_VALUE":
                query.value_range = parse_float(args[0], message), parse_float(args[1], message)
            case b"FILTER_BY_TS" if args:
                query.timestamps = np.array(sorted(parse_natural(each, message) for each in args), TIME)
            case b"BUCKETTIMESTAMP" | b"FILTER_BY_TS":
                raise CommandError(message)
    return query


def _parse_alignment(text: bytes, start: bytes, end: bytes) -> int:
    if text in (b"-", b"start"):
        return parse_natural(start, "TSDB: start alignment can only be used with explicit start timestamp")
    if text in (b"+", b"end"):
        return parse_natural(end, "TSDB: end alignment can only be used with explicit end timestamp")
    return parse_natural(text, "TSDB: unknown ALIGN parameter")


# Selections by label


class Filter(NamedTuple):
    """A condition on a label. A missing label counts as the empty value."""

    label: bytes
    values: frozenset[bytes]
    is_negated: bool

    @property
    def is_indexed(self) -> bool:
        return not self.is_negated and b"" not in self.values

    def matches(self, labels: Labels) -> bool:
        return (labels.get(self.label, b"") in self.values) != self.is_negated


@dataclass(slots=True)
class Selection:
    """The arguments of a cluster-wide command. `labels` are those to report, or None for all."""

    command: str
    filters: list[Filter]
    query: Query = field(default_factory=Query)
    labels: Sequence[bytes] | None = ()
    group_by: bytes | None = None
    reducer: str = ""


def parse_selection(command: str, args: Sequence[bytes]) -> Selection:
    if command == "queryindex":
        return Selection(command, _parse_filters(args))
    if command == "mget":
        options = split_options(args, _MGET)
        query = Query(latest=b"LATEST" in options)
    else:
        options = split_options(args[2:], _MRANGE)
        query = _parse_query(args[0], args[1], options, command == "mrevrange")
    selection = Selection(command, _parse_filters(options.get(b"FILTER", ())), query, _parse_labels(options))
    if b"GROUPBY" in options:
        selection.group_by, keyword, reducer = options[b"GROUPBY"]
        if keyword.upper() != b"REDUCE":
            raise CommandError("TSDB: Couldn't parse GROUPBY")
        if query.width > 1:
            raise CommandError("TSDB: GROUPBY is not allowed when multiple aggregators are specified")
        selection.reducer = _parse_word(reducer, REDUCERS, "TSDB: Invalid reducer type")
    return selection


def _parse_labels(options: Options) -> Sequence[bytes] | None:
    if (selected := options.get(b"SELECTED_LABELS")) is None:
        return None if b"WITHLABELS" in options else ()
    if b"WITHLABELS" in options:
        raise CommandError("TSDB: cannot accept WITHLABELS and SELECTED_LABELS together")
    if not selected:
        raise CommandError("TSDB: SELECTED_LABELS should have at least 1 parameter")
    return selected


def _parse_filters(args: Sequence[bytes]) -> list[Filter]:
    filters = [*map(_parse_filter, dict.fromkeys(args))]
    if not any(each.is_indexed for each in filters):
        raise CommandError("TSDB: please provide at least one matcher")
    return filters


def _parse_filter(text: bytes) -> Filter:
    left, equals, value = text.partition(b"=")
    label, is_list = left.removesuffix(b"!"), value.startswith(b"(")
    if not (label and equals) or (is_list and not value.endswith(b")")):
        raise CommandError(_BAD_FILTER)
    return Filter(label, frozenset(filter(None, value[1:-1].split(b",")) if is_list else [value]), label != left)

"""The syntax of the TS.* commands."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Self

import numpy as np
from pyredis_cluster.node.modules.api import (
    CommandError,
    Options,
    any_of,
    as_given,
    choice,
    flag,
    option,
    parse_float,
    parse_integer,
)

from ..base import TIME_MAX_MS
from .aggregation import AGGREGATORS, REDUCERS
from .chunks import TIME, Array
from .query import Query
from .series import CHUNK_SIZES, ENCODINGS, POLICIES, Labels, Rule, Settings

AGGREGATORS_MAX: Final = 16
_BAD_FILTER: Final = "TSDB: failed parsing labels"
_LABEL_HALVES: Final = {"-": 0, "start": 0, "low": 0, "~": 1, "mid": 1, "+": 2, "end": 2, "high": 2}


class _SeriesOptions(Options):
    @classmethod
    def read(cls, args: Sequence[bytes]) -> Self:
        """Parse all arguments, with the errors of RedisTimeSeries."""
        options, at = cls.leading([*args], 0)
        if at == len(args):
            return options
        if cls.is_keyword(args[at]) and cls.leading([*args], at)[1] == at:  # It lacks arguments.
            raise CommandError(_cannot_parse(args[at].upper().decode()))
        raise CommandError(f"TSDB: unknown or repeated argument '{args[at][:64].decode(errors='replace')}'")


def _once(word: str, parse: Callable[..., Any], takes: int | Callable[[list[bytes], int], int] = 1) -> Any:
    return option(word, parse, None, takes=takes, once=True)


def _until(is_end: Callable[[bytes], bool], step: int = 1) -> Callable[[list[bytes], int], int]:
    return lambda args, first: next((at for at in range(first, len(args), step) if is_end(args[at])), len(args)) - first


def _cannot_parse(word: str) -> str:
    return f"TSDB: Couldn't parse {word}"


def parse_natural(text: bytes, message: str, minimum: int = 0) -> int:
    if (number := parse_integer(text, message)) < minimum:
        raise CommandError(message)
    return number


def _parse_word(text: bytes, words: Collection[str], message: str) -> str:
    if (word := text.lower().decode("latin-1")) not in words:
        raise CommandError(message)
    return word


# Writes


def _parse_policy(text: bytes) -> str:
    return _parse_word(text, POLICIES, "TSDB: Unknown DUPLICATE_POLICY")


def _parse_chunk_size(text: bytes) -> int:
    if (size := parse_integer(text, _cannot_parse("CHUNK_SIZE"))) not in CHUNK_SIZES:
        raise CommandError("TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]")
    return size


def _parse_ignore(duration: bytes, difference: bytes) -> tuple[int, float]:
    limits = parse_integer(duration, _cannot_parse("IGNORE")), parse_float(difference, _cannot_parse("IGNORE"))
    if min(limits) < 0:
        raise CommandError("TSDB: IGNORE arguments cannot be negative")
    return limits


def _parse_labels(*args: bytes) -> Labels:
    if len(args) % 2 or not all(args):
        raise CommandError(_cannot_parse("LABELS"))
    return dict(zip(args[::2], args[1::2], strict=True))


def _is_end_of_labels(word: bytes) -> bool:
    # redis-py sends some options after the labels. In lower case, their keywords remain available as label names.
    return word.isupper() and (AddOptions.is_keyword(word) or IncrementOptions.is_keyword(word))


class AlterOptions(_SeriesOptions):
    retention_ms: int | None = _once("RETENTION", lambda text: parse_natural(text, _cannot_parse("RETENTION")))
    chunk_bytes: int | None = _once("CHUNK_SIZE", _parse_chunk_size)
    policy: str | None = _once("DUPLICATE_POLICY", _parse_policy)
    ignore: tuple[int, float] | None = _once("IGNORE", _parse_ignore, 2)
    labels: Labels | None = _once("LABELS", _parse_labels, _until(_is_end_of_labels, 2))

    def to_settings(self, defaults: Settings) -> Settings:
        changes = {name: value for name, value in vars(self).items() if name in Settings._fields}
        if self.ignore:
            changes["ignore_ms"], changes["ignore_difference"] = self.ignore
        return defaults._replace(**changes)


class CreateOptions(AlterOptions):
    encoding: str | None = any_of(
        _once("ENCODING", lambda text: _parse_word(text, ENCODINGS, "TSDB: unknown ENCODING parameter")),
        *(choice({name: name}, None, once=True) for name in ENCODINGS),
    )


class AddOptions(CreateOptions):
    on_duplicate: str | None = _once("ON_DUPLICATE", _parse_policy)


class IncrementOptions(CreateOptions):
    timestamp: bytes = option("TIMESTAMP", bytes, b"*", once=True)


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


def _parse_aggregation(names: bytes, duration: bytes) -> tuple[tuple[str, ...], int]:
    if names.count(b",") >= AGGREGATORS_MAX:
        raise CommandError(f"TSDB: at most {AGGREGATORS_MAX} aggregators are allowed")
    return tuple(map(_parse_aggregator, names.split(b","))), _parse_duration(duration)


def _parse_label_halves(text: bytes) -> int:
    return _LABEL_HALVES[_parse_word(text, _LABEL_HALVES, _cannot_parse("BUCKETTIMESTAMP"))]


def _parse_values(*args: bytes) -> tuple[float, ...]:
    return tuple(parse_float(each, _cannot_parse("FILTER_BY_VALUE")) for each in args)


def _parse_timestamps(*args: bytes) -> Array:
    return np.array(sorted(parse_natural(each, _cannot_parse("FILTER_BY_TS")) for each in args), TIME)


class _RangeOptions(_SeriesOptions):
    latest: bool = flag("LATEST", once=True)
    count: int | None = _once("COUNT", lambda text: parse_natural(text, _cannot_parse("COUNT"), 1))
    value_range: tuple[float, float] | None = _once("FILTER_BY_VALUE", _parse_values, 2)
    timestamps: Array | None = _once("FILTER_BY_TS", _parse_timestamps, _until(lambda word: not word.isdigit()))
    aggregation: tuple[tuple[str, ...], int] | None = _once("AGGREGATION", _parse_aggregation, 2)
    align: bytes | None = _once("ALIGN", bytes.lower)
    label_halves: int | None = _once("BUCKETTIMESTAMP", _parse_label_halves)
    empty: bool = flag("EMPTY", once=True)

    def to_query(self, start: bytes, end: bytes, *, reverse: bool) -> Query:
        query = Query(*parse_span(start, end), reverse=reverse, latest=self.latest, empty=self.empty)
        query.count, query.value_range, query.timestamps = self.count or query.count, self.value_range, self.timestamps
        if self.timestamps is not None and not self.timestamps.size:
            raise CommandError(_cannot_parse("FILTER_BY_TS"))
        if self.aggregation:
            query.aggregators, query.bucket_ms = self.aggregation
            query.align_ms = 0 if self.align is None else _parse_alignment(self.align, start, end)
            query.label_ms = query.bucket_ms * (self.label_halves or 0) // 2
            return query
        for word, value in ("ALIGN", self.align), ("BUCKETTIMESTAMP", self.label_halves), ("EMPTY", self.empty or None):
            if value is not None:
                raise CommandError(f"TSDB: {word} parameter can only be used with AGGREGATION")
        return query


def parse_range(args: Sequence[bytes], *, reverse: bool) -> Query:
    return _RangeOptions.read(args[2:]).to_query(args[0], args[1], reverse=reverse)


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


def _parse_grouping(label: bytes, keyword: bytes, reducer: bytes) -> tuple[bytes, str]:
    if keyword.upper() != b"REDUCE":
        raise CommandError(_cannot_parse("GROUPBY"))
    return label, _parse_word(reducer, REDUCERS, "TSDB: Invalid reducer type")


def _count_mget_words(args: list[bytes], first: int) -> int:
    return _until(_MgetOptions.is_keyword)(args, first)


def _count_mrange_words(args: list[bytes], first: int) -> int:
    return _until(_MrangeOptions.is_keyword)(args, first)


class _MgetOptions(_SeriesOptions):
    latest: bool = flag("LATEST", once=True)
    with_labels: bool = flag("WITHLABELS", once=True)
    selected: Sequence[bytes] | None = _once("SELECTED_LABELS", as_given, _count_mget_words)
    filters: Sequence[bytes] | None = _once("FILTER", as_given, _count_mget_words)

    def to_selection(self, command: str, query: Query) -> Selection:
        filters = _parse_filters(self.filters or ())
        if self.selected is None:
            return Selection(command, filters, query, None if self.with_labels else ())
        if self.with_labels:
            raise CommandError("TSDB: cannot accept WITHLABELS and SELECTED_LABELS together")
        if not self.selected:
            raise CommandError("TSDB: SELECTED_LABELS should have at least 1 parameter")
        return Selection(command, filters, query, self.selected)


class _MrangeOptions(_MgetOptions, _RangeOptions):
    selected = _once("SELECTED_LABELS", as_given, _count_mrange_words)
    filters = _once("FILTER", as_given, _count_mrange_words)
    grouping: tuple[bytes, str] | None = _once("GROUPBY", _parse_grouping, 3)


def parse_selection(command: str, args: Sequence[bytes]) -> Selection:
    if command == "queryindex":
        return Selection(command, _parse_filters(args))
    if command == "mget":
        mget = _MgetOptions.read(args)
        return mget.to_selection(command, Query(latest=mget.latest))
    options = _MrangeOptions.read(args[2:])
    selection = options.to_selection(command, options.to_query(args[0], args[1], reverse=command == "mrevrange"))
    if options.grouping:
        if selection.query.width > 1:
            raise CommandError("TSDB: GROUPBY is not allowed when multiple aggregators are specified")
        selection.group_by, selection.reducer = options.grouping
    return selection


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

"""The commands that read one series, and the encoding of samples."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError, Context, EncodedReply, Key, Status, format_double

from ..base import RESULTS_MAX, TIME_MAX_MS, TimeSeries, require_value
from .aggregation import Sample
from .arguments import parse_range
from .chunks import Chunk
from .compaction import find_rules, find_source, open_view
from .query import Query, Rows, View, run
from .slices import Steps, run_in_slices

_ROWS_PER_STEP: Final = 1024
_VALUE_FORMATS: Final = {2: b"+%b\r\n", 3: b",%b\r\n"}
_NANS: Final = {2: b"NaN", 3: b"nan"}


class Budget:
    """Limits the number of values in a result."""

    def __init__(self) -> None:
        self._remaining = RESULTS_MAX.value

    def spend(self, count: int) -> None:
        self._remaining -= count
        if self._remaining < 0:
            raise CommandError(
                f"TSDB: the result has more than {RESULTS_MAX.value} values. "
                "Narrow the query, use COUNT or larger buckets, or raise ts.max-results."
            )

    def run(self, view: View, query: Query) -> Steps[Rows]:
        """Run a query on the samples as they are at the first step."""
        snapshot = View(view.samples.copy(), view.from_ms, view.extra)
        rows = yield from run(snapshot, query, self._remaining // query.width + 1)
        self.spend(len(rows.times) * query.width)
        return rows


def encode_rows(rows: Rows, protocol: int) -> Steps[EncodedReply]:
    template = b"*%d\r\n:%%d\r\n" % (1 + len(rows.columns)) + _VALUE_FORMATS[protocol] * len(rows.columns)
    pieces = [b"*%d\r\n" % len(rows.times)]
    for start in range(0, len(rows.times), _ROWS_PER_STEP):
        span = slice(start, start + _ROWS_PER_STEP)
        texts = [_format_values(column[span].tolist(), protocol) for column in rows.columns]
        pieces.append(b"".join([template % row for row in zip(rows.times[span].tolist(), *texts, strict=True)]))
        yield
    return EncodedReply(b"".join(pieces))


def encode_sample(sample: Sample | None, protocol: int) -> list[object]:
    if sample is None:
        return []
    return [sample[0], EncodedReply(_VALUE_FORMATS[protocol] % _format_values([sample[1]], protocol)[0])]


def encode_labels(labels: Mapping[bytes, bytes | None], protocol: int) -> object:
    return labels if protocol == 3 else [*labels.items()]


def _format_values(values: list[float], protocol: int) -> list[bytes]:
    return [format_double(value) if value == value else _NANS[protocol] for value in values]


def get(context: Context, key: Key[TimeSeries], *, latest: bool) -> object:
    return encode_sample(open_view(context, key.name, require_value(key).series, latest=latest).last, context.protocol)


async def read_range(context: Context, key: Key[TimeSeries], args: Sequence[bytes], *, reverse: bool) -> EncodedReply:
    series, query = require_value(key).series, parse_range(args, reverse=reverse)

    def read() -> Steps[EncodedReply]:
        rows = yield from Budget().run(open_view(context, key.name, series, latest=query.latest), query)
        return (yield from encode_rows(rows, context.protocol))

    return await run_in_slices(context, read())


def describe(context: Context, key: Key[TimeSeries], *, debug: bool) -> dict[Status, Any]:
    series = require_value(key).series
    settings, samples = series.settings, series.samples
    rules = {
        name: (rule.bucket_ms, Status(rule.aggregator.upper()), rule.align_ms)
        for name, rule in find_rules(context, key.name, series).items()
        if context.can_read(name)
    }
    source = series.source if find_source(context, key.name, series) else None
    fields = _name_fields(
        totalSamples=samples.count(series.retained_from_ms, TIME_MAX_MS),
        memoryUsage=series.size_bytes,
        firstTimestamp=View(samples, series.retained_from_ms).find_first_ms() or 0,
        lastTimestamp=max(0, samples.last_ms),
        retentionTime=settings.retention_ms,
        chunkCount=len(samples.chunks) + 1,
        chunkSize=settings.chunk_bytes,
        chunkType=Status(settings.encoding),
        duplicatePolicy=Status(settings.policy),
        labels=encode_labels(settings.labels, context.protocol),
        sourceKey=source if source is not None and context.can_read(source) else None,
        rules=rules if context.protocol == 3 else [(name, *rule) for name, rule in rules.items()],
        ignoreMaxTimeDiff=settings.ignore_ms,
        ignoreMaxValDiff=settings.ignore_difference,
    )
    if debug:
        chunks = samples.export_chunks() or [Chunk(0, 0, 0, b"", b"")]
        fields |= _name_fields(keySelfName=key.name, Chunks=[*map(_describe_chunk, chunks)])
    return fields


def _describe_chunk(chunk: Chunk) -> dict[Status, Any]:
    return _name_fields(
        startTimestamp=chunk.first_ms,
        endTimestamp=chunk.last_ms,
        samples=chunk.length,
        size=chunk.size_bytes,
        bytesPerSample=chunk.size_bytes / chunk.length if chunk.length else inf,
    )


def _name_fields(**fields: object) -> dict[Status, Any]:
    return {Status(name): value for name, value in fields.items()}

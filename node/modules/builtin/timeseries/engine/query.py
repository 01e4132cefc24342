"""Range queries on one series, and the reduction of several results to one."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import Final, Literal, NamedTuple, cast

import numpy as np

from ..base import TIME_MAX_MS
from .aggregation import NO_SAMPLE, Accumulator, Sample, Table
from .chunks import TIME, VALUE, Array, Block
from .samples import Samples
from .slices import Steps, finish

_SAFE_SCALE: Final = 2.0**-600
"""After this factor, no sum or square of finite values overflows."""


@dataclass(slots=True)
class Query:
    """The arguments of TS.RANGE. `label_ms` is the distance from a bucket's start to its reported timestamp."""

    from_ms: int = 0
    to_ms: int = TIME_MAX_MS
    aggregators: tuple[str, ...] = ()
    bucket_ms: int = 1
    align_ms: int = 0
    label_ms: int = 0
    count: int = TIME_MAX_MS
    timestamps: Array | None = None
    value_range: tuple[float, float] | None = None
    reverse: bool = False
    latest: bool = False
    empty: bool = False

    @property
    def width(self) -> int:
        """The number of values in each row of the result."""
        return len(self.aggregators) or 1


class Rows(NamedTuple):
    """A result: timestamps, and a column of values for each aggregator."""

    times: Array
    columns: list[Array]

    def take(self, count: int, *, reverse: bool) -> Rows:
        step = -1 if reverse else 1
        return Rows(self.times[::step][:count], [np.asarray(each[::step][:count], VALUE) for each in self.columns])


class View(NamedTuple):
    """The samples from `from_ms` on, and optionally a later one that is not stored."""

    samples: Samples
    from_ms: int
    extra: Sample | None = None

    def find_first_ms(self) -> int | None:
        return next((int(times[0]) for times, _ in self.scan(Query(), 0, TIME_MAX_MS)), None)

    @property
    def last(self) -> Sample | None:
        return self.extra or ((self.samples.last_ms, self.samples.values[-1]) if self.samples.values else None)

    def scan(self, query: Query, from_ms: int, to_ms: int, *, reverse: bool = False) -> Iterator[Block]:
        """Like `Samples.scan`, with the filters of a query, which may leave a block empty."""
        if query.timestamps is not None:
            from_ms, to_ms = max(from_ms, int(query.timestamps[0])), min(to_ms, int(query.timestamps[-1]))
        blocks: Iterable[Block] = self.samples.scan(max(from_ms, self.from_ms), to_ms, reverse=reverse)
        if self.extra is not None and from_ms <= self.extra[0] <= to_ms:
            extra = [(np.array(self.extra[:1], TIME), np.array(self.extra[1:], VALUE))]
            blocks = chain(extra, blocks) if reverse else chain(blocks, extra)
        for times, values in blocks:
            if query.timestamps is not None:
                is_kept = query.timestamps[query.timestamps.searchsorted(times)] == times
                times, values = times[is_kept], values[is_kept]
            if query.value_range is not None:
                is_kept = (values >= query.value_range[0]) & (values <= query.value_range[1])
                times, values = times[is_kept], values[is_kept]
            yield times, values

    def find_number(self, time_ms: int, *, before: bool) -> Sample | None:
        """Like `find_neighbor`, without filters or pauses."""
        return finish(self.find_neighbor(Query(), time_ms, before=before))

    def find_neighbor(self, query: Query, time_ms: int, *, before: bool) -> Steps[Sample | None]:
        """Return the nearest sample before or after a time that passes the filters and is not NaN."""
        span = (0, time_ms - 1) if before else (time_ms + 1, TIME_MAX_MS)
        for times, values in self.scan(query, *span, reverse=before):
            if len(found := np.flatnonzero(~np.isnan(values))):
                at = found[-1 if before else 0]
                return int(times[at]), float(values[at])
            yield
        return None


def run(view: View, query: Query, rows_max: int = TIME_MAX_MS, *, twa_to_ms: int | None = None) -> Steps[Rows]:
    """Return up to `rows_max` rows. Time-weighted averages extend to `twa_to_ms`, or else to the end of the range."""
    count = min(query.count, rows_max)
    if not query.aggregators:
        return (yield from _read_samples(view, query, count)).take(count, reverse=query.reverse)

    def compute(scale: float) -> Steps[Rows]:
        table = yield from _accumulate(view, query, count, scale)
        starts = table.buckets * query.bucket_ms + query.align_ms % query.bucket_ms
        columns = []
        for name in query.aggregators:
            yield
            if name == "twa":
                ends = np.minimum(_advance(starts, query.bucket_ms), twa_to_ms or query.to_ms)
                columns.append(table.compute_twa(np.maximum(starts, query.from_ms), ends))
            else:
                columns.append(table.compute(name))
        return Rows(np.maximum(_advance(starts, query.label_ms), 0), columns)

    return (yield from _avoid_overflow(compute, query.aggregators)).take(count, reverse=query.reverse)


def reduce(rows: Rows, reducer: str) -> Steps[Rows]:
    """Combine the values that have the same timestamp, in ascending order."""
    order = rows.times.argsort(kind="stable")
    times, values = rows.times[order], rows.columns[0][order]

    def compute(scale: float) -> Steps[Rows]:
        yield
        accumulator = Accumulator([reducer, "countall"])
        accumulator.add(times, times, values * scale)
        table = accumulator.finish()
        column = table.compute(reducer)
        return Rows(table.buckets, [np.where(table.compute("count"), column, np.nan) if reducer == "sum" else column])

    return (yield from _avoid_overflow(compute, [reducer]))


def _avoid_overflow(compute: Callable[[float], Steps[Rows]], aggregators: Sequence[str]) -> Steps[Rows]:
    """Aggregate, and repeat that with scaled values if an intermediate result, such as a mean's sum, overflows."""
    with suppress(FloatingPointError):
        return (yield from _on_overflow("raise", compute(1)))
    times, columns = yield from _on_overflow("ignore", compute(1))
    _, scaled_columns = yield from _on_overflow("ignore", compute(_SAFE_SCALE))
    with np.errstate(all="ignore"):
        for at, scaled in enumerate(scaled_columns):
            unscaled = scaled / _SAFE_SCALE / (_SAFE_SCALE if aggregators[at].startswith("var") else 1)
            columns[at] = np.where(np.isfinite(columns[at]), columns[at], unscaled)
    return Rows(times, columns)


def _on_overflow(action: Literal["raise", "ignore"], steps: Steps[Rows]) -> Steps[Rows]:
    """Set numpy's error handling for each step, so that it does not apply to other commands during a pause."""
    while True:
        try:
            with np.errstate(all="ignore", over=action):
                next(steps)
        except StopIteration as stop:
            return cast(Rows, stop.value)
        yield


def _advance(times: Array, by_ms: int) -> Array:
    return np.add(np.minimum(times, TIME_MAX_MS - by_ms), by_ms) if by_ms else times


def _read_samples(view: View, query: Query, count: int) -> Steps[Rows]:
    blocks: list[Block] = [(np.empty(0, TIME), np.empty(0, VALUE))]
    for block in view.scan(query, query.from_ms, query.to_ms, reverse=query.reverse):
        blocks.append(block)
        if (count := count - len(block[0])) <= 0:
            break
        yield
    times, values = zip(*(blocks[::-1] if query.reverse else blocks), strict=True)
    return Rows(np.concatenate(times), [np.concatenate(values)])


def _accumulate(view: View, query: Query, count: int, scale: float) -> Steps[Table]:
    """Return a table of which at least the first `count` buckets, in the query's direction, are complete."""
    accumulator, offset_ms = Accumulator(query.aggregators), query.align_ms % query.bucket_ms
    from_ms, to_ms = query.from_ms, query.to_ms
    for times, values in view.scan(query, from_ms, to_ms, reverse=query.reverse):
        buckets = (times - offset_ms if offset_ms else times) // query.bucket_ms
        accumulator.add(buckets, times, values if scale == 1 else values * scale)
        if accumulator.complete_buckets >= count:
            from_ms, to_ms = (int(times[0]), to_ms) if query.reverse else (from_ms, int(times[-1]))
            break
        yield
    table = accumulator.finish(_list_buckets(view, query, count) if query.empty else None, reverse=query.reverse)
    if "twa" in query.aggregators or "last" in query.aggregators:
        time_ms, value = (yield from view.find_neighbor(query, from_ms, before=True)) or NO_SAMPLE
        table.before = time_ms, value * scale
    if "twa" in query.aggregators:
        time_ms, value = (yield from view.find_neighbor(query, to_ms, before=False)) or NO_SAMPLE
        table.after = time_ms, value * scale
    return table


def _list_buckets(view: View, query: Query, count: int) -> Array:
    """Return up to `count` buckets of the range, from that of the first sample of the series to that of the last."""
    first_ms, last, offset_ms = view.find_first_ms(), view.last, query.align_ms % query.bucket_ms
    if first_ms is None or last is None or query.from_ms > query.to_ms:
        return np.empty(0, TIME)
    low = (max(first_ms, query.from_ms) - offset_ms) // query.bucket_ms
    high = (min(last[0], query.to_ms) - offset_ms) // query.bucket_ms
    count = max(0, min(count, high - low + 1))
    return np.arange(count, dtype=TIME) + (high - count + 1 if query.reverse else low)

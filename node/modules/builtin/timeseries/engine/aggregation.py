"""Aggregators. Each block of samples is reduced to statistics by bucket, so a bucket need not fit in memory."""

from collections.abc import Collection
from math import nan
from typing import Final

import numpy as np

from .chunks import TIME, VALUE, Array

Sample = tuple[int, float]
Statistics = dict[str, Array]
"""Columns with a row for each run of samples.

`bucket` is ascending, `squares` sums the squared deviations from the run's mean, and `area` is the integral from its
first sample to its last.
"""

AGGREGATORS: Final[dict[str, tuple[str, ...]]] = {
    **{name: (name,) for name in ("sum", "min", "max", "first", "last")},
    **dict.fromkeys(("count", "countnan", "countall"), ()),
    **dict.fromkeys(("std.p", "std.s", "var.p", "var.s"), ("sum", "squares")),
    "avg": ("sum",),
    "range": ("min", "max"),
    "twa": ("first", "last", "first_ms", "last_ms", "area"),
}
"""The statistics that each needs, besides `bucket` and `count`."""

REDUCERS: Final = AGGREGATORS.keys() - {"first", "last", "twa"}
NO_SAMPLE: Final = (0, nan)

_UFUNCS: Final[dict[str, np.ufunc]] = {"sum": np.add, "min": np.minimum, "max": np.maximum}


def _summarize(buckets: Array, times: Array, values: Array, names: Collection[str]) -> Statistics:
    """Treat each sample as a run, and merge them. `_merge` knows the count, squares and area of a single sample."""
    runs = {name: times if name.endswith("_ms") else values for name in names if name not in ("squares", "area")}
    return _merge(runs | {"bucket": buckets}, names)


def _merge(runs: Statistics, names: Collection[str]) -> Statistics:
    """Merge the runs of each bucket. There must be at least one."""
    buckets = runs["bucket"]
    edges = np.concatenate(([0], (buckets[1:] != buckets[:-1]).nonzero()[0] + 1, [len(buckets)]))
    starts, lasts, lengths = edges[:-1], edges[1:] - 1, edges[1:] - edges[:-1]
    are_samples = "count" not in runs
    merged = {"bucket": buckets[starts], "count": lengths if are_samples else np.add.reduceat(runs["count"], starts)}
    for name in names:
        if name in _UFUNCS:
            merged[name] = _UFUNCS[name].reduceat(runs[name], starts)
        elif name.startswith(("first", "last")):
            merged[name] = runs[name][starts if name.startswith("first") else lasts]
    if "squares" in names:
        means = np.repeat(merged["sum"] / merged["count"], lengths)
        if are_samples:
            squares = (runs["sum"] - means) ** 2
        else:
            squares = runs["squares"] + runs["count"] * (runs["sum"] / runs["count"] - means) ** 2
        merged["squares"] = np.add.reduceat(squares, starts)
    if "area" in names:
        gaps = np.empty(len(buckets))  # Twice the area between each run and the next.
        np.add(runs["last"][:-1], runs["first"][1:], out=gaps[:-1])
        gaps[:-1] *= runs["first_ms"][1:] - runs["last_ms"][:-1]
        gaps[lasts] = 0
        merged["area"] = np.add.reduceat(gaps if are_samples else gaps + 2 * runs["area"], starts) / 2
    return merged


def _join(parts: list[Statistics], names: Collection[str]) -> Statistics:
    if len(parts) == 1:
        return parts[0]
    if not parts:
        is_integer = {"bucket": True, "count": True} | {name: name.endswith("_ms") for name in names}
        return {name: np.empty(0, TIME if is_integer[name] else VALUE) for name in is_integer}
    return _merge({name: np.concatenate([part[name] for part in parts]) for name in parts[0]}, names)


class Accumulator:
    """Collects the statistics that some aggregators need."""

    def __init__(self, aggregators: Collection[str]) -> None:
        self._names = {name for each in aggregators for name in AGGREGATORS[each]}
        self._counts_nans = "countnan" in aggregators or "countall" in aggregators
        self._numbers: list[Statistics] = []
        self._nans: list[Statistics] = []
        self._complete_numbers = self._complete_nans = 0

    @property
    def complete_buckets(self) -> int:
        """A lower bound on the number of buckets that later blocks cannot change."""
        return max(self._complete_numbers, self._complete_nans)

    def add(self, buckets: Array, times: Array, values: Array) -> None:
        if (is_nan := np.isnan(values)).any():
            if self._counts_nans:
                self._nans.append(_merge({"bucket": buckets[is_nan]}, ()))
                self._complete_nans += len(self._nans[-1]["bucket"]) - 1
            buckets, times, values = buckets[~is_nan], times[~is_nan], values[~is_nan]
        if len(buckets):
            self._numbers.append(_summarize(buckets, times, values, self._names))
            self._complete_numbers += len(self._numbers[-1]["bucket"]) - 1

    def finish(self, buckets: Array | None = None, *, reverse: bool = False) -> Table:
        """Return the statistics of `buckets`, or of all with samples. `reverse` says that the last block came first."""
        step = -1 if reverse else 1
        numbers, nans = _join(self._numbers[::step], self._names), _join(self._nans[::step], ())
        if buckets is None:
            buckets = np.union1d(numbers["bucket"], nans["bucket"]) if self._nans else numbers["bucket"]
        return Table(buckets, numbers, nans)


class Table:
    """Computes the aggregates of ascending buckets, which may be empty.

    Attributes:
        before: The last sample before those that were accumulated, for `last` and `twa`.
        after: The first sample after them, for `twa`.
    """

    def __init__(self, buckets: Array, numbers: Statistics, nans: Statistics) -> None:
        self.buckets = buckets
        self.before: Sample = NO_SAMPLE
        self.after: Sample = NO_SAMPLE
        self._numbers = numbers
        self._nans = nans

    def compute(self, aggregator: str) -> Array:
        """Return any aggregate but `twa`."""
        match aggregator:
            case "count" | "sum":
                return self._column(aggregator, 0)
            case "countnan":
                return self._align(self._nans, "count", 0)
            case "countall":
                return np.add(self.compute("count"), self.compute("countnan"))
            case "avg":
                return np.divide(self._column("sum"), self.compute("count"))
            case "range":
                return np.subtract(self._column("max"), self._column("min"))
            case "var.p" | "var.s":
                degrees: Array = np.maximum(self.compute("count") - (aggregator == "var.s"), 1)
                return np.divide(self._column("squares"), degrees)
            case "std.p" | "std.s":
                return np.sqrt(self.compute(aggregator.replace("std", "var")))
            case "last":
                rows = self._numbers["bucket"].searchsorted(self.buckets, "right")
                lasts: Array = np.append(self.before[1], self._numbers["last"])[rows]
                return lasts
        return self._column(aggregator)

    def compute_twa(self, from_ms: Array, to_ms: Array) -> Array:
        """Return the mean of the line through the samples between these times, as far as the line reaches."""
        numbers = self._numbers
        left, right = (
            numbers["bucket"].searchsorted(self.buckets),
            numbers["bucket"].searchsorted(self.buckets, "right"),
        )
        lasts = np.append(self.before[0], numbers["last_ms"]), np.append(self.before[1], numbers["last"])
        firsts = np.append(numbers["first_ms"], self.after[0]), np.append(numbers["first"], self.after[1])
        first_ms, first, last_ms, last = firsts[0][left], firsts[1][left], lasts[0][right], lasts[1][right]
        at_start = _interpolate(lasts[0][left], lasts[1][left], first_ms, first, from_ms)
        at_end = _interpolate(last_ms, last, firsts[0][right], firsts[1][right], to_ms)
        head_ms = np.where(np.isnan(at_start), 0, first_ms - from_ms)
        tail_ms = np.where(np.isnan(at_end), 0, to_ms - last_ms)
        edges = np.where(head_ms, head_ms * (at_start + first), 0) + np.where(tail_ms, tail_ms * (last + at_end), 0)
        span_ms = head_ms + (last_ms - first_ms) + tail_ms
        means = np.where(span_ms, (self._column("area") + edges / 2) / span_ms, last)
        result: Array = np.where(left < right, means, (at_start + at_end) / 2)
        return result

    def _column(self, name: str, default: float = nan) -> Array:
        return self._align(self._numbers, name, default)

    def _align(self, statistics: Statistics, name: str, default: float) -> Array:
        known = statistics["bucket"]
        if known is self.buckets:
            return statistics[name]
        rows = known.searchsorted(self.buckets)
        is_known = rows < known.searchsorted(self.buckets, "right")
        aligned: Array = np.where(is_known, np.append(statistics[name], default)[rows], default)
        return aligned


def _interpolate(left_ms: Array, left: Array, right_ms: Array, right: Array, at_ms: Array) -> Array:
    return np.asarray(left + (right - left) * ((at_ms - left_ms) / (right_ms - left_ms)))

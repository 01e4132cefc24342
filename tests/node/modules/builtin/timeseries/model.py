"""A naive model of time series, on dictionaries."""

import statistics
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import pairwise
from math import isnan, nan
from random import Random

Samples = dict[int, float]

FUNCTIONS: dict[str, Callable[[list[float]], float]] = {
    "avg": statistics.fmean,
    "sum": sum,
    "min": min,
    "max": max,
    "range": lambda values: max(values) - min(values),
    "first": lambda values: values[0],
    "last": lambda values: values[-1],
    "var.p": statistics.pvariance,
    "std.p": statistics.pstdev,
    "var.s": lambda values: statistics.variance(values) if values[1:] else 0,
    "std.s": lambda values: statistics.stdev(values) if values[1:] else 0,
}
AGGREGATORS = [*FUNCTIONS, "count", "countNaN", "countAll", "twa"]
POLICIES = ["block", "first", "last", "min", "max", "sum"]
FOREVER = 10**6


def reduce(name: str, values: list[float]) -> float:
    numbers = [value for value in values if not isnan(value)]
    counts = {"count": len(numbers), "countNaN": len(values) - len(numbers), "countAll": len(values)}
    return counts[name] if name in counts else FUNCTIONS[name](numbers) if numbers else nan


def average_over_time(line: list[tuple[int, float]], start: int, end: int) -> float:
    def height(at: int) -> float:
        return next((v + (w - v) * (at - t) / (u - t) for (t, v), (u, w) in pairwise(line) if t <= at <= u), line[0][1])

    heights = [*map(height, range(max(start, line[0][0]), min(end, line[-1][0]) + 1))]
    return statistics.fmean([(left + right) / 2 for left, right in pairwise(heights)] or heights)


@dataclass
class Query:
    start: int = 0
    end: int = FOREVER
    aggregators: list[str] = field(default_factory=list)
    bucket: int = 1
    align: int = 0
    label: str = "-"
    empty: bool = False
    count: int = FOREVER
    timestamps: list[int] = field(default_factory=list)
    values: list[int] = field(default_factory=list)
    reverse: bool = False

    @classmethod
    def generate(cls, rng: Random, last: int) -> Query:
        return cls(
            start=rng.choice([0, rng.randint(0, last + 5)]),
            end=rng.choice([FOREVER, rng.randint(0, last + 5)]),
            aggregators=rng.choices([*AGGREGATORS, "twa"], k=rng.choice([0, 1, 1, 3])),
            bucket=rng.choice([2, 7, 20, 150]),
            align=rng.choice([0, 3, 1001]),
            label=rng.choice("-+~"),
            empty=rng.random() < 0.4,
            count=rng.choice([1, 4, FOREVER]),
            timestamps=rng.choices(range(last + 5), k=rng.choice([0, 0, 0, 30])),
            values=rng.choice([[], [], [-3, 4]]),
            reverse=rng.random() < 0.5,
        )

    def arguments(self) -> list[str | int]:
        args: list[str | int] = [self.start or "-", "+" if self.end == FOREVER else self.end]
        args += ["FILTER_BY_TS", *self.timestamps] * bool(self.timestamps) + ["COUNT", self.count]
        args += ["FILTER_BY_VALUE", *self.values] * bool(self.values)
        if self.aggregators:
            args += ["ALIGN", self.align, "AGGREGATION", ",".join(self.aggregators), self.bucket]
            args += ["BUCKETTIMESTAMP", self.label] + ["EMPTY"] * self.empty
        return args

    def bucket_of(self, time: int) -> int:
        return time - (time - self.align) % self.bucket

    def run(self, samples: Samples) -> list[list[float]]:
        kept = [
            (time, value)
            for time, value in sorted(samples.items())
            if time in (self.timestamps or [time]) and (not self.values or self.values[0] <= value <= self.values[1])
        ]
        inside = [(time, value) for time, value in kept if self.start <= time <= self.end]
        step = -1 if self.reverse else 1
        if not self.aggregators:
            return [[*sample] for sample in inside[::step][: self.count]]
        counts_nans = "countNaN" in self.aggregators or "countAll" in self.aggregators
        starts = sorted({self.bucket_of(time) for time, value in inside if counts_nans or not isnan(value)})
        if self.empty and samples and self.start <= self.end:
            starts = [
                *range(self.bucket_of(max(self.start, min(samples))), min(self.end, max(samples)) + 1, self.bucket)
            ]
        line, rows = [(time, value) for time, value in kept if not isnan(value)], []
        for start in starts[::step][: self.count]:
            values = [value for time, value in inside if start <= time < start + self.bucket]
            label = max(0, start + self.bucket * "-~+".index(self.label) // 2)
            rows.append([label, *(self._aggregate(name, start, values, line) for name in self.aggregators)])
        return rows

    def _aggregate(self, name: str, start: int, values: list[float], line: list[tuple[int, float]]) -> float:
        is_empty, end, start = all(map(isnan, values)), min(start + self.bucket, self.end), max(start, self.start)
        earlier = [value for time, value in line if time < start]
        if name == "twa":
            return nan if is_empty and not 0 < len(earlier) < len(line) else average_over_time(line, start, end)
        if is_empty and name in ("sum", "last"):
            return 0 if name == "sum" else [nan, *earlier][-1]
        return reduce(name, values)


@dataclass
class Series:
    policy: str
    retention: int = 0
    ignore: tuple[int, int] = (0, 0)
    samples: Samples = field(default_factory=dict)

    @property
    def last(self) -> int:
        return max(self.samples, default=0)

    def add(self, time: int, value: float, policy: str) -> int | None:
        """Return the reply, or None for an error."""
        if self.retention and time < self.last - self.retention:
            return None
        is_soon = self.samples and policy == self.policy == "last" and 0 <= time - self.last <= self.ignore[0]
        if is_soon and abs(value - self.samples[self.last]) <= self.ignore[1]:
            return self.last
        if (old := self.samples.get(time)) is not None:
            if policy == "block" or (policy in ("min", "max", "sum") and isnan(old) != isnan(value)):
                return None
            value = FUNCTIONS[policy]([old, value])
        self.samples[time] = value
        self.expire()
        return time

    def increment(self, time: int, amount: float) -> int | None:
        value = self.samples.get(self.last, 0) + amount
        return None if time < self.last or isnan(value) else self.add(time, value, "last")

    def expire(self) -> None:
        if self.retention:
            self.delete(0, self.last - self.retention - 1)

    def delete(self, start: int, end: int) -> int:
        return len([self.samples.pop(time) for time in [*self.samples] if start <= time <= end])

"""Benchmark results and their JSON form.

A ratio is pyredis-node divided by redis-server in the same run, as a median over the runs. Higher is worse.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, fields
from math import exp, log
from statistics import fmean, median
from typing import Any

RATIO_LONE_MAX = 1.0
RATIO_PIPELINED_MAX = 1.3
RATIO_COSTLY_MAX = 1.5
COSTLY_TESTS = ("ZADD", "ZPOPMIN", "LRANGE_")
RATIO_P50_LONE_MAX = 1.2
RATIO_P99_MAX = 1.5


@dataclass(frozen=True, slots=True)
class Sample:
    """One run against one server. Latencies are per pipeline."""

    requests_per_s: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    """User and system CPU time per operation, of the server or of all primaries."""
    user_us: float
    """The user part of `cpu_us`, with the resolution of clock ticks."""
    all_cpu_us: float
    """`cpu_us` plus the replicas' CPU time."""


@dataclass(slots=True)
class Row:
    """The paired samples of both servers for one test and load."""

    test: str
    pipeline: int
    clients: int
    value_bytes: int
    ours: list[Sample] = field(default_factory=list)
    redis: list[Sample] = field(default_factory=list)

    def ratio(self, figure: Callable[[Sample], float]) -> float:
        """Return the median ratio of one metric over the pairs."""
        return median(figure(ours) / figure(redis) for ours, redis in zip(self.ours, self.redis, strict=True))

    @property
    def cpu_ratio(self) -> float:
        return self.ratio(lambda sample: sample.cpu_us)

    @property
    def all_cpu_ratio(self) -> float:
        return self.ratio(lambda sample: sample.all_cpu_us)

    @property
    def p50_ratio(self) -> float:
        return self.ratio(lambda sample: sample.p50_ms)

    @property
    def p99_ratio(self) -> float:
        return self.ratio(lambda sample: sample.p99_ms)

    @property
    def cpu_ratio_max(self) -> float:
        """The target CPU ratio."""
        if self.test.startswith(COSTLY_TESTS):
            return RATIO_COSTLY_MAX
        return RATIO_LONE_MAX if self.pipeline == 1 else RATIO_PIPELINED_MAX

    @property
    def aims(self) -> str:
        """A description of the targets."""
        p50 = f", p50 ≤ {RATIO_P50_LONE_MAX}" if self.clients == 1 else ""
        return f"CPU ≤ {self.cpu_ratio_max}{p50}, p99 ≤ {RATIO_P99_MAX}"

    def over(self) -> list[str]:
        """Describe each missed target."""
        found = []
        if self.cpu_ratio > self.cpu_ratio_max:
            found.append(f"CPU {self.cpu_ratio:.2f} > {self.cpu_ratio_max}")
        if self.clients == 1 and self.p50_ratio > RATIO_P50_LONE_MAX:
            found.append(f"p50 {self.p50_ratio:.2f} > {RATIO_P50_LONE_MAX}")
        if self.p99_ratio > RATIO_P99_MAX:
            found.append(f"p99 {self.p99_ratio:.2f} > {RATIO_P99_MAX}")
        return found


@dataclass(slots=True)
class Figure:
    """One metric with a value per run and server.

    `ratio_max` is the target for the ratio and `ours_max` for pyredis-node's value. None means no target.
    """

    what: str
    unit: str
    ours: list[float] = field(default_factory=list)
    redis: list[float] = field(default_factory=list)
    less_is_better: bool = True
    ratio_max: float | None = None
    ours_max: float | None = None

    @property
    def ratio(self) -> float:
        """The ratio of the medians, inverted if necessary so that higher is worse."""
        ours, redis = median(self.ours), median(self.redis)
        if not self.less_is_better:
            ours, redis = redis, ours
        return ours / redis if redis else 1.0

    @property
    def aims(self) -> str:
        """A description of the targets, or ""."""
        ratio = [f"ratio ≤ {self.ratio_max}"] if self.ratio_max is not None else []
        return ", ".join([*ratio, *([f"≤ {self.ours_max:g} {self.unit}"] if self.ours_max is not None else [])])

    def over(self) -> list[str]:
        """Describe each missed target."""
        found = []
        if self.ratio_max is not None and self.ratio > self.ratio_max:
            found.append(f"{self.ratio:.2f} > {self.ratio_max}")
        if self.ours_max is not None and median(self.ours) > self.ours_max:
            found.append(f"{median(self.ours):.1f} {self.unit} > {self.ours_max:g} {self.unit}")
        return found


@dataclass(slots=True)
class Section:
    """One section of the report. `notes` describes the method, and `environment` the machine and versions."""

    name: str
    title: str
    notes: str
    rows: list[Row] = field(default_factory=list)
    figures: list[Figure] = field(default_factory=list)
    environment: dict[str, Any] = field(default_factory=dict)
    other: str = "redis-server"
    """The name of the baseline."""


def median_sample(samples: Sequence[Sample]) -> Sample:
    """Return the median of each field."""
    return Sample(*(median(getattr(sample, part.name) for sample in samples) for part in fields(Sample)))


def mean_ratio(rows: Sequence[Row]) -> float:
    """Return the geometric mean of the rows' CPU ratios."""
    return exp(fmean(log(row.cpu_ratio) for row in rows))


def section_as_json(section: Section) -> dict[str, Any]:
    """Serialize a section, adding its ratios for the convenience of readers."""
    found = asdict(section)
    for entry, row in zip(found["rows"], section.rows, strict=True):
        entry["ratios"] = {"cpu": row.cpu_ratio, "p50": row.p50_ratio, "p99": row.p99_ratio}
    for entry, figure in zip(found["figures"], section.figures, strict=True):
        entry["ratio"] = figure.ratio
    return found


def section_from_json(found: dict[str, Any]) -> Section:
    """Deserialize the output of `section_as_json`."""
    rows = []
    for entry in found["rows"]:
        ours, redis = ([Sample(**sample) for sample in entry[who]] for who in ("ours", "redis"))
        test, pipeline = entry["test"], entry["pipeline"]
        rows.append(Row(test, pipeline, entry["clients"], entry["value_bytes"], ours, redis))
    figures = [Figure(**{name: value for name, value in each.items() if name != "ratio"}) for each in found["figures"]]
    other = found.get("other", "redis-server")
    return Section(found["name"], found["title"], found["notes"], rows, figures, found["environment"], other)

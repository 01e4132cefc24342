"""Write the samples of `record` as a page with an SVG chart, and fail if a resource keeps growing."""

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from ..chart import Line, render_panels
from .record import Sample


class Resource(NamedTuple):
    """A field of the samples, and the share by which it may grow through noise."""

    field: str
    label: str
    tolerance: float
    unit: float = 1


RESOURCES = (
    Resource("rss", "Resident anonymous memory, MB", 0.02, 1e6),
    Resource("vms", "Virtual memory, GB", 0.002, 1e9),  # Most of it is the allocator's fixed reservation.
    Resource("used_memory", "used_memory, MB", 0.02, 1e6),
    # Eviction hides a leak from those above, but leaves fewer keys.
    Resource("bytes_per_key", "used_memory per key, KB", 0.05, 1e3),
    Resource("descriptors", "File descriptors", 0.1),
    Resource("threads", "Threads", 0),
    Resource("p99_ms", "p99 latency, ms", 0.5),
    Resource("cpu_us", "CPU per operation, µs", 0.25),
)
_SAMPLES_MIN = 8


def find_problems(samples: Sequence[Sample]) -> Iterator[str]:
    """Describe what fails the run.

    The first quarter is the warm-up. A resource keeps growing if its median in the last quarter exceeds that of the
    second by the tolerance, and that of the third by a quarter of the tolerance. So a single step passes.
    """
    if errors := samples[-1]["errors"]:
        yield f"The clients got {errors:,} errors."
    if not samples[len(samples) // 4]["primary.evicted_keys"]:
        yield "Memory was not full after the first quarter. Raise --minutes or --rate."
    for resource in RESOURCES:
        for source, line in _extract_lines(samples, resource).items():
            second, third, last = _summarize_quarters(line)
            if last > second * (1 + resource.tolerance) and last > third * (1 + resource.tolerance / 4):
                yield f"{resource.label} ({source}) keeps growing: {second:.1f}, {third:.1f}, {last:.1f}."


def write_page(samples: Sequence[Sample], page: Path) -> None:
    panels = {resource.label: _extract_lines(samples, resource) for resource in RESOURCES}
    chart = page.with_suffix(".svg")
    chart.write_text(render_panels("Resources by minute", panels), encoding="utf-8")
    rows = "\n".join(
        f"| {label} ({source}) | {' | '.join(f'{value:,.1f}' for value in _summarize_quarters(line))} |"
        for label, lines in panels.items()
        for source, line in lines.items()
    )
    last = samples[-1]
    text = f"""# Endurance

`make endurance` generates this page. A primary and its replica run in cluster mode, with append-only files and a small
`maxmemory`. Clients use the core types, JSON, time series, text and vector indexes, scripts and TTLs, partly through
the gateway. Others block, subscribe or track keys, and then disconnect abruptly.

This run had {last["operations"]:,} operations at a fixed rate in {last["elapsed_s"] / 60:.0f} minutes.
The primary evicted {last["primary.evicted_keys"]:,} keys, expired {last["primary.expired_keys"]:,}, and rewrote its \
AOF {last["primary.aof_rewrites"]} times.
An operation is a pipeline of a few commands. Its latency is the round trip, which depends on other load.

**{" ".join(find_problems(samples)) or "No client got an error, and no resource kept growing."}**

![Resources over time]({chart.name})

| Median | Second quarter | Third quarter | Last quarter |
| --- | ---: | ---: | ---: |
{rows}
"""
    page.write_text(text, encoding="utf-8")


def _extract_lines(samples: Sequence[Sample], resource: Resource) -> dict[str, Line]:
    def read(sample: Sample, source: str) -> float:
        if resource.field == "bytes_per_key":
            return sample[f"{source}.used_memory"] / max(1, sample[f"{source}.keys"])
        return sample[f"{source}.{resource.field}"]

    sources = ["client"] if f"client.{resource.field}" in samples[0] else ["primary", "replica"]
    return {
        source: {sample["elapsed_s"] / 60: read(sample, source) / resource.unit for sample in samples}
        for source in sources
    }


def _summarize_quarters(line: Line) -> list[float]:
    """Return the median of each quarter but the first."""
    values = list(line.values())
    return [median(values[len(values) * n // 4 : len(values) * (n + 1) // 4]) for n in (1, 2, 3)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("samples", type=Path)
    parser.add_argument("page", type=Path)
    options = parser.parse_args()
    samples = [json.loads(line) for line in options.samples.read_text().splitlines()]
    if len(samples) < _SAMPLES_MIN:
        sys.exit(f"{options.samples} has {len(samples)} samples, but a trend needs {_SAMPLES_MIN}")
    write_page(samples, options.page)
    sys.exit("\n".join(find_problems(samples)) or None)


if __name__ == "__main__":
    main()

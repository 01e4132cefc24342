"""Measure the CPU time, memory and pauses of the calls in `sweep` at each size."""

import os
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice, product
from typing import Literal, NamedTuple

from . import sweep
from .resources import load_commands, run_pinned
from .servers import Programs, Samples, Server
from .workloads import Command

PIPELINES = 1, 10, 100, 200, 200
"""The lengths of the pipelines after a first call. They stop before one that would exceed `_PIPELINE_US_MAX`."""

STEP_ELEMENTS = 1_000
_PIPELINE_US_MAX = 30_000
_COPIED_ELEMENTS = 5_000
_RESIDENT_BYTES_MIN = 500_000

Metric = Literal["cpu", "memory", "pause"]
"""Microseconds per call, bytes per element, or milliseconds."""


class Row(NamedTuple):
    fixture: str
    metric: Metric
    label: str


Results = dict[Row, dict[int, Samples]]
"""The samples of each row, by size."""

_Servers = Mapping[str, Server]
_Readings = Iterator[tuple[Metric, str, Mapping[str, float]]]


def measure_sizes(programs: Programs, calls: Mapping[str, Sequence[str]], sizes: Sequence[int], rounds: int) -> Results:
    """Measure a part of `sweep.CALLS`, on new servers for each fixture and size."""
    results: Results = defaultdict(lambda: defaultdict(lambda: defaultdict(list)))
    for letter, size in product(calls, sizes):
        fixture = sweep.FIXTURES[letter]
        if not calls[letter] or size > fixture.size_max:
            continue
        with run_pinned(programs, {}) as servers:
            # Linux reports a running process's CPU time only by the tick. On our core, no server runs while we read it.
            os.sched_setaffinity(0, os.sched_getaffinity(next(iter(servers.values())).process.pid))
            repeats = 1 if size == sweep.SIZES[-1] else rounds  # Copying the largest values takes most of the time.
            readings = _measure_calls(servers, letter, size, [*calls[letter]] * repeats)
            if fixture.element:
                readings = chain(_measure_loading(servers, fixture, size, keys=max(sizes) // size), readings)
            for metric, label, values in readings:
                for name, value in values.items():
                    results[Row(fixture.name, metric, label)][size][name].append(value)
    return results


def _measure_loading(servers: _Servers, fixture: sweep.Fixture, size: int, keys: int) -> _Readings:
    _time_us(servers, list(fixture.build("warm-up", min(size, STEP_ELEMENTS))))
    before = {name: server.rss_bytes() for name, server in servers.items()}
    commands = (command for n in range(keys) for command in fixture.build(f"k{n}", size))
    steps_us = []
    while step := list(islice(commands, STEP_ELEMENTS // min(size, fixture.batch))):
        steps_us.append(_time_us(servers, step))
    yield "pause", "loading", {name: max(each[name] for each in steps_us) / 1000 for name in servers}
    growth = {name: server.rss_bytes() - before[name] for name, server in servers.items()}
    if min(growth.values()) >= _RESIDENT_BYTES_MIN:
        yield "memory", "resident", {name: growth[name] / (keys * size) for name in servers}
    usage = {name: server.link.call("MEMORY", "USAGE", "k0", "SAMPLES", 0) / size for name, server in servers.items()}
    yield "memory", "`MEMORY USAGE`", usage


def _measure_calls(servers: _Servers, letter: str, size: int, calls: Sequence[str]) -> _Readings:
    _time_us(servers, list(sweep.build_sources(letter, size)))
    dump = next(iter(servers.values())).link.call("DUMP", f"{letter}:")
    copies = max(1, _COPIED_ELEMENTS // size)
    for call in calls:
        if sweep.has_size(call, size):
            _time_us(servers, list(sweep.copy_sources(call, copies)))
            commands = sweep.generate_calls(call, size, copies, dump)
            first_us = _time_us(servers, [next(commands)])
            yield "pause", f"`{call}`", {name: first_us[name] / 1000 for name in servers}
            yield "cpu", f"`{call}`", _time_pipelines_us(servers, commands) or first_us


def _time_pipelines_us(servers: _Servers, commands: Iterator[Command]) -> dict[str, float]:
    """Return each server's mean time per command, or nothing if there are no commands."""
    total_us: dict[str, float] = defaultdict(float)
    count = 0
    for length in PIPELINES:
        pipeline = list(islice(commands, length))
        if not pipeline or any(each / count * len(pipeline) > _PIPELINE_US_MAX for each in total_us.values()):
            break
        count += len(pipeline)
        for name, spent_us in _time_us(servers, pipeline).items():
            total_us[name] += spent_us
    return {name: each / count for name, each in total_us.items()}


def _time_us(servers: _Servers, commands: Sequence[Command]) -> dict[str, float]:
    """Run commands on each server, and return the CPU time that it used."""
    spent_us = {}
    for name, server in servers.items():
        before_ns = server.cpu_ns()
        load_commands(server, commands)
        spent_us[name] = (server.cpu_ns() - before_ns) / 1000
    return spent_us

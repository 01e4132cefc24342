"""The entry point of `make bench`."""

import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path

import click
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.local.launcher import NodeCommand
from pyredis_cluster.node.host.platform import IS_LINUX

from . import bulk, indexes, report
from .catalog import measure_catalog
from .clients import load
from .clients.libraries import LIBRARIES
from .clients.measure import measure_clients
from .durability import measure_durable_writes, measure_pauses, measure_throughput
from .failover import FAULTS, measure_failover
from .fault_sweep import measure_fault_sweeps
from .fixtures import measure_fixture
from .large_cluster import measure_large_cluster
from .resources import (
    measure_idle,
    measure_latency,
    measure_memory,
    measure_mixed_memory,
    measure_pattern,
    measure_redis_benchmark,
    measure_side_by_side,
    measure_traffic,
    measure_workload,
)
from .sentinel import measure_sentinels
from .servers import Programs, Samples, Server, run_server
from .sizes import measure_sizes
from .sweep import CALLS, SIZES
from .timeseries import measure_time_series
from .workloads import DATA_SETS, MODULE_WORKLOADS, PATTERNS, PRODUCTION_WORKLOADS, WORKLOADS

SECTIONS = (
    *("workloads", "production", "latency", "commands", "modules", "redis-benchmark", "clients"),
    *("patterns", "light-load", "fixtures", "fault-sweep", "durable-writes"),
    *("memory", "failover", "large-cluster", "sentinel", "durability", "bulk", "timeseries", "search", "catalog"),
)
SLOW_ROUNDS_MAX = 3
"""The limit for the sweep of all commands, and for failovers, which take Redis and Valkey about 20 seconds."""

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)


@click.command()
@click.option("--redis", type=_FILE, required=True, help="redis-server, next to redis-benchmark and redis-cli.")
@click.option("--valkey", type=_FILE, required=True, help="valkey-server.")
@click.option("--python", type=_FILE, help="Another Python with this package, which gets a column in the CPU tables.")
@click.option("--section", "sections", multiple=True, type=click.Choice(SECTIONS), help="Run only this. Repeatable.")
@click.option("--only", default="", metavar="REGEX", help="Measure only the workloads and commands with such a name.")
@click.option("--client", "libraries", multiple=True, type=click.Choice(LIBRARIES), help="Only this one. Repeatable.")
@click.option("--traffic", type=_DIRECTORY, help="Also replay the recordings of scripts/record_traffic.py in here.")
@click.option(
    "--elements", type=click.IntRange(SIZES[0], SIZES[-1]), default=SIZES[-1], help="The largest value for `commands`."
)
@click.option(
    "--documents", type=click.IntRange(100), default=indexes.DOCUMENTS, show_default=True, help="The size of an index."
)
@click.option("--embeddings", type=_FILE, help="Search the vectors in this .npy file instead of generated ones.")
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True, help="Measurements per result.")
@click.option(
    "--output", type=click.Path(dir_okay=False, path_type=Path), help="Update this page, and its charts as .svg."
)
def bench(
    redis: Path, valkey: Path, sections: tuple[str, ...], only: str, traffic: Path | None, rounds: int,
    libraries: tuple[str, ...], elements: int, documents: int, embeddings: Path | None, output: Path | None,
    python: Path | None,
) -> None:  # fmt: skip
    """Compare pyredis-node with Redis and Valkey, and print the results as Markdown."""
    if not IS_LINUX:
        raise click.ClickException("the benchmarks need Linux, to pin the servers to CPUs and measure their CPU time")
    programs = {
        report.OURS: [sys.executable, "-m", "pyredis_cluster.node"],
        report.REDIS: [str(redis.absolute())],
        report.VALKEY: [str(valkey.absolute())],
    }
    captures = {path.stem: path.read_bytes() for path in sorted(traffic.glob("*.resp"))} if traffic else {}
    page, chosen = [], sections or SECTIONS
    tools, chart = redis.absolute().parent, output.with_suffix(".svg") if output else None
    try:
        compared = programs | (_describe_node(python) if python else {})
        texts = chain(
            [_introduce(programs, rounds)],
            _run_cpu_sections(compared, chosen, only=only, captures=captures, rounds=rounds, chart=chart),
            _run_other_sections(programs, chosen, only=only, tools=tools, rounds=rounds),
        )
        if "commands" in chosen:
            texts = chain(texts, _run_sweep(programs, only, elements, rounds, output))
        if "search" in chosen:
            texts = chain(texts, _run_search(programs, documents, embeddings, rounds))
        if "clients" in chosen:
            texts = chain(texts, _run_clients(programs, only, libraries or LIBRARIES, rounds))
        for text in texts:
            click.echo(text)
            page.append(text)
    except (OperatorError, subprocess.SubprocessError, re.error) as error:
        raise click.ClickException(str(error)) from error
    if output is not None:
        kept = output.read_text(encoding="utf-8") if sections and output.exists() else page[0]
        output.write_text(report.replace_sections(kept, page[1:]), encoding="utf-8")


def _describe_node(python: Path) -> dict[str, list[str]]:
    """Return the name and the command line of a node under another Python."""
    name = subprocess.check_output([python, "--version"], text=True).strip()
    return {f"{report.OURS} on {name}": [str(python.absolute()), "-m", "pyredis_cluster.node"]}


def _select(names: Iterable[str], only: str) -> list[str]:
    return [name for name in names if re.search(only, name, re.IGNORECASE)]


def _read_each[T](programs: Programs, read: Callable[[Server], T]) -> dict[str, T]:
    """Start each server, and return what `read` finds there."""
    found = {}
    for name, program in programs.items():
        with run_server(program) as server:
            found[name] = read(server)
    return found


def _introduce(programs: Programs, rounds: int) -> str:
    return report.render_introduction(_read_each(programs, Server.info), rounds)


def _run_cpu_sections(
    programs: Programs, sections: tuple[str, ...], *, only: str, captures: dict[str, bytes], rounds: int,
    chart: Path | None,
) -> Iterator[str]:  # fmt: skip
    if "workloads" in sections and _select([*WORKLOADS, *captures], only):
        results = {name: measure_workload(programs, WORKLOADS[name], rounds) for name in _select(WORKLOADS, only)}
        results |= {name: measure_traffic(programs, captures[name], rounds) for name in _select(captures, only)}
        yield report.render_workloads(results)
        if chart is not None:
            chart.write_text(report.render_workload_chart(results), encoding="utf-8")
    if "patterns" in sections and (names := _select(PATTERNS, only)):
        yield report.render_patterns({name: measure_pattern(programs, PATTERNS[name], rounds) for name in names})
    if "production" in sections and (names := _select(PRODUCTION_WORKLOADS, only)):
        results = {name: measure_workload(programs, WORKLOADS[name], rounds, production=True) for name in names}
        yield report.render_production(results, measure_idle(programs))
    if "light-load" in sections:
        yield report.render_light_load(measure_clients(programs, ["1 thread"], ["redis-py"], rounds=rounds)["1 thread"])


def _run_other_sections(
    programs: Programs, sections: tuple[str, ...], *, only: str, tools: Path, rounds: int
) -> Iterator[str]:
    if "latency" in sections and (names := _select(PRODUCTION_WORKLOADS, only)):
        yield report.render_latency(
            {name: measure_latency(programs, report.REDIS, WORKLOADS[name], rounds) for name in names}
        )
    if "modules" in sections:
        yield report.render_modules(measure_side_by_side(programs[report.OURS], MODULE_WORKLOADS, rounds))
    if "redis-benchmark" in sections:
        yield report.render_redis_benchmark(measure_redis_benchmark(programs, str(tools / "redis-benchmark"), rounds))
    if "memory" in sections:
        sizes = {
            label: {name: measure_memory(program, *data_set) for name, program in programs.items()}
            for label, data_set in DATA_SETS.items()
        }
        mix = [WORKLOADS[name] for name in PRODUCTION_WORKLOADS]
        mixed_bytes = {name: measure_mixed_memory(program, mix) for name, program in programs.items()}
        yield report.render_memory(_read_each(programs, Server.rss_bytes), sizes, mixed_bytes)
    if "failover" in sections:
        count = min(rounds, SLOW_ROUNDS_MAX)
        outages: dict[str, Samples] = {}
        for fault in FAULTS:
            trials = [measure_failover(programs, str(tools / "redis-cli"), fault) for _ in range(count)]
            outages[fault.name] = {name: [trial[name] for trial in trials] for name in programs}
        timeouts_ms = _read_each(programs, lambda server: server.read_setting("cluster-node-timeout"))
        yield report.render_failover(outages, timeouts_ms, count)
    if "large-cluster" in sections:
        commands = {report.OURS: NodeCommand(), report.REDIS: NodeCommand(tuple(programs[report.REDIS]), False)}
        yield report.render_large_cluster({name: dict(measure_large_cluster(each)) for name, each in commands.items()})
    if "catalog" in sections:
        yield report.render_catalog(dict(measure_catalog()))
    if "fixtures" in sections:
        yield report.render_fixture(*measure_fixture(rounds))
    if "fault-sweep" in sections:
        yield report.render_fault_sweep([*measure_fault_sweeps(min(rounds, SLOW_ROUNDS_MAX))])
    if "sentinel" in sections:
        redis = programs[report.REDIS]
        yield report.render_sentinel(
            {name: measure_sentinels(programs[name], redis) for name in (report.OURS, report.REDIS)}
        )
    if "durable-writes" in sections:
        yield report.render_durable_writes(measure_durable_writes(programs, report.OURS, rounds))
    if "durability" in sections:
        loads = measure_throughput(programs[report.OURS], programs[report.REDIS], rounds)
        yield report.render_durability(loads, measure_pauses(programs[report.OURS], min(rounds, SLOW_ROUNDS_MAX)))
    if "bulk" in sections and (names := _select(bulk.DATA_SETS, only)):
        pair = {name: programs[name] for name in (report.OURS, report.VALKEY)}  # Redis lacks CLUSTER MIGRATESLOTS.
        yield report.render_bulk(
            {name: bulk.measure_bulk(pair, report.OURS, report.VALKEY, bulk.DATA_SETS[name]) for name in names}
        )
    if "timeseries" in sections:
        yield report.render_time_series(measure_time_series(programs[report.OURS], rounds))


def _run_sweep(programs: Programs, only: str, elements: int, rounds: int, page: Path | None) -> Iterator[str]:
    pair = {name: programs[name] for name in (report.OURS, report.REDIS)}  # Valkey lacks some of the commands.
    calls = {letter: _select(each, only) for letter, each in CALLS.items()}
    sizes = [size for size in SIZES if size <= elements]
    if results := measure_sizes(pair, calls, sizes, min(rounds, SLOW_ROUNDS_MAX)):
        chart = page.with_name(f"{page.stem}-sizes.svg") if page else None
        yield report.render_commands(results, chart)
        if chart is not None:
            chart.write_text(report.render_size_chart(results), encoding="utf-8")


def _run_search(programs: Programs, documents: int, embeddings: Path | None, rounds: int) -> Iterator[str]:
    ours, data = programs[report.OURS], indexes.prepare_embeddings(documents, embeddings)
    results = indexes.measure_vectors(ours, programs[report.REDIS], data, rounds)
    yield report.render_vector_search(results, data, is_generated=embeddings is None)
    yield report.render_text_search(
        documents, *indexes.measure_text(ours, documents, rounds), *indexes.measure_first_use(ours)
    )


def _run_clients(programs: Programs, only: str, libraries: tuple[str, ...], rounds: int) -> Iterator[str]:
    pair = {name: programs[name] for name in (report.OURS, report.REDIS)}
    if names := _select(load.WORKLOADS, only):
        yield report.render_clients(measure_clients(pair, names, libraries, rounds=rounds))


if __name__ == "__main__":
    # Unwind as for Ctrl-C, which kills the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.default_int_handler)
    bench()

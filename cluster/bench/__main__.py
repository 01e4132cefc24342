"""The entry point of `make bench`. However it exits, it leaves no server running and no temporary file."""

from __future__ import annotations

import json
import platform
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from .._util.terminal import make_console
from ..errors import OperatorError
from .chart import chart
from .interrupts import INTERRUPTS
from .measure import Repeats
from .report import CHART_NAME, describe, markdown, overruns, render
from .results import Section, section_as_json, section_from_json
from .sections import SECTIONS, Selection
from .servers import OURS, REDIS, BenchServer, Cores, Programs, pinned
from .site import QUICK, Scale, Site
from .workloads import WORKLOADS, Workload, find_workloads

DEFAULT_TIME_LIMIT_S = 1_200.0
PIPELINE_MAX = 1_000
JSON_NAME, MARKDOWN_NAME = "benchmarks.json", "benchmarks.md"


def _parse_tests(_context: click.Context, _parameter: click.Parameter, value: str | None) -> list[Workload]:
    try:
        return find_workloads(value) if value else [*WORKLOADS.values()]
    except KeyError as error:
        raise click.BadParameter(f"unknown test {error}. Choose from {', '.join(WORKLOADS).lower()}") from error


def _parse_pipelines(_context: click.Context, _parameter: click.Parameter, value: str) -> list[int]:
    depths = [int(word) if word.isdecimal() else 0 for word in value.split(",")]
    if not all(0 < depth <= PIPELINE_MAX for depth in depths):
        raise click.BadParameter(f"expected comma-separated depths from 1 to {PIPELINE_MAX}")
    return depths


def _make_scale(quick: bool, **given: int | None) -> Scale:
    return replace(QUICK if quick else Scale(), **{name: value for name, value in given.items() if value is not None})


@click.command()
@click.option(
    "--section", "names", multiple=True, type=click.Choice([*SECTIONS]), help="Run only this section. Can be repeated."
)
@click.option("--tests", "workloads", callback=_parse_tests, help="Run only these tests, such as set,get,lrange.")
@click.option("--pipeline", "pipelines", callback=_parse_pipelines, default="1,16,64", show_default=True)
@click.option("--requests", type=click.IntRange(1), help=f"Requests per pipelined test. [{Scale().requests}]")
@click.option("--keyspace", type=click.IntRange(1), help=f"Number of distinct keys. [{Scale().keyspace}]")
@click.option("--reads", type=click.IntRange(QUICK.reads), help=f"Reads per eviction trace. [{Scale().reads}]")
@click.option("--repeats", type=click.IntRange(1), help=f"Runs per server and test. [{Scale().repeats}]")
@click.option("--quick", is_flag=True, help="Get rough results from one short run over fewer keys.")
@click.option("--standalone", is_flag=True, help="Run single servers without cluster mode.")
@click.option(
    "--time-limit",
    "time_limit_s",
    type=click.FloatRange(1),
    default=DEFAULT_TIME_LIMIT_S,
    show_default=True,
    help="Seconds for all sections, after which no test is repeated.",
)
@click.option(
    "--output",
    type=click.Path(path_type=Path, file_okay=False),
    help=f"Write {JSON_NAME}, {MARKDOWN_NAME} and {CHART_NAME} here. Other sections are kept.",
)
@click.option("--redis-server", default="redis-server", show_default=True)
@click.option("--redis-benchmark", default="redis-benchmark", show_default=True)
@click.option("--redis-cli", default="redis-cli", show_default=True)
def bench(
    names: tuple[str, ...],
    workloads: list[Workload],
    pipelines: list[int],
    requests: int | None,
    keyspace: int | None,
    reads: int | None,
    repeats: int | None,
    quick: bool,
    standalone: bool,
    time_limit_s: float,
    output: Path | None,
    redis_server: str,
    redis_benchmark: str,
    redis_cli: str,
) -> None:
    """Compare pyredis-node with redis-server, running them alternately on one core.

    The main metric is server CPU time per operation, because throughput and latency are noisy on a shared machine.
    """
    scale = _make_scale(quick, requests=requests, keyspace=keyspace, reads=reads, repeats=repeats)
    selection = Selection(workloads, pipelines, clustered=not standalone)
    node = (sys.executable, "-P", "-m", "pyredis_cluster.node")
    programs = Programs(node, (_program(redis_server),), _program(redis_benchmark), _program(redis_cli))
    console = make_console()
    sections = []
    try:
        with console.status("starting") as status:
            for section in run(names or tuple(SECTIONS), programs, scale, selection, time_limit_s, status.update):
                sections.append(section)
                for table in render(section):
                    console.print(table, "")
                if output is not None:
                    write(output, section)
    except OperatorError as error:
        raise click.ClickException(str(error)) from error
    console.print(describe(sections[0].environment))
    for reason, missed in overruns(sections).items():
        for line in missed:
            console.print(f"missed target: {line}", style="yellow", markup=False)
        console.print(f"  reason: {reason}", markup=False)


def _program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise click.ClickException(f"{name} was not found. Install Redis (Debian: redis-server) or pass its path.")
    return path


def run(
    names: Sequence[str],
    programs: Programs,
    scale: Scale,
    selection: Selection,
    time_limit_s: float,
    report: Callable[[str], None],
) -> Iterator[Section]:
    """Run the named sections and yield each result. Time that one section does not use goes to the later ones."""
    cores = Cores.choose()
    chosen = [name for name in SECTIONS if name in names]
    ends_s = time.monotonic() + time_limit_s
    with tempfile.TemporaryDirectory(prefix="pyredis-bench-") as home, pinned(cores.clients):
        site = Site(programs, cores, Path(home), report)
        with site.server(OURS) as ours, site.server(REDIS) as redis:
            environment = _environment(scale, ours, redis, cores)
        for number, name in enumerate(chosen):
            now_s = time.monotonic()
            share = SECTIONS[name].share / sum(SECTIONS[each].share for each in chosen[number:])
            repeats = Repeats(scale.repeats, now_s + (ends_s - now_s) * share)
            section = SECTIONS[name].measure(site, scale, repeats, selection)
            section.environment = environment
            yield section


def write(directory: Path, section: Section) -> None:
    """Add a section to the JSON file, and regenerate the page and the chart."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / JSON_NAME
    before = json.loads(path.read_text())["sections"] if path.exists() else []
    known = {each.name: each for each in [*map(section_from_json, before), section]}
    everything = [known[name] for name in SECTIONS if name in known]
    found = {"sections": [section_as_json(each) for each in everything]}
    files = {JSON_NAME: json.dumps(found, indent=1) + "\n", MARKDOWN_NAME: markdown(everything)}
    if "commands" in known:
        files[CHART_NAME] = chart(known["commands"].rows)
    with INTERRUPTS.held():
        for name, text in files.items():
            (directory / name).write_text(text)


def _environment(scale: Scale, ours: BenchServer, redis: BenchServer, cores: Cores) -> dict[str, Any]:
    count = len(cores.clients)
    others = f"{count} other{'s' if count > 1 else ''}"
    return {
        "pyredis_version": ours.info("server")["pyredis_version"],
        "c_extension": ours.info("server")["c_extension"],
        "redis_version": redis.info("server")["redis_version"],
        "python": platform.python_version(),
        "cpu": _cpu_model(),
        "client_cores": "the same core" if cores.clients == cores.server else others,
        "keyspace": scale.keyspace,
        "repeats": scale.repeats,
    }


def _cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def main() -> None:
    """Run the benchmark. SIGTERM and SIGHUP stop the servers, as Ctrl-C does."""
    INTERRUPTS.take_over()
    bench()


if __name__ == "__main__":
    main()

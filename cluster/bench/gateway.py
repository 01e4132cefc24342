"""The gateway: what GET and SET through it cost all processes together, beside the same sent to the keys' owner.

Law: what the processes use while nobody asks anything is taken off; both ways are measured in turn.
"""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..local.ports import GATEWAY_PORT_OFFSET
from ..testing import LocalCluster
from .measure import Repeats, load, run_benchmark
from .results import Figure, Section
from .servers import HOST, OURS, Running, cpu_time, free_port
from .site import Scale, Site
from .workloads import CLIENTS, find_workloads

AIMS = {1: 3.0, 16: 3.0}
"""By the depth of the pipeline: so many times a direct call's CPU time."""
IDLE_S = 1.0
TWEMPROXY = "nutcracker"
START_S = 0.5
NOTES = (
    f"{CLIENTS} clients, and the CPU time of all six nodes for each operation: the first value is through the gateway "
    "of a node that doesn't have the keys, the second is sent to the node that has them. Sharded: a database that all "
    "shards share, and `redis-benchmark --cluster` for the second. twemproxy, where it is installed: redis-server "
    "behind it, and alone."
)


@dataclass(frozen=True, slots=True)
class Way:
    """Where requests go, and whose CPU time that takes."""

    port: int
    options: tuple[str, ...]
    processes: Sequence[Running]


def _cost_us(site: Site, scale: Scale, way: Way, test: str, pipeline: int) -> float:
    """The CPU time for one request beyond what the processes use anyway."""
    asked = load(find_workloads(test)[0], pipeline, scale.requests, scale.keyspace)
    argv = [*asked.command_line(site.programs.benchmark, way.port, True), *way.options]
    before = cpu_time(way.processes)
    time.sleep(IDLE_S)
    idle_share = cpu_time(way.processes).since(before).total_ns / IDLE_S
    before, began_s = cpu_time(way.processes), time.monotonic()
    run_benchmark(argv, f"{test} on port {way.port}")
    took_s = time.monotonic() - began_s
    used_ns = cpu_time(way.processes).since(before).total_ns - idle_share * took_s
    return max(used_ns, 1.0) / asked.requests / 1e3


@contextmanager
def _twemproxy(site: Site, server: int) -> Iterator[tuple[int, subprocess.Popen[bytes]] | None]:
    """Its port and process, in front of the redis-server on port `server`; None where it isn't installed."""
    program = shutil.which(TWEMPROXY)
    if program is None:
        yield None
        return
    with site.directory(TWEMPROXY) as home:
        port, stats = free_port(), free_port()
        config = Path(home) / "nutcracker.yml"
        config.write_text(
            f"pool:\n  listen: {HOST}:{port}\n  redis: true\n  distribution: modula\n  hash: crc16\n"
            f"  servers:\n   - {HOST}:{server}:1\n"
        )
        process = subprocess.Popen([program, "-c", str(config), "-s", str(stats), "-o", str(Path(home) / "log")])
        try:
            time.sleep(START_S)
            yield port, process
        finally:
            process.terminate()
            process.wait()


def measure_gateway(site: Site, scale: Scale, repeats: Repeats) -> Section:
    """measure_gateway(site, scale, repeats) -> a figure for each test, depth and way. OperatorError."""
    section = Section("gateway", "The gateway", NOTES)
    redis_name = next(name for name, _ in site.programs.servers() if name != OURS)
    with (
        LocalCluster() as cluster,
        site.server(redis_name, anywhere=True) as redis,
        _twemproxy(site, redis.port) as proxy,
    ):
        for node in cluster.nodes:
            node.call("DEBUG", "RECORD", 0)  # Test clusters record commands, which would inflate the direct cost.
        gateway, everybody = cluster.nodes[0].port + GATEWAY_PORT_OFFSET, cluster.nodes
        database = next(each for each in range(1, 16) if cluster.primary_for("", each) is not cluster.nodes[0])
        selected = ("--dbnum", str(database))
        owner = Way(cluster.primary_for("", database).port, selected, everybody)
        sharded = Way(cluster.nodes[0].port, ("--cluster",), everybody)
        pairs = [("", Way(gateway, selected, everybody), owner), (", sharded", Way(gateway, (), everybody), sharded)]
        if proxy is not None:
            alone = Way(redis.port, (), redis.primaries)
            pairs.append((", twemproxy", Way(proxy[0], (), (*redis.primaries, proxy[1])), alone))
        measures: list[tuple[Figure, Callable[[Way], float], Way, Way]] = []
        for pipeline, aim in AIMS.items():
            for test in ("set", "get"):
                for what, through, direct in pairs:
                    aims = None if proxy is not None and what == pairs[-1][0] else aim
                    figure = Figure(f"{test.upper()}{what}, -P {pipeline}", "µs", ratio_max=aims)
                    section.figures.append(figure)
                    measures.append((figure, _measure(site, scale, test, pipeline), through, direct))
        for repeat in range(repeats.count):
            for figure, measure, through, direct in measures:
                if not repeats.go_on(repeat):
                    return section
                site.tell(figure.what)
                figure.ours.append(measure(through))
                figure.redis.append(measure(direct))
    return section


def _measure(site: Site, scale: Scale, test: str, pipeline: int) -> Callable[[Way], float]:
    return lambda way: _cost_us(site, scale, way, test, pipeline)

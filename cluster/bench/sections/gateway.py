"""Compare the total CPU cost of GET and SET through the gateway with that of sending them to the key's owner."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ...local.ports import GATEWAY_PORT_OFFSET
from ...testing import LocalCluster
from ..measure import Repeats, load, run_benchmark
from ..results import Figure, Section
from ..servers import HOST, OURS, Running, cpu_time, free_port
from ..site import Scale, Site
from ..workloads import CLIENTS, find_workloads

AIMS = {1: 3.0, 16: 3.0}
"""The target CPU ratio for each pipeline depth."""
IDLE_S = 1.0
TWEMPROXY = "nutcracker"
START_S = 0.5
NOTES = (
    f"CPU time of all six nodes per operation, with {CLIENTS} clients. The first value is through the gateway of a"
    " node that does not own the keys, and the second is direct to their owner. The sharded rows use database 0, "
    "with `redis-benchmark --cluster` as the baseline. The twemproxy rows, if it is installed, compare "
    "redis-server with and without the proxy."
)


@dataclass(frozen=True, slots=True)
class Route:
    """Where requests are sent, and the processes whose CPU time counts."""

    port: int
    options: tuple[str, ...]
    processes: Sequence[Running]


def _cost_us(site: Site, scale: Scale, route: Route, test: str, pipeline: int) -> float:
    """Return the CPU microseconds per request, after subtracting idle CPU use."""
    test_load = load(find_workloads(test)[0], pipeline, scale.requests, scale.keyspace)
    argv = [*test_load.command_line(site.programs.benchmark, route.port, True), *route.options]
    before = cpu_time(route.processes)
    time.sleep(IDLE_S)
    idle_share = cpu_time(route.processes).since(before).total_ns / IDLE_S
    before, began_s = cpu_time(route.processes), time.monotonic()
    run_benchmark(argv, f"{test} on port {route.port}")
    took_s = time.monotonic() - began_s
    used_ns = cpu_time(route.processes).since(before).total_ns - idle_share * took_s
    return max(used_ns, 1.0) / test_load.requests / 1e3


@contextmanager
def _twemproxy(site: Site, server: int) -> Iterator[tuple[int, subprocess.Popen[bytes]] | None]:
    """Run twemproxy in front of the port `server`. Yield its port and process, or None if it is not installed."""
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
    section = Section("gateway", "The gateway", NOTES)
    redis_name = next(name for name, _ in site.programs.servers() if name != OURS)
    with (
        LocalCluster() as cluster,
        site.server(redis_name, anywhere=True) as redis,
        _twemproxy(site, redis.port) as proxy,
    ):
        for node in cluster.nodes:
            node.call("DEBUG", "RECORD", 0)  # Test clusters record commands, which would inflate the direct cost.
        gateway, nodes = cluster.nodes[0].port + GATEWAY_PORT_OFFSET, cluster.nodes
        database = next(each for each in range(1, 16) if cluster.primary_for("", each) is not cluster.nodes[0])
        selected = ("--dbnum", str(database))
        owner = Route(cluster.primary_for("", database).port, selected, nodes)
        sharded = Route(cluster.nodes[0].port, ("--cluster",), nodes)
        pairs = [("", Route(gateway, selected, nodes), owner), (", sharded", Route(gateway, (), nodes), sharded)]
        if proxy is not None:
            alone = Route(redis.port, (), redis.primaries)
            pairs.append((", twemproxy", Route(proxy[0], (), (*redis.primaries, proxy[1])), alone))
        measures: list[tuple[Figure, Callable[[Route], float], Route, Route]] = []
        for pipeline, aim in AIMS.items():
            for test in ("set", "get"):
                for what, through, direct in pairs:
                    aims = None if proxy is not None and what == pairs[-1][0] else aim
                    figure = Figure(f"{test.upper()}{what}, -P {pipeline}", "µs", ratio_max=aims)
                    section.figures.append(figure)
                    measures.append((figure, _measure(site, scale, test, pipeline), through, direct))
        for repeat in range(repeats.count):
            for figure, measure, through, direct in measures:
                if not repeats.should_repeat(repeat):
                    return section
                site.report(figure.what)
                figure.ours.append(measure(through))
                figure.redis.append(measure(direct))
    return section


def _measure(site: Site, scale: Scale, test: str, pipeline: int) -> Callable[[Route], float]:
    return lambda route: _cost_us(site, scale, route, test, pipeline)

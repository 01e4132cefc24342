"""Run redis-benchmark against the two servers alternately, until the repeats or the time run out.

A server must be idle before a sample starts, so that the sample covers only its own requests.
"""

from __future__ import annotations

import csv
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from ..errors import OperatorError
from .results import Row, Sample
from .servers import HOST, BenchServer, cpu_time
from .workloads import CLIENTS, VALUE, Workload

RUN_TIMEOUT_S = 120.0
_STDERR_SHOWN_CHARACTERS = 500


@dataclass(frozen=True, slots=True)
class Load:
    """A workload and its redis-benchmark parameters."""

    workload: Workload
    pipeline: int
    requests: int
    keyspace: int
    clients: int = CLIENTS
    value_bytes: int = len(VALUE)
    cluster: bool = False
    """Whether to pass --cluster."""

    def row(self) -> Row:
        """Return an empty result row for this load."""
        return Row(self.workload.name, self.pipeline, self.clients, self.value_bytes)

    def command_line(self, benchmark: str, port: int, one_slot: bool) -> list[str]:
        """Return the redis-benchmark command line. `one_slot` keeps MSET's keys in one slot."""
        argv = [benchmark, "-h", HOST, "-p", str(port), "--csv", "-c", str(self.clients), "-n", str(self.requests)]
        argv += ["-P", str(self.pipeline), "-d", str(self.value_bytes), *(["--cluster"] if self.cluster else [])]
        return argv + self.workload.command_line(self.keyspace, one_slot)


def load(workload: Workload, pipeline: int, requests: int, keyspace: int, clients: int = CLIENTS) -> Load:
    """Return a load whose request count is scaled by the workload's cost."""
    return Load(workload, pipeline, workload.requests(requests, pipeline, clients), keyspace, clients)


def parse_csv(output: str) -> tuple[float, float, float]:
    """Return requests/s, p50 and p99 (in ms) of the last test in redis-benchmark's CSV output."""
    rows = list(csv.reader(line for line in output.splitlines() if line.startswith('"')))
    if len(rows) >= 2 and {"rps", "p50_latency_ms", "p99_latency_ms"} <= set(rows[0]):
        figures = dict(zip(rows[0], rows[-1], strict=True))
        return float(figures["rps"]), float(figures["p50_latency_ms"]), float(figures["p99_latency_ms"])
    raise OperatorError(
        f"redis-benchmark printed no CSV table (version 6.2 or later is needed): {output.strip()[-200:]}"
    )


def sample_of(server: BenchServer, requests: int, work: Callable[[], tuple[float, float, float]]) -> Sample:
    """Measure the server's CPU time during `work`, which sends the requests and returns requests/s, p50 and p99."""
    server.settle()
    before, before_replicas = cpu_time(server.primaries), cpu_time(server.replicas)
    speed = work()
    used = cpu_time(server.primaries).since(before)
    replicas = cpu_time(server.replicas).since(before_replicas)
    cpu_us = used.total_ns / 1000 / requests
    return Sample(*speed, cpu_us, cpu_us * used.user_share, cpu_us + replicas.total_ns / 1000 / requests)


def measure(server: BenchServer, load: Load, benchmark: str, one_slot: bool) -> Sample:
    """Prepare the server's data and measure one run of a load."""
    if not load.cluster:
        load.workload.prepare(server.link, load.requests)
    argv = load.command_line(benchmark, server.port, one_slot)
    tls = server.link.access.tls
    argv[1:1] = tls.arguments if tls is not None else []
    return sample_of(server, load.requests, lambda: run_benchmark(argv, f"{load.workload.name} against {server.name}"))


def run_benchmark(argv: Sequence[str], what: str) -> tuple[float, float, float]:
    """Run redis-benchmark and return requests/s, p50 and p99 (in ms)."""
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=RUN_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired as error:
        raise OperatorError(f"{what} took over {RUN_TIMEOUT_S:.0f} s") from error
    except OSError as error:
        raise OperatorError(f"cannot run {argv[0]}: {error.strerror}") from error
    if done.returncode != 0:
        raise OperatorError(f"{what} failed: {(done.stderr or done.stdout).strip()[-_STDERR_SHOWN_CHARACTERS:]}")
    return parse_csv(done.stdout)


@dataclass(frozen=True, slots=True)
class Repeats:
    """A limit on repetitions: at most `count`, and none after the deadline. The first run always happens."""

    count: int
    deadline_s: float
    """On the monotonic clock."""

    def should_repeat(self, done: int) -> bool:
        """Return whether to start another run after `done` runs."""
        return done == 0 or (done < self.count and time.monotonic() < self.deadline_s)

    def one_of(self, parts: int) -> Repeats:
        """Return the limit for one of `parts` parts that share the remaining time."""
        now_s = time.monotonic()
        return Repeats(self.count, now_s + (self.deadline_s - now_s) / parts)


def measure_pairs(
    rows: Sequence[Row],
    servers: tuple[BenchServer, BenchServer],
    repeats: Repeats,
    measure_row: Callable[[int, BenchServer], Sample],
    report: Callable[[str], None],
) -> None:
    """Fill each row with at least one pair of samples from `measure_row(row number, server)`.

    The repeats are the outer loop, so that a noisy minute spoils only one pair per row. The servers alternate in going
    first.
    """
    ours, redis = servers
    for repeat in range(repeats.count):
        for number, row in enumerate(rows):
            if not repeats.should_repeat(repeat):
                return
            pair = {}
            for server in _order(servers, repeat + number):
                report(f"{row.test} -P {row.pipeline} -c {row.clients}: {server.name}")
                pair[server.name] = measure_row(number, server)
            row.ours.append(pair[ours.name])
            row.redis.append(pair[redis.name])


def _order(servers: tuple[BenchServer, BenchServer], turn: int) -> Iterable[BenchServer]:
    return servers if turn % 2 == 0 else reversed(servers)


def measure_loads(
    loads: Sequence[Load],
    servers: tuple[BenchServer, BenchServer],
    repeats: Repeats,
    benchmark: str,
    one_slot: bool,
    report: Callable[[str], None],
) -> list[Row]:
    """Return one row per load."""
    rows = [load.row() for load in loads]
    measure_pairs(
        rows, servers, repeats, lambda number, server: measure(server, loads[number], benchmark, one_slot), report
    )
    return rows

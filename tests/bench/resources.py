"""Measure the CPU time, latency and memory that single servers use.

For CPU time the servers take turns in short rounds, so that other load on the machine affects them all alike.
"""

import os
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from itertools import islice, product
from statistics import median, quantiles

import hiredis
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import encode_command, to_args
from pyredis_cluster.errors import OperatorError

from .latency import send_at_rate
from .servers import DEFAULT_USER, Programs, Samples, Server, connect, form_shard, run_server
from .workloads import CLIENTS, RANGE_KEY, REDIS_BENCHMARK_TESTS, Command, Workload

REDIS_BENCHMARK_REQUESTS = {1: 8_000, 16: 64_000}
"""Requests per round, by pipeline depth. Each is a whole number of pipelines for redis-benchmark's 50 clients."""

_LRANGE_REQUESTS_MAX = 8_000
REDIS_BENCHMARK_KEYS = 1_000_000
WORKLOAD_COMMANDS = {1: 4_000, 32: 16_000}
"""Commands per round, by pipeline depth."""

PATTERN_DEPTH = 32

PRODUCTION_DIRECTIVES = {
    "cluster-enabled": "yes",
    "appendonly": "yes",
    "maxmemory": "1gb",
    "maxmemory-policy": "allkeys-lru",
    "repl-diskless-sync-delay": "0",
}
APPLICATION_USER = replace(DEFAULT_USER, username="application", password="benchmark")
APPLICATION_RULES = "+@all -@dangerous ~*:*"

LATENCY_COMMANDS = 15_000
"""Commands per round, which take about half a second."""

MIXED_OPERATIONS = 20_000
"""Operations of each workload in `measure_mixed_memory`."""

IDLE_S = 10.0
DATA_SET_COMMANDS = 100_000
_LOAD_BATCH = 200
_STABILIZE_S = 0.5

Queues = list[list[Command]]
"""The commands to send on each connection."""

CpuSamples = dict[int, Samples]
"""Microseconds per command, by pipeline depth."""


def measure_redis_benchmark(programs: Programs, redis_benchmark: str, rounds: int) -> dict[str, CpuSamples]:
    """Run redis-benchmark's default tests."""
    results: dict[str, CpuSamples] = {test: defaultdict(lambda: defaultdict(list)) for test in REDIS_BENCHMARK_TESTS}

    def run(options: str, server: Server) -> None:
        command = [redis_benchmark, "-p", str(server.port), "-r", str(REDIS_BENCHMARK_KEYS), *options.split()]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    with run_pinned(programs, {}) as servers:
        for server in servers.values():
            load_commands(server, (("SET", f"key:{key:012}", "xxx") for key in range(REDIS_BENCHMARK_KEYS)))
            load_commands(server, [("RPUSH", RANGE_KEY, *["xxx"] * 1_000)])
        for round_number in range(rounds):
            for depth, requests in REDIS_BENCHMARK_REQUESTS.items():
                for server in servers.values():
                    load_commands(server, [("DEL", "mylist", "myset", "myhash", "myzset", "mystream")])
                for test, arguments in REDIS_BENCHMARK_TESTS.items():
                    count = min(requests, _LRANGE_REQUESTS_MAX) if test.startswith("LRANGE") else requests
                    work = partial(run, f"-n {count} -P {depth} {arguments}")
                    _time_round(servers, round_number, work, count, results[test][depth])
    return results


def measure_workload(programs: Programs, workload: Workload, rounds: int, *, production: bool = False) -> CpuSamples:
    """Send the same commands of a workload to each server, optionally in the production configuration."""
    results: CpuSamples = defaultdict(lambda: defaultdict(list))
    operations = workload.operations()
    preparation = list(workload.preparation())
    with _run_production(programs) if production else run_pinned(programs, workload.directives) as servers:
        for server in servers.values():
            load_commands(server, preparation)
        for round_number in range(rounds):
            for depth, wanted in WORKLOAD_COMMANDS.items():
                queues = _take_queues(operations, wanted)
                work = partial(_send, queues, depth, access=APPLICATION_USER if production else DEFAULT_USER)
                _time_round(servers, round_number, work, sum(map(len, queues)), results[depth])
    return results


def measure_pattern(programs: Programs, workload: Workload, rounds: int) -> CpuSamples:
    """Send the same commands of a workload to each server, in pipelines on a single connection."""
    samples: Samples = defaultdict(list)
    preparation = list(workload.preparation())
    commands = (command for _, operation in workload.operations() for command in operation)
    with run_pinned(programs, workload.directives) as servers:
        for server in servers.values():
            load_commands(server, preparation)
        for round_number in range(rounds):
            queue = list(islice(commands, WORKLOAD_COMMANDS[PATTERN_DEPTH]))
            _time_round(servers, round_number, partial(_send, [queue], PATTERN_DEPTH), len(queue), samples)
    return {PATTERN_DEPTH: samples}


def measure_side_by_side(program: Sequence[str], workloads: Sequence[Workload], rounds: int) -> CpuSamples:
    """Send several workloads to one server in turns. The samples are named after the workloads."""
    results: CpuSamples = defaultdict(lambda: defaultdict(list))
    operations = {workload.name: workload.operations() for workload in workloads}
    with run_pinned({"": program}, {}) as servers:
        for workload in workloads:
            load_commands(servers[""], list(workload.preparation()))
        for round_number in range(rounds):
            for (depth, wanted), name in product(WORKLOAD_COMMANDS.items(), operations):
                queues = _take_queues(operations[name], wanted)
                work = partial(_send, queues, depth)
                _time_round({name: servers[""]}, round_number, work, sum(map(len, queues)), results[depth])
    return results


def measure_latency(programs: Programs, baseline: str, workload: Workload, rounds: int) -> tuple[float, Samples]:
    """Return half the commands per second that saturate the `baseline` server, and each p99 at that rate, in ms."""
    operations, preparation = workload.operations(), list(workload.preparation())
    cpu_us: Samples = defaultdict(list)
    p99_ms: Samples = defaultdict(list)
    with run_pinned(programs, workload.directives) as servers:
        for server in servers.values():
            load_commands(server, preparation)
        for round_number in range(rounds):
            queues = _take_queues(operations, WORKLOAD_COMMANDS[1])
            _time_round(servers, round_number, partial(_send, queues, 1), sum(map(len, queues)), cpu_us)
        per_s = 1e6 / median(cpu_us[baseline]) / 2
        for _ in range(rounds):
            requests: list[tuple[int, bytes]] = []
            while len(requests) < LATENCY_COMMANDS:
                client, commands = next(operations)
                requests += [(client, encode_command(to_args(command))) for command in commands]
            for name, server in servers.items():
                p99_ms[name].append(quantiles(send_at_rate(server.port, requests, per_s), n=100)[-1])
    return per_s, p99_ms


def measure_traffic(programs: Programs, capture: bytes, rounds: int) -> CpuSamples:
    """Replay the commands captured by scripts/record_traffic.py on each connection, each in its own database."""
    results: CpuSamples = defaultdict(lambda: defaultdict(list))
    reader = hiredis.Reader()
    reader.feed(capture)
    commands = list(iter(reader.gets, False))
    queues: Queues = [[("SELECT", database), *commands] for database in range(CLIENTS)]
    with run_pinned(programs, {}) as servers:
        for round_number in range(rounds):
            for depth in WORKLOAD_COMMANDS:
                for server in servers.values():
                    load_commands(server, [("FLUSHALL", "SYNC")])
                _time_round(servers, round_number, partial(_send, queues, depth), sum(map(len, queues)), results[depth])
    return results


def measure_idle(programs: Programs) -> dict[str, float]:
    """Return the share of a core that each primary uses without clients, in the production configuration."""
    with _run_production(programs) as servers:
        time.sleep(_STABILIZE_S)
        before_ns = {name: server.cpu_ns() for name, server in servers.items()}
        time.sleep(IDLE_S)
        return {name: (server.cpu_ns() - before_ns[name]) / (IDLE_S * 1e9) for name, server in servers.items()}


def measure_memory(program: Sequence[str], command: Callable[[int], str], items_per_command: int) -> float:
    """Load a data set into a new server, and return the growth of its RSS in bytes per item."""
    with run_server(program) as server:
        time.sleep(_STABILIZE_S)
        before = server.rss_bytes()
        load_commands(server, (command(n).split() for n in range(DATA_SET_COMMANDS)))
        time.sleep(_STABILIZE_S)
        return (server.rss_bytes() - before) / (DATA_SET_COMMANDS * items_per_command)


def measure_mixed_memory(program: Sequence[str], workloads: Sequence[Workload]) -> float:
    """Load and run each workload in a database of its own on a new server, and return the growth of its RSS."""
    with run_server(program) as server:
        time.sleep(_STABILIZE_S)
        before = server.rss_bytes()
        for database, workload in enumerate(workloads):
            load_commands(server, [("SELECT", database), *workload.preparation()])
            load_commands(
                server, (each for _, commands in islice(workload.operations(), MIXED_OPERATIONS) for each in commands)
            )
        time.sleep(_STABILIZE_S)
        return server.rss_bytes() - before


def _take_queues(operations: Iterator[tuple[int, list[Command]]], wanted: int) -> Queues:
    """Take whole operations until there are `wanted` commands."""
    queues: Queues = [[] for _ in range(CLIENTS)]
    while sum(map(len, queues)) < wanted:
        client, commands = next(operations)
        queues[client] += commands
    return queues


@contextmanager
def run_pinned(programs: Programs, directives: Mapping[str, str]) -> Iterator[dict[str, Server]]:
    """Run one server of each kind on the last core, and move this process to the other cores."""
    cores = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack:
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, cores[-1:])
        servers = {name: stack.enter_context(run_server(program, directives)) for name, program in programs.items()}
        os.sched_setaffinity(0, cores[:-1] or cores)
        yield servers


@contextmanager
def _run_production(programs: Programs) -> Iterator[dict[str, Server]]:
    """Like `run_pinned`, with PRODUCTION_DIRECTIVES, a replica for each server and APPLICATION_USER."""
    with run_pinned(programs, PRODUCTION_DIRECTIVES) as servers, ExitStack() as stack:
        for name, primary in servers.items():
            form_shard(primary, stack.enter_context(run_server(programs[name], PRODUCTION_DIRECTIVES)))
            credentials = APPLICATION_USER.username, "on", f">{APPLICATION_USER.password}"
            primary.link.call("ACL", "SETUSER", *credentials, *APPLICATION_RULES.split())
        yield servers


def _time_round(
    servers: dict[str, Server], round_number: int, work: Callable[[Server], None], commands: int, samples: Samples
) -> None:
    """Add a sample for each server. A different server goes first in each round."""
    names = list(servers)
    first = round_number % len(names)
    for name in names[first:] + names[:first]:
        before_ns = servers[name].cpu_ns()
        work(servers[name])
        samples[name].append((servers[name].cpu_ns() - before_ns) / commands / 1000)


def _send(queues: Queues, depth: int, server: Server, access: Access = DEFAULT_USER) -> None:
    """Send each queue on its own connection, `depth` commands at a time."""
    with ExitStack() as stack:
        clients = [(stack.enter_context(closing(connect(server.port, access))), queue) for queue in queues]
        for start in range(0, max(map(len, queues)), depth):
            active = [(link, queue) for link, queue in clients if start < len(queue)]
            for link, queue in active:
                link.begin(queue[start : start + depth])
            for link, _ in active:
                _check_replies(link.finish())


def load_commands(server: Server, commands: Iterable[Command]) -> None:
    remaining = iter(commands)
    while batch := list(islice(remaining, _LOAD_BATCH)):
        _check_replies(server.link.pipeline(batch))


def _check_replies(replies: list[object]) -> None:
    for reply in replies:
        if isinstance(reply, ResponseError):
            raise OperatorError(f"a benchmark command failed: {reply.message}")
        if isinstance(reply, list):
            _check_replies(reply)

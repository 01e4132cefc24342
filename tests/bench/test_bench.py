"""Every row of the benchmark's tables runs, the report is right, and no server is left behind."""

import re
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice
from xml.etree import ElementTree

import psutil
import pytest
from pyredis_cluster.client.protocol.resp import encode_commands, to_args
from pyredis_cluster.errors import LaunchError, OperatorError
from pyredis_cluster.node.commands.table import discover

from tests.bench import bulk, closed_loop, durability, fixtures, report, resources, sizes, sweep
from tests.bench.chart import render_chart
from tests.bench.clients import libraries
from tests.bench.clients.measure import measure_clients
from tests.bench.failover import FAULTS, measure_failover
from tests.bench.latency import send_at_rate
from tests.bench.servers import run_server
from tests.bench.timeseries import measure_time_series
from tests.bench.workloads import CLIENTS, DATA_SETS, MODULE_WORKLOADS, PATTERNS, WORKLOADS, Command, Workload
from tests.support.node import Node
from tests.support.processes import wait_until
from tests.support.requirements import ROOT, require

from .__main__ import _run_search

pytestmark = pytest.mark.system

NODE = [sys.executable, "-m", "pyredis_cluster.node"]
PROGRAMS = {report.OURS: NODE}
UNSWEPT_GROUPS = ("cluster", "scripting", "server", "transactions")
UNSWEPT_COMMANDS = {
    "DELIFEQ",  # Redis lacks it.
    "MIGRATE",  # It is DUMP and RESTORE.
    *("PFDEBUG", "XIDMPRECORD"),  # They are internal.
    *("OBJECT FREQ", "OBJECT IDLETIME", "OBJECT REFCOUNT"),  # They do not read the value.
}


@pytest.fixture
def node() -> Iterator[Node]:
    yield Node()
    Node.pollers.pop().close()


@pytest.fixture(autouse=True)
def small_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "WORKLOAD_COMMANDS", {1: 50, 32: 600})
    monkeypatch.setattr(resources, "REDIS_BENCHMARK_REQUESTS", {1: 200})
    monkeypatch.setattr(resources, "REDIS_BENCHMARK_KEYS", 100)


def run_all(node: Node, commands: Iterable[Command]) -> None:
    for command in commands:
        assert not re.search(rb"(^|\r\n)-[A-Z]", node.run(*to_args(command))), command


@pytest.mark.parametrize("name", WORKLOADS | PATTERNS)
def test_workload_runs_without_errors(node: Node, name: str) -> None:
    workload = replace((WORKLOADS | PATTERNS)[name], keys=CLIENTS)
    run_all(node, workload.preparation())
    for _, commands in islice(workload.operations(), 2 * CLIENTS):
        run_all(node, commands)


@pytest.mark.parametrize("letter", sweep.FIXTURES)
def test_sweep_runs_without_errors(node: Node, letter: str) -> None:
    size = 20
    run_all(node, sweep.build_sources(letter, size))
    dump = node.ask("DUMP", f"{letter}:")
    for call in sweep.CALLS[letter]:
        run_all(node, sweep.copy_sources(call, 1))
        for command in sweep.generate_calls(call, size, 1, dump):
            assert node.ask("EXISTS", f"{letter}:0"), call
            run_all(node, [command])


def test_sweep_calls_every_data_command() -> None:
    commands = [each for each in discover().each() if each.has_keys and each.group not in UNSWEPT_GROUPS]
    names = {each.name.upper().replace("|", " ") for each in commands}
    swept = {" ".join(call.split()[:words]) for calls in sweep.CALLS.values() for call in calls for words in (1, 2)}
    assert names - swept == UNSWEPT_COMMANDS


@pytest.mark.parametrize("production", [False, True], ids=["standalone", "production"])
def test_workload_is_measured(production: bool) -> None:
    results = resources.measure_workload(PROGRAMS, WORKLOADS["Lock"], rounds=2, production=production)
    assert [len(samples[report.OURS]) for samples in results.values()] == [2, 2]
    assert min(results[32][report.OURS]) > 0


def test_fixture_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fixtures, "TESTS", 2)
    monkeypatch.setattr(fixtures, "IDLE_S", 0.5)
    tests_ms, idle_shares = fixtures.measure_fixture(rounds=1)
    assert f"| One more test, ms | {tests_ms[0]:.0f}" in report.render_fixture(tests_ms, idle_shares)
    assert tests_ms[0] > 0


def test_pattern_is_measured() -> None:
    ((depth, samples),) = resources.measure_pattern(PROGRAMS, PATTERNS["Bits"], rounds=1).items()
    page = report.render_patterns({"Bits": {depth: dict.fromkeys(report.SERVERS, samples[report.OURS])}})
    assert f"| Bits | {samples[report.OURS][0]:.1f} | 1.00" in page


def test_modules_are_measured() -> None:
    page = report.render_modules(resources.measure_side_by_side(NODE, MODULE_WORKLOADS, rounds=1))
    assert all(f"| {each.name}, " in page for each in MODULE_WORKLOADS)


def test_latency_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "LATENCY_COMMANDS", 300)
    per_s, samples = resources.measure_latency(PROGRAMS, report.OURS, WORKLOADS["Fixed window"], rounds=1)
    page = report.render_latency({"Fixed window": (per_s, dict.fromkeys(report.SERVERS, samples[report.OURS]))})
    assert f"| Fixed window | {per_s:,.0f} | {samples[report.OURS][0]:.2f} | 1.00" in page


def test_stall_counts_towards_the_latency_of_every_command_that_it_delays() -> None:
    requests = [(0, b"DEBUG SLEEP 0.3\r\n"), *[(0, b"PING\r\n")] * 100]
    with run_server(NODE, {"enable-debug-command": "yes"}) as server:
        assert min(send_at_rate(server.port, requests, per_s=1000)) >= 200


def test_chart_starts_with_the_worst_workload() -> None:
    chart = ElementTree.fromstring(render_chart({"Fast": (1.0, 0.8), "Slow & wide": (1.5, 4.25)}))
    assert [each.text for each in chart if each.text][-4:] == ["Slow & wide", "4.2", "Fast", "0.8"]


def test_recording_is_replayed_in_separate_databases() -> None:
    recording = encode_commands([[b"XADD", b"events", b"1-1", b"added", b"once"]])
    assert min(resources.measure_traffic(PROGRAMS, recording, rounds=2)[1][report.OURS]) > 0


def test_commands_are_ranked_by_their_ratio() -> None:
    ratios = {"ZCARD z:": 2, "DEL z:": 8}
    results = sizes.measure_sizes(PROGRAMS, {"z": list(ratios)}, [10, 100], rounds=1)
    for row, by_size in results.items():
        for samples in by_size.values():
            samples[report.REDIS] = [samples[report.OURS][0] / ratios.get(row.label.strip("`"), 1)]
    table = report.render_commands(results, None).partition("CPU per call")[2]
    assert re.search(r"DEL z:` \| 8\.0.*\| 8\.0.*\n.*ZCARD z:` \| 2\.0", table)
    assert len(ElementTree.fromstring(report.render_size_chart(results)).findall(".//{*}polyline")) == 4


def test_error_inside_a_transaction_fails_the_run() -> None:
    workload = Workload("Broken", "", "MULTI;SET key text;INCR key;EXEC")
    with pytest.raises(OperatorError, match="not an integer"):
        resources.measure_workload(PROGRAMS, workload, rounds=1)


def test_memory_is_at_least_the_size_of_the_data() -> None:
    assert resources.measure_memory(NODE, *DATA_SETS["String of 32 bytes"]) > 32
    assert (
        resources.measure_mixed_memory(NODE, [Workload("Fill", "", "SET $n $value")]) > 200 * resources.MIXED_OPERATIONS
    )


@pytest.mark.requires("redis-8")
def test_redis_benchmark_tests_are_measured() -> None:
    results = resources.measure_redis_benchmark(PROGRAMS, require("redis-8").replace("-server", "-benchmark"), 1)
    assert all(samples[1][report.OURS][0] > 0 for samples in results.values())


@pytest.mark.requires("redis-cli")
def test_failover_is_measured() -> None:
    assert measure_failover(PROGRAMS, require("redis-cli"), FAULTS[0])[report.OURS] > 0


@pytest.mark.long
@pytest.mark.requires("redis-server", "gcc")
def test_durable_writes_wait_for_the_slow_disk() -> None:
    programs = dict.fromkeys(report.SERVERS, (require("redis-server"),)) | {report.OURS: NODE}
    results = durability.measure_durable_writes(programs, report.OURS, rounds=1)
    for setup in ("With a replica, slow disk", "Standalone, slow disk"):
        assert all(load.p50_ms > closed_loop.FSYNC_DELAY_MS for [load] in results[setup]["One writer"].values())
    assert re.search(r"One writer \| [\d,]+ \| [\d,]+ \((Redis|Valkey)\)", report.render_durable_writes(results))


@pytest.mark.long
@pytest.mark.requires("redis-server", "gcc")
def test_durability_is_measured() -> None:
    loads = durability.measure_throughput(NODE, [require("redis-server")], rounds=1)
    pauses = durability.measure_pauses(NODE, rounds=1)
    assert pauses["Replica frozen"]["sync"] > pauses["Replica frozen"]["async"]
    assert "GET, pipelines of 16" in report.render_durability(loads, pauses)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.requires("valkey-9")
@pytest.mark.parametrize("name", [*bulk.DATA_SETS][1:])
def test_bulk_operations_are_measured(name: str) -> None:
    programs = PROGRAMS | {report.VALKEY: [require("valkey-9")]}
    results = bulk.measure_bulk(programs, report.OURS, report.VALKEY, bulk.DATA_SETS[name]._replace(keys=1000))
    assert re.search(r"Full sync, s \| [\d.]+ \| [\d.]+ \|", report.render_bulk({name: results}))


@pytest.mark.long
def test_search_is_measured() -> None:
    programs = dict.fromkeys(report.SERVERS, (sys.executable, "-m", "pyredis_cluster.node"))
    vectors, text = _run_search(programs, 200, None, 1)
    assert "FT.SEARCH, FLOAT32 | 10 | 1.000" in vectors
    assert "FT.SEARCH for a tag" in text


@pytest.mark.long
@pytest.mark.requires("redis-8")
def test_clients_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT)  # The processes that send the load import `tests`.
    programs = PROGRAMS | {report.REDIS: [require("redis-8")]}
    workloads = "16 threads", "Pipelines of 100", "100 asyncio tasks"
    results = measure_clients(programs, workloads, (libraries.OURS, libraries.REDIS_PY), rounds=1, round_s=0.2)
    assert all(f"| {label} | redis-py |" in report.render_clients(results) for label in workloads)


def test_partial_run_keeps_the_other_sections() -> None:
    page = report.replace_sections("# T\n\n## A\nold\n\n## B\nkept\n", ["## A\nnew\n", "## C\nadded\n"])
    assert page == "# T\n\n## A\nnew\n\n## B\nkept\n\n## C\nadded\n"


def test_ratios_compare_samples_of_the_same_round() -> None:
    samples = {report.REDIS: [1.0, 2.0, 4.0], report.OURS: [3.0, 8.0, 8.0], report.VALKEY: [1.0, 2.0, 4.0]}
    page = report.render_redis_benchmark({"GET": {1: samples}}).replace("\N{MULTIPLICATION SIGN}", "x")
    assert "| GET | 2.0 | 3.00x (2.00-4.00) | 1.00x (1.00-1.00) |" in page
    assert "| **Geometric mean** |  | **3.00x** | **1.00x** |" in page


def test_server_that_cannot_start_is_reported_with_its_log() -> None:
    with pytest.raises(LaunchError, match="no-such-directive"), run_server(NODE, {"no-such-directive": "1"}):
        pass


@pytest.mark.requires("redis-server")
def test_sigterm_stops_the_servers() -> None:
    redis = require("redis-server")
    command = [sys.executable, "-m", "tests.bench", "--redis", redis, "--valkey", redis]
    with psutil.Popen(command, cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as bench:
        try:
            wait_until(lambda: len(bench.children()) >= 3, "three servers are running")
            servers = bench.children()
        finally:
            bench.send_signal(signal.SIGTERM)
        assert bench.wait() == 1
    assert not any(server.is_running() for server in servers)


@pytest.mark.system
def test_time_series_are_measured() -> None:
    assert "A regular counter" in report.render_time_series(measure_time_series(NODE, rounds=1, samples=10_000))

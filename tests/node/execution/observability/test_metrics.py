"""The Prometheus endpoint on metrics-port: metrics, HTTP handling and limits."""

import re
import socket
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from prometheus_client.metrics_core import Metric
from prometheus_client.openmetrics.parser import text_string_to_metric_families
from pyredis_cluster.node.server.metrics.collector import text
from pyredis_cluster.node.server.metrics.server import CONNECTIONS_MAX, REQUEST_MAX_BYTES

from tests.support.processes import Processes, ServerProcess, free_port, wait_until


@pytest.fixture(scope="module")
def served(module_processes: Processes) -> tuple[ServerProcess, int]:
    """Start a node and return it with its metrics port."""
    port = free_port()
    return module_processes.node(metrics_port=str(port)), port


def scrape(port: int) -> dict[str, dict[tuple[str, ...], float]]:
    """Fetch the metrics and return them as {sample name: {label values: value}}."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as reply:
        assert reply.headers["Content-Type"].startswith("application/openmetrics-text; version=1.0.0")
        return by_name(text_string_to_metric_families(reply.read().decode()))


def by_name(found: Iterator[Metric]) -> dict[str, dict[tuple[str, ...], float]]:
    samples: dict[str, dict[tuple[str, ...], float]] = {}
    for family in found:
        for sample in family.samples:
            samples.setdefault(sample.name, {})[tuple(sample.labels.values())] = sample.value
    return samples


def exchange(port: int, data: bytes) -> bytes:
    """Send raw bytes and return everything received until the server closes the connection."""
    with socket.create_connection(("127.0.0.1", port), timeout=10) as client:
        client.sendall(data)
        received = b""
        while chunk := client.recv(65536):
            received += chunk
        return received


def test_metric_names_match_redis_exporter(served: tuple[Any, int]) -> None:
    node, port = served
    for number in range(5):
        node.call("SET", f"k{number}", "v", "EX", 100)
    found = scrape(port)
    assert found["redis_up"] == {(): 1}
    assert found["redis_db_keys"] == {("db0",): 5}
    assert found["redis_db_keys_expiring"] == {("db0",): 5}
    assert 90 < found["redis_db_avg_ttl_seconds"]["db0",] <= 100
    assert found["redis_commands_total"]["set",] == 5
    assert found["redis_commands_latencies_usec_count"]["set",] == 5
    assert 0 < found["redis_commands_duration_seconds_total"]["set",] < 5
    assert found["redis_memory_used_bytes"][()] == pytest.approx(int(node.info("memory")["used_memory"]), rel=0.5)
    assert found["redis_connected_clients"][()] >= 0
    assert {"redis_commands_processed_total", "redis_keyspace_hits_total", "redis_instance_info"} <= set(found)


def test_no_error_code_or_setting_breaks_info_or_the_metrics(node: Any) -> None:
    for byte in range(256):
        node.ask("CONFIG", "RESETSTAT")
        node.ask("CONFIG", "SET", "availability-zone", b"a%cb" % byte)
        for code in (b"A%cB" % byte, b"A_B", chr(byte).encode(), "\u2028".encode()):
            node.run(b"EVAL", b"return {err = ARGV[1] .. ' text'}", b"0", code)
        lines = node.ask("INFO", "server", "errorstats").decode().splitlines()
        assert all(
            re.fullmatch(r"|# \w+|\w+:.*|errorstat_[^:,=]*:count=\d", line) and line.isprintable() for line in lines
        )
        assert sum(int(line[-1]) for line in lines if line.startswith("errorstat_")) >= 4
        if byte in b'\0\n"\\:\x85\xff':
            found = by_name(text_string_to_metric_families(b"".join(text(node.server)).decode()))
            assert sum(found["redis_errors_total"].values()) == sum(node.server.dispatcher.errors.values())
    assert ("A\\xffB",) in found["redis_errors_total"]


def test_cluster_node_exports_cluster_metrics(connected: Any) -> None:
    found = by_name(text_string_to_metric_families(b"".join(text(connected.server)).decode()))
    assert found["redis_cluster_slots_assigned"] == {(): 16384}
    names = ("state", "known_nodes", "stats_elections", "stats_promotions", "messages_sent_total", "current_epoch")
    assert {f"redis_cluster_{name}" for name in names} <= set(found)


def test_large_metric_families_are_generated_in_chunks(connected: Any) -> None:
    commands = [*connected.server.table.each()]
    for each in commands:
        each.count(1000)
    parts = [*text(connected.server)]
    assert max(map(len, parts)) < 20_000
    found = by_name(text_string_to_metric_families(b"".join(parts).decode()))
    assert len(found["redis_commands_total"]) == len(found["redis_commands_latencies_usec_sum"]) == len(commands)


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET /nothing HTTP/1.1\r\nHost: node\r\n\r\n", b"404 Not Found"),
        (b"POST /metrics HTTP/1.1\r\nHost: node\r\n\r\n", b"405 Method Not Allowed"),
        (b"PING\r\n\r\n", b"400 Bad Request"),
        (b"GET /metrics HTTP/1.1\r\nX: " + b"x" * REQUEST_MAX_BYTES, b"431 Request Header Fields Too Large"),
        (b"GET /metrics?x=1 HTTP/1.0\r\n\r\n", b"200 OK"),
    ],
)
def test_requests_get_the_right_http_status(served: tuple[Any, int], request_: bytes, status: bytes) -> None:
    assert exchange(served[1], request_).startswith(b"HTTP/1.1 " + status)


def test_idle_connections_displace_only_those_of_their_address(served: tuple[Any, int]) -> None:
    _, port = served
    with ExitStack() as stack:
        scraper, *idle = (
            stack.enter_context(socket.create_connection(("127.0.0.1", port), 5, (source, 0)))
            for source in ["127.0.0.1", *["127.0.0.2"] * 2 * CONNECTIONS_MAX]
        )
        assert scrape(port)["redis_up"] == {(): 1}
        assert all(each.recv(1) == b"" for each in idle[:CONNECTIONS_MAX])
        scraper.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        assert scraper.recv(12) == b"HTTP/1.1 200"


def test_sync_mode_exports_the_in_sync_set_and_the_commit_lag(processes: Processes) -> None:
    port = free_port()
    node = processes.node(metrics_port=str(port), cluster_enabled="yes")
    assert scrape(port)["redis_cluster_durability_sync"] == {(): 0}
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    node.call("CONFIG", "SET", "cluster-durability", "sync")
    wait_until(lambda: scrape(port)["redis_cluster_sync_state"]["leader",], "the node leads")
    found = scrape(port)
    assert found["redis_cluster_durability_sync"] == {(): 1}
    assert found["redis_cluster_sync_member"] == {(node.call("CLUSTER", "MYID").decode(),): 1}
    for name in ("sync_replicas", "min_sync_replicas", "commit_lag_bytes", "commit_lag_seconds"):
        assert found[f"redis_cluster_{name}"] == {(): 0}

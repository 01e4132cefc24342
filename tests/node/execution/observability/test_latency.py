"""The LATENCY subcommands and the latency statistics in INFO."""

from typing import Any

import pytest
from pyredis_cluster.node.execution.observability.latency import SAMPLES_MAX, Event
from pyredis_cluster.node.server.info.latency_report import GRAPH_COLUMNS, graph

pytestmark = pytest.mark.usefixtures("plane")


def test_histogram_counts_every_call(node: Any) -> None:
    node.server.dispatcher.run(node.client, [[b"SET", b"k", b"v"], *[[b"GET", b"k"]] * 30, [b"DEL", b"k"]])
    node.ask("EVAL", "return redis.call('get', 'k')", 0)
    calls = {
        name: dict(zip(found[::2], found[1::2], strict=True))
        for name, found in _pairs(node.ask("LATENCY", "HISTOGRAM"))
    }
    assert [calls[name][b"calls"] for name in (b"set", b"get", b"del", b"eval")] == [1, 31, 1, 1]
    buckets = calls[b"get"][b"histogram_usec"]
    assert buckets[-1] == 31
    assert buckets[1::2] == sorted(buckets[1::2])
    statistics = node.ask("INFO", "commandstats").decode()
    assert "cmdstat_get:calls=31," in statistics


def _pairs(flat: list[Any]) -> list[tuple[Any, Any]]:
    return [*zip(flat[::2], flat[1::2], strict=True)]


def test_histogram_filters_by_command_name(node: Any) -> None:
    for words in (("CLIENT", "ID"), ("CLIENT", "GETNAME"), ("GET", "k")):
        node.ask(*words)
    assert node.ask("LATENCY", "HISTOGRAM", "client", "nosuch")[::2] == [b"client|getname", b"client|id"]
    assert node.ask("LATENCY", "HISTOGRAM", "client|id", "GET")[::2] == [b"client|id", b"get"]


def test_latency_tracking_can_be_disabled_and_reset(node: Any) -> None:
    node.ask("GET", "k")
    assert "latency_percentiles_usec_get:p50=" in node.ask("INFO", "latencystats").decode()
    node.ask("CONFIG", "SET", "latency-tracking", "no")
    node.ask("GET", "k")
    assert node.ask("INFO", "latencystats") == b"# Latencystats\r\n"
    assert node.ask("LATENCY", "HISTOGRAM") == []
    node.ask("CONFIG", "SET", "latency-tracking", "yes", "latency-tracking-info-percentiles", "0 99.95 100")
    node.ask("GET", "k")
    text = node.ask("INFO", "latencystats").decode()
    assert [part.split("=")[0] for part in text.split("usec_get:")[1].split("\r\n")[0].split(",")] == [
        *("p0", "p99.95", "p100")
    ]
    node.ask("CONFIG", "RESETSTAT")
    assert node.ask("LATENCY", "HISTOGRAM")[::2] == [b"config|resetstat"]


def test_events_over_the_threshold_are_recorded(node: Any) -> None:
    node.ask("DEBUG", "SLEEP", "0.12")
    assert node.ask("LATENCY", "LATEST") == []
    assert b"is off" in node.ask("LATENCY", "DOCTOR")
    node.ask("CONFIG", "SET", "latency-monitor-threshold", 100)
    assert b"No latency spike" in node.ask("LATENCY", "DOCTOR")
    node.ask("GET", "k")
    node.ask("DEBUG", "SLEEP", "0.12")
    ((name, when_s, took_ms, worst_ms),) = node.ask("LATENCY", "LATEST")
    assert name == b"command"
    assert 120 <= took_ms == worst_ms
    assert node.ask("LATENCY", "HISTORY", "command") == [[when_s, took_ms]]
    assert node.ask("LATENCY", "HISTORY", "nosuch") == []
    assert node.ask("LATENCY", "GRAPH", "command").startswith(b"command - high %d ms, low" % took_ms)
    assert node.error("LATENCY", "GRAPH", "nosuch") == "ERR No samples available for event 'nosuch'"
    assert b"1. command: 1 latency spikes" in node.ask("LATENCY", "DOCTOR")
    assert node.ask("LATENCY", "RESET", "nosuch") == 0
    assert node.ask("LATENCY", "RESET") == 1


def test_event_keeps_a_bounded_history_of_per_second_maximums() -> None:
    event = Event()
    for second in range(2 * SAMPLES_MAX):
        for took_ms in (second, second + 5, second + 3):
            event.add(second, took_ms)
    assert len(event.samples) == SAMPLES_MAX
    assert event.samples[-1] == (2 * SAMPLES_MAX - 1, 2 * SAMPLES_MAX + 4)
    drawn = graph("fork", event, 2 * SAMPLES_MAX).split("\n")
    assert max(map(len, drawn[1:])) == GRAPH_COLUMNS

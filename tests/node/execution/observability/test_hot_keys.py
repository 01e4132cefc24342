"""HOTKEYS and its bounded heavy-hitters sketch."""

from collections import Counter
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.execution.observability.heavy_hitters import HeavyHitters

ITEMS = st.lists(st.tuples(st.sampled_from([b"%d" % number for number in range(30)]), st.integers(0, 100)))


@given(ITEMS, st.integers(1, 20))
def test_heavy_items_are_found_and_never_overestimated(items: list[tuple[bytes, int]], entries_max: int) -> None:
    sketch, true = HeavyHitters(entries_max), Counter[bytes]()
    for item, weight in items:
        sketch.add(item, weight)
        true[item] += weight
    found = dict(sketch.top(entries_max))
    assert len(sketch._weights) <= entries_max
    assert all(0 < weight <= true[item] for item, weight in found.items())
    heavy = {item for item, weight in true.items() if weight > sum(true.values()) / entries_max}
    assert heavy <= set(sketch._weights)


def test_the_hottest_of_many_keys_are_found() -> None:
    sketch, rng = HeavyHitters(320), Random(1)
    for number in range(100_000):
        sketch.add(b"hot%d" % rng.randrange(5) if number % 4 == 0 else b"cold%d" % rng.randrange(50_000), 1)
    top = dict(sketch.top(5))
    assert set(top) == {b"hot%d" % number for number in range(5)}
    assert all(4500 < weight < 5200 for weight in top.values())
    assert len(sketch._lightest) == 320


def report(connected: Any) -> dict[str, Any]:
    (flat,) = connected.call("HOTKEYS", "GET")
    return {name.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


def test_session_can_be_started_read_stopped_and_reset(connected: Any) -> None:
    assert connected.call("HOTKEYS", "GET") is None
    assert connected.call("HOTKEYS", "STOP") is None
    assert connected.call("HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "COUNT", 2) == b"OK"
    for _ in range(10):
        connected.call("SET", "busy", "x" * 100)
    connected.call("GET", "busy")
    for word in ("MULTI", "GET", "EXEC"):
        connected.call(word, *(["lazy"] if word == "GET" else []))
    connected.call("EVAL", "return redis.call('get', KEYS[1])", 1, "{script}")
    connected.call("INFO")
    found = report(connected)
    assert list(found) == [
        *("tracking-active", "sample-ratio", "selected-slots", "all-commands-all-slots-us"),
        *("net-bytes-all-commands-all-slots", "collection-start-time-unix-ms", "collection-duration-ms"),
        *("total-cpu-time-user-ms", "total-cpu-time-sys-ms", "total-net-bytes", "by-cpu-time-us", "by-net-bytes"),
    ]
    assert found["selected-slots"] == [[0, 16383]]
    assert len(found["by-net-bytes"]) == 4
    assert found["by-net-bytes"][0] == b"busy"
    assert found["by-net-bytes"][1] == 10 * (len(b"*3\r\n$3\r\nSET\r\n$4\r\nbusy\r\n$100\r\n\r\n") + 100 + 5) + 23 + 108
    assert {*found["by-cpu-time-us"][::2]} <= {b"busy", b"lazy", b"{script}"}
    assert "stop tracking first" in str(connected.call("HOTKEYS", "RESET"))
    assert "already in progress" in str(connected.call("HOTKEYS", "START", "METRICS", 1, "CPU"))
    assert connected.call("HOTKEYS", "STOP") == b"OK"
    connected.call("GET", "busy")
    stopped = report(connected)
    assert stopped["tracking-active"] == 0
    assert stopped["total-net-bytes"] == found["total-net-bytes"]
    assert not connected.server.dispatcher.observers
    assert connected.call("HOTKEYS", "RESET") == b"OK"
    assert connected.call("HOTKEYS", "GET") is None


def test_slots_and_sample_options_limit_tracking(connected: Any) -> None:
    slots = [connected.call("CLUSTER", "KEYSLOT", key) for key in ("a", "b")]
    connected.call("HOTKEYS", "START", "METRICS", 1, "NET", "SAMPLE", 2, "SLOTS", 2, *slots)
    for _ in range(400):
        for key in ("a", "c"):
            connected.call("GET", key)
    found = report(connected)
    assert found["selected-slots"] == sorted([slot] for slot in slots)
    assert found["net-bytes-all-commands-all-slots"] == 2 * found["net-bytes-all-commands-selected-slots"]
    key, size = found["by-net-bytes"]
    assert key == b"a"
    assert 0.7 < size / found["net-bytes-all-commands-selected-slots"] < 1.3


def test_a_session_ends_after_its_duration(connected: Any) -> None:
    connected.call("HOTKEYS", "START", "METRICS", 1, "CPU", "DURATION", 5)
    server = connected.server
    server.clock.monotonic_ms += 5000
    for hook in server.cron:
        hook()
    assert report(connected)["tracking-active"] == 0


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("", "METRICS parameter is required"),
        ("METRICS 3 CPU NET", "METRICS count must be > 0 and <= 2"),
        ("METRICS 2 CPU CPU", "METRICS CPU defined more than once!"),
        ("METRICS 2 CPU", "METRICS count does not match number of metric types provided"),
        ("METRICS 1 GPU", "METRICS no valid metrics passed. Supported: CPU|NET"),
        ("METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
        ("METRICS 1 CPU SAMPLE 0", "SAMPLE ratio must be positive"),
        ("METRICS 1 CPU DURATION -1", "DURATION must be between 0 and 1000000"),
        ("METRICS 1 CPU SLOTS 0", "SLOTS count must be between 1 and 16384"),
        ("METRICS 1 CPU SLOTS 2 1", "not enough slot numbers provided"),
        ("METRICS 1 CPU SLOTS 2 1 1", "duplicate slot number"),
        ("METRICS 1 CPU SLOTS 1 x", "Invalid or out of range slot"),
        ("METRICS 1 CPU SLOTS 1 1 SLOTS 1 2", "SLOTS parameter already specified"),
        ("METRICS 1 CPU nonsense", "syntax error"),
    ],
)
def test_errors_match_redis(connected: Any, words: str, error: str) -> None:
    assert str(connected.call("HOTKEYS", "START", *words.split())) == f"ERR {error}"

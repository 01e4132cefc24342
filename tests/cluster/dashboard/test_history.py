"""The rates and the bound of the dashboard's history."""

from types import SimpleNamespace
from typing import Any

from pyredis_cluster.dashboard.history import MetricSamples


def primary(at_s: int, commands: int, run_id: str = "a") -> Any:
    info = {"run_id": run_id, "server_time_usec": at_s * 1_000_000, "total_commands_processed": commands}
    return SimpleNamespace(info=info | {"used_memory": 1, "used_memory_rss": 1, "connected_clients": 1})


def test_restarts_resets_and_outages_leave_gaps() -> None:
    history = MetricSamples()
    for primaries in ([primary(0, 0)], [primary(2, 100)], [primary(4, 0)], [primary(6, 900, "b")], []):
        history.add(0, primaries, [])
    assert [sample["ops_per_s"] for sample in history.samples] == [None, 50, None, None, None]


def test_only_an_hour_is_kept() -> None:
    history = MetricSamples()
    for at_s in range(0, 8000, 2):
        history.add(at_s, [], [])
    assert history.samples[0]["at_s"] == 8000 - 3600

"""Outage measurement on real processes."""

from __future__ import annotations

import json

import pytest
from pyredis_cluster.chaos.faults import FAULTS
from pyredis_cluster.chaos.outage import measure_outages, quantiles, run_without_faults
from pyredis_cluster.chaos.runner import Experiment, FaultReport

from .test_faults import KILL_OUTAGE_MAX_S, LOST_MAX_PERCENT, chaos_keys

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("revived")]


def test_quantiles_are_values_that_occurred() -> None:
    assert quantiles([]) == {}
    assert quantiles([5.0]) == {"p50": 5.0, "p90": 5.0, "p99": 5.0, "max": 5.0}
    assert quantiles([float(value) for value in range(100, 0, -1)]) == {
        "p50": 50.0, "p90": 90.0, "p99": 99.0, "max": 100.0,
    }  # fmt: skip


def test_kill_is_measured_and_its_failover_counts_as_expected(experiment: Experiment) -> None:
    reported: list[tuple[str, float]] = []

    def on_run(fault: str, outage_ms: float, report: FaultReport) -> None:
        reported.append((fault, outage_ms))
        assert report.hit_s > report.started_s

    before = chaos_keys(experiment.arena)
    (outages,) = measure_outages(experiment, [FAULTS["kill-primary"]], 1, load=False, on_run=on_run)
    assert reported == [("kill-primary", outages.outage_ms[0])]
    assert 0 < outages.outage_ms[0] < KILL_OUTAGE_MAX_S * 1000
    assert outages.lost <= outages.acknowledged * LOST_MAX_PERCENT / 100
    assert (outages.counted["promotions"], outages.false_failovers) == (1, 0)
    report = json.loads(json.dumps(outages.to_json()))
    assert report["counted"]["promotions"] == 1
    assert report["outage_quantiles_ms"]["max"] == outages.outage_ms[0]
    assert chaos_keys(experiment.arena) == before


@pytest.mark.requires("redis-benchmark")
def test_load_without_faults_causes_no_failover(experiment: Experiment) -> None:
    before = chaos_keys(experiment.arena)
    calm = run_without_faults(experiment, 1 / 60, load=True)
    assert calm.writes > 0
    assert (calm.false_failovers, calm.lost, calm.failed_requests) == (0, 0, 0)
    assert calm.rtt_p99_ms is not None
    assert json.loads(json.dumps(calm.to_json()))["counted"] == dict(calm.counted)
    assert chaos_keys(experiment.arena) == before
